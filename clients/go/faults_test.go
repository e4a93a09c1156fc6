package leasehold_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	leasehold "github.com/OWNER/leasehold/clients/go"
	"github.com/OWNER/leasehold/clients/go/internal/testkit"
)

func TestMissingAgentErrorHasTheDockerfileLine(t *testing.T) {
	t.Setenv("PATH", t.TempDir())
	for _, program := range []string{"", filepath.Join(t.TempDir(), "absent")} {
		t.Setenv("LEASEHOLD_PROGRAM", program)

		_, err := leasehold.Connect("memory:")

		wantError(t, err, leasehold.ErrUnavailable)
		wantText(t, err.Error(), "COPY --from=leasehold /usr/bin/leasehold /usr/local/bin/")
		wantText(t, err.Error(), `import _ "github.com/OWNER/leasehold-go-binary"`)
		wantText(t, err.Error(), program)
	}
}

func TestAgentIsFoundInThePath(t *testing.T) {
	if program := os.Getenv("LEASEHOLD_PROGRAM"); program != "" {
		dir := t.TempDir()
		wantError(t, os.Symlink(program, filepath.Join(dir, "leasehold")), nil)
		t.Setenv("PATH", dir)
		t.Setenv("LEASEHOLD_PROGRAM", "")
	}

	granted(t)(connect(t, "memory:").Lock(t.Context(), "a"))
}

func TestProgramThatIsNoAgentFails(t *testing.T) {
	t.Parallel()
	for _, program := range []string{"false", "echo"} {
		_, err := connect(t, "memory:", leasehold.WithProgram(program)).Lock(t.Context(), "a")

		wantError(t, err, leasehold.ErrUnavailable)
		wantText(t, err.Error(), "the agent")
	}
}

func TestWaitOutlastsAMissingSharedAgent(t *testing.T) {
	t.Parallel()
	socket := socketPath(t)
	client := connect(t, "memory:", leasehold.WithAgent(socket))
	_, err := client.TryLock(t.Context(), "a")
	wantError(t, err, leasehold.ErrUnavailable)
	wantText(t, err.Error(), socket)
	ctx, cancel := context.WithTimeout(t.Context(), testkit.Limit)
	defer cancel()

	waiter := lockLater(ctx, client, "a")
	time.Sleep(300 * time.Millisecond) // lets a client that does not wait fail
	startSharedAgent(t, socket)

	wantError(t, receive(t, waiter), nil)
}

func TestKilledAgentLosesHoldsAndKeepsWaiters(t *testing.T) {
	ctx, client, rival := twoClients(t)
	hold, blocker := granted(t)(client.Lock(ctx, "a")), granted(t)(rival.Lock(ctx, "b"))
	waiter := lockLater(ctx, client, "b")
	untilWaiters(t, rival, "b", 1)

	wantError(t, client.OwnAgent().Kill(), nil)

	wantLoss(t, hold, leasehold.ReasonAgent)
	wantError(t, blocker.Release(), nil)
	wantError(t, receive(t, waiter), nil)
}

func TestFrozenAgentLosesItsHoldInTimeAndIsReplaced(t *testing.T) {
	ctx, client, rival := twoClients(t)
	hold := granted(t)(client.Lock(ctx, "a", leasehold.WithTTL(5*time.Second)))
	frozen := freezeAgent(t, client)
	waiter := lockLater(ctx, client, "b")

	granted(t)(rival.Lock(ctx, "a"))

	wantEqual(t, hold.Left(), 0)
	wantLoss(t, hold, leasehold.ReasonExpired)
	wantError(t, receive(t, waiter), nil)
	untilExited(t, frozen)
}

func TestFrozenAgentBlocksNoCallForEver(t *testing.T) {
	t.Parallel()
	var log logBuffer
	ctx, client := t.Context(), connect(t, testkit.NewRedis(t).URL(), log.option())
	hold := granted(t)(client.Lock(ctx, "a", leasehold.WithTTL(time.Hour)))
	granted(t)(client.Lock(ctx, "keeps the agent from being replaced", leasehold.WithTTL(time.Hour)))
	freezeAgent(t, client)
	released := make(chan error, 1)
	go func() { released <- hold.Release() }()

	// This request is larger than the pipe to the agent.
	_, err := client.TryLock(ctx, strings.Repeat("x", 1<<19))

	wantError(t, err, leasehold.ErrUnavailable)
	wantError(t, receive(t, released), nil)
	log.await(t, `level=WARN msg="leasehold: the release was not confirmed`)
}

