package leasehold

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"maps"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// A sweep is a periodic pass over all calls and holds, so a short hold needs no timer of its own.
// Timeouts for the agent are counted in sweeps instead of time, so a pause of this process is not
// blamed on the agent.
const (
	sweepInterval = 500 * time.Millisecond
	// overdueSweeps is how long a call waits for a response that is due: 10 s.
	overdueSweeps = 20
	// pingSweeps is how long the agent may be silent before it is pinged: 2 s.
	pingSweeps = 4
	// frozenSweeps is how long the agent may be silent before it is replaced: 14 s.
	frozenSweeps = 28
)

// maxDirectWriteSize is how many bytes an empty pipe or socket takes without blocking.
const maxDirectWriteSize = 512

// A call is a request that waits for its response.
type call struct {
	// due is when the response is expected, and overdue counts the sweeps since then.
	due     time.Duration
	overdue int
	// isUnsent is true if the request could not be written.
	isUnsent bool
	// deliver gets exactly one response, without the connection's mutex. It must not block.
	deliver func(*response)
}

// A connection multiplexes requests to one agent. Its link is the owner that opens a new connection
// when this one has ended. The ids of requests and holds are valid only on their own connection.
//
// It has three goroutines: read dispatches the agent's messages, write sends the requests that
// callers could not write without blocking, and sweep supervises the holds and the calls.
type connection struct {
	link      *link
	transport *transport
	hasOutput chan struct{}
	ended     chan struct{}

	lastID atomic.Uint64
	hello  atomic.Pointer[response]
	// hasHungUp is true if the connection was ended by the agent's side.
	hasHungUp atomic.Bool
	// lines counts the messages of the agent.
	lines atomic.Uint64
	// nextSweep is closed and replaced by each sweep.
	nextSweep atomic.Pointer[chan struct{}]
	warnings  warningQueue

	// mu guards the fields below. A hold locks it while it has its own mutex, so calling a hold's
	// method under mu could deadlock.
	mu      sync.Mutex
	output  []byte
	calls   map[uint64]call
	holds   map[uint64]*Hold // from the request until the loss, or the response to the release
	watches map[uint64]func(*response)
	err     error
	// inFlight counts the requests in flight, including those that no call waits for.
	inFlight int
}

func openConnection(link *link, user *Client) (*connection, error) {
	hello, err := link.hello.encode()
	if err != nil {
		return nil, err
	}
	transport, err := link.endpoint.open()
	if err != nil {
		return nil, err
	}

	c := &connection{
		link: link, transport: transport,
		hasOutput: make(chan struct{}, 1), ended: make(chan struct{}),
		calls: map[uint64]call{}, holds: map[uint64]*Hold{}, watches: map[uint64]func(*response){},
	}
	c.nextSweep.Store(new(make(chan struct{})))
	c.warnings.client.Store(user)
	c.send(c.nextID(), hello, call{due: never, deliver: func(reply *response) { c.onHello(reply, user.warnOfDefaultStore) }})

	go c.write()
	go c.read()
	go c.sweep()
	return c, nil
}

func (c *connection) onHello(reply *response, onDefaultStore func()) {
	c.hello.Store(reply)
	if reply.err != nil {
		c.end(reply.err)
	} else if reply.Version < protocolVersion {
		// Such an agent silently ignores options of a hold, which would weaken its lock.
		c.end(errorf(errors.ErrUnsupported, "the agent speaks protocol version %d, and this client needs %d: upgrade the agent", reply.Version, protocolVersion))
	} else if reply.DefaultStore {
		go onDefaultStore()
	}
}

// helloResponse returns the response to hello, which is empty until it has arrived.
func (c *connection) helloResponse() *response { return cmp.Or(c.hello.Load(), new(response)) }

func (c *connection) nextID() uint64 { return c.lastID.Add(1) }

// send writes or queues a request. It never blocks, even if the agent is frozen.
func (c *connection) send(id uint64, body []byte, pending call) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.sendLocked(id, body, pending)
}

func (c *connection) sendLocked(id uint64, body []byte, pending call) {
	if c.err != nil {
		if pending.deliver != nil {
			go pending.deliver(&response{err: c.err, isDisconnect: true, isUnsent: true})
		}
		return
	}

	if pending.deliver != nil {
		c.calls[id] = pending
	}
	c.output = appendLine(c.output, id, body)
	c.inFlight++

	if c.inFlight == 1 && len(c.output) <= maxDirectWriteSize {
		// The agent has responded to all earlier requests, so the pipe is empty and this write
		// cannot block. Writing here saves waking the writer.
		if n, _ := c.transport.out.Write(c.output); n == 0 && pending.deliver != nil {
			pending.isUnsent = true // the reader notices the broken connection
			c.calls[id] = pending
		}
		c.output = c.output[:0]
		return
	}

	// If the channel is full, the writer is already about to wake up.
	select {
	case c.hasOutput <- struct{}{}:
	default:
	}
}

// notify sends requests whose responses do not matter.
func (c *connection) notify(bodies ...[]byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, body := range bodies {
		c.sendLocked(c.nextID(), body, call{})
	}
}

// request sends a request whose response is expected by due.
func (c *connection) request(id uint64, body []byte, due time.Duration) <-chan *response {
	replies := make(chan *response, 1)
	c.send(id, body, call{due: due, deliver: func(reply *response) { replies <- reply }})
	return replies
}

// await returns the response, or a stand-in with an error once ctx is done.
func await(ctx context.Context, replies <-chan *response) *response {
	select {
	case reply := <-replies:
		return reply
	case <-ctx.Done():
		return &response{err: contextError(ctx)}
	}
}

