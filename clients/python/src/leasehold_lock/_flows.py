"""Acquiring a lock and querying the store, written once for threads and for tasks.

A flow is a generator that does no waiting itself. It yields a `Call` to wait for its response, a
future, or a number of seconds to sleep. `_threads.run` and `_tasks.run_async` do the waiting. The
cited rules are those of `suites/conformance/rules.md`.

A yielded call resumes the flow when it is done or at `call.until`, so it may have no response. A
grant is stale if it has expired, or nearly, by the time that this process reads it.
"""

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from copy import copy
from logging import DEBUG, INFO
from math import ceil, inf

from . import _protocol as protocol
from ._claims import ClaimInfo, LockInfo
from ._connection import Call, Connection
from ._errors import Busy, LockError, NoAgent, Unavailable
from ._hold import Hold
from ._lease import HELD
from ._listeners import Report, listeners
from ._members import granted_name
from ._pool import Lookup, Pool
from ._protocol import Message, encode, log, now
from ._tasks import LoopConnection
from ._threads import Flow

Connect = Callable[[], Connection]

FIRST_CONTACT_TIMEOUT = 10.0
"""How many seconds a lock without a timeout waits for a store that has never responded.

Its URL is probably wrong, and an error is more useful than a process that hangs.
"""

_SLOW_WAIT_THRESHOLD = 0.1
"""After how many seconds a wait is logged."""

MIN_TIME_LEFT = 0.05
"""A grant with fewer seconds left is checked before user code starts."""

_LOOKUP_POLL_INTERVAL = 0.01
"""How many seconds pass between two polls of another caller's `inspect`."""

_MAX_STALE_GRANTS = 10
"""How many grants in a row may expire unused, as with a `max_hold` of 0."""

_MAX_RESTARTS = 3
"""How many connections in a row may fail before the agent has sent a message."""


