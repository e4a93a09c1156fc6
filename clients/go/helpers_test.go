package leasehold_test

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	leasehold "github.com/OWNER/leasehold/clients/go"
	"github.com/OWNER/leasehold/clients/go/internal/testkit"
)

func TestMain(m *testing.M) {
	testkit.IsolateEnvironment()
	slog.SetLogLoggerLevel(slog.LevelError) // many tests lose a lock
	// Most tests wait instead of computing, so more of them can run at once than there are cores.
	os.Args = append([]string{os.Args[0], "-test.parallel=16"}, os.Args[1:]...)
	m.Run()
}

var noWait = leasehold.WithTimeout(0)

// must stops the test with a stack trace if a step that is not under test fails.
func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func connect(t *testing.T, url string, opts ...leasehold.ClientOption) *leasehold.Client {
	t.Helper()
	client, err := leasehold.Connect(url, opts...)
	wantError(t, err, nil)
	t.Cleanup(func() {
		client.Close()
		if agent := client.OwnAgent(); agent != nil {
			agent.Kill() // it may be frozen, or have holds left
		}
	})
	return client
}

// twoClients runs the test in parallel, with two clients of a new Redis server.
func twoClients(t *testing.T) (ctx context.Context, client, rival *leasehold.Client) {
	t.Parallel()
	url := testkit.NewRedis(t).URL()
	client, rival = connect(t, url), connect(t, url)
	for _, each := range []*leasehold.Client{client, rival} {
		testkit.Until(t, "the store answers", func() bool { return each.Ping(t.Context()) == nil })
	}
	return t.Context(), client, rival
}

// granted returns a function that fails the test unless it gets a hold.
func granted(t *testing.T) func(*leasehold.Hold, error) *leasehold.Hold {
	return func(hold *leasehold.Hold, err error) *leasehold.Hold {
		t.Helper()
		wantError(t, err, nil)
		return hold
	}
}

func errorOf[T any](_ T, err error) error { return err }

func wantError(t *testing.T, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Fatalf("got the error %v, want %v", got, want)
	}
}

func wantText(t *testing.T, got, part string) {
	t.Helper()
	if !strings.Contains(got, part) {
		t.Fatalf("%q lacks %q", got, part)
	}
}

func wantEqual[T comparable](t *testing.T, got, want T) {
	t.Helper()
	if got != want {
		t.Fatalf("got %v, want %v", got, want)
	}
}

// wantLoss waits until the hold's context is cancelled, and compares the reason in every accessor.
func wantLoss(t *testing.T, hold *leasehold.Hold, reason leasehold.Reason) {
	t.Helper()
	receive(t, hold.Context().Done())
	for _, err := range []error{context.Cause(hold.Context()), hold.Check(), hold.Release()} {
		lost, isLost := errors.AsType[*leasehold.LostError](err)
		if !errors.Is(err, leasehold.ErrLost) || !isLost || lost.Reason != reason || lost.Name != hold.Name() {
			t.Fatalf("got %#v, want a loss with the reason %q", err, reason)
		}
	}
	wantEqual(t, hold.Left(), 0)
}

func receive[T any](t *testing.T, channel <-chan T) (value T) {
	t.Helper()
	select {
	case value = <-channel:
	case <-time.After(testkit.Limit):
		t.Fatal("timed out")
	}
	return value
}

// lockLater acquires and releases a lock in the background.
func lockLater(ctx context.Context, client *leasehold.Client, name string) <-chan error {
	done := make(chan error, 1)
	go func() { done <- client.Do(ctx, name, func(context.Context, *leasehold.Hold) error { return nil }) }()
	return done
}

func untilWaiters(t *testing.T, client *leasehold.Client, name string, count int) {
	t.Helper()
	testkit.Until(t, "the queue has its length", func() bool {
		lock, err := client.Inspect(t.Context(), name)
		return err == nil && len(lock.Waiters) == count
	})
}

// socketPath returns a path that is short enough for a Unix socket, unlike those of t.TempDir.
func socketPath(t *testing.T) string {
	dir := must(os.MkdirTemp("", "leasehold-"))
	t.Cleanup(func() { os.RemoveAll(dir) })
	return filepath.Join(dir, "agent")
}

func startSharedAgent(t *testing.T, socket string) (kill func()) {
	t.Helper()
	kill, err := testkit.StartServer(exec.Command(testkit.Program(t), "agent", "--quiet", "--socket", socket), socket)
	wantError(t, err, nil)
	t.Cleanup(kill)
	return kill
}

// A logBuffer collects the records of a client.
type logBuffer struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (b *logBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

func (b *logBuffer) option() leasehold.ClientOption {
	return leasehold.WithLogger(slog.New(slog.NewTextHandler(b, &slog.HandlerOptions{Level: slog.LevelDebug})))
}

func (b *logBuffer) await(t *testing.T, part string) {
	t.Helper()
	testkit.Until(t, "the log has "+part, func() bool {
		b.mu.Lock()
		defer b.mu.Unlock()
		return strings.Contains(b.text.String(), part)
	})
}
