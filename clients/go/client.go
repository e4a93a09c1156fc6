// Package leasehold provides distributed locks with a fair queue, fencing tokens, and a context
// that is cancelled before another process can get the lock.
//
// The package is a thin client of the leasehold binary, whose agent renews the locks and talks to
// the store: Redis, PostgreSQL, MySQL, etcd and others. It needs no cgo and has no dependencies.
//
// Locks are not reentrant: as with [sync.Mutex], a second Lock waits for the first to be released.
package leasehold

import (
	"cmp"
	"context"
	"log/slog"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
)

// A Client gives access to the locks of one store. It is safe for concurrent use, and one is enough
// for a process.
type Client struct {
	hello    request
	endpoint endpoint
	logger   *slog.Logger
	closed   chan struct{}

	hasSeenStore atomic.Bool
	warnOnce     sync.Once

	mu   sync.Mutex
	conn *connection
}

// Connect returns a client for the store at url, such as "redis://localhost". An empty url means
// $LEASEHOLD_URL, or else a file that only this user's processes on this host share. The store
// "memory:" is for tests.
//
// The client uses the agent at the socket $LEASEHOLD_AGENT. Without one, it starts its own from the
// binary $LEASEHOLD_PROGRAM, or from leasehold in the PATH, and Connect fails with [ErrUnavailable]
// if that is missing. Nothing is started or contacted before the first request; see [Client.Ping].
func Connect(url string, opts ...ClientOption) (*Client, error) {
	var config clientConfig
	for _, opt := range opts {
		opt(&config)
	}
	endpoint, err := findAgent(config)
	if err != nil {
		return nil, err
	}
	hello := request{Do: "hello", Version: protocolVersion, Label: config.label}
	identify(&hello)
	if hello.URL, err = absoluteURL(cmp.Or(url, os.Getenv("LEASEHOLD_URL"))); err != nil {
		return nil, err
	}
	if fallback := cmp.Or(config.fallback, os.Getenv("LEASEHOLD_FALLBACK")); fallback == "none" {
		hello.NoFallback = true
	} else {
		hello.Fallback = fallback
	}
	return &Client{hello: hello, endpoint: endpoint, logger: config.logger, closed: make(chan struct{})}, nil
}

// absoluteURL resolves the path of a SQLite file, since the agent may run in another directory.
func absoluteURL(store string) (string, error) {
	scheme, path, _ := strings.Cut(strings.TrimSpace(store), ":")
	if !strings.EqualFold(scheme, "sqlite") || path == "" || strings.ContainsAny(path[:1], "?:") {
		return store, nil
	}
	if os.IsPathSeparator(path[0]) || filepath.VolumeName(path) != "" {
		return store, nil
	}
	dir, err := filepath.Abs(".")
	if err != nil {
		return "", errorf(ErrInvalid, "the URL has a relative path: %v", err)
	}
	escaped := (&url.URL{Path: filepath.ToSlash(dir)}).EscapedPath()
	return "sqlite:" + filepath.FromSlash(escaped) + "/" + path, nil
}

// Lock waits for the mutex called name. Waiters are served in arrival order.
//
// ctx bounds only the wait. The lock is renewed until [Hold.Release], its loss, or the exit of this
// process. If ctx is done first, the error matches ctx.Err(). After a deadline it also matches
// [ErrBusy] or [ErrUnavailable] if that was the cause; Lock waits up to 100 ms longer to learn it.
func (c *Client) Lock(ctx context.Context, name string, opts ...Option) (*Hold, error) {
	return c.acquire(ctx, request{Name: &name}, opts)
}

// TryLock is like [Client.Lock], but returns [ErrBusy] instead of waiting.
func (c *Client) TryLock(ctx context.Context, name string, opts ...Option) (*Hold, error) {
	return c.Lock(ctx, name, append(opts[:len(opts):len(opts)], WithTimeout(0))...)
}

// Do waits for the mutex called name, and then calls [Hold.Do].
func (c *Client) Do(ctx context.Context, name string, work func(context.Context, *Hold) error, opts ...Option) error {
	hold, err := c.Lock(ctx, name, opts...)
	if err != nil {
		return err
	}
	return hold.Do(ctx, work)
}

// Semaphore is like [Client.Lock] for one of capacity permits, or more with [WithPermits]. If the
// semaphore is in use with another capacity, that one counts, and a warning is logged.
func (c *Client) Semaphore(ctx context.Context, name string, capacity int, opts ...Option) (*Hold, error) {
	return c.acquire(ctx, request{Name: &name, Permits: []int{1, capacity}}, opts)
}

// ReadLock is like [Client.Lock] for a lock that readers share, and that excludes [Client.WriteLock].
func (c *Client) ReadLock(ctx context.Context, name string, opts ...Option) (*Hold, error) {
	shared := true
	return c.acquire(ctx, request{Name: &name, Shared: &shared}, opts)
}

// WriteLock is like [Client.Lock] for a lock that excludes readers and other writers.
func (c *Client) WriteLock(ctx context.Context, name string, opts ...Option) (*Hold, error) {
	shared := false
	return c.acquire(ctx, request{Name: &name, Shared: &shared}, opts)
}

// LockAll is like [Client.Lock] for all of the names, or none. It takes them in sorted order, so
// two calls cannot deadlock. They are mutexes, or read-write locks with [WithShared].
func (c *Client) LockAll(ctx context.Context, names []string, opts ...Option) (*Hold, error) {
	if len(names) == 0 {
		return nil, errorf(ErrInvalid, "LockAll needs at least one name")
	}
	var unique []string
	seen := make(map[string]bool, len(names))
	for _, name := range names {
		if !seen[name] {
			seen[name], unique = true, append(unique, name)
		}
	}
	return c.acquire(ctx, request{Names: unique}, opts)
}

// Close cancels all waits and watches, and makes later requests fail with [ErrClosed]. It never frees
// a lock under running work: holds stay valid, and the connection closes after the last one's release.
func (c *Client) Close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !isClosed(c.closed) {
		close(c.closed)
	}
	if c.conn != nil {
		c.conn.closeIfUnused()
	}
	return nil
}

// connection returns the connection to the agent, and opens one if there is none.
func (c *Client) connection() (*connection, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if isClosed(c.closed) {
		return nil, ErrClosed
	}
	if c.conn == nil || isClosed(c.conn.ended) {
		conn, err := openConnection(c)
		if err != nil {
			return nil, err
		}
		c.conn = conn
	}
	return c.conn, nil
}

func (c *Client) log() *slog.Logger {
	return cmp.Or(c.logger, slog.Default())
}

func isClosed(channel <-chan struct{}) bool {
	select {
	case <-channel:
		return true
	default:
		return false
	}
}