class Acquisition:
    """One wait for a lock. It survives stale grants and restarts of the agent (rules 3 and 10)."""

    _stale_grants = _restarts = 0
    _retry_delay = 0.05
    _is_reported = False
    """Whether `_wait_until` has something to do during a long wait."""
    refusal: Message | None = None
    """The response `busy`, which may say why."""

    def __init__(self, pool: Pool, connect: Connect, name: str, request: Message) -> None:
        self._pool = pool
        self._connect = connect
        self._name = name
        self._request = request
        self.hold: Hold | None = None
        self._began = now()
        self._until: float = self._began + request.get("wait_ms", inf) / 1000

    def run(self) -> Flow[Hold | None]:
        """Return the hold, or `None` if the lock was busy. On any exception, call `abandon`."""
        return self._run_reported() if listeners else self._run()

    def _run_reported(self) -> Flow[Hold | None]:
        """Do what `_run` does, and report each attempt to the listeners.

        A slow listener may outlast the grant. A new attempt then begins, unless the timeout is
        over.
        """
        request = self._request
        while True:
            report = Report(request)
            hold = yield from self._attempt(report)
            if hold is None or is_recent(hold, report.granted) or (yield from self._is_fresh(hold)):
                return hold

            yield from report.flush()
            if now() >= self._until:
                raise hold.error()
            self._shorten_wait()

    def _attempt(self, report: Report) -> Flow[Hold | None]:
        try:
            report.begin()
            hold = yield from self._run()
        except BaseException as error:
            report.fail(error)
            raise

        if hold is None:
            report.fail(None)
            yield from report.flush()
            return None

        try:
            report.grant(hold.grant_message, hold.name)
            yield from report.flush()
        finally:
            hold.report = report

        if hold.reason:  # another thread has announced its loss meanwhile
            report.end(None, hold.reason)
        return hold

    def _run(self) -> Flow[Hold | None]:
        while True:
            fields = encode(self._request)
            try:
                connection = self._connect()
            except NoAgent as error:
                # Only a shared agent, which has a path, can come back by itself. Wait for that if
                # it has worked before, and if a timeout limits the wait.
                if not (self._pool.agent.path and self._pool.has_seen_store and self._until < inf):
                    raise
                yield self._back_off(error)  # a shared agent is being restarted
                self._shorten_wait()
                continue

            hold = self.hold = self._new_hold(connection)
            call = hold.send(fields)
            hold.is_logged = log.isEnabledFor(INFO)
            # Once the agent and the store have responded, only the log needs stages.
            if not (connection.version and self._pool.has_seen_store and not hold.is_logged):
                yield from self._wait_in_stages(call)
            elif self._is_reported:
                # Plan no report for a free lock. At a whole second, one timer serves all waiters.
                until = call.until
                next_second = call.until = call.sent // 1 + 1
                yield call
                if not call.is_done:
                    yield from self._wait_until(call, until + (call.until - next_second))
            else:
                yield call
            if not call.is_done and connection.version and self._request.get("wait_ms") == 0:
                yield from self._wait_while_agent_responds(call)

            if (response := call.response) is None:
                self._recover(hold, call)
            elif "error" in response:
                self._prepare_retry(hold, response)
            elif not self._is_grant(response):
                hold.forget()
                self.refusal = response
                return None
            elif (yield from self._accept(hold, response)):
                return hold

            self._shorten_wait()

    def _prepare_retry(self, hold: Hold, response: Message) -> None:
        """Raise the error of a response, unless it asks for another attempt."""
        if response["error"] == "lost":
            # The grant was lost before the agent could report it.
            hold.forget()
            self._count_stale_grant(protocol.error_of(response))
        elif response.get("code") == "under_run" and "main_thread" not in self._request:
            # A `leasehold run` above this process has the lock, and may be waiting for its exit.
            hold.forget()
            self._request = self._request | {"main_thread": self._blocks_main_thread(hold.request)}
        else:
            raise protocol.error_of(response)

    def _wait_until(self, call: Call, until: float) -> Flow[None]:
        call.until = until
        yield call

    def _blocks_main_thread(self, call: Call) -> bool:
        """Return whether the process cannot exit during this wait, so that it may be failed."""
        return False

    def _accept(self, hold: Hold, grant: Message) -> Flow[bool]:
        """Make the hold ready for the caller. Return whether its grant is still usable."""
        if "members" in self._request:
            hold.name = granted_name(self._request, grant)
        if hold.left(now()) <= MIN_TIME_LEFT and not (yield from self._is_fresh(hold)):
            return False

        hold.grant_message = grant
        hold.is_granted = True
        if hold.min_hold:
            hold.cooldown_end = now() + hold.min_hold
        if hold.is_logged:
            self._log_grant(hold)
        return True

    def abandon(self) -> None:
        """End the wait, or the hold whose grant has not reached the caller."""
        if hold := self.hold:
            if self._request.get("min_hold_ms") and not hold.is_closed:
                # No work was done, so a cooldown would make every host skip the job.
                hold.connection.skip_cooldown(hold.id)
            hold.abandon()

    def _new_hold(self, connection: Connection) -> Hold:
        request = self._request
        timeout = request.get("wait_ms", inf) / 1000 + protocol.RESPONSE_TIMEOUT
        hold = Hold(self._name, self._pool, connection, timeout)
        hold.terms = request

        if "min_hold_ms" in request:
            hold.min_hold = request["min_hold_ms"] / 1000
        if "ttl_ms" in request:
            hold.ttl = request["ttl_ms"] / 1000
        if "max_hold_ms" in request:
            hold.max_hold = request["max_hold_ms"] / 1000
        # `silence` ends a hold that is not checked for so long. An event loop checks its holds
        # automatically, so only a synchronous one can fall silent.
        if "silence_ms" in request and not isinstance(connection, LoopConnection):
            hold.silence = request["silence_ms"] / 1000

        return hold

    def _wait_in_stages(self, call: Call) -> Flow[None]:
        """Wait for the grant, and check meanwhile that the agent and the store respond."""
        # Each stage moves `call.until` and waits again for the same request, which keeps its place
        # in the queue.
        until = call.until
        call.until = call.sent + _SLOW_WAIT_THRESHOLD
        yield call
        if not call.is_done:
            log.info("waiting for the lock %r", self._name)

        # An agent that does not even respond to `hello` is frozen. `_recover` handles that.
        if not call.is_done and not call.connection.version:
            yield from self._wait_until(call, call.sent + protocol.RESPONSE_TIMEOUT)
        if call.is_done or not call.connection.version:
            return

        # Without a timeout, a wrong URL would look like a lock that is busy forever.
        if until == inf and not self._pool.has_seen_store:
            yield from self._wait_until(call, self._began + FIRST_CONTACT_TIMEOUT)
            yield from self._probe_store(call)

        yield from self._wait_until(call, until)

    def _wait_while_agent_responds(self, call: Call) -> Flow[None]:
        """Keep waiting for a non-blocking acquire, which may be queued behind a flood of others."""
        while not call.is_done:
            # No hold has the ID of this request, so the agent responds without the store.
            ping = Call(call.connection, protocol.RESPONSE_TIMEOUT / 5)
            yield call.connection.send(ping, "check", f',"hold":{ping.id}')
            if not ping.is_done:
                return

            call.until = now() + protocol.RESPONSE_TIMEOUT
            yield call

    def _probe_store(self, call: Call) -> Flow[None]:
        """Find out whether the wait is for the store. The request stays queued."""
        if call.is_done or self._pool.has_seen_store:
            return

        name = names(self._request)[0]
        try:
            yield from _look_up(self._pool, self._connect, name, protocol.RESPONSE_TIMEOUT)
            self._pool.has_seen_store = True
        except LockError as error:
            if type(error) is Unavailable and not call.is_done:
                self._on_silent_store(error)

    def _on_silent_store(self, error: LockError) -> None:
        raise error

    def _is_grant(self, response: Message) -> bool:
        """Return whether the response is a grant. Also log its warnings."""
        self._pool.has_seen_store = True
        if "capacities" in response:
            protocol.log_capacities(response)
        protocol.log_warnings(response)
        return "token" in response

    def _recover(self, hold: Hold, call: Call) -> None:
        """Raise the error of a request without a response, unless another attempt may succeed.

        Without a response, `call.result()` always raises, so each such call below ends the wait.
        """
        connection = call.connection
        error = call.error
        hold.abandon()

        # No error means that the call has timed out. `connection.version` is 0 until the agent has
        # responded to `hello`. Only an own agent that never did is replaced, and only once.
        if error is None:
            self._pool.give_up(connection)
            if connection.version or self._pool.agent.path or self._restarts:
                call.result()
            self._restarts += 1  # the agent is frozen, and another one will be started
        elif isinstance(error, NoAgent):
            self._restarts = 0 if connection.version else self._restarts + 1
            if self._restarts >= _MAX_RESTARTS:
                call.result()
        else:
            call.result()

    def _back_off(self, error: LockError) -> float:
        """Return how long to sleep before the next attempt, or raise after the timeout."""
        until = self._until
        if until == inf and not self._pool.has_seen_store:
            until = self._began + FIRST_CONTACT_TIMEOUT

        left = until - now()
        if left <= 0:
            raise error

        self._retry_delay = min(self._retry_delay * 2, 1.0)
        return min(self._retry_delay, left)

    def _is_fresh(self, hold: Hold) -> Flow[bool]:
        """Check a grant that was read late. Release it if it is gone."""
        yield from hold.refresh()
        if hold.state is HELD:
            return True

        self.abandon()
        self._count_stale_grant(hold.error())
        return False

    def _count_stale_grant(self, loss: LockError) -> None:
        """Raise `loss` if there have been too many to try again."""
        self._stale_grants += 1
        if self._stale_grants >= _MAX_STALE_GRANTS:
            raise loss

        log.info("the grant of the lock %r expired before it was used; waiting again", self._name)

    def _shorten_wait(self) -> None:
        """Let the next request wait only for what is left of the caller's timeout."""
        if self._until < inf:
            left = ceil(max(self._until - now(), 0.0) * 1000)
            self._request = {**self._request, "wait_ms": left}

    def _log_grant(self, hold: Hold) -> None:
        waited = now() - self._began
        text = "acquired the lock %r after %.3f s, with token %s"
        log.log(
            INFO if waited > _SLOW_WAIT_THRESHOLD else DEBUG,
            text,
            hold.name,
            waited,
            hold.grant_message["token"],
        )


