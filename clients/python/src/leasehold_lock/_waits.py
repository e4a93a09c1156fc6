"""Tells the agent which holds a long wait blocks, so that it can detect a deadlock.

A hold is *certain* if it cannot be released before the wait ends, and otherwise only *likely* to be
blocked. The agent fails a wait only in a cycle of certain ones, and warns of all others.

Having acquired a lock proves nothing: a generator, an exit stack or a handle may be passed on. But
a `with` statement whose frame is on the waiter's stack cannot end before the wait does.
"""

import asyncio
import sys
import threading
from collections.abc import Iterator
from inspect import CO_COROUTINE
from itertools import takewhile
from math import floor, inf
from types import FrameType

from ._bytecode import is_resumable
from ._connection import Call
from ._flows import Acquisition
from ._hold import Hold, all_holds, shielded
from ._pool import Pool
from ._protocol import Message, encode
from ._section import Section, enclosing_sections, thread_owner
from ._tasks import LoopConnection
from ._threads import Flow

REPORT_DELAY = 1.0
"""After how many seconds a wait is reported."""

LONG_WAIT = 30.0
"""A wait with a timeout of at most so many seconds is not reported.

A task's wait becomes certain only after that time, since no public API shows whether an
`asyncio.timeout` encloses it.
"""

_REPORTS_PER_SECOND = 5
"""Reports are due at these instants only, so that one timer of a loop serves a crowd of waiters."""

_MAX_HOLDS = 64
"""How many holds the agent accepts in a report."""


class ReportedAcquisition(Acquisition):
    """A wait that reports what it blocks. It does so itself, so that its own stack is running."""

    _is_reported = True
    _is_standby = False
    _reported: Call | None = None
    """The request of the last report. A repeated request needs a report of its own."""
    _is_certain = False

    def _wait_until(self, call: Call, until: float) -> Flow[None]:
        while (due := self._next_report(call)) < until:
            call.until = due
            yield call
            if call.is_done:
                return

            until += call.until - due  # a blocked event loop has postponed the timeout
            self._report(call, sys._getframe())

        call.until = until
        yield call

    def _next_report(self, call: Call) -> float:
        if self._until <= self._began + LONG_WAIT:
            return inf

        if self._reported is not call:
            due = call.sent + REPORT_DELAY
        elif not self._is_certain:
            due = call.sent + LONG_WAIT
        else:
            return inf
        return (floor(due * _REPORTS_PER_SECOND) + 1) / _REPORTS_PER_SECOND

    def _report(self, call: Call, frame: FrameType) -> None:
        stack = list(_stack(frame))
        if isinstance(call.connection, LoopConnection):
            is_certain = self._reported is call
            holds = _blocked_by_task(stack)
            main_thread = is_certain and _is_main_task(stack)
        else:
            is_certain = True
            holds = _blocked_by_thread(stack)
            main_thread = self._blocks_main_thread(call)

        self._reported = call
        self._is_certain = is_certain
        report = {
            "wait": call.id,
            "certain": is_certain,
            "holds": _describe(holds, self._pool),
            "main_thread": main_thread,
            "standby": self._is_standby,
        }
        call.connection.notify("waiting", encode(report))

    def _blocks_main_thread(self, call: Call) -> bool:
        return not isinstance(call.connection, LoopConnection) and _is_main_thread()


def _blocked_by_thread(stack: list[FrameType]) -> dict[Hold, bool]:
    """Return the holds that a blocking wait delays, and whether each is certain."""
    holds = _enclosing_holds(stack)

    # Another greenlet of this thread may run the loop, so look for a coroutine on this very stack.
    loop = asyncio._get_running_loop()
    if loop and any(frame.f_code.co_flags & CO_COROUTINE for frame in stack):
        for hold, is_certain in _holds_of_stopped_loop(loop):
            holds[hold] = is_certain or holds.get(hold, False)
    return holds


def _blocked_by_task(stack: list[FrameType]) -> dict[Hold, bool]:
    """Return the holds that an awaited wait delays, and whether each is certain."""
    # The frames below the task's are the loop's. A block among them may end without this task.
    holds = _enclosing_holds(list(takewhile(is_resumable, stack)))

    if hold := shielded.get(asyncio.current_task()):
        holds[hold] = True
    return holds


def _enclosing_holds(stack: list[FrameType]) -> dict[Hold, bool]:
    """Return the holds that this context has acquired or inherited, the innermost first."""
    frames = {(id(frame), frame.f_code) for frame in stack}
    holds: dict[Hold, bool] = {}
    for section in reversed(enclosing_sections()):
        if hold := _hold_of(section):
            holds[hold] = section.block() in frames or holds.get(hold, False)
    return holds


def _holds_of_stopped_loop(loop: asyncio.AbstractEventLoop) -> Iterator[tuple[Hold, bool]]:
    """Yield the holds of the tasks that cannot run while this thread is blocked."""
    for task, hold in shielded.copy().items():
        if _is_task_of(task, loop):
            yield hold, True

    thread = thread_owner()
    for hold in all_holds():
        for section in hold.sections.copy():
            if not (isinstance(section, Section) and _hold_of(section)):
                continue

            # The owner of a plain `with` is the thread, even in a coroutine.
            block = section.block()
            is_in_coroutine = block is not None and bool(block[1].co_flags & CO_COROUTINE)
            owner = section.owner()
            if _is_task_of(owner, loop) or (owner is thread and is_in_coroutine):
                yield hold, is_in_coroutine


def _hold_of(section: Section) -> Hold | None:
    """Return the hold whose release waits for this section, if any does."""
    hold = section.hold
    return hold if hold and not section.has_ended() and not hold.is_release_due else None


def _describe(holds: dict[Hold, bool], pool: Pool) -> list[Message]:
    """Return the live holds of a store as the agent reads them. The certain ones have priority."""
    described = []
    for hold in sorted(holds, key=lambda hold: not holds[hold]):
        # A lock of another store may have the same name and token as one of this store.
        if hold.is_live() and hold.pool.is_for_store_of(pool):
            grant = hold.grant_message
            name, token = next(iter(grant.get("tokens", {}).items()), (hold.name, grant["token"]))
            described.append({"name": name, "token": token, "certain": holds[hold]})
    return described[:_MAX_HOLDS]


def _stack(frame: FrameType | None) -> Iterator[FrameType]:
    while frame:
        yield frame
        frame = frame.f_back


def _is_task_of(owner: object, loop: asyncio.AbstractEventLoop) -> bool:
    return isinstance(owner, asyncio.Task) and owner.get_loop() is loop


def _is_main_thread() -> bool:
    return thread_owner() is threading.main_thread()


def _is_main_task(stack: list[FrameType]) -> bool:
    """Return whether the main thread's `asyncio.run` returns only after the running task."""
    task = asyncio.current_task()
    runs = (frame for frame in stack if frame.f_code is asyncio.Runner.run.__code__)
    return (
        task is not None
        and _is_main_thread()
        and any(frame.f_locals.get("coro") is task.get_coro() for frame in runs)
    )
