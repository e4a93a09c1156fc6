//go:build linux && long

// Bench compares this client with redsync on a Redis server of its own, and prints a Markdown table.
// The two take turns in each round, so that both see the same machine.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"slices"
	"sync"
	"time"

	leasehold "github.com/OWNER/leasehold/clients/go"
	"github.com/OWNER/leasehold/clients/go/internal/testkit"
	"github.com/go-redsync/redsync/v4"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	"github.com/redis/go-redis/v9"
)

var (
	rounds  = flag.Int("rounds", 5, "how often each contender runs each scenario")
	span    = flag.Duration("time", time.Second, "the length of one run")
	relayTo = flag.String("relay", "", "only relay connections to this address, with a delay")
)

// A contender waits for a lock until ctx is done, and returns the function that releases it.
type contender func(ctx context.Context, name string) (release func() error, err error)

type scenario struct {
	title             string
	goroutines, locks int
}

var scenarios = []scenario{{"1 goroutine", 1, 1}, {"64 goroutines, own locks", 64, 64}, {"16 goroutines, one lock", 16, 1}}

func main() {
	flag.Parse()
	run := compareAll
	if *relayTo != "" {
		run = func() error { return serveRelay(*relayTo) }
	}
	if err := run(); err != nil {
		log.Fatal(err)
	}
}

func compareAll() error {
	testkit.IsolateEnvironment()
	server, err := testkit.StartRedis()
	if err != nil {
		return err
	}
	defer server.Stop()
	delayed, stop, err := startRelay(server.Addr)
	if err != nil {
		return err
	}
	defer stop()
	fmt.Println("| network | scenario | Leasehold, cycles/s | redsync, cycles/s | ratio | longest wait, Leasehold | longest wait, redsync |")
	fmt.Println("|---|---|--:|--:|--:|--:|--:|")
	if err := compareAt("loopback", server.Addr); err != nil {
		return err
	}
	return compareAt("+0.5 ms", delayed)
}

func compareAt(network, addr string) error {
	client, err := leasehold.Connect("redis://" + addr)
	if err != nil {
		return err
	}
	defer client.Close()
	pool := redis.NewClient(&redis.Options{Addr: addr, PoolSize: 64}) // no goroutine waits for a connection
	defer pool.Close()
	contenders := [2]contender{withLeasehold(client), withRedsync(redsync.New(goredis.NewPool(pool)))}
	for _, s := range scenarios {
		row, err := compare(contenders, s)
		if err != nil {
			return err
		}
		fmt.Printf("| %s | %s | %s |\n", network, s.title, row)
	}
	return nil
}

func withLeasehold(client *leasehold.Client) contender {
	return func(ctx context.Context, name string) (func() error, error) {
		hold, err := client.Lock(ctx, name)
		return hold.Release, err
	}
}

func withRedsync(locks *redsync.Redsync) contender {
	return func(ctx context.Context, name string) (func() error, error) {
		mutex := locks.NewMutex(name)
		return func() error { _, err := mutex.Unlock(); return err }, mutex.LockContext(ctx)
	}
}

// compare returns the medians of the rounds. The ratio is the median of each round's ratio.
func compare(contenders [2]contender, s scenario) (string, error) {
	var rates, waits [2][]float64
	var ratios []float64
	for round := -1; round < *rounds; round++ {
		for turn := range 2 {
			who, length := (round+turn)&1, *span
			if round < 0 {
				length /= 5
			}
			rate, wait, err := measure(contenders[who], s, length)
			if err != nil {
				return "", err
			}
			if round >= 0 { // the round before opens the connections
				rates[who], waits[who] = append(rates[who], rate), append(waits[who], wait.Seconds()*1000)
			}
		}
		if round >= 0 {
			ratios = append(ratios, rates[0][round]/rates[1][round])
		}
	}
	return fmt.Sprintf("%.0f | %.0f | %.2f | %.1f ms | %.1f ms",
		median(rates[0]), median(rates[1]), median(ratios), median(waits[0]), median(waits[1])), nil
}

var runs int

// measure acquires and releases for some time. A wait that is cut off by the end counts until then.
func measure(acquire contender, s scenario, length time.Duration) (rate float64, longest time.Duration, err error) {
	runs++ // new names, since a cancelled attempt of redsync may leave its key behind
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	time.AfterFunc(length, cancel)
	cycles, waits, errs := make([]int, s.goroutines), make([]time.Duration, s.goroutines), make([]error, s.goroutines)
	began := time.Now()
	var group sync.WaitGroup
	for n := range s.goroutines {
		name := fmt.Sprintf("bench:%d:%d", runs, n%s.locks)
		group.Go(func() { cycles[n], waits[n], errs[n] = cycle(ctx, acquire, name) })
	}
	<-ctx.Done()
	elapsed := time.Since(began)
	group.Wait()
	for _, count := range cycles {
		rate += float64(count) / elapsed.Seconds()
	}
	return rate, slices.Max(waits), errors.Join(errs...)
}

func cycle(ctx context.Context, acquire contender, name string) (cycles int, longest time.Duration, err error) {
	for ; ctx.Err() == nil; cycles++ {
		began := time.Now()
		release, err := acquire(ctx, name)
		longest = max(longest, time.Since(began))
		if err != nil && ctx.Err() != nil {
			break
		}
		if err == nil {
			err = release()
		}
		if err != nil {
			return cycles, longest, err
		}
	}
	return cycles, longest, nil
}

func median(values []float64) float64 {
	return slices.Sorted(slices.Values(values))[len(values)/2]
}
