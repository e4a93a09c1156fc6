package leasehold

import (
	"log/slog"
	"time"
)

// A ClientOption configures [Connect].
type ClientOption func(*clientConfig)

type clientConfig struct {
	socket, program, fallback, label string
	logger                           *slog.Logger
	listener                         Listener
	credentials                      CredentialProvider
	defaults                         []Option
}

// WithAgent uses the shared agent that listens at socket, on Windows a named pipe. The default
// is $LEASEHOLD_AGENT.
func WithAgent(socket string) ClientOption {
	return func(c *clientConfig) { c.socket = socket }
}

// WithProgram starts an agent from this binary, even if $LEASEHOLD_AGENT is set. The default is
// $LEASEHOLD_PROGRAM, the embedded binary, or leasehold in the PATH, in this order.
func WithProgram(path string) ClientOption {
	return func(c *clientConfig) { c.program = path }
}

// WithFallback names a database that serves while Redis is down, or "none". The default is
// $LEASEHOLD_FALLBACK.
func WithFallback(url string) ClientOption {
	return func(c *clientConfig) { c.fallback = url }
}

// WithClientLabel sets the default of [WithLabel].
func WithClientLabel(label string) ClientOption {
	return func(c *clientConfig) { c.label = label }
}

// WithLogger sets the logger, which gets losses and misconfigurations as warnings, and each acquire
// and release at the debug level. The default is [slog.Default].
func WithLogger(logger *slog.Logger) ClientOption {
	return func(c *clientConfig) { c.logger = logger }
}

// WithListener reports each attempt and each hold to a listener, as for traces and metrics. A client
// has at most one.
func WithListener(listener Listener) ClientOption {
	return func(c *clientConfig) { c.listener = listener }
}

// WithCredentials calls provider before the agent opens a connection to the store, as for a rotated
// password or an IAM token. If it fails, a warning is logged and the previous credentials are used.
func WithCredentials(provider CredentialProvider) ClientOption {
	return func(c *clientConfig) { c.credentials = provider }
}

// WithDefaults sets options for every acquire, which its own options override. [WithoutTimeout],
// [WithoutFsync] or a zero lifts a default. Options for one kind of lock, such as [WithPermits], are invalid.
//
// An election ignores the defaults of [WithTimeout], [WithMaxHold], [WithMinHold] and [WithSilence].
// A resume takes no default.
func WithDefaults(opts ...Option) ClientOption {
	return func(c *clientConfig) { c.defaults = append(c.defaults, opts...) }
}

// An Option configures one acquire, of any kind of lock.
type Option func(*acquisition)

// WithTimeout bounds the wait, after which the error is [ErrBusy] or [ErrUnavailable]. Zero or less
// does not wait. By default, only the context bounds the wait, but [Client.DoResumed] does not
// wait.
func WithTimeout(timeout time.Duration) Option {
	return func(a *acquisition) { a.timeout = min(max(timeout, 0), maxDuration) }
}

// WithoutTimeout lifts a timeout of [WithDefaults], so that only the context bounds the wait.
func WithoutTimeout() Option {
	return func(a *acquisition) { a.timeout = never }
}

// WithTTL sets how long the lock outlives a crashed host: 400 ms to 24 h. The lock is renewed, so the
// TTL does not limit the work. Zero means the default, 30 s.
func WithTTL(ttl time.Duration) Option {
	return func(a *acquisition) { a.request.TTL = a.millis("WithTTL", ttl) }
}

// WithMaxHold makes the lock expire this long after the grant, even if the work goes on. The
// default, zero, is no limit.
func WithMaxHold(limit time.Duration) Option {
	return func(a *acquisition) {
		a.request.MaxHold = nil
		if ms := a.millis("WithMaxHold", limit); ms > 0 {
			a.request.MaxHold = &ms
		}
	}
}