func TestContextReadsTheClockAfterASuspend(t *testing.T) {
	ctx, client, _ := twoClients(t)

	err := client.Do(ctx, "a", func(work context.Context, hold *leasehold.Hold) error {
		freezeAgent(t, client)
		hold.SkipToDeadline()
		wantEqual(t, hold.Left(), 0)
		wantError(t, work.Err(), context.Canceled)
		wantError(t, context.Cause(work), leasehold.ErrLost)
		return nil
	})

	wantError(t, err, leasehold.ErrLost)
}

func TestDoneIsClosedAfterASuspend(t *testing.T) {
	ctx, client, _ := twoClients(t)
	hold := granted(t)(client.Lock(ctx, "a", leasehold.WithTTL(time.Hour)))
	freezeAgent(t, client)

	hold.SkipToDeadline()

	wantLoss(t, hold, leasehold.ReasonExpired)
}

func TestFirstLockWaitsForTheStore(t *testing.T) {
	t.Parallel()
	url, isUp := gate(t, 0)
	client := connect(t, url)
	wantError(t, errorOf(client.TryLock(t.Context(), "a")), leasehold.ErrUnavailable)
	ctx, cancel := context.WithTimeout(t.Context(), testkit.Limit)
	defer cancel()

	waiter := lockLater(ctx, client, "a")
	wantError(t, client.Ping(ctx), leasehold.ErrUnavailable)
	isUp.Store(true)

	wantError(t, receive(t, waiter), nil)
}

func TestStoreThatNeverAnswersIsUnavailableAndNotBusy(t *testing.T) {
	t.Parallel()
	url, _ := gate(t, 0)
	client := connect(t, url)
	withoutDeadline := lockLater(t.Context(), client, "a")
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
	defer cancel()

	_, err := client.Lock(ctx, "a")

	wantError(t, err, context.DeadlineExceeded)
	wantError(t, err, leasehold.ErrUnavailable)
	wantEqual(t, errors.Is(err, leasehold.ErrBusy), false)
	wantError(t, receive(t, withoutDeadline), leasehold.ErrUnavailable)
}

func TestCandidateKeepsWaitingForAStoreThatNeverAnswers(t *testing.T) {
	t.Parallel()
	url, isUp := gate(t, 0)
	var log logBuffer
	election := connect(t, url, log.option()).Election("a")
	led := make(chan error, 1)

	go func() { led <- errorOf(election.Lead(t.Context())) }()
	log.await(t, "the election keeps waiting")
	isUp.Store(true)

	wantError(t, receive(t, led), nil)
}

func TestTimeoutShorterThanARoundTripIsNoOutage(t *testing.T) {
	t.Parallel()
	url, isUp := gate(t, 30*time.Millisecond)
	isUp.Store(true)
	ctx, client := t.Context(), connect(t, url)
	granted(t)(client.Lock(ctx, "held"))

	wantError(t, errorOf(client.Lock(ctx, "held", leasehold.WithTimeout(5*time.Millisecond))), leasehold.ErrBusy)
	granted(t)(client.Lock(ctx, "free", leasehold.WithTimeout(5*time.Millisecond)))
}

// An earlyContext reaches its deadline when it is cancelled.
type earlyContext struct{ context.Context }

func (earlyContext) Deadline() (time.Time, bool) { return time.Now().Add(time.Hour), true }

func (c earlyContext) Err() error {
	if c.Context.Err() != nil {
		return context.DeadlineExceeded
	}
	return nil
}

