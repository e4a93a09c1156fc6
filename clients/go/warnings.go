package leasehold

import (
	"sync"
	"sync/atomic"
)

// A warningQueue logs the agent's warning notifications in order, and never blocks the reader of
// its connection.
type warningQueue struct {
	// client is the one whose wait the agent has heard of last. Only those of "memory:" share a connection.
	client atomic.Pointer[Client]
	// logging is locked while warnings are written.
	logging sync.Mutex

	mu      sync.Mutex
	pending []string
}

func (q *warningQueue) add(warning string) {
	q.mu.Lock()
	defer q.mu.Unlock()

	q.pending = append(q.pending, warning)
	go q.flush()
}

// flush returns once all warnings that have arrived are logged.
func (q *warningQueue) flush() {
	q.logging.Lock()
	defer q.logging.Unlock()

	q.mu.Lock()
	warnings := q.pending
	q.pending = nil
	q.mu.Unlock()

	for _, warning := range warnings {
		q.client.Load().log().Warn("leasehold: " + warning)
	}
}