// WithMinHold keeps a released lock in cooldown until this long after the grant, so that a short
// scheduled job does not run once on each host. The default is zero.
func WithMinHold(span time.Duration) Option {
	return func(a *acquisition) {
		ms := a.millis("WithMinHold", span)
		a.request.MinHold = &ms
	}
}

// WithLockDelay keeps the lock in cooldown for this long after a loss or the exit of this process,
// so that in-flight writes can finish. The default is zero.
func WithLockDelay(delay time.Duration) Option {
	return func(a *acquisition) { a.request.LockDelay = a.millis("WithLockDelay", delay) }
}

// WithSilence frees the lock if this whole process stands still for this long, as in a debugger or a
// paused container, but not before [Hold.Left] is over. A running process keeps it. The default,
// zero, is no limit.
func WithSilence(limit time.Duration) Option {
	return func(a *acquisition) { a.request.Silence = a.millis("WithSilence", limit) }
}

// WithReplicas sets how many Redis replicas must have the lock before it counts as held. The default
// is zero.
func WithReplicas(replicas int) Option {
	return func(a *acquisition) { a.request.Replicas = replicas }
}

// WithFsync requires that Redis has written the lock to disk before it counts as held.
func WithFsync() Option {
	return func(a *acquisition) { a.request.Fsync = true }
}

// WithoutFsync lifts a [WithFsync] of [WithDefaults].
func WithoutFsync() Option {
	return func(a *acquisition) { a.request.Fsync = false }
}

// WithLabel sets free-form text of up to 256 bytes, which others see as [ClaimInfo.Label].
func WithLabel(label string) Option {
	return func(a *acquisition) { a.request.Label = label }
}

// WithPermits sets how many permits [Client.Semaphore] takes. The default is one.
func WithPermits(permits int) Option {
	return func(a *acquisition) {
		if permitsAndCapacity, ok := a.request.Permits.([]int); ok {
			permitsAndCapacity[0] = permits
		} else {
			a.invalid = errorf(ErrInvalid, "WithPermits applies only to a semaphore")
		}
	}
}

// WithCount makes [Client.Pool] take this many members at once, from 1 to the size of the pool. It
// holds none while it waits. The hold is like that of [Client.LockAll]; see [Hold.Members].
func WithCount(count int) Option {
	return func(a *acquisition) {
		if size := len(a.request.Members); size == 0 {
			a.invalid = errorf(ErrInvalid, "WithCount applies only to Pool")
		} else if count < 1 || count > size {
			a.invalid = errorf(ErrInvalid, "invalid count %d: expected 1 to %d, the size of the pool", count, size)
		}
		a.request.Count = count
	}
}

// WithShared makes [Client.LockAll] take read locks (true) or write locks (false).
func WithShared(shared bool) Option {
	return func(a *acquisition) {
		if a.request.Names == nil {
			a.invalid = errorf(ErrInvalid, "WithShared applies only to LockAll; use ReadLock or WriteLock")
		}
		a.request.Shared = &shared
	}
}

// WithKeepOnFailure makes [Client.DoResumed] keep the ticket valid for a retry if the work returns an
// error or panics, or if this process dies. By default, the lock is released then.
//
// Do not defer [Hold.Release] in the work: an explicit release says that the job is done.
func WithKeepOnFailure() Option {
	return func(a *acquisition) {
		if a.request.Ticket == nil {
			a.invalid = errorf(ErrInvalid, "WithKeepOnFailure applies only to DoResumed")
		}
		a.request.KeepOnFailure = true
	}
}

// validateDefaults applies the options to a mutex, which rejects those for another kind of lock.
func validateDefaults(defaults []Option) error {
	var mutex acquisition
	for _, opt := range defaults {
		opt(&mutex)
	}
	return mutex.invalid
}

func (a *acquisition) millis(option string, span time.Duration) int64 {
	if span < 0 {
		a.invalid = errorf(ErrInvalid, "%s must not be negative, got %v", option, span)
	}
	return millis(span)
}
