// Package dev has the tests that need the repository, other programs or redsync.
package dev

import (
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"runtime/debug"
	"strings"
	"testing"
	"time"

	leasehold "github.com/OWNER/leasehold/clients/go"
	"github.com/OWNER/leasehold/clients/go/internal/testkit"
)

func TestMain(m *testing.M) {
	testkit.IsolateEnvironment()
	slog.SetLogLoggerLevel(slog.LevelError)
	m.Run()
}

func ok(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// run runs a command in dir, and returns its output.
func run(t *testing.T, dir string, env []string, words ...string) string {
	t.Helper()
	cmd := exec.Command(words[0], words[1:]...)
	cmd.Dir, cmd.Env = dir, append(os.Environ(), env...)
	output, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", strings.Join(words, " "), err, output)
	}
	return string(output)
}

func read(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	ok(t, err)
	return string(text)
}

func connect(t *testing.T, url string, opts ...leasehold.ClientOption) *leasehold.Client {
	t.Helper()
	panicIfHung(t)

	client, err := leasehold.Connect(url, opts...)
	ok(t, err)
	t.Cleanup(func() { client.Close() })
	testkit.Until(t, "the store answers", func() bool { return client.Ping(t.Context()) == nil })
	return client
}

const testTimeout = 4 * time.Minute

// panicIfHung names a test that hangs. The -timeout of go test applies to all tests together, and in
// this package it must leave time for the compiler and the conformance suite.
func panicIfHung(t *testing.T) {
	timer := time.AfterFunc(testTimeout, func() {
		debug.SetTraceback("all")
		panic(fmt.Sprintf("%s did not finish within %v", t.Name(), testTimeout))
	})
	t.Cleanup(func() { timer.Stop() })
}
