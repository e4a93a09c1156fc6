// Package leasehold provides distributed locks with a fair queue, fencing tokens, and a context
// that is cancelled before another process can get the lock.
//
// The package is a thin client of the leasehold binary, whose agent renews the locks and talks to
// the store: Redis, PostgreSQL, MySQL, etcd and others. It needs no cgo and has no dependencies.
// This import compiles the binary into your program, so that nothing needs to be installed:
//
//	import _ "github.com/OWNER/leasehold-go-binary"
//
// Locks are not reentrant: as with [sync.Mutex], a second Lock waits for the first to be released. If
// calls of [Hold.Do] without a timeout wait for each other or for themselves, one gets [ErrDeadlock].
package leasehold

import (
	"cmp"
	"context"
	"crypto/rand"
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
	link *link
	// label is sent with each acquire, if the link does not have it.
	label       string
	logger      *slog.Logger
	listener    Listener
	credentials CredentialProvider
	defaults    []Option
	closed      chan struct{}

	hasSeenStore atomic.Bool
	warnOnce     sync.Once
	rollbackOnce sync.Once
	closeOnce    sync.Once
}

// Connect returns a client for the store at url, such as "redis://localhost". An empty url means
// $LEASEHOLD_URL, or else a file that only this user's processes on this host share. The store
// "memory:" is for tests; the clients of one process share it.
//
// The client uses the agent at the socket $LEASEHOLD_AGENT. Without one, it starts its own from the
// binary $LEASEHOLD_PROGRAM, the embedded binary, or leasehold in the PATH, and Connect fails with
// [ErrUnavailable] if there is none. Nothing is started or contacted before the first request; see
// [Client.Ping].
func Connect(url string, opts ...ClientOption) (*Client, error) {
	var config clientConfig
	for _, opt := range opts {
		opt(&config)
	}
	if err := validateDefaults(config.defaults); err != nil {
		return nil, err
	}
	endpoint, err := findAgent(config)
	if err != nil {
		return nil, err
	}

	store, err := absoluteURL(cmp.Or(url, os.Getenv("LEASEHOLD_URL")))
	if err != nil {
		return nil, err
	}
	fallback := cmp.Or(config.fallback, os.Getenv("LEASEHOLD_FALLBACK"))
	var providerID string
	if config.credentials != nil {
		providerID = rand.Text()
	}
	hello := helloRequest(store, fallback, config.label, providerID)

	client := &Client{
		link: joinLink(hello, endpoint), closed: newSignal(),
		logger: config.logger, listener: config.listener, credentials: config.credentials, defaults: config.defaults,
	}
	if client.link.hello.Label == "" {
		client.label = config.label
	}
	return client, nil
}

// newSignal returns a channel that goroutines outside of the caller's synctest bubble can use.
func newSignal() chan struct{} {
	if inBubble() {
		return outside(newSignal)
	}
	return make(chan struct{})
}

// absoluteURL resolves the path of a SQLite file, since the agent may run in another directory.
func absoluteURL(store string) (string, error) {
	scheme, path, _ := strings.Cut(strings.TrimSpace(store), ":")
	isFile := strings.EqualFold(scheme, "sqlite") && path != "" && !strings.ContainsAny(path[:1], "?:")
	if !isFile {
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

// Lock waits for the mutex called name. Waiters are normally served in [arrival order].
//
// ctx bounds only the wait. The lock is renewed until [Hold.Release], its loss, or the exit of this
// process. If ctx is done first, the error matches ctx.Err(). After a deadline it also matches
// [ErrBusy] or [ErrUnavailable] if that was the cause; Lock waits up to 100 ms longer to learn it.
//
// [arrival order]: https://github.com/OWNER/leasehold/blob/main/docs/reference/guarantees.md#arrival-order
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
			seen[name] = true
			unique = append(unique, name)
		}
	}
	return c.acquire(ctx, request{Names: unique}, opts)
}

// Close cancels all waits and watches, and makes later requests fail with [ErrClosed]. It never frees
// a lock under running work: holds stay valid, and the connection closes after the last one's release.
func (c *Client) Close() error {
	if inBubble() {
		return outside(c.Close)
	}
	c.closeOnce.Do(func() {
		close(c.closed)
		c.link.leave()
	})
	return nil
}

// connection returns the connection to the agent, and opens one if there is none.
func (c *Client) connection(ctx context.Context) (*connection, error) {
	if isClosed(c.closed) {
		return nil, ErrClosed
	}
	if conn := c.link.current(); conn != nil {
		return conn, nil
	}

	// Unpacking the embedded binary takes a while. If ctx is done first, it goes on for the next call.
	var conn *connection
	opened := make(chan error, 1)
	go func() {
		var err error
		conn, err = c.link.connection(c)
		opened <- err
	}()

	select {
	case err := <-opened:
		return conn, err
	case <-ctx.Done():
		return nil, contextError(ctx)
	}
}

func (c *Client) warnOfDefaultStore() {
	c.warnOnce.Do(func() {
		c.log().Warn("leasehold: no store is configured, so locks exclude only this user's processes on this host; pass a URL or set LEASEHOLD_URL")
	})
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
