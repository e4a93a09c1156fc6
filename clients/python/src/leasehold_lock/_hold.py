"""One hold: its lease, joined to a connection and to the listeners for its loss.

`Lease` is the state machine. `Hold` adds the requests to the agent, the release, and the callbacks
for a loss. User code sees it only through `Held` or `AsyncHeld`. A section is one `with` block or
`acquire()` that uses the hold. A method that returns a `Flow` is a generator that yields the calls
to wait for, so that threads and tasks can share it. The cited rules are those of
`suites/conformance/rules.md`.
"""

import asyncio
import inspect
import os
import threading
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from typing import Any

from . import _protocol as protocol
from ._connection import Call, Connection
from ._errors import Lost
from ._lease import HELD, LOST, Lease
from ._listeners import Report
from ._options import OnLost
from ._pool import Pool
from ._protocol import Message, log, now
from ._tasks import LoopConnection
from ._threads import Flow, ThreadConnection

_FIRST_RENEWAL_TIMEOUT = 4.0
"""In seconds from the request. It covers a brief wait, and the timeout of one renewal."""

_RENEWAL_POLL_INTERVAL = 0.002

_NO_LIMIT = 365 * 86_400.0
"""The seconds that stand for no `max_hold`, since a `check` can only move that limit."""

_holds: set[Hold] = set()
"""Keeps every hold alive until its release, so that garbage collection cannot end it (rule 6)."""

_tasks: set[asyncio.Task[Any]] = set()
"""The tasks of `start_task`. asyncio itself keeps only weak references to tasks."""

shielded: dict[object, Hold] = {}
"""The hold that each running task of `shield` keeps."""