func (c *connection) write() {
	var batch []byte
	for {
		select {
		case <-c.hasOutput:
		case <-c.ended:
			return
		}

		runtime.Gosched() // lets other goroutines add their requests to this write
		c.mu.Lock()
		batch, c.output = c.output, batch[:0] // swaps the two buffers, to reuse their memory
		c.mu.Unlock()

		if len(batch) == 0 {
			continue
		}
		if _, err := c.transport.out.Write(batch); err != nil {
			return // the reader ends the connection, after the agent's last message
		}
	}
}

func (c *connection) read() {
	// Not a Scanner, whose lines are limited to 64 KB.
	lines := bufio.NewReaderSize(c.transport.in, 64<<10)
	for {
		line, err := lines.ReadBytes('\n')
		if err != nil {
			c.hasHungUp.Store(!isClosed(c.ended))
			c.end(errorf(ErrUnavailable, "%s", c.transport.describeEnd()))
			return
		}

		reply, err := decode(line)
		if err != nil {
			c.end(err)
			c.transport.kill()
			return
		}

		c.lines.Add(1)
		c.dispatch(reply)
	}
}

func (c *connection) dispatch(reply *response) {
	c.mu.Lock()
	pending := c.calls[reply.ID]
	hold := c.holds[reply.Lost]
	watch := c.watches[reply.Watch]
	if reply.ID != 0 {
		c.inFlight--
		delete(c.calls, reply.ID)
	}
	c.mu.Unlock()

	switch {
	case pending.deliver != nil:
		pending.deliver(reply)
	case hold != nil:
		hold.lose(reply.Reason, reply.Why)
	case watch != nil:
		watch(reply)
	case reply.Warning != "":
		c.warnings.add(reply.Warning)
	}
}

// sweep supervises the holds, times out calls, and ends the connection if the agent is frozen. It
// also notices deadlines that passed during a suspend, which Go's timers do not count.
func (c *connection) sweep() {
	ticker := time.NewTicker(sweepInterval)
	defer ticker.Stop()

	var lines uint64
	// silent counts the sweeps without a message. A wait for a busy lock is silent too, so the agent
	// is pinged before it counts as frozen.
	for silent := 0; ; {
		select {
		case <-ticker.C:
		case <-c.ended:
			return
		}

		close(*c.nextSweep.Swap(new(make(chan struct{}))))
		isAnyHeld := c.superviseHolds()
		isAnyOpen := c.expireCalls()
		if latest := c.lines.Load(); latest != lines {
			lines = latest
			silent = 0
		} else if isAnyOpen || silent > 0 {
			silent++
		}

		if silent == pingSweeps {
			c.notify(pingRequest())
		}

		// While a hold has time left, the agent may yet recover and keep it.
		if silent >= frozenSweeps && !isAnyHeld {
			c.end(errorf(ErrUnavailable, "the agent has stopped answering"))
			c.transport.kill()
		}
		c.link.closeIfUnused()
	}
}

func (c *connection) superviseHolds() (isAnyHeld bool) {
	c.mu.Lock()
	holds := slices.Collect(maps.Values(c.holds))
	c.mu.Unlock()
	for _, hold := range holds {
		isAnyHeld = hold.supervise() || isAnyHeld
	}
	return isAnyHeld
}

func (c *connection) expireCalls() (isAnyOpen bool) {
	var expired []call
	c.mu.Lock()
	t := now()
	for id, pending := range c.calls {
		if pending.overdue >= overdueSweeps {
			expired = append(expired, pending)
			delete(c.calls, id)
		} else if t > pending.due {
			pending.overdue++
			c.calls[id] = pending
		}
	}
	isAnyOpen = len(c.calls)+len(c.watches) > 0
	c.mu.Unlock()

	for _, pending := range expired {
		pending.deliver(&response{err: errorf(ErrUnavailable, "the store or the agent did not answer within 10 s")})
	}
	return isAnyOpen
}

func (c *connection) remember(hold *Hold) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.holds[hold.id] = hold
}

func (c *connection) forget(id uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.holds, id)
	delete(c.watches, id)
}

// cancel withdraws a wait or a watch, or releases a hold without waiting for the response.
func (c *connection) cancel(id uint64) {
	c.forget(id)
	c.notify(releaseRequest(id))
}

// endHold sends the last request of a hold without waiting. The hold is forgotten only with the response,
// so that closing the client cannot end the connection before the request is written.
func (c *connection) endHold(id uint64, body []byte) {
	c.send(c.nextID(), body, call{due: now(), deliver: func(*response) { c.forget(id) }})
}

func (c *connection) hasHolds() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.holds) > 0
}

// end closes the connection. Its holds are lost first, since the agent then frees their locks.
func (c *connection) end(err error) {
	c.mu.Lock()
	if c.err != nil {
		c.mu.Unlock()
		return
	}

	c.err = err
	calls := c.calls
	holds := slices.Collect(maps.Values(c.holds))
	c.calls = nil
	close(c.ended)
	c.mu.Unlock()

	why := err.Error()
	if kind, ok := errors.AsType[*kindError](err); ok {
		why = kind.text
	}
	for _, hold := range holds {
		hold.lose(ReasonAgent, why)
	}

	c.transport.out.Close()
	c.transport.in.Close()

	for _, pending := range calls {
		pending.deliver(&response{err: err, isDisconnect: true, isUnsent: pending.isUnsent})
	}
}
