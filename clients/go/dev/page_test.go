package dev

import (
	"context"
	"errors"
	"log/slog"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	leasehold "github.com/OWNER/leasehold/clients/go"
	"github.com/OWNER/leasehold/clients/go/internal/testkit"
	"github.com/go-redsync/redsync/v4"
	"github.com/go-redsync/redsync/v4/redis/redigo"
	"github.com/gomodule/redigo/redis"
)

const page = "../../../docs/clients/go.md"

func goBlocks(t *testing.T, path string) (blocks []string) {
	for _, match := range regexp.MustCompile("(?s)\n```go\n(.*?)```").FindAllStringSubmatch(read(t, path), -1) {
		blocks = append(blocks, match[1])
	}
	if len(blocks) == 0 {
		t.Fatalf("%s has no Go block", path)
	}
	return blocks
}

func TestEachSnippetOfTheDocumentsIsCompiled(t *testing.T) {
	squeeze := func(code string) string { return strings.Join(strings.Fields(code), " ") }
	compiled := squeeze(read(t, "snippets_test.go"))

	// The first block of the page is a whole program, which outside_test.go runs.
	blocks := append(goBlocks(t, page)[1:], goBlocks(t, "../../../README.md")...)
	for _, block := range append(blocks, goBlocks(t, "../../../docs/clients/using-locks.md")...) {
		if !strings.Contains(compiled, squeeze(block)) {
			t.Errorf("snippets_test.go lacks this block:\n%s", block)
		}
	}
}

func TestQuickStartHasTheProgramOfThePage(t *testing.T) {
	for _, block := range goBlocks(t, "../../../docs/getting-started/quick-start.md") {
		if block != goBlocks(t, page)[0] {
			t.Errorf("no test runs this block:\n%s", block)
		}
	}
}

func TestSnippetsDoWhatThePageSays(t *testing.T) {
	ctx, client := t.Context(), connect(t, testkit.NewRedis(t).URL())
	var events []string
	note := func(event string) job {
		return func(context.Context) error { events = append(events, event); return nil }
	}

	ok(t, readme(ctx, client, func(ctx context.Context, _ uint64) error { return note("pay")(ctx) }))
	ok(t, export(ctx, client, note("export")))
	ok(t, skipIfBusy(ctx, client, func(ctx context.Context) error {
		return errors.Join(note("import")(ctx), skipIfBusy(ctx, client, note("second import")))
	}))
	ok(t, lead(ctx, client, "node-7", func(term context.Context) error {
		if events = append(events, "term"); len(events) == 4 {
			_, err := client.Revoke(ctx, "scheduler")
			ok(t, err)
			<-term.Done()
		}
		return term.Err()
	}))

	ok(t, queueJob(ctx, client, func(ctx context.Context, ticket string) error {
		return runJob(ctx, client, ticket, note("report"))
	}))

	if got := strings.Join(events, ", "); got != "pay, export, import, term, term, report" {
		t.Error(got)
	}
}

func TestSnippetsOfEachLockTypeRunTheirWork(t *testing.T) {
	ctx := t.Context()
	client := connect(t, "memory:")
	var events []string
	note := func(event string) job {
		return func(ctx context.Context) error { events = append(events, event); return ctx.Err() }
	}

	ok(t, connectAndPing(ctx, "memory:", slog.Default()))
	ok(t, releaseYourself(ctx, client, note("release")))
	ok(t, waitWithTimeout(ctx, client, note("wait")))
	ok(t, writeThenRead(ctx, client, note("write"), note("read")))
	ok(t, lockBoth(ctx, client, note("transfer")))

	if got := strings.Join(events, ", "); got != "release, wait, write, read, transfer" {
		t.Error(got)
	}
}

func TestSnippetOfAPoolGetsTheFreeMember(t *testing.T) {
	client := connect(t, "memory:"+t.Name())
	taken, err := client.Lock(t.Context(), "test-account:tester-1")
	ok(t, err)
	defer taken.Release()
	var account string

	ok(t, useAccount(t.Context(), client, func(_ context.Context, member string) error {
		account = member
		return nil
	}))

	if account != "tester-2" {
		t.Errorf("got the account %q, want tester-2", account)
	}
}

func TestSnippetsReportALoss(t *testing.T) {
	panicIfHung(t)
	var alerts []string
	client, err := connectWithAlerts("memory:", func(alert string) { alerts = append(alerts, alert) })
	ok(t, err)
	defer client.Close()

	err = logLoss(t.Context(), client, func(ctx context.Context) error {
		_, err := client.Revoke(t.Context(), "import")
		ok(t, err)
		<-ctx.Done()
		return ctx.Err()
	})

	wantError(t, err, leasehold.ErrLost)
	if got := strings.Join(alerts, ", "); got != "lost [import]: revoked" {
		t.Error(got)
	}
}

func TestSnippetOfALoopStopsWithItsHold(t *testing.T) {
	hold, err := connect(t, "memory:").Lock(t.Context(), "rows")
	ok(t, err)

	err = checkEachRow(hold, []string{"first", "second"}, func(string) { ok(t, hold.Release()) })

	wantError(t, err, leasehold.ErrLost)
}

