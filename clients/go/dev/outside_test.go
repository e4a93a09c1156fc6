package dev

import (
	"archive/zip"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/OWNER/leasehold/clients/go/internal/testkit"
)

const module = "github.com/OWNER/leasehold/clients/go"

func TestModuleOutsideTheCheckoutRunsTheFirstProgramOfThePage(t *testing.T) {
	t.Parallel()
	project, program := t.TempDir(), goBlocks(t, page)[0]
	program = strings.Replace(program, "redis://localhost", testkit.NewRedis(t).URL(), 1)
	ok(t, os.WriteFile(filepath.Join(project, "main.go"), []byte(program), 0o600))
	env := []string{
		"GOPROXY=file://" + publish(t, "v0.1.0"), "GONOSUMDB=" + module, "GOMODCACHE=" + t.TempDir(),
		"GOFLAGS=-modcacherw", "GOWORK=off",
	}

	run(t, project, env, "go", "mod", "init", "example.com/shop")
	run(t, project, env, "go", "get", module+"@v0.1.0")
	output := run(t, project, env, "go", "run", "-race", ".") // as the tests, whose compiled packages it reuses

	if !strings.HasPrefix(output, "paying with token ") {
		t.Errorf("the program printed %q", output)
	}
	if modules := run(t, project, env, "go", "list", "-m", "all"); modules != "example.com/shop\n"+module+" v0.1.0\n" {
		t.Errorf("the client has dependencies:\n%s", modules)
	}
}

// publish packs the client as a module proxy does, and returns the proxy's directory.
func publish(t *testing.T, version string) string {
	proxy, escaped := t.TempDir(), ""
	for _, letter := range module {
		if 'A' <= letter && letter <= 'Z' {
			escaped += "!"
		}
		escaped += strings.ToLower(string(letter))
	}
	base := filepath.Join(proxy, escaped, "@v", version)
	ok(t, os.MkdirAll(filepath.Dir(base), 0o700))
	ok(t, os.WriteFile(base+".info", []byte(`{"Version":"`+version+`"}`), 0o600))
	ok(t, os.WriteFile(base+".mod", []byte(read(t, "../go.mod")), 0o600))
	file, err := os.Create(base + ".zip")
	ok(t, err)
	archive := zip.NewWriter(file)
	ok(t, fs.WalkDir(os.DirFS(".."), ".", func(path string, entry fs.DirEntry, err error) error {
		if path == "dev" {
			return fs.SkipDir // a nested module is no part of its parent
		}
		if err != nil || entry.IsDir() {
			return err
		}
		packed, err := archive.Create(module + "@" + version + "/" + path)
		if err == nil {
			_, err = packed.Write([]byte(read(t, "../"+path)))
		}
		return err
	}))
	ok(t, archive.Close())
	ok(t, file.Close())
	return proxy
}
