package dev

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/OWNER/leasehold/clients/go/internal/testkit"
)

const (
	module       = "github.com/OWNER/leasehold/clients/go"
	binaryModule = "github.com/OWNER/leasehold-go-binary"
)

func TestFirstProgramOfThePageNeedsOnlyGoGet(t *testing.T) {
	t.Parallel()
	// The script stands in for the binary, whose debug build would take long to compress.
	script := write(t, t.TempDir(), "leasehold", "#!/bin/sh\nexec '"+testkit.Program(t)+"' \"$@\"\n")
	source := strings.Replace(goBlocks(t, page)[0], "redis://localhost", testkit.NewRedis(t).URL(), 1)
	shop := newProject(t, source, "linux-x86_64="+script, "linux-aarch64="+script, "macos-x86_64="+script, "macos-aarch64="+script)

	program := shop.build(t, nil, "-race") // as the tests, whose compiled packages it reuses
	output := run(t, shop.dir, []string{"LEASEHOLD_PROGRAM=", "PATH=", "HOME=" + t.TempDir()}, program)

	if !strings.HasPrefix(output, "paying with token ") {
		t.Errorf("the program printed %q", output)
	}
	want := "example.com/shop\n" + binaryModule + " v0.1.0\n" + module + " v0.1.0\n"
	if modules := run(t, shop.dir, shop.env, "go", "list", "-m", "all"); modules != want {
		t.Errorf("the modules have dependencies:\n%s", modules)
	}
}

func TestTelemetryModuleNeedsOnlyGoGet(t *testing.T) {
	t.Parallel()
	const adapter = module + "/otelleasehold"
	standIn := write(t, t.TempDir(), "leasehold", "never run")
	shop := newProject(t, "package main\n\nimport _ \""+adapter+"\"\n", "linux-x86_64="+standIn)
	// OpenTelemetry comes from the module cache, which has the layout of a proxy.
	run(t, "../otelleasehold", nil, "go", "mod", "download")
	cache := strings.TrimSpace(run(t, ".", nil, "go", "env", "GOMODCACHE"))
	env := append(shop.env, "GOPROXY=file://"+shop.proxy+",file://"+filepath.Join(cache, "cache", "download"))

	run(t, shop.dir, env, "go", "get", adapter)

	imported := run(t, shop.dir, env, "go", "list", "-deps", "-f", "{{with .Module}}{{.}}{{end}}")
	for _, want := range []string{adapter + " v0.1.0\n", module + " v0.1.0\n"} {
		if !strings.Contains(imported, want) {
			t.Errorf("the program does not import %q, but:\n%s", want, imported)
		}
	}
}

// A project is a user's module outside of the checkout, which gets its dependencies from a packed proxy.
type project struct {
	dir   string
	proxy string
	env   []string
}

func newProject(t *testing.T, source string, binaries ...string) project {
	proxy := t.TempDir()
	run(t, ".", nil, append([]string{"go", "run", "-race", "./pack", "-version", "0.1.0", proxy}, binaries...)...)
	p := project{t.TempDir(), proxy, []string{
		"GOPROXY=file://" + proxy, "GOSUMDB=off", "GOMODCACHE=" + t.TempDir(), "GOWORK=off",
		"GOFLAGS=" + os.Getenv("GOFLAGS") + " -modcacherw",
	}}
	write(t, p.dir, "main.go", source)
	run(t, p.dir, p.env, "go", "mod", "init", "example.com/shop")
	run(t, p.dir, p.env, "go", "get", binaryModule)
	return p
}

// build returns the path of the program, which is alone in its directory.
func (p project) build(t *testing.T, env []string, flags ...string) string {
	program := filepath.Join(t.TempDir(), "shop")
	run(t, p.dir, append(env, p.env...), append([]string{"go", "build", "-o", program}, flags...)...)
	return program
}

func write(t *testing.T, dir, name, text string) string {
	path := filepath.Join(dir, name)
	ok(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}