def is_recent(hold: Hold, since: float) -> bool:
    """Return whether a grant needs no check after the listeners that were called at `since`."""
    when = now()
    return when - since < MIN_TIME_LEFT < hold.left(when)


def names(request: Message) -> list[str]:
    """Return the names of the locks that a request asks for."""
    return request.get("names") or [request["name"]]


def send_request(
    pool: Pool, connect: Connect, verb: str, message: Message, timeout: float = 0.0
) -> Flow[Message]:
    """Return the response to a request that holds nothing."""
    fields = encode(message)
    failures = 0
    while True:
        connection = connect()
        call = Call(connection, timeout or protocol.RESPONSE_TIMEOUT)
        try:
            if connection.version and verb in ("revoke", "resize", "free"):
                connection.read()  # these are not repeated, so find out first if the agent is gone
                if connection.ended:
                    continue
            yield connection.send(call, verb, fields)
            if not call.is_done and not timeout:
                pool.give_up(connection)
        finally:
            connection.calls.pop(call.id, None)
            pool.give_back(connection)

        # Retry only a read, or a request to an agent that never completed the handshake.
        failures += 1
        can_retry = not connection.version or verb in ("list", "inspect")
        if not (isinstance(call.error, NoAgent) and can_retry and failures < _MAX_RESTARTS):
            return call.result()


