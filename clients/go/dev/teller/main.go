// The Go teller, a test program that withdraws from an account under a lock and a fence, through
// one database library. Each command names a scenario.
// suites/languages/orms/tellers.py describes the commands.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net/url"
	"os"
	"os/signal"
	"strings"
	"time"

	leasehold "github.com/OWNER/leasehold/clients/go"
)

// A layer is one library's way to reach the database.
type layer interface {
	// example runs the code of the manual.
	example(ctx context.Context, client locker) error
	// transaction commits unless work fails.
	transaction(ctx context.Context, work func(handle) error) error
	// outside calls work with a handle that is in no transaction.
	outside(ctx context.Context, work func(handle) error) error
}

// A handle is a transaction of a layer.
type handle struct {
	fence    func(*leasehold.Hold) error
	withdraw func() error
	exec     leasehold.ExecFunc
}

// A server is the database that the test has started.
type server struct {
	database leasehold.Database
	// driver and source are the arguments of sql.Open.
	driver, source string
}

// layers has a function that opens each layer. The build tag long adds the ORMs.
var layers = map[string]func(server) layer{}

type command struct {
	Scenario string
	Names    []string
	TTL      float64
	Order    int
}

func main() {
	layer := layers[os.Args[1]](serverAt(os.Args[2]))
	client := must(leasehold.Connect(os.Getenv("LEASEHOLD_URL")))

	var warnings warningLog
	log.SetOutput(io.MultiWriter(os.Stderr, &warnings))

	report := func(outcome string, err error) {
		fields := map[string]string{"outcome": outcome, "detail": fmt.Sprint(err), "warnings": warnings.String()}
		fmt.Printf("%s\n", must(json.Marshal(fields)))
	}

	interrupts := make(chan os.Signal, 1)
	signal.Notify(interrupts, os.Interrupt)

	commands := json.NewDecoder(os.Stdin)
	for commands.More() {
		var next command
		if err := commands.Decode(&next); err != nil {
			panic(err)
		}

		ctx, cancel := context.WithCancel(context.Background())
		go func() {
			select {
			case <-interrupts:
				cancel()
			case <-ctx.Done():
			}
		}()

		idle := func() error {
			report("idle", nil)
			return commands.Decode(new(command))
		}
		err := play(ctx, layer, locker{client, next}, idle)
		cancel()

		report(outcomeOf(err), err)
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func serverAt(address string) server {
	if strings.HasPrefix(address, "postgres") {
		return server{leasehold.Postgres, "pgx", address + "?sslmode=disable"}
	}

	parts := must(url.Parse(address))
	return server{leasehold.MySQL, "mysql", fmt.Sprintf("%s@tcp(%s)%s", parts.User, parts.Host, parts.Path)}
}

func outcomeOf(err error) string {
	switch {
	case err == nil:
		return "done"
	case errors.Is(err, leasehold.ErrStale):
		return "stale"
	case errors.Is(err, leasehold.ErrLost):
		return "lost"
	case errors.Is(err, leasehold.ErrInvalid):
		return "invalid"
	}
	return "failed"
}

// A locker acquires the locks of its command, although the manual's code always asks for the same one.
type locker struct {
	client *leasehold.Client
	command
}

func (l locker) Do(ctx context.Context, _ string, work func(context.Context, *leasehold.Hold) error) error {
	ttl := leasehold.WithTTL(time.Duration(l.TTL * float64(time.Second)))
	if len(l.Names) == 1 {
		return l.client.Do(ctx, l.Names[0], work, ttl)
	}

	hold, err := l.client.LockAll(ctx, l.Names, ttl)
	if err != nil {
		return err
	}
	return hold.Do(ctx, work)
}

// play calls idle to wait for the test.
func play(ctx context.Context, layer layer, client locker, idle func() error) error {
	switch client.Scenario {
	case "example":
		return layer.example(ctx, client)
	case "pay":
		return layer.(sqlLayer).pay(ctx, client, client.Order)
	case "outside":
		return client.Do(ctx, "", func(ctx context.Context, hold *leasehold.Hold) error {
			return layer.outside(ctx, func(h handle) error { return h.fence(hold) })
		})
	case "savepoints":
		return client.Do(ctx, "", func(ctx context.Context, hold *leasehold.Hold) error {
			return layer.transaction(ctx, func(h handle) error { return withdrawInSavepoints(hold, h) })
		})
	case "idle":
		return client.Do(ctx, "", func(ctx context.Context, hold *leasehold.Hold) error {
			return layer.transaction(ctx, func(h handle) error { return errors.Join(h.fence(hold), idle(), h.withdraw()) })
		})
	case "withdrawing":
		return client.Do(ctx, "", func(ctx context.Context, hold *leasehold.Hold) error {
			return layer.transaction(ctx, func(h handle) error {
				if err := errors.Join(h.withdraw(), h.fence(hold)); err != nil {
					return err
				}
				return idle()
			})
		})
	case "writing":
		return client.Do(ctx, "", func(ctx context.Context, hold *leasehold.Hold) error {
			return layer.transaction(ctx, func(h handle) error {
				return errors.Join(h.exec("INSERT INTO payment VALUES (1)"), h.fence(hold), h.withdraw())
			})
		})
	case "writing with a function":
		return client.Do(ctx, "", func(ctx context.Context, hold *leasehold.Hold) error {
			return layer.transaction(ctx, func(h handle) error {
				return errors.Join(h.exec("INSERT INTO payment VALUES (1)"), hold.Fence(leasehold.MySQL, h.exec), h.withdraw())
			})
		})
	case "without variables":
		return withdrawAroundFence(ctx, layer, client, withoutVariables)
	case "reading":
		return fenceAfterRead(ctx, layer, client)
	case "rolling back":
		return withdrawAroundFence(ctx, layer, client, rollingBack)
	case "without savepoints":
		return withdrawAroundFence(ctx, layer, client, withoutSavepoints)
	case "rolling back without savepoints":
		return withdrawAroundFence(ctx, layer, client, rollingBack, withoutSavepoints)
	}
	return fmt.Errorf("unknown scenario %s", client.Scenario)
}

func withdrawInSavepoints(hold *leasehold.Hold, h handle) error {
	for _, end := range []string{"RELEASE SAVEPOINT own", "ROLLBACK TO SAVEPOINT own"} {
		if err := errors.Join(h.exec("SAVEPOINT own"), h.fence(hold), h.withdraw(), h.exec(end)); err != nil {
			return err
		}
	}
	return nil
}
