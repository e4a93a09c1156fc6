package leasehold

import (
	"strings"
	"sync"
	"sync/atomic"
)

// A link keeps one connection to an agent open for as long as it has users or holds. Each client has
// its own link, except for the clients of one in-memory store.
type link struct {
	hello    request
	endpoint endpoint
	// users counts the open clients.
	users atomic.Int64

	mu   sync.Mutex
	conn *connection
}

type memoryKey struct {
	endpoint      endpoint
	url, fallback string
}

// memoryLinks maps a memoryKey to its *link.
var memoryLinks sync.Map

// joinLink returns the link for a new client. An in-memory store exists only inside its agent, so
// its clients exclude each other only if they share that agent. The shared link has no label, so
// each client sends its own with every acquire.
func joinLink(hello request, endpoint endpoint) *link {
	l := &link{hello: hello, endpoint: endpoint}
	scheme, name, _ := strings.Cut(strings.TrimSpace(hello.URL), ":")
	if strings.EqualFold(scheme, "memory") && endpoint.socket == "" {
		l.hello.Label = ""
		l.hello.Credentials = ""
		shared, _ := memoryLinks.LoadOrStore(memoryKey{endpoint, name, hello.Fallback}, l)
		l = shared.(*link)
	}
	l.users.Add(1)
	return l
}

func (l *link) leave() {
	l.users.Add(-1)
	l.closeIfUnused()
}

// current returns the open connection, or nil if finding out would mean waiting.
func (l *link) current() *connection {
	if !l.mu.TryLock() {
		return nil
	}
	defer l.mu.Unlock()

	if l.conn == nil || isClosed(l.conn.ended) {
		return nil
	}
	return l.conn
}

// connection returns the connection to the agent, and opens one for user if there is none.
func (l *link) connection(user *Client) (*connection, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.conn == nil || isClosed(l.conn.ended) {
		conn, err := openConnection(l, user)
		if err != nil {
			return nil, err
		}
		l.conn = conn

		if l.hello.Credentials != "" {
			go user.supplyCredentials(conn)
		}
	}
	return l.conn, nil
}

// closeIfUnused ends the connection after the last user has left, unless that would free a lock.
func (l *link) closeIfUnused() {
	if l.users.Load() > 0 {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.users.Load() == 0 && l.conn != nil && !l.conn.hasHolds() {
		l.conn.end(ErrClosed)
	}
}
