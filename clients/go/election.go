package leasehold

import (
	"context"
	"errors"
	"iter"
	"slices"
)

// An Election is a mutex whose holder leads, and is known to the other processes by its label.
type Election struct {
	client *Client
	name   string
	opts   []Option
}

// Election returns the election called name. The options apply to each [Election.Lead].
func (c *Client) Election(name string, opts ...Option) *Election {
	return &Election{c, name, slices.Concat([]Option{asCandidate}, opts)}
}

// asCandidate lifts the client's defaults for short work, which would make a candidate give up, and a
// leader step down.
func asCandidate(a *acquisition) {
	a.isElection = true
	a.timeout = never
	a.request.MaxHold = nil
	a.request.MinHold = nil
	a.request.Silence = 0
}

// Lead waits until this process leads, as [Client.Lock] does, but also for a store that has never
// responded. The term lasts as long as the hold.
func (e *Election) Lead(ctx context.Context) (*Hold, error) {
	return e.client.Lock(ctx, e.name, e.opts...)
}

// Leader returns the current leader, or nil if there is none.
func (e *Election) Leader(ctx context.Context) (*ClaimInfo, error) {
	lock, err := e.client.Inspect(ctx, e.name)
	return leaderOf(lock), err
}

// Watch yields the current leader and each that follows, or nil while there is none. A slow consumer
// skips to the latest. A watch that has begun outlasts an outage of the store, and begins again if the
// agent exits. The sequence ends after an error, which is ctx.Err() once ctx is done.
func (e *Election) Watch(ctx context.Context) iter.Seq2[*ClaimInfo, error] {
	return func(yield func(*ClaimInfo, error) bool) {
		for {
			if again, err := e.watch(ctx, yield); err != nil {
				yield(nil, err)
				return
			} else if !again {
				return
			}
		}
	}
}

// watch follows the lock on one connection, and reports whether to go on with another.
func (e *Election) watch(ctx context.Context, yield func(*ClaimInfo, error) bool) (again bool, err error) {
	if inBubble() {
		return false, errorf(errors.ErrUnsupported, "Watch would stop the clock of testing/synctest: call Leader instead")
	}

	req := watchRequest(e.name)
	body, err := req.encode()
	if err != nil {
		return false, err
	}
	conn, err := e.client.connection(ctx)
	if err != nil {
		return false, err
	}

	// A new change replaces an unread one, so a slow consumer never blocks the connection's reader.
	id := conn.nextID()
	latest := make(chan *response, 1)
	conn.mu.Lock()
	conn.watches[id] = func(change *response) {
		select {
		case <-latest:
		default:
		}
		latest <- change
	}
	conn.mu.Unlock()

	// The agent never responds to a watch that is cancelled before its first response, which would
	// leave the call pending. So the deferred cancellation waits for that response.
	first := make(chan *response, 1)
	responded := make(chan struct{})
	deliver := func(reply *response) {
		first <- reply
		close(responded)
	}
	conn.send(id, body, call{due: now() + firstConnectTimeout, deliver: deliver})
	defer func() {
		go func() {
			<-responded
			conn.cancel(id)
		}()
	}()

	reply := await(ctx, first)
	for reply.err == nil && yield(leaderOf(reply.Lock.info()), nil) {
		select {
		case reply = <-latest:
		case <-conn.ended:
			return true, nil
		case <-e.client.closed:
			return false, ErrClosed
		case <-ctx.Done():
			return false, ctx.Err()
		}
	}
	return false, reply.err
}

func leaderOf(lock LockInfo) *ClaimInfo {
	for _, holder := range lock.Holders {
		if holder.State == "live" {
			return &holder
		}
	}
	return nil
}
