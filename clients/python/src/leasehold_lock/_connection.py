"""A connection to the agent: its requests in flight, its holds and their timers.

Any thread may send and read. A signal handler may raise an exception, an interrupt, after any call.
So that no bytes are lost then, they move between the socket and a buffer in one step of C code.
After an interrupt, `read` handles its messages again, so handling one twice must do no harm.

`Connection` is the base of `ThreadConnection` and `LoopConnection`, which fill in its empty
methods. Its mutex is held while it writes, reads and handles messages. Work that may block, such as
logging, is queued in `_later`, and runs after the mutex is released.

A `Lease` is the state machine of one hold. It is watched if the client refreshes its deadline on a
timer, to report a loss unasked. The cited rules are those of `suites/conformance/rules.md`.
"""

import _socket
import errno
import itertools
import json
import os
from collections import deque
from collections.abc import Callable
from copy import copy
from math import inf
from typing import Any

from . import _protocol as protocol
from ._agent import Agent, new_mutex
from ._errors import LockError, NoAgent
from ._lease import HELD, LOST, RELEASING, Lease
from ._os import system
from ._protocol import Message, log, now

_HELLO = 1
"""The id of the first request."""

# These are tuples because `read` and `flush` call the socket through `map`.
_RECV_SIZE = (1 << 16,)
_SEND_FLAGS = (getattr(_socket, "MSG_NOSIGNAL", 0),)
_scan = json.JSONDecoder().scan_once  # type: ignore[attr-defined]
"""The C function behind `json.loads`."""

MAX_POLL_INTERVAL = 1.0
"""Timers stand still during a suspend, so the clock is read at least this often, in seconds."""

_MIN_POLL_INTERVAL = 0.02
"""When a waiting thread first checks whether another has read its response, in seconds."""


class Call:
    """A request and its response."""

    __slots__ = (
        "connection",
        "error",
        "events",
        "id",
        "is_done",
        "lease",
        "response",
        "sent",
        "until",
        "waiter",
    )

    def __init__(self, connection: Connection, timeout: float, lease: Lease | None = None) -> None:
        self.connection = connection
        self.lease = lease
        self.id = next(connection.ids)
        self.sent = now()
        self.until = self.sent + timeout
        """When a wait for the response gives up."""
        self.response: Message | None = None
        self.error: LockError | None = None
        """Why the connection closed before the response."""
        self.is_done = False
        self.waiter: Any = None
        """What the connection wakes."""
        self.events: deque[Message] | None = None
        """The later messages of a `watch`."""

    def result(self) -> Message:
        """Return the response, or raise the error that came instead."""
        if self.response is None:
            # A copy: the traceback of a shared error would keep all callers alive.
            raise copy(self.error) if self.error else NoAgent("the agent does not answer")
        if "error" in self.response:
            raise protocol.error_of(self.response)
        return self.response