def inspect(pool: Pool, connect: Connect, name: str, timeout: float = 0.0) -> Flow[LockInfo]:
    """Return the holders and waiters of a lock."""
    response = yield from send_request(pool, connect, "inspect", {"name": name}, timeout)
    return LockInfo.read(response["lock"])


def _look_up(pool: Pool, connect: Connect, name: str, timeout: float) -> Flow[LockInfo]:
    """Inspect a lock, or share the response to a request that is in flight.

    Each response lists the waiters. If many waiters time out together and each sends its own
    request, the large responses delay all other messages.
    """
    until = now() + timeout
    while (lookup := pool.lookups.get(name)) and now() < min(lookup.until, until):
        yield _LOOKUP_POLL_INTERVAL
        if isinstance(lookup.result, LockError):
            raise copy(lookup.result)
        if lookup.result:
            return lookup.result

    lookup = pool.lookups[name] = Lookup(until)
    try:
        lock = lookup.result = yield from inspect(pool, connect, name, max(until - now(), 0.001))
        return lock
    except LockError as error:
        lookup.result = copy(error)
        raise
    finally:
        if pool.lookups.get(name) is lookup:
            pool.lookups.pop(name, None)


def busy(
    pool: Pool, connect: Connect, name: str, request: Message, refusal: Message | None
) -> Flow[Busy]:
    """Return the error for a timeout, with the holders if the store names them quickly."""
    refusal = refusal or {}
    why = f": {refusal['why']}" if "why" in refusal else ""

    if "ticket" in request:
        error = Busy("another worker has resumed this ticket")
        error.name = name
        error.holders = ()
        return error

    if "members" in request:
        which = f"the pool {name!r} (size {len(request['members'])})"
        if (count := request.get("count", 1)) > 1:
            error = Busy(f"fewer than {count} members of {which} were free during the wait{why}")
        else:
            error = Busy(f"no member of {which} was free during the wait{why}")
        error.name = name
        return error

    # A set has just released its other locks, so their holders may be mere bystanders.
    suspects = [refusal["name"]] if "name" in refusal else names(request)
    name = refusal.get("name", name)
    holders = yield from _first_holders(pool, connect, suspects)

    who = ", ".join(holder.describe() for holder in holders[:3]) or "others"
    if len(holders) > 3:
        who += f" and {len(holders) - 3} more"

    if not why:
        error = Busy(f"the lock {name!r} was held by {who} until the end of the wait")
    elif holders and request.get("wait_ms") == 0:
        # Without a wait, the agent has had no time to look up more than its own holds.
        error = Busy(f"the lock {name!r} was busy{why}: {who}")
    else:
        error = Busy(f"the lock {name!r} was busy until the end of the wait{why}")
    error.name = name
    error.holders = holders
    return error


def _first_holders(
    pool: Pool, connect: Connect, candidates: list[str]
) -> Flow[tuple[ClaimInfo, ...]]:
    """Return the holders of the first lock that has any, if the store names them quickly."""
    until = now() + 1.0
    with suppress(LockError):
        for name in candidates:
            holders = (yield from _look_up(pool, connect, name, 1.0)).holders
            if holders or now() >= until:
                return holders
    return ()


class Watch:
    """The changes of a lock's holders."""

    _call: Call | None = None

    def __init__(self, connect: Connect, name: str) -> None:
        self._connect = connect
        self._fields = encode({"name": name})
        self._events: deque[Message] = deque()

    def next(self) -> Flow[LockInfo]:
        """Return the lock as it is now, and on later calls after its next change."""
        call = self._call
        if call is None:
            return LockInfo.read((yield from self._begin())["lock"])

        while not self._events:
            if call.error:
                # Drop the first response, so that `result` raises the error.
                call.response = None
                call.result()
            call.until = inf
            # One call serves the whole watch: each notification marks it as done again.
            call.is_done = False
            yield call
        return LockInfo.read(self._events.popleft()["lock"])

    def _begin(self) -> Flow[Message]:
        for _ in range(_MAX_RESTARTS):
            connection = self._connect()
            call = self._call = Call(connection, protocol.RESPONSE_TIMEOUT)
            call.events = self._events
            yield connection.send(call, "watch", self._fields)
            if call.response or not isinstance(call.error, NoAgent):
                break
        return call.result()

    def close(self, *, with_connection: bool = False) -> None:
        """Stop watching."""
        if call := self._call:
            call.connection.cancel(call.id)
            if with_connection or call.connection.is_retired:
                call.connection.retire()
