//go:build linux && long

// Bench takes locks with Leasehold or redsync for `cargo xtask bench`.
// The protocol is described in crates/leasehold-bench/src/comparisons/workers.rs.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"math"
	"os"
	"runtime/debug"
	"strings"
	"sync"
	"time"

	leasehold "github.com/OWNER/leasehold/clients/go"
	"github.com/go-redsync/redsync/v4"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	"github.com/redis/go-redis/v9"
)

// An acquireFunc waits for a lock, and returns the function that releases it.
type acquireFunc func(name string) (release func() error, err error)

// A hold has the times of the request, the grant and the release.
type hold [3]time.Duration

var clients = map[string]acquireFunc{}

func main() {
	fmt.Println("redsync", redsyncVersion())

	requests := bufio.NewScanner(os.Stdin)
	for requests.Scan() {
		if err := respond(strings.Fields(requests.Text())); err != nil {
			log.Fatal(err)
		}
	}
}

func redsyncVersion() string {
	if info, ok := debug.ReadBuildInfo(); ok {
		for _, module := range info.Deps {
			if strings.Contains(module.Path, "redsync") {
				return strings.TrimPrefix(module.Version, "v")
			}
		}
	}
	return ""
}

func respond(request []string) error {
	contender, url, names := request[0], request[1], request[3:]
	length, err := time.ParseDuration(request[2] + "ms")
	if err != nil {
		return err
	}
	if clients[contender+url] == nil {
		if clients[contender+url], err = connect(contender, url); err != nil {
			return err
		}
	}

	callers := make([][]hold, len(names))
	errs := make([]error, len(names))
	start := time.Now()
	var group sync.WaitGroup
	for n, name := range names {
		group.Go(func() { callers[n], errs[n] = cycle(clients[contender+url], name, start, length) })
	}
	group.Wait()

	if err := errors.Join(errs...); err != nil {
		return err
	}
	return json.NewEncoder(os.Stdout).Encode(callers)
}

func connect(contender, url string) (acquireFunc, error) {
	if contender == "leasehold" {
		client, err := leasehold.Connect(url)
		return func(name string) (func() error, error) {
			held, err := client.Lock(context.Background(), name)
			return held.Release, err
		}, err
	}

	// No goroutine waits for a connection, or gives up.
	pool := redis.NewClient(&redis.Options{Addr: strings.TrimPrefix(url, "redis://"), PoolSize: 64})
	locks := redsync.New(goredis.NewPool(pool))
	return func(name string) (func() error, error) {
		mutex := locks.NewMutex(name, redsync.WithTries(math.MaxInt))
		return func() error { _, err := mutex.Unlock(); return err }, mutex.Lock()
	}, nil
}

func cycle(acquire acquireFunc, name string, start time.Time, length time.Duration) ([]hold, error) {
	holds := []hold{}
	for requested := time.Since(start); requested < length; requested = time.Since(start) {
		release, err := acquire(name)
		if err != nil {
			return nil, err
		}
		holds = append(holds, hold{requested, time.Since(start), time.Since(start)})
		if err := release(); err != nil {
			return nil, err
		}
	}
	return holds, nil
}
