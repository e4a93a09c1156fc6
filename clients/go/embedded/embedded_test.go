//go:build unix

package embedded

import (
	"bytes"
	"compress/gzip"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"

	leasehold "github.com/OWNER/leasehold/clients/go"
	"github.com/OWNER/leasehold/clients/go/internal/bundled"
	"github.com/OWNER/leasehold/clients/go/internal/testkit"
)

// A fixture has registered a script that notes its own path and runs the real binary.
type fixture struct {
	binary        binary
	program       string
	home, started string
}

func newFixture(t *testing.T) fixture {
	f := fixture{program: testkit.Program(t), home: t.TempDir(), started: filepath.Join(t.TempDir(), "started")}
	script := fmt.Appendf(nil, "#!/bin/sh\necho \"$0\" >> '%s'\nexec '%s' \"$@\"\n", f.started, f.program)
	var packed bytes.Buffer
	writer := gzip.NewWriter(&packed)
	_, err := writer.Write(script)
	ok(t, errors.Join(err, writer.Close()))
	f.binary = binary{packed.String(), fmt.Sprintf("%x", sha256.Sum256(script))}
	Register(f.binary.gzipped, f.binary.sha256)
	t.Cleanup(func() { bundled.Commands = nil })
	testkit.IsolateEnvironment()
	t.Setenv("LEASEHOLD_PROGRAM", "")
	t.Setenv("HOME", f.home)
	t.Setenv("XDG_CACHE_HOME", "")
	return f
}

func (f fixture) starts() string {
	text, _ := os.ReadFile(f.started) // absent before the first start
	return string(text)
}

func ok(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func lockOnce(t *testing.T, opts ...leasehold.ClientOption) error {
	client, err := leasehold.Connect("memory:", opts...)
	if err != nil {
		return err
	}
	defer client.Close()
	hold, err := client.TryLock(context.Background(), t.Name())
	if err != nil {
		return err
	}
	return hold.Release()
}

func TestLinuxStartsEachAgentFromMemory(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("only Linux executes from memory")
	}
	f := newFixture(t)
	t.Setenv("PATH", filepath.Dir(f.program)) // the embedded binary comes first

	ok(t, lockOnce(t))
	ok(t, lockOnce(t))

	if written, _ := os.ReadDir(f.home); f.starts() != "/proc/self/fd/3\n/proc/self/fd/3\n" || len(written) > 0 {
		t.Errorf("started %q, and wrote %v", f.starts(), written)
	}
}

func TestConfiguredProgramOrAgentComesFirst(t *testing.T) {
	f := newFixture(t)
	socket := filepath.Join(f.home, "absent")

	ok(t, lockOnce(t, leasehold.WithProgram(f.program)))
	for variable, value := range map[string]string{"LEASEHOLD_PROGRAM": socket, "LEASEHOLD_AGENT": socket} {
		t.Setenv(variable, value)
		if err := lockOnce(t); !errors.Is(err, leasehold.ErrUnavailable) || !strings.Contains(err.Error(), socket) {
			t.Errorf("with %s, the error is %v", variable, err)
		}
		t.Setenv(variable, "")
	}

	if f.starts() != "" {
		t.Errorf("started %q", f.starts())
	}
}

func TestCacheServesIfTheFirstWayDoesNotStart(t *testing.T) {
	f := newFixture(t)
	forbidden := func() (*exec.Cmd, error) { return exec.Command(os.DevNull), nil }
	bundled.Commands = []func() (*exec.Cmd, error){forbidden, f.binary.fromCache}

	ok(t, lockOnce(t))

	if !strings.HasPrefix(f.starts(), f.home) {
		t.Errorf("started %q", f.starts())
	}
	t.Setenv("HOME", "")
	t.Setenv("TMPDIR", filepath.Join(f.home, "absent"))
	if err := lockOnce(t); !errors.Is(err, leasehold.ErrUnavailable) || !strings.Contains(err.Error(), "$HOME") {
		t.Errorf("without a cache, the error is %v", err)
	}
}

func TestTempDirServesWithoutACacheAndIsLeftEmpty(t *testing.T) {
	f := newFixture(t)
	temp := t.TempDir()
	bundled.Commands = []func() (*exec.Cmd, error){f.binary.fromCache}
	t.Setenv("HOME", "")
	t.Setenv("TMPDIR", temp)

	ok(t, lockOnce(t))

	if left, _ := os.ReadDir(temp); !strings.HasPrefix(f.starts(), temp) || len(left) > 0 {
		t.Errorf("started %q, and left %v", f.starts(), left)
	}
}

func TestConcurrentStartsLeaveOneCopyInTheCache(t *testing.T) {
	f := newFixture(t)
	var group sync.WaitGroup

	for range 8 {
		group.Go(func() {
			cmd, err := f.binary.fromCache()
			if err == nil {
				cmd.Args = append(cmd.Args, "--version")
				err = cmd.Run()
			}
			if err != nil {
				t.Error(err)
			}
		})
	}
	group.Wait()

	path, _, _ := strings.Cut(f.starts(), "\n")
	if files, _ := os.ReadDir(filepath.Dir(path)); len(files) != 1 || f.starts() != strings.Repeat(path+"\n", 8) {
		t.Errorf("the cache has %v, and started %q", files, f.starts())
	}
}

func TestCachedCopyIsReusedUnlessItIsDamaged(t *testing.T) {
	f := newFixture(t)
	unpack := func() (string, os.FileInfo) {
		cmd, err := f.binary.fromCache()
		ok(t, err)
		info, err := os.Stat(cmd.Path)
		ok(t, err)
		return cmd.Path, info
	}
	path, first := unpack()

	if _, second := unpack(); !os.SameFile(first, second) {
		t.Error("the binary was unpacked twice")
	}
	ok(t, os.Truncate(path, 5))
	if _, repaired := unpack(); repaired.Size() != first.Size() {
		t.Errorf("the copy has %d bytes, want %d", repaired.Size(), first.Size())
	}
}

func TestFirstLockRespectsItsContextWhileTheBinaryIsUnpacked(t *testing.T) {
	newFixture(t)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	mayFinish, unpack := make(chan struct{}), bundled.Commands[0]
	bundled.Commands[0] = func() (*exec.Cmd, error) {
		cancel()
		<-mayFinish
		return unpack()
	}
	client, err := leasehold.Connect("memory:")
	ok(t, err)
	defer client.Close()

	_, err = client.Lock(ctx, "first")
	close(mayFinish)

	if !errors.Is(err, context.Canceled) {
		t.Fatalf("got %v, want the error of the context", err)
	}
	ok(t, client.Ping(t.Context()))
}
