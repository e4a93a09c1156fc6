//go:build long && linux

package dev

import (
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/OWNER/leasehold/clients/go/internal/testkit"
)

// firstLock prints how long it takes from the start of main to the first lock.
const firstLock = `package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"syscall"
	"time"

	_ "` + binaryModule + `"
	leasehold "` + module + `"
)

func main() {
	began := time.Now()
	client, err := leasehold.Connect(os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	hold, err := client.Lock(context.Background(), "a")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Print(time.Since(began))
	if err := os.Mkdir("/tmp", 0o700); !errors.Is(err, syscall.EROFS) {
		log.Fatal("the root is not read-only: ", err)
	}
	if err := hold.Release(); err != nil {
		log.Fatal(err)
	}
}
`

// inEmptyRoot runs /shop with the argument $2 in the directory $1, as a container with a read-only image would.
const inEmptyRoot = `mount --bind "$1" "$1" && mount -o remount,bind,ro "$1" && mount -t proc proc "$1/proc" &&
exec env -i "$(command -v chroot)" "$1" /shop "$2"`

func TestLongStaticProgramLocksInAnEmptyReadOnlyRoot(t *testing.T) {
	static := os.Getenv("LEASEHOLD_SHIPPED_PROGRAM")
	if static == "" {
		t.Skip("LEASEHOLD_SHIPPED_PROGRAM must name a static binary, as in `cargo xtask test --long`")
	}
	platform := map[string]string{"amd64": "linux-x86_64", "arm64": "linux-aarch64"}[runtime.GOARCH]
	shop, url := newProject(t, firstLock, platform+"="+static), testkit.NewRedis(t).URL()
	program := shop.build(t, []string{"CGO_ENABLED=0"})
	root := filepath.Dir(program)
	ok(t, os.Mkdir(filepath.Join(root, "proc"), 0o700))

	var times []time.Duration
	for range 9 {
		output := run(t, ".", nil, "unshare", "--map-root-user", "--mount", "--pid", "--fork", "sh", "-c", inEmptyRoot, "sh", root, url)
		took, err := time.ParseDuration(output)
		ok(t, err)
		times = append(times, took)
	}

	write(t, shop.dir, "main.go", strings.Replace(firstLock, `_ "`+binaryModule+`"`, "", 1))
	without := shop.build(t, []string{"CGO_ENABLED=0"})
	megabytes := func(path string) float64 { return float64(len(read(t, path))) / 1e6 }
	slices.Sort(times)
	t.Logf("the program has %.1f MB, and %.1f MB without the import; the unpacked binary has %.1f MB", megabytes(program), megabytes(without), megabytes(static))
	t.Logf("the first lock takes %v (median of %v)", times[len(times)/2], times)
}

func TestLongCrossCompiledProgramHasOnlyTheBinaryOfItsPlatform(t *testing.T) {
	platforms := map[string]string{
		"linux/amd64": "linux-x86_64", "linux/arm64": "linux-aarch64", "windows/amd64": "windows-x86_64",
		"darwin/amd64": "macos-x86_64", "darwin/arm64": "macos-aarch64",
	}
	var binaries []string
	for _, platform := range platforms {
		binaries = append(binaries, platform+"="+write(t, t.TempDir(), "leasehold", platform))
	}
	shop := newProject(t, goBlocks(t, page)[0], binaries...)

	for _, target := range []string{"linux/amd64", "linux/arm64", "windows/amd64", "darwin/amd64", "darwin/arm64", "freebsd/amd64"} {
		system, arch, _ := strings.Cut(target, "/")
		program := read(t, shop.build(t, []string{"CGO_ENABLED=0", "GOOS=" + system, "GOARCH=" + arch}))

		for _, platform := range platforms {
			checksum := fmt.Sprintf("%x", sha256.Sum256([]byte(platform)))
			if has := strings.Contains(program, checksum); has != (platform == platforms[target]) {
				t.Errorf("the program for %s has the binary for %s: %v", target, platform, has)
			}
		}
	}
}