class Connection:
    """A connection that is read by the threads that wait for its responses."""

    def __init__(self, agent: Agent, hello: Message, on_hello: Callable[[Message], None]) -> None:
        self.pid = os.getpid()
        self.ids = itertools.count(_HELLO + 1)
        self.version = 0
        """The protocol version, once the agent has responded."""
        self.greeting: Message = {}
        """The agent's response to `hello`."""

        self.ended: LockError | None = None
        """Why the connection has ended; `None` while it is open."""
        self.was_cut = False
        """Whether the agent's side ended the connection, which suggests that the agent has died."""
        self.is_private = False
        """Whether it serves one hold at a time, and then returns to its pool."""
        self.has_reader = False
        """Whether a background thread reads it."""
        self.is_retired = False
        """Whether it closes as soon as it is unused."""

        self.calls: dict[int, Call] = {}
        self.leases: dict[int, Lease] = {}
        """The holds and the waits, by the id of their `acquire` or `resume`."""
        self.mutex = new_mutex()
        self._on_hello = on_hello

        self._outbox = bytearray(f'{{"id":1,"do":"hello"{protocol.encode(hello)}}}\n'.encode())
        self._written: list[int] = []
        """The count of the last `send`, until those bytes are removed from the outbox."""
        self._unsent = bytearray()
        """The requests that a broken socket did not take, for `has_written`."""
        self._was_full = False
        """Whether a `send` has ever found the socket full, for `has_written`."""
        self._inbox: list[bytes] = []
        self._later: deque[Callable[[], object]] = deque()

        self.socket, self.address = agent.connect()

    def send(self, call: Call, verb: str, fields: str, *, can_wait: bool = False) -> Call:
        """Send a request. With `can_wait`, it may leave together with later ones."""
        with self.mutex:
            if self.ended:
                call.error = self.ended
                call.is_done = True
                return call

            self.calls[call.id] = call
            self._outbox += f'{{"id":{call.id},"do":"{verb}"{fields}}}\n'.encode()
            # Batching pays only if other requests are in flight too: here, at least two.
            if not (can_wait and len(self.calls) > 2 and self._flush_soon()):
                self.flush()
        return call

    def notify(self, verb: str, fields: str) -> None:
        """Send a request whose response is ignored, even if it is an error."""
        if self.is_ours():
            with self.mutex:
                self._outbox += f'{{"id":{next(self.ids)},"do":"{verb}"{fields}}}\n'.encode()
                self.flush()

    def _flush_soon(self) -> bool:
        """Arrange for one write of several requests. Return whether that is possible."""
        return False

    def cancel(self, request: int, *, keep_detached: bool = False) -> None:
        """End the wait, the hold or the watch that a request began, and await no response.

        With `keep_detached`, the request is a `resume`, and its lock stays in the store.
        """
        # A store never shortens a lease, so the shortest TTL, 400 ms, leaves a detached lock as it
        # was.
        verb = b'"detach","ttl_ms":400' if keep_detached else b'"release"'
        if self.is_ours():
            with self.mutex:
                self._outbox += b'{"id":%d,"do":%b,"hold":%d}\n' % (next(self.ids), verb, request)
                self.flush()
                self.calls.pop(request, None)
                self.leases.pop(request, None)

    def skip_cooldown(self, request: int) -> None:
        """Make the release of a hold ignore its `min_hold`, and await no response."""
        if self.is_ours():
            with self.mutex:
                message = b'{"id":%d,"do":"check","hold":%d,"min_hold_ms":0}\n'
                self._outbox += message % (next(self.ids), request)

    def flush(self) -> None:
        """Write as much as the socket takes. The caller has the mutex."""
        outbox = self._outbox
        written = self._written
        while not self.ended:
            if written:
                del outbox[: written[0]], written[0]
            if not outbox:
                return

            try:
                # `extend(map(...))` sends and records the count before a signal handler can run.
                written.extend(map(self.socket.send, (outbox,), _SEND_FLAGS, strict=True))
            except BlockingIOError:
                self._was_full = True
                self._flush_later()
                return
            except ConnectionError:
                self._unsent += outbox
                outbox.clear()  # the next read finds out why

    def has_written(self, call: Call) -> bool:
        """Return whether a request may have reached the agent, once the connection has ended."""
        with self.mutex:
            unwritten = self._unsent + self._outbox[sum(self._written) :]
        # On Windows, a write that would block goes on in the background, so after one, even a
        # request that is still in the outbox may have been sent.
        return self._was_full or b'{"id":%d,"do"' % call.id not in unwritten

    def _flush_later(self) -> None:
        """Arrange for the rest to be written. Here, `wait` does that."""

    def wait(self, call: Call) -> None:
        """Block until the call is done, or times out."""
        delay = _MIN_POLL_INTERVAL
        while not call.is_done:
            left = call.until - now()
            if left > 0 and self.has_reader:
                self._sleep(call, delay if delay < left else left)
            elif left > 0:
                self.poll(delay if delay < left else left)

            if not call.is_done:
                self.read()
            if call.is_done or left <= 0:
                return

            if delay < MAX_POLL_INTERVAL:
                delay *= 2

    def _sleep(self, call: Call, seconds: float) -> None:
        """Wait until the background thread has read the response."""

    def poll(self, seconds: float, waker: system.Waker | None = None) -> None:
        """Wait until the socket is ready, or the waker is woken."""
        self.socket.poll(seconds, bool(self._outbox), waker)

    def catch_up(self) -> None:
        """Read what has arrived, unless a waiting thread does."""
        if not self.calls:
            self.read()

    def read(self) -> None:
        """Handle the messages that have arrived, without blocking."""
        if self.pid != os.getpid():
            self.disown()
            return

        with self.mutex:
            inbox = self._inbox
            chunks = None
            try:
                if self._outbox:
                    self.flush()
                try:
                    # As in `flush`, no signal handler can run between the call and the store.
                    inbox.extend(map(self.socket.recv, _RECV_SIZE))
                except OSError as error:
                    self._on_read_error(error)

                # One statement, so that an interrupt finds the bytes in exactly one place.
                chunks, inbox[:] = inbox[:], ()
                self._handle(chunks)
            except BaseException:
                # The messages for other holds must not get lost with this thread's interrupt.
                chunks, inbox[:] = chunks or inbox[:], ()
                self._handle(chunks)
                raise

        if self._later:
            self.run_later()

    def _on_read_error(self, error: OSError) -> None:
        if isinstance(error, ConnectionError):
            self._inbox.append(b"")
        elif error.errno not in (errno.EAGAIN, errno.EBADF):
            raise error  # a signal handler's, such as `TimeoutError`

    def _handle(self, chunks: list[bytes]) -> None:
        lines = b"".join(chunks).split(b"\n")
        if rest := lines.pop():
            self._inbox[:] = (rest,)

        for line in lines:
            try:
                message = _scan(line.decode(), 0)[0]
            except StopIteration, json.JSONDecodeError:
                self._end(NoAgent(f"the agent sent no JSON: {line[:100]!r}"))
                return

            if "id" in message and message["id"] in self.calls:
                self._handle_response(self.calls[message["id"]], message)
            else:
                self._handle_notification(message)

        # An empty chunk is the end of the stream.
        if chunks and not chunks[-1]:
            self.was_cut = self.was_cut or not self.ended
            self._end(NoAgent("the agent has exited"))

    def _handle_response(self, call: Call, message: Message) -> None:
        lease = call.lease
        if lease and "for_ms" in message:
            # Apply the response here and not in the waiting caller: a loss notification may follow
            # in the same read, and must find the lease up to date.
            step = lease.grant if "token" in message else lease.confirm
            step(call.sent, message["for_ms"] / 1000, now())
            if lease.is_watched or lease.state is LOST:
                self.changed(lease)

        call.response = message
        call.is_done = True
        if call.waiter is not None:
            self._wake(call.waiter)
        if call.events is None:
            self.calls.pop(call.id, None)

    def _handle_notification(self, message: Message) -> None:
        """Handle a message for which no call waits."""
        if "lost" in message:
            if lease := self.leases.get(message["lost"]):
                lease.lose(message["reason"], message["why"])
                self.changed(lease)
        elif "watch" in message:
            if (call := self.calls.get(message["watch"])) and call.events is not None:
                call.events.append(message)
                self._finish(call)
        elif "warning" in message:
            self._later.append(lambda: log.warning("%s", message["warning"]))
        # The first such message is the response to `hello`, which has no `Call`.
        elif not (self.version or self.ended):  # a grant may follow a rejected `hello`
            if error := protocol.error_of_hello(message):
                self._end(error)
            else:
                self.greeting = message
                self.version = message["version"]
                self._later.append(lambda: self._on_hello(message))
        elif "id" not in message and "error" in message:
            self._later.append(lambda: log.warning("the agent reports: %s", message.get("message")))

    def _finish(self, call: Call) -> None:
        call.is_done = True
        if call.waiter is not None:
            self._wake(call.waiter)

    def _wake(self, waiter: Any) -> None:
        """Wake a call's waiter. Here, waiting threads poll the socket instead."""

    def changed(self, lease: Lease) -> None:
        """Act on a step of a lease. Call `run_later` afterwards, without the mutex."""
        if lease.state is LOST:
            self._later.append(lease.announce)
        else:
            self.plan(lease.next_tick())

    def run_later(self) -> None:
        """Do what may block or take other locks, such as logging."""
        while self._later:
            try:
                step = self._later.popleft()
            except IndexError:
                return  # another thread was faster
            step()

    def plan(self, when: float) -> None:
        """Ensure that `tick` is called by then. Only subclasses can watch holds."""

    def tick(self) -> float:
        """Refresh or expire the watched holds. Return when to call this again."""
        self.read()  # after a pause, the responses may be there

        when = inf
        with self.mutex:
            for number, lease in list(self.leases.items()):
                if lease.is_watched and lease.state is HELD:
                    if lease.tick(now()):
                        self.send(Call(self, inf, lease), "check", f',"hold":{number}')
                    when = min(when, lease.next_tick())
                    if lease.state is LOST:
                        self.changed(lease)

        self.run_later()
        return when

    def is_ours(self) -> bool:
        """Return whether this process opened the connection: not every fork runs hooks (rule 8)."""
        if self.pid == os.getpid():
            return True
        self.disown()
        return False

    def disown(self) -> None:
        """Let go of the connection in a forked child, without notifying the agent."""
        # The fork may have copied a locked mutex. No interrupt can come between these two
        # assignments, since the call runs before both.
        self.pid, self.mutex = -1, new_mutex()
        self.ended = NoAgent("the connection belongs to the parent process")
        self.socket.close_inherited()

        for call in list(self.calls.values()):  # greenlets survive a fork
            call.error = self.ended
            call.is_done = True
        self.calls.clear()

    def close(self) -> None:
        """Close the connection. Its holds are lost."""
        if self.is_ours():
            with self.mutex:
                self._end(NoAgent("the connection to the agent was closed"))
            self.run_later()

    def retire(self) -> None:
        """Close the connection as soon as it has no holds, waits or watches."""
        self.is_retired = True
        if self.is_ours():
            with self.mutex:
                # A call with a lease belongs to a hold, and none is left that needs its response.
                if not self.leases and all(call.lease for call in self.calls.values()):
                    self._end(NoAgent("the connection to the agent was closed"))

    def _end(self, why: LockError) -> None:
        """Mark the holds as lost before the agent can give them to others (rule 10)."""
        for lease in list(self.leases.values()):
            if lease.state is HELD or lease.state is RELEASING:
                lease.lose("agent", str(why))
                self.changed(lease)

        self.ended = self.ended or why
        for call in list(self.calls.values()):
            call.error = self.ended
            self._finish(call)
        self.calls.clear()

        self.socket.hang_up()
        self._close_socket()

    def _close_socket(self) -> None:
        self.socket.close()
