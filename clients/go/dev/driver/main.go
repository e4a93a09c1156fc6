// Driver performs the commands of the client conformance suite, which suites/conformance/README.md
// describes. Each hold is a call of Hold.Do that lasts until its release command.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"os"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"time"

	leasehold "github.com/OWNER/leasehold/clients/go"
)

type command struct {
	ID, Hold, Capacity  int
	Do, URL, Name, Kind string
	Ticket, Way         string
	Members, Names      []string
	Throw, Forget       bool
	KeepOnFailure       bool `json:"keep_on_failure"`
	NewClient           bool `json:"new_client"`
	MinHold             *int `json:"min_hold_ms"`
	TTL                 *int `json:"ttl_ms"`
	Wait                *int `json:"wait_ms"`
	MaxHold             *int `json:"max_hold_ms"`
	Block               int  `json:"block_ms"`
}

type message = map[string]any

type workFunc = func(context.Context, *leasehold.Hold) error

// A block is an acquire or resume command, from its wait until its release.
type block struct {
	ctx    context.Context
	cancel context.CancelFunc
	hold   *leasehold.Hold
	// leave makes the block return an error or nil, and returns the result of Do.
	leave func(error) error
}

type driver struct {
	url    string
	client *leasehold.Client

	mu     sync.Mutex
	blocks map[int]*block
	nests  map[int]*nest
	output *json.Encoder
}

var errThrown = errors.New("the user's own error")

func main() {
	d := &driver{blocks: map[int]*block{}, nests: map[int]*nest{}, output: json.NewEncoder(os.Stdout)}
	slog.SetDefault(slog.New(slog.NewTextHandler(warningWriter{d}, &slog.HandlerOptions{Level: slog.LevelWarn})))

	for input := json.NewDecoder(os.Stdin); ; {
		var c command
		if input.Decode(&c) != nil {
			return
		}
		b := d.blocks[c.Hold]
		if c.Do == "acquire" || c.Do == "resume" {
			b = new(block)
			b.ctx, b.cancel = context.WithCancel(context.Background())
			d.blocks[c.ID] = b
		}
		n := d.nests[c.Hold]
		if c.Do == "nest" {
			n = newNest()
			d.nests[c.ID] = n
		}

		go func() {
			reply := d.perform(c, b, n)
			if c.Forget {
				runtime.GC()
			}
			reply["id"] = c.ID
			d.say(reply)
		}()
	}
}

func (d *driver) say(m message) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.output.Encode(m) != nil {
		os.Exit(1)
	}
}

// A warningWriter passes each record of the log on to the suite.
type warningWriter struct{ driver *driver }

func (w warningWriter) Write(record []byte) (int, error) {
	w.driver.say(message{"warning": strings.ReplaceAll(string(record), `\"`, `"`)})
	return len(record), nil
}

func (d *driver) perform(c command, b *block, n *nest) message {
	if n != nil {
		return d.performNested(c, n)
	}

	var err error
	switch c.Do {
	case "connect":
		d.url = c.URL
		d.client, err = leasehold.Connect(c.URL)
		return result(err, message{"result": "ok", "cannot": []string{"fork", "silence"}, "ways": ways})
	case "acquire", "resume":
		return d.acquire(c, b)
	case "status":
		time.Sleep(time.Duration(c.Block) * time.Millisecond)
		return status("ok", b.hold)
	case "check":
		err = b.hold.Check()
		return result(err, status("held", b.hold))
	case "release":
		if c.Throw {
			err = errThrown
		}
		return result(b.leave(err), message{"result": "released"})
	case "detach":
		ticket, err := b.hold.Detach(context.Background(), time.Duration(*c.TTL)*time.Millisecond)
		return result(err, message{"result": "detached", "ticket": ticket})
	case "cancel":
		b.cancel()
	case "close":
		err = d.client.Close()
	default:
		err = errors.New("unknown command " + c.Do)
	}
	return result(err, message{"result": "ok"})
}

