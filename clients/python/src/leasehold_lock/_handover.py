"""Locks that change hands between agents: detaching, resuming, and freeing after a crash.

Each operation is a `Flow`: a generator that yields the calls whose responses it waits for.
"""

from math import ceil

from . import _protocol as protocol
from ._connection import Call
from ._errors import InvalidRequest, LockError, Lost, Unsupported
from ._flows import MIN_TIME_LEFT, Acquisition, Connect, send_request
from ._hold import Hold
from ._lease import HELD, LOST
from ._options import Duration, seconds
from ._protocol import Message, encode, log, now
from ._section import Section
from ._threads import Flow

# The range of TTLs that the agent accepts, in seconds.
_MIN_TTL = 0.4
_MAX_TTL = 86_400.0

# How many seconds each request waits for its response.
_DETACH_TIMEOUT = 15.0
_RESUME_TIMEOUT = 30.0
_FREE_TIMEOUT = 5.0


def detach(hold: Hold, ttl: Duration, inner_section: Section | None) -> Flow[str]:
    """Leave a lock in the store, and return its ticket. Once this is sent, the hold is over."""
    duration = seconds("ttl", ttl)
    connection = hold.connection
    if not _MIN_TTL <= duration <= _MAX_TTL:
        raise InvalidRequest(f"ttl must be {_MIN_TTL} to {_MAX_TTL:.0f} seconds, got {ttl!r}")

    hold.remaining()  # reads a loss notification, if one has arrived
    if not hold.is_live():
        raise hold.error()
    if not connection.greeting.get("detach"):
        raise Unsupported("a lock cannot be detached with a fallback")

    call = Call(connection, _DETACH_TIMEOUT)
    try:
        with connection.mutex:
            _check_detachable(hold, inner_section)
            hold.ending = call
            hold.is_detached = True
            # This only changes the state of the lease, and sends nothing.
            hold.release()
            connection.send(
                call, "detach", encode({"hold": hold.id, "ttl_ms": ceil(duration * 1e3)})
            )
        yield call

        if call.response and call.response.get("error") == "lost":
            hold.report_loss("store", call.response["message"])
        if hold.state is LOST and "ticket" not in (call.response or {}):
            raise hold.error()

        ticket: str = call.result()["ticket"]
        hold.end_detach()
        return ticket
    except BaseException:
        if hold.ending is call:
            # The caller gets no ticket, so the lock must not stay for `ttl`.
            connection.cancel(hold.id)
            connection.calls.pop(call.id, None)
            call.response = None  # listeners would report it as detached
            hold.end_detach()
        raise


def _check_detachable(hold: Hold, inner_section: Section | None) -> None:
    if hold.state is not HELD:
        raise hold.error()

    # Once an inner section has ended, the one that remains is its caller's.
    has_ended = inner_section is not None and inner_section not in hold.sections
    if len(hold.sections) > 1 or has_ended or hold.threads:
        user = "`to_thread` or `shield`" if hold.threads else "an outer block"
        raise InvalidRequest(f"the lock {hold.name!r} cannot be detached while {user} uses it")


class Resumption(Acquisition):
    """One `resume`. Unlike an acquire, it does not wait unless it has a timeout."""

    def _run(self) -> Flow[Hold | None]:
        self._until = self._began + self._request.get("wait_ms", 0) / 1000
        while True:
            fields = encode(self._request)
            timeout = max(self._until - now(), 0.0) + _RESUME_TIMEOUT
            hold = self.hold = Hold(self._name, self._pool, self._connect(), timeout)
            hold.is_resuming = True
            hold.finishes_job = "keep_on_failure" in self._request

            call = hold.send(fields, "resume")
            yield call
            if call.response is not None:
                break

            self._recover(hold, call)
            if "wait_ms" in self._request:
                self._shorten_wait()

        response = call.response
        if "error" in response:
            error = protocol.error_of(response)
            if isinstance(error, Lost):
                error.reason = "store"
            raise error
        if not self._is_grant(response):
            hold.forget()
            return None

        hold.terms = response
        hold.name = ", ".join(response.get("names", [response["name"]]))
        hold.ttl = response["ttl_ms"] / 1000
        hold.min_hold = response["min_hold_ms"] / 1000
        hold.cooldown_end = now() + hold.min_hold

        if hold.left(now()) <= MIN_TIME_LEFT:
            yield from self._is_fresh(hold)
        hold.grant_message = response
        hold.is_granted = True
        return hold

    def _is_fresh(self, hold: Hold) -> Flow[bool]:
        """Raise `Lost` if the grant is gone. Unlike an acquire, a `resume` cannot queue again."""
        yield from hold.check(0.0)
        return True


def free(hold: Hold, connect: Connect) -> Flow[None]:
    """Release a hold whose connection the agent has ended, and which it may have died with.

    The request goes to a new agent, which first checks that the old one has exited.
    """
    grant = hold.grant_message
    request: Message = {
        "instance": hold.connection.greeting["instance"],
        "claims": grant.get("claims") or {hold.name: grant["claim"]},
        "min_hold_ms": ceil(max(hold.cooldown_end - now(), 0.0) * 1000),
    }
    if "worker" in grant:
        request["worker"] = grant["worker"]

    try:
        yield from send_request(hold.pool, connect, "free", request, _FREE_TIMEOUT)
    except LockError as error:
        log.debug("the lock %r stays locked until its TTL expires: %s", hold.name, error)