func TestGrantAfterTheDeadlineIsNoOutageAndStartsNoCooldown(t *testing.T) {
	ctx, client, rival := twoClients(t)
	blocker := granted(t)(rival.Lock(ctx, "a"))
	early, expire := context.WithCancel(ctx)
	done := make(chan error, 1)
	go func() { done <- errorOf(client.Lock(earlyContext{early}, "a", leasehold.WithMinHold(time.Hour))) }()
	untilWaiters(t, rival, "a", 1)

	expire()
	wantError(t, blocker.Release(), nil)

	wantEqual(t, receive(t, done), context.DeadlineExceeded)
	granted(t)(rival.Lock(ctx, "a", leasehold.WithTimeout(testkit.Limit)))
}

func TestFirstWaitOutlastsTheLimitForASilentStore(t *testing.T) {
	t.Parallel()
	url := testkit.NewRedis(t).URL()
	blocker := granted(t)(connect(t, url).Lock(t.Context(), "a"))
	waiter := lockLater(t.Context(), connect(t, url), "a")

	time.Sleep(15 * time.Second) // past the limits for a silent store and a silent agent

	wantError(t, blocker.Release(), nil)
	wantError(t, receive(t, waiter), nil)
}

func TestCooldownThatWasNotStoredIsLogged(t *testing.T) {
	t.Parallel()
	var log logBuffer
	server := testkit.NewRedis(t)
	// The agent retries for longer than the 10 s that it may take for other answers.
	options := []leasehold.Option{leasehold.WithTTL(14 * time.Second), leasehold.WithMinHold(time.Minute)}
	hold := granted(t)(connect(t, server.URL(), log.option()).Lock(t.Context(), "job", options...))
	server.Stop()

	wantError(t, hold.Release(), nil)

	log.await(t, "the cooldown of job may not have been stored")
}

func TestPanicAndGoexitReleaseTheLock(t *testing.T) {
	ctx, client, rival := twoClients(t)
	for want, exit := range map[any]func(){"boom": func() { panic("boom") }, nil: runtime.Goexit} {
		recovered := make(chan any)

		go func() {
			defer func() { recovered <- recover() }()
			client.Do(ctx, "a", func(context.Context, *leasehold.Hold) error { exit(); return nil })
		}()

		wantEqual(t, receive(t, recovered), want)
		wantError(t, granted(t)(rival.TryLock(ctx, "a")).Release(), nil)
	}
}

// This test is not parallel, since it would take the processor from tests with short leases.
func TestAThousandGoroutines(t *testing.T) {
	countInGoroutines(t, 1000)
}

// countInGoroutines lets each goroutine add one to a counter: first under its own lock, then all under one.
func countInGoroutines(t *testing.T, goroutines int) {
	client := connect(t, testkit.NewRedis(t).URL())
	for _, locks := range []int{goroutines, 1} {
		counters := make([]atomic.Int64, locks)
		var total int64

		inParallel(t, goroutines, func(n int) error {
			return client.Do(t.Context(), fmt.Sprint(n%locks), func(context.Context, *leasehold.Hold) error {
				before := counters[n%locks].Load()
				runtime.Gosched()
				counters[n%locks].Store(before + 1)
				return nil
			})
		})

		for n := range counters {
			total += counters[n].Load()
		}
		wantEqual(t, total, int64(goroutines))
	}
}

func TestStormOfCancellationsLeavesNothingHeld(t *testing.T) {
	ctx, client, rival := twoClients(t)

	inParallel(t, 500, func(n int) error {
		ctx, cancel := context.WithCancel(ctx)
		time.AfterFunc(time.Duration(rand.New(rand.NewPCG(1, uint64(n))).IntN(20_000))*time.Microsecond, cancel)
		if err := <-lockLater(ctx, client, fmt.Sprint(n%5)); !errors.Is(err, context.Canceled) {
			return err
		}
		return nil
	})

	for n := range 5 {
		wantError(t, receive(t, lockLater(ctx, rival, fmt.Sprint(n))), nil)
	}
}

func TestAnswersLongerThan64KB(t *testing.T) {
	ctx, client, _ := twoClients(t)
	var names []string
	for n := range 200 {
		names = append(names, fmt.Sprintf("%0500d", n))
	}

	hold := granted(t)(client.LockAll(ctx, names))

	var locks []leasehold.LockInfo
	testkit.Until(t, "the list has all locks", func() bool {
		locks = must(client.List(ctx))
		return len(locks) == len(names)
	})
	for n, lock := range locks {
		wantEqual(t, lock.Name, names[n])
		wantEqual(t, lock.Holders[0].Token, hold.Tokens()[lock.Name])
	}
}