func TestSnippetOfAFenceWritesItsValue(t *testing.T) {
	server := testkit.NewRedis(t)
	client := connect(t, server.URL())
	conn, err := redis.Dial("tcp", server.Addr)
	ok(t, err)
	defer conn.Close()
	eval := func(_ context.Context, script string, keys []string, args ...any) (string, error) {
		return redis.String(conn.Do("EVAL", redis.Args{script, len(keys)}.AddFlat(keys).Add(args...)...))
	}

	ok(t, fenceStatus(t.Context(), client, eval))

	if got, err := redis.String(conn.Do("GET", "status:7")); got != "paid" {
		t.Error(got, err)
	}
}

func TestSnippetsKeepTheCancellationOfTheCaller(t *testing.T) {
	client := connect(t, "memory:")
	for name, snippet := range map[string]func(context.Context, *leasehold.Client, job) error{
		"skipIfBusy": skipIfBusy, "export": export, "payWithLeasehold": payWithLeasehold,
		"lead": func(ctx context.Context, client *leasehold.Client, work job) error {
			return lead(ctx, client, "", work)
		},
		"readme": func(ctx context.Context, client *leasehold.Client, work job) error {
			return readme(ctx, client, func(ctx context.Context, _ uint64) error { return work(ctx) })
		},
		"runJob": func(ctx context.Context, client *leasehold.Client, work job) error {
			return queueJob(ctx, client, func(ctx context.Context, ticket string) error { return runJob(ctx, client, ticket, work) })
		},
	} {
		ctx, cancel := context.WithCancel(t.Context())

		err := snippet(ctx, client, func(work context.Context) error { cancel(); return work.Err() })

		if !errors.Is(err, context.Canceled) {
			t.Errorf("%s: the work went on after the caller had cancelled it: %v", name, err)
		}
	}
}

// bothLibraries returns clients of one server, set up as the page says for a migration.
func bothLibraries(t *testing.T) (*redsync.Redsync, *leasehold.Client) {
	server := testkit.NewRedis(t)
	// redigo compiles in a fraction of the time of go-redis, which the benchmark uses.
	pool := &redis.Pool{Dial: func() (redis.Conn, error) { return redis.Dial("tcp", server.Addr) }}
	t.Cleanup(func() { pool.Close() })
	return redsync.New(redigo.NewPool(pool)), connect(t, server.URL()+"/0?prefix=")
}

func TestRedsyncAndLeaseholdExcludeEachOther(t *testing.T) {
	rs, client := bothLibraries(t)
	ctx, old := t.Context(), rs.NewMutex("order:7", redsync.WithExpiry(time.Hour))

	ok(t, payWithRedsync(ctx, rs, func(context.Context) error {
		if _, err := client.TryLock(ctx, "order:7"); !errors.Is(err, leasehold.ErrBusy) {
			t.Errorf("while redsync held the lock, TryLock gave %v", err)
		}
		lock, err := client.Inspect(ctx, "order:7")
		if len(lock.Holders) != 1 || lock.Holders[0].Foreign == "" {
			t.Errorf("Inspect does not show the lock of redsync: %+v", lock)
		}
		return err
	}))
	ok(t, payWithLeasehold(ctx, client, func(context.Context) error {
		if _, taken := errors.AsType[*redsync.ErrTaken](old.TryLock()); !taken {
			t.Error("redsync did not find the lock taken")
		}
		return nil
	}))
}

func TestLateUnlockOfRedsyncLeavesOurLockAlone(t *testing.T) {
	rs, client := bothLibraries(t)
	old := rs.NewMutex("order:7", redsync.WithExpiry(4*time.Second), redsync.WithTimeoutFactor(1))
	ok(t, old.Lock())
	hold, err := client.Lock(t.Context(), "order:7")
	ok(t, err)

	unlocked, _ := old.Unlock()

	if unlocked {
		t.Error("redsync deleted the lock of Leasehold")
	}
	ok(t, hold.Release())
}

func TestOldAndNewProcessesShareACounter(t *testing.T) {
	rs, client := bothLibraries(t)
	const pairs, turns = 2, 10
	var counter atomic.Int64
	add := func(context.Context) error {
		before := counter.Load()
		time.Sleep(2 * time.Millisecond)
		counter.Store(before + 1)
		return nil
	}

	var group sync.WaitGroup
	for range pairs {
		group.Go(func() {
			for range turns {
				if err := payWithLeasehold(t.Context(), client, add); err != nil {
					t.Error(err)
				}
			}
		})
		group.Go(func() {
			for done, end := 0, time.Now().Add(testkit.Limit); done < turns && time.Now().Before(end); {
				if payWithRedsync(t.Context(), rs, add) == nil { // it gives up after 32 tries
					done++
				}
			}
		})
	}
	group.Wait()

	if got := counter.Load(); got != 2*pairs*turns {
		t.Errorf("the counter is %d, want %d", got, 2*pairs*turns)
	}
}