class Hold(Lease):
    """A request for a lock, and the hold that it becomes. Threads and tasks share this code."""

    grant_message: Message
    terms: Message
    """The `acquire`, or the response to the `resume`. Both have the kind of the lock."""
    ttl = 30.0
    min_hold = 0.0
    cooldown_end = 0.0
    is_downgraded = is_detached = False
    reentrant_kind: Message | None = None
    """The kind of its lock, if that is re-entrant."""
    is_resuming = False
    """Whether it is a `resume` whose block has not begun, so that its ticket must stay valid."""
    finishes_job = False
    """Whether it is a `resume` with `keep_on_failure` whose block has not failed.

    Its release then says `done`. Without that, the agent keeps the lock for another `resume`.
    """
    ending: Call | None = None
    """The `release` or `detach` that was sent."""
    threads = 0
    """How many calls of `to_thread` and `shield`, and tasks of a decorated function, run."""
    transactions = 0
    """How many open transactions of Django have written under it."""
    is_release_due = False
    """Whether the last of those threads and transactions is to release it."""
    unawaited_fences = 0
    """How many asynchronous calls of `fence` have not begun to run."""
    has_fenced = False
    """Whether `fence` has been called for a transaction, so that its row may be up to date."""
    informed: tuple[int, ...] = ()
    """The ids of the tasks that have already got `Lost`, so that the loss does not cancel them."""
    report: Report | None = None
    """Sends the events of this hold to the `LockListener`s, if there are any."""
    logs_loss = can_free = True
    """Whether to log a loss, and whether a new agent may free the lock if this one dies."""
    outlasts_lease = False
    """Whether the lock may still be held after its lease, so that an expiry ends no report."""
    _options: tuple[OnLost, ...] = ()
    """The callbacks from the option `on_lost` that are registered already."""

    def __init__(self, name: str, pool: Pool, connection: Connection, timeout: float) -> None:
        Lease.__init__(self)
        self.loop: asyncio.AbstractEventLoop | None = None
        """The loop of an `async with`, without which a loss cannot cancel its body."""
        self.is_closed = self.is_logged = False
        """Whether the user is done with it, and whether its grant was logged."""

        self.name = name
        self.pool = pool
        self.connection = connection
        self.request = Call(connection, timeout, self)
        self.id = self.request.id
        self.sections: set[object] = set()
        """The blocks that are open: more than one if it is re-entrant."""
        self.listeners: list[Callable[[], object]] = []

    def send(self, fields: str, verb: str = "acquire") -> Call:
        """Ask for the lock."""
        _holds.add(self)
        self.connection.leases[self.id] = self
        return self.connection.send(self.request, verb, fields, can_wait=True)

    def remaining(self) -> float:
        """Return for how many seconds the lock is guaranteed to be held."""
        if not self.connection.is_ours() or not self.is_live():
            return 0.0
        self.connection.catch_up()
        return self.left(now())

    def is_live(self) -> bool:
        """Return whether it is neither released nor known to be lost."""
        if self.state is not HELD or self.connection.pid != os.getpid():
            return False
        if self.loop and self.loop.is_closed():
            self.report_loss("loop", "the event loop of its block was closed")
        return self.state is HELD

    def is_exclusive(self) -> bool:
        """Return whether it has all permits of its lock."""
        if "shared" in self.terms:
            return not self.terms["shared"] and not self.is_downgraded

        permits, capacity = self.terms.get("permits", (1, 1))
        return bool(capacity == (1 if self.is_downgraded else permits))

    def error(self) -> Lost:
        """Return the error that says why the lock is not held."""
        if self.state is LOST:
            reason = self.reason
            text = f"was lost: {self.why}; another process may have it"
        elif not self.connection.is_ours():
            reason = "forked"
            text = "belongs to the parent of this process"
        elif self.state is HELD and not self.is_release_due:
            reason = "min_left"
            text = f"is held for {self.left(now()):.3f} s only"
        else:
            reason = "released"
            text = "was detached" if self.is_detached else "was released"

        error = Lost(f"the lock {self.name!r} {text}")
        error.name = self.name
        error.reason = reason
        return error

    def refresh(self) -> Flow[None]:
        """Ask the agent for the deadline. Afterwards the hold has time left, or is over."""
        connection = self.connection
        while self.is_live():
            if self._is_check_pending:
                connection.read()  # the response to an earlier check may have arrived since
            call = self._send_request("check", self.check_timeout(now()))
            yield call

            if call.response is None or "error" in call.response:
                self._step(partial(self._miss, call))
            if self.left(now()):
                return
            # No time is left. If the hold is still live, this process was paused before it read the
            # response, so the loop asks again.

    def _miss(self, call: Call, when: float) -> None:
        # Look again, under the mutex: another thread may have just read the response. `miss` would
        # then mark the check as pending, and no response would come to clear that.
        if call.response is None or "error" in call.response:
            self.miss(when)

    def check(self, min_left: float) -> Flow[None]:
        """Raise `Lost` unless the lock is held for so many seconds more."""
        yield from self.refresh()
        while self._needs_first_renewal(min_left):
            yield _RENEWAL_POLL_INTERVAL
            yield from self.refresh()

        # With a `min_left` of 0, being live is enough.
        if not self.is_live() or self.deadline - now() < min_left > 0:
            raise self.error()

    def _needs_first_renewal(self, min_left: float) -> bool:
        """Return whether a permit lacks the time only because its renewal is still in flight."""
        sent = self.request.sent
        # Such a lease is what was left of a queue entry, which lasts at most 3/4 of the TTL.
        is_first_lease = self.deadline - sent < self.ttl * 0.8
        return (
            self.deadline - now() < min_left < min(self.ttl, self.max_hold)
            and is_first_lease
            and now() - sent < _FIRST_RENEWAL_TIMEOUT
            and self.is_live()
        )

    def change(self, verb: str, fields: Message) -> Flow[None]:
        """Change the hold. Unlike a check, this fails without the agent's response."""
        if self.is_live():
            call = self._send_request(verb, protocol.RESPONSE_TIMEOUT, protocol.encode(fields))
            yield call
            if self.state is HELD:
                call.result()
        if not self.remaining():
            yield from self.check(0.0)

    def set_max_hold(self, max_hold: float) -> Flow[None]:
        """Replace `max_hold`, counted from now."""
        yield from self.change("check", {"max_hold_ms": round(min(max_hold, _NO_LIMIT) * 1000)})
        self.reset_max_hold(max_hold, now())

    def _send_request(self, verb: str, timeout: float, fields: str = "") -> Call:
        call = Call(self.connection, timeout, self)
        return self.connection.send(call, verb, f',"hold":{self.id}{fields}')

    def report_loss(self, reason: str, why: str) -> None:
        """Lose the hold, unless it is over already, and notify its listeners."""
        self._step(lambda _: self.lose(reason, why))

    def _step(self, step: Callable[[float], None]) -> None:
        """Apply a change to the lease under the mutex, and then announce any loss outside of it."""
        with self.connection.mutex:
            step(now())
            self.connection.changed(self)
        self.connection.run_later()

    def begin_release(self) -> Call | None:
        """Send the release. Return the call to wait for, if any. Then call `end_release`."""
        connection = self.connection
        # A forked child leaves its parent's lock alone. A lost hold awaits no response, since its
        # agent may be frozen: `end_release` abandons it instead.
        if not self.is_live():
            return None

        with connection.mutex:
            if self.state is not HELD:
                return None
            if self._is_in_use():
                # A thread or a transaction still works under the lock, and releases it at its end.
                self.is_release_due = True
                return None
            self.release()

            # With `min_hold`, the release starts a cooldown. During an outage, the agent retries
            # that until the cooldown is over or the lease expires, so wait that much longer.
            timeout = protocol.RESPONSE_TIMEOUT + min(self.min_hold, self.ttl)
            call = self.ending = Call(connection, timeout)
            done = ',"done":true' if self.finishes_job else ""
            return connection.send(call, "release", f',"hold":{self.id}{done}', can_wait=True)

    def end_release(self, call: Call | None) -> None:
        """Apply the result of the release. Without a response, the last known deadline decides."""
        if call is None:
            if self.state is LOST:
                self.abandon()
            return

        # `settle(was_held, now)` ends the lease as released or lost, and needs the time only for a
        # loss. `for_ms` is the time that the hold had left at its release: 0 means that it was
        # lost.
        if call.response is None:
            self._step(partial(self.settle, call.sent < self.deadline))
            self.connection.cancel(self.id)
            self.pool.give_up(self.connection)
        elif call.response.get("for_ms"):
            self.settle(True, 0.0)
        elif "for_ms" in call.response and now() < self.deadline:
            self.report_loss("store", "the store no longer had it at its release")
        else:
            self._step(partial(self.settle, False))

        self.forget()
        if call.response:
            protocol.log_warnings(call.response)

    def abandon(self) -> None:
        """End the wait or the hold without waiting, whatever an interrupt has left undone."""
        connection = self.connection
        if self.is_closed or not connection.is_ours():
            return

        with connection.mutex:
            if self.is_detached:
                return  # a release would free a lock whose ticket `detach` may yet return
            self.finishes_job = False
            if self._is_in_use():
                self.is_release_due = True
                return
            self.release()
            self.settle(True, 0.0)

        # Closing the connection alone would leave a lock with `keep_on_exit` taken.
        connection.cancel(self.id, keep_detached=self.is_resuming and self.state is not LOST)
        if self.state is LOST and self._is_check_pending and connection.is_private:
            connection.close()  # its agent may be frozen
        self.forget()

    def end_detach(self) -> None:
        """Clean up after a `detach`, whatever its result, and send nothing."""
        with self.connection.mutex:
            self.release()
            self.settle(True, 0.0)
        self.forget()

    def enter_thread(self) -> None:
        """Postpone every release until `leave_thread`. Raise `Lost` if it is too late for that."""
        is_live = self.is_live()
        with self.connection.mutex:
            # Shielded work goes on after its block has ended, and may still need a thread.
            is_over = self.is_release_due and self not in shielded.copy().values()
            if not is_live or self.state is not HELD or is_over:
                raise self.error()
            self.threads += 1

    def leave_thread(self) -> bool:
        """Return whether the caller must now perform a postponed release."""
        with self.connection.mutex:
            self.threads -= 1
            return self.is_release_due and not self._is_in_use()

    def enter_transaction(self) -> None:
        """Postpone every release until `leave_transaction`."""
        with self.connection.mutex:
            self.transactions += 1

    def leave_transaction(self) -> bool:
        """Return whether the caller must now perform a postponed release."""
        with self.connection.mutex:
            self.transactions -= 1
            return self.is_release_due and not self._is_in_use()

    def withdraw_release(self) -> None:
        """Give a hold whose release is postponed to a new block."""
        with self.connection.mutex:
            self.is_release_due = False
            self.sections.clear()  # a release through the handle leaves its section here

    def _is_in_use(self) -> bool:
        return bool(self.threads or self.transactions)

    def is_orphaned(self) -> bool:
        """Return whether its agent may have died with it, so that a release frees it (rule 13)."""
        connection = self.connection
        if not (self.can_free and connection.was_cut and self.has_claim()):
            return False
        is_last_user = not self.is_closed and not self._is_in_use() and connection.is_ours()
        return is_last_user and "instance" in connection.greeting

    def has_claim(self) -> bool:
        """Return whether it was lost with its connection, and its claim id is still its own.

        After a release, the agent may have passed that id on to another hold.
        """
        is_unsent = self.ending is None or not self.connection.has_written(self.ending)
        return self.reason == "agent" and is_unsent

    def forget(self) -> None:
        """Clean up, once the agent no longer has the request."""
        self.connection.leases.pop(self.id, None)
        _holds.discard(self)
        self.request.lease = None

        if not self.is_closed:
            self.is_closed = True
            if self.state is not LOST:
                self.listeners = []
            self.pool.give_back(self.connection)
            if self.is_logged and self.state is not LOST:
                log.debug("released the lock %r", self.name)

        if self.report and not self.is_outcome_unknown():
            self.report.end(self.ending, self.reason)

    def is_outcome_unknown(self) -> bool:
        """Return whether only the lease has expired, while the store may still have the lock."""
        return self.outlasts_lease and self.reason == "expired"

    def watch(self) -> None:
        """Report a loss from now on, without a check by the user."""
        connection = self.connection
        if self.is_live():
            with connection.mutex:
                self.start_watching()
            if isinstance(connection, ThreadConnection):
                connection.start_reader()
            connection.plan(self.next_tick())

    def on_lost(self, callback: OnLost, *, is_option: bool = False) -> None:
        """Call back once if the hold is lost, or has been."""
        if is_option:
            if callback in self._options:
                return  # an outer section of a re-entrant lock has it too
            self._options += (callback,)
        if not callable(callback):
            raise TypeError(f"on_lost must be callable, got {callback!r}")

        self.listen(partial(self._start_callback, callback))
        self.watch()

    def listen(self, listener: Callable[[], object]) -> None:
        """Call a function that never blocks if the hold is lost, or has been."""
        self.listeners.append(listener)
        if self.state is LOST:
            self.announce()

    def announce(self) -> None:
        """Log the loss, and notify the listeners."""
        if not self.is_granted or not self.connection.is_ours():
            return

        # Take the listeners under the mutex, so that each runs once even if two threads get here.
        with self.connection.mutex:
            listeners, self.listeners = self.listeners, []
            should_log, self.logs_loss = self.logs_loss, False

        for listener in listeners:
            listener()
        if should_log:
            log.warning("lost the lock %r (%s): %s", self.name, self.reason, self.why)
        if self.report and not self.is_outcome_unknown():
            self.report.end(self.ending, self.reason)

    def _start_callback(self, callback: OnLost) -> None:
        """Run a callback in the hold's event loop, or in a thread: it delays no other hold."""
        connection = self.connection
        if isinstance(connection, LoopConnection) and connection.loop.is_running():
            with suppress(RuntimeError):  # the loop has just been closed
                connection.loop.call_soon_threadsafe(self._call_back, callback, start_task)
                return

        work = partial(self._call_back, callback, asyncio.run)
        threading.Thread(target=work, name="leasehold-on-lost", daemon=True).start()

    def _call_back(self, callback: Callable[..., object], run: Callable[..., object]) -> None:
        try:
            result = callback(self.error()) if _takes_argument(callback) else callback()
            if inspect.iscoroutine(result):
                run(result)
        except Exception:
            log.exception("the on_lost callback of the lock %r failed", self.name)


def all_holds() -> set[Hold]:
    """Return the holds and the waiting acquires of this process."""
    return _holds.copy()


def holds_of_loop(loop: asyncio.AbstractEventLoop) -> list[Hold]:
    """Return the holds and the waiting acquires that end only if an event loop runs."""
    return [
        hold
        for hold in all_holds()
        if loop in (hold.loop, getattr(hold.connection, "loop", None)) and hasattr(hold, "terms")
    ]


def start_task[T](work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
    """Run a coroutine to its end, even if nothing else refers to its task."""
    task = asyncio.create_task(work)
    _tasks.add(task)
    task.add_done_callback(_tasks.discard)
    return task


def _takes_argument(callback: Callable[..., object]) -> bool:
    try:
        inspect.signature(callback).bind(None)
    except TypeError:
        return False
    except ValueError:
        pass  # a built-in function without a signature
    return True