func TestUnusualNamesAreKeptExactly(t *testing.T) {
	ctx, client, rival := twoClients(t)
	for _, name := range []string{`"quoted" 'name'`, `back\slash\n`, "订单:一二三", "🔒 <&> %s", `","do":"list`, "\ufffd"} {
		hold := granted(t)(client.Lock(ctx, name))

		wantError(t, errorOf(rival.TryLock(ctx, name)), leasehold.ErrBusy)
		testkit.Until(t, "the list has "+name, func() bool {
			return slices.ContainsFunc(must(rival.List(ctx)), func(lock leasehold.LockInfo) bool { return lock.Name == name })
		})
		wantError(t, hold.Release(), nil)
	}
}

func TestInvalidRequestsNameTheCauseAndHarmNoHold(t *testing.T) {
	ctx, client, _ := twoClients(t)
	hold := granted(t)(client.Lock(ctx, "held"))

	for cause, err := range map[string]error{
		"control":      errorOf(client.Lock(ctx, "two\nlines")),
		"empty":        errorOf(client.Lock(ctx, "")),
		"512":          errorOf(client.Lock(ctx, strings.Repeat("x", 513))),
		"1 MiB":        errorOf(client.Lock(ctx, strings.Repeat("x", 1<<20))),
		"UTF-8":        errorOf(client.Inspect(ctx, "\xff")),
		"400":          errorOf(client.Lock(ctx, "a", leasehold.WithTTL(30))),
		"negative":     errorOf(client.Lock(ctx, "a", leasehold.WithMaxHold(-time.Second))),
		"a semaphore":  errorOf(client.Lock(ctx, "a", leasehold.WithPermits(2))),
		"LockAll":      errorOf(client.Lock(ctx, "a", leasehold.WithShared(true))),
		"capacity of":  errorOf(client.Semaphore(ctx, "a", 0)),
		"at least one": errorOf(client.LockAll(ctx, nil)),
		"nosuchstore":  errorOf(connect(t, "nosuchstore://").Lock(ctx, "a")),
	} {
		if !errors.Is(err, leasehold.ErrInvalid) || !strings.Contains(err.Error(), cause) {
			t.Errorf("got %v, want ErrInvalid with %q", err, cause)
		}
	}

	wantError(t, hold.Release(), nil)
}

func inParallel(t *testing.T, count int, work func(int) error) {
	t.Helper()
	var group sync.WaitGroup
	errs := make([]error, count)
	for n := range count {
		group.Go(func() { errs[n] = work(n) })
	}
	group.Wait()
	for _, err := range errs {
		wantError(t, err, nil)
	}
}

func untilExited(t *testing.T, agent *os.Process) {
	t.Helper()
	testkit.Until(t, "the agent has exited", func() bool { return agent.Signal(syscall.Signal(0)) != nil })
}

// gate returns the URL of a Redis server that drops each connection until isUp is set, and then
// delays each reply.
func gate(t *testing.T, delay time.Duration) (url string, isUp *atomic.Bool) {
	server, listener := testkit.NewRedis(t), must(net.Listen("tcp", "127.0.0.1:0"))
	t.Cleanup(func() { listener.Close() })
	isUp = new(atomic.Bool)
	forward := func(client net.Conn) {
		defer client.Close()
		if !isUp.Load() {
			return
		}
		if store, err := net.Dial("tcp", server.Addr); err == nil {
			defer store.Close()
			go io.Copy(slowWriter{client, delay}, store)
			io.Copy(store, client)
		}
	}
	go func() {
		for client, err := listener.Accept(); err == nil; client, err = listener.Accept() {
			go forward(client)
		}
	}()
	return "redis://" + listener.Addr().String(), isUp
}

type slowWriter struct {
	to    io.Writer
	delay time.Duration
}

func (w slowWriter) Write(p []byte) (int, error) {
	time.Sleep(w.delay)
	return w.to.Write(p)
}
