package leasehold

import (
	"sync"
	"time"
)

// A jumpClock is a monotonic clock that counts each forward jump of the wall clock as a suspend. If
// the jump was none, a deadline comes early, which is safe.
type jumpClock struct {
	offset, suspended time.Duration
}

func (c *jumpClock) read(monotonic, wall time.Duration) time.Duration {
	const jitter = 10 * time.Millisecond
	if jump := wall - monotonic - c.offset; jump.Abs() > jitter {
		c.offset += jump
		c.suspended += max(jump, 0)
	}
	return monotonic + c.suspended
}

var (
	origin     = time.Now()
	portableMu sync.Mutex
	portable   jumpClock
)

// portableNow includes suspend where the system's own clock for that is out of reach without cgo.
func portableNow() time.Duration {
	portableMu.Lock()
	defer portableMu.Unlock()
	t := time.Now()
	return portable.read(t.Sub(origin), t.Round(0).Sub(origin.Round(0)))
}