func (d *driver) acquire(c command, b *block) message {
	client, err := d.client, error(nil)
	if c.Forget || c.NewClient {
		if client, err = leasehold.Connect(d.url); err != nil {
			return result(err, nil)
		}
	}

	run := func(work workFunc) error { return client.DoResumed(b.ctx, c.Ticket, work, optionsOf(c)...) }
	if c.Do == "acquire" {
		hold, err := lock(b.ctx, client, c)
		if err != nil {
			return result(err, nil)
		}
		if c.Forget {
			return status("held", hold)
		}
		run = func(work workFunc) error { return hold.Do(context.Background(), work) }
	}

	entered, ending, ended := make(chan struct{}), make(chan error, 1), make(chan error, 1)
	b.leave = func(err error) error { ending <- err; return <-ended }
	go func() {
		ended <- run(func(ctx context.Context, hold *leasehold.Hold) error {
			b.hold = hold
			close(entered)
			select {
			case err := <-ending:
				return err
			case <-ctx.Done():
				if errors.Is(context.Cause(ctx), leasehold.ErrLost) { // and not detached
					d.say(message{"lost": c.ID})
				}
				return <-ending
			}
		})
	}()
	select {
	case <-entered:
		return status("held", b.hold)
	case err := <-ended:
		return result(err, nil)
	}
}

func optionsOf(c command) []leasehold.Option {
	var opts []leasehold.Option
	add := func(option func(time.Duration) leasehold.Option, ms *int) {
		if ms != nil {
			opts = append(opts, option(time.Duration(*ms)*time.Millisecond))
		}
	}
	add(leasehold.WithTTL, c.TTL)
	add(leasehold.WithTimeout, c.Wait)
	add(leasehold.WithMaxHold, c.MaxHold)
	add(leasehold.WithMinHold, c.MinHold)
	if c.KeepOnFailure {
		opts = append(opts, leasehold.WithKeepOnFailure())
	}
	return opts
}

func lock(ctx context.Context, client *leasehold.Client, c command) (*leasehold.Hold, error) {
	opts := optionsOf(c)
	switch c.Kind {
	case "semaphore":
		return client.Semaphore(ctx, c.Name, c.Capacity, opts...)
	case "pool":
		return client.Pool(ctx, c.Name, c.Members, opts...)
	case "read":
		return client.ReadLock(ctx, c.Name, opts...)
	case "write":
		return client.WriteLock(ctx, c.Name, opts...)
	case "set":
		return client.LockAll(ctx, c.Names, opts...)
	case "election":
		return client.Election(c.Name, opts...).Lead(ctx)
	default:
		return client.Lock(ctx, c.Name, opts...)
	}
}

func status(result string, hold *leasehold.Hold) message {
	at := float64(time.Now().UnixMicro()) / 1e6
	return message{
		"result": result, "token": strconv.FormatUint(hold.Token(), 10), "name": hold.Name(), "member": hold.Member(),
		"at": at, "left_ms": hold.Left().Seconds() * 1000,
	}
}

func result(err error, success message) message {
	lost, isLost := errors.AsType[*leasehold.LostError](err)
	switch {
	case err == nil:
		return success
	case errors.Is(err, errThrown):
		return message{"result": "thrown"}
	case isLost:
		return message{"result": "lost", "reason": lost.Reason}
	case errors.Is(err, leasehold.ErrBusy):
		return message{"result": "busy", "message": err.Error()}
	case errors.Is(err, leasehold.ErrDeadlock):
		return message{"result": "deadlock", "message": err.Error()}
	case errors.Is(err, leasehold.ErrUnavailable):
		return message{"result": "unavailable", "message": err.Error()}
	case errors.Is(err, leasehold.ErrInvalid):
		return message{"result": "invalid"}
	case errors.Is(err, errors.ErrUnsupported):
		return message{"result": "unsupported"}
	case errors.Is(err, context.Canceled):
		return message{"result": "cancelled"}
	default:
		return message{"result": "error", "message": err.Error()}
	}
}
