package leasehold

import (
	"context"
	"errors"
	"time"
)

// LockInfo describes a lock, as `leasehold inspect` does.
type LockInfo struct {
	Name    string
	Holders []ClaimInfo
	Waiters []ClaimInfo // in queue order
	Permits int         // the capacity: 65536 for a read-write lock, 0 for a mutex or a free lock
	// PoolSize is the number of members if this is a pool with waiters in [Client.List], and otherwise 0.
	PoolSize int
}

// ClaimInfo describes a holder or a waiter. A field is zero if the store does not know it. On Redis,
// Token, Host, PID, Program and Label appear up to a second after the grant.
type ClaimInfo struct {
	Claim     string // see Hold.Claim
	Foreign   string // the stored value, if this is another library's lock
	Token     uint64
	State     string // live, detached, cooldown, revoked or unreachable
	Host      string
	PID       int
	Program   string
	Label     string
	Permits   int           // how many it holds or waits for
	Since     time.Duration // how long it has held or waited
	LeaseLeft time.Duration // the time left of its lease, or of its queue entry
}

type wireLock struct {
	Name             string
	Holders, Waiters []wireClaim
	Permits          int
	PoolSize         int `json:"pool_size"`
}

type wireClaim struct {
	ClaimInfo
	SinceMillis     int64 `json:"since_ms"`
	LeaseLeftMillis int64 `json:"lease_left_ms"`
}

func (w wireLock) info() LockInfo {
	convert := func(claims []wireClaim) (infos []ClaimInfo) {
		for _, claim := range claims {
			claim.Since = fromMillis(claim.SinceMillis)
			claim.LeaseLeft = fromMillis(claim.LeaseLeftMillis)
			infos = append(infos, claim.ClaimInfo)
		}
		return infos
	}
	return LockInfo{w.Name, convert(w.Holders), convert(w.Waiters), w.Permits, w.PoolSize}
}

// List returns every lock that has a holder or a waiter, sorted by name. On Redis, a lock may
// appear up to a second after its grant.
func (c *Client) List(ctx context.Context) ([]LockInfo, error) {
	reply := c.roundTrip(ctx, listRequest(), maxAttempts)
	var locks []LockInfo
	for _, lock := range reply.Locks {
		locks = append(locks, lock.info())
	}
	return locks, reply.err
}

// Inspect returns the holders and waiters of a lock.
func (c *Client) Inspect(ctx context.Context, name string) (LockInfo, error) {
	reply := c.roundTrip(ctx, inspectRequest(name), maxAttempts)
	return reply.Lock.info(), reply.err
}

// Ping returns nil if the agent and the store respond.
func (c *Client) Ping(ctx context.Context) error {
	_, err := c.Inspect(ctx, "leasehold-ping")
	return err
}

// Revoke force-releases a lock, and returns the number of holders that lost it. Waiters get the lock
// once these have released it, or their leases have expired.
func (c *Client) Revoke(ctx context.Context, name string) (int, error) {
	reply := c.roundTrip(ctx, revokeRequest(name), 1)
	return reply.Revoked, reply.err
}

// Resize changes the capacity of a semaphore that is in use, and returns the earlier capacity. If no
// client uses the semaphore, it changes nothing and returns zero.
func (c *Client) Resize(ctx context.Context, name string, capacity int) (int, error) {
	reply := c.roundTrip(ctx, resizeRequest(name, capacity), 1)
	return reply.Before, reply.err
}

// roundTrip performs a request that holds nothing. If the agent exits meanwhile, it tries a new
// one, up to attempts times in all. A request that changes the store gets one attempt, since the
// agent may have performed it before it exited.
func (c *Client) roundTrip(ctx context.Context, r request, attempts int) *response {
	// Under testing/synctest, the request must run outside of the test's bubble; see synctest.go.
	if inBubble() && ctx.Err() == nil {
		return outside(func() *response { return c.roundTrip(context.WithoutCancel(ctx), r, attempts) })
	}

	body, err := r.encode()
	if err != nil {
		return &response{err: err}
	}

	for ; ; attempts-- {
		if err := ctx.Err(); err != nil {
			return &response{err: err}
		}
		conn, err := c.connection(ctx)
		if err != nil {
			return &response{err: err}
		}

		// The response is due once the agent has had time to connect. The call fails 10 s later.
		reply := await(ctx, conn.request(conn.nextID(), body, now()+firstConnectTimeout))
		if reply.err == nil {
			c.hasSeenStore.Store(true)
		}

		isAgentGone := reply.isDisconnect && errors.Is(reply.err, ErrUnavailable)
		if attempts == 1 || !isAgentGone {
			return reply
		}
	}
}
