package main

// The commands nest and enter, which wait for one lock inside the hold of another.

import (
	"context"
	"errors"
	"log/slog"

	leasehold "github.com/OWNER/leasehold/clients/go"
)

// ways says what the client makes of each way to wait inside a hold. The suite takes the first for
// the usual one, and JSON sorts them.
var ways = map[string]string{
	"Do":                           "certain",
	"Do with another context":      "certain",
	"Lock":                         "unrelated",
	"Lock with the hold's context": "likely",
	"goroutine":                    "likely",
	"goroutine WithoutCancel":      "likely",
}

// A nest is an outer hold, which waits for its enter command.
type nest struct {
	entered chan command
	// released is closed by a release command, and ended once the outer hold is over.
	released, ended chan struct{}
	result          chan error
}

func newNest() *nest {
	return &nest{make(chan command, 1), make(chan struct{}), make(chan struct{}), make(chan error, 1)}
}

func (d *driver) performNested(c command, n *nest) message {
	switch c.Do {
	case "nest":
		return d.nest(c, n)
	case "enter":
		n.entered <- c
		err := <-n.result
		<-n.ended
		return result(err, message{"result": "ok"})
	}

	close(n.released)
	<-n.ended
	return message{"result": "released"}
}

func (d *driver) nest(c command, n *nest) message {
	outer, err := lock(context.Background(), d.client, c)
	if err != nil {
		return result(err, nil)
	}

	inner := func(ctx context.Context) {
		hold, err := lock(ctx, d.client, <-n.entered)
		if err == nil {
			err = hold.Release()
		}
		n.result <- err
	}
	go func() {
		defer close(n.ended)
		if err := n.run(c.Way, outer, inner); err != nil && !errors.Is(err, leasehold.ErrLost) {
			slog.Error("the outer hold failed", "error", err)
		}
	}()
	return message{"result": "held"}
}

// run calls inner under the outer hold in the given way, and releases that hold.
func (n *nest) run(way string, outer *leasehold.Hold, inner func(context.Context)) error {
	switch way {
	case "Lock":
		n.runInBackground(context.Background(), inner)
		return outer.Release()
	case "Lock with the hold's context":
		n.runInBackground(outer.Context(), inner)
		return outer.Release()
	}

	return outer.Do(context.Background(), func(ctx context.Context, _ *leasehold.Hold) error {
		switch way {
		case "Do":
			inner(ctx)
		case "Do with another context":
			inner(context.Background())
		case "goroutine":
			n.runInBackground(ctx, inner)
		case "goroutine WithoutCancel":
			n.runInBackground(context.WithoutCancel(ctx), inner)
		}
		return nil
	})
}

// runInBackground returns when inner does, or at a release command.
func (n *nest) runInBackground(ctx context.Context, inner func(context.Context)) {
	finished := make(chan struct{})
	go func() {
		defer close(finished)
		inner(ctx)
	}()

	select {
	case <-finished:
	case <-n.released:
	}
}
