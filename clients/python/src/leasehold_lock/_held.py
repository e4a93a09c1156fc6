"""The handles of a held lock that user code gets.

Both wrap a `Hold`, which has the state. Their operations are written once, as a `Flow`: a generator
that yields what it waits for. `run` waits by blocking, and `run_async` by awaiting.
"""

import asyncio
import inspect
import sys
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from functools import partial
from math import inf
from typing import Any, overload

from . import _handover as handover
from . import _protocol as protocol
from ._connection import Call
from ._coroutines import OptionalCoroutine, close_unused
from ._drivers import Database, Execute
from ._errors import InvalidRequest, LockError, Lost
from ._fence import Fence
from ._fence_call import fence_connection, fence_with, require_awaited
from ._hold import Hold, shielded, start_task
from ._lease import LOST
from ._options import Duration, OnLost, seconds
from ._section import Section
from ._tasks import response_future, run_async
from ._threads import Flow, run

_CANNOT_FENCE = "a reader of {!r}, or a holder of only some of its permits, cannot fence"
_FENCES_ONE_OF_SEVERAL = (
    "fence() without an argument covers only the first of several locks, and `name` is not that "
    "lock's name: call fence(transaction), or use fences()"
)

_OMITTED = object()
"""The default of `fence`. With `None`, passing a connection that is `None` would fence nothing."""


class BaseHeld:
    """What `Held` and `AsyncHeld` have in common. Any thread or task may use one.

    Each entry of a re-entrant lock has its own handle. The handles of one hold are equal.
    """

    def __init__(self, hold: Hold, inner_section: Section | None = None) -> None:
        self._hold = hold
        self._inner_section = inner_section
        """The section that has re-entered the hold; `None` for the outermost handle."""
        grant = hold.grant_message
        self.name = hold.name
        # With `Any` in place of `None`, type checkers let the holder of a pool use it as a string.
        self.member: str | Any = grant.get("member")
        """The member that a pool without `count` has granted; else `None`, as after `resume`."""
        self.members: tuple[str, ...] = tuple(grant.get("members", ()))
        """The members that a pool with `count` has granted, sorted as text; else empty."""
        self.token = int(grant["token"])
        """The fencing token: larger than that of every earlier grant, unless the store has lost
        writes. To protect a write, use `fence`, which also tells two holders with equal tokens
        apart. Blocks that re-enter a lock are one hold with one token, also in Django's
        `atomic()`."""
        self.tokens: dict[str, int] = {}
        """The token of each lock, if several are held at once."""
        if "tokens" in grant:
            self.tokens = {each: int(token) for each, token in grant["tokens"].items()}
        self.claim: str = grant["claim"]
        """The id of this grant, as `leasehold inspect` shows it."""

    @property
    def left(self) -> float:
        """For how many seconds the lock is guaranteed to be held; 0 after a release or a loss.

        The agent may have renewed it since the last check.
        """
        return self._hold.remaining()

    @overload
    def fence(self, /) -> Fence: ...

    @overload
    def fence(self, transaction: object, /) -> Awaitable[None]: ...

    @overload
    def fence(self, database: Database, execute: Execute, /) -> Awaitable[None]: ...

    def fence(self, target: object = _OMITTED, execute: Any = _OMITTED, /) -> Any:
        """Make a transaction safe from stale holders. Call it before the transaction's first read.

        Pass a connection of psycopg, psycopg2, asyncpg, PyMySQL, mysqlclient, sqlite3 or Django, or
        a session or a connection of SQLAlchemy. With another driver, name the database, and pass a
        function that executes SQL in the transaction. Await the call if the driver is async::

            held.fence(connection)
            await held.fence(async_session)
            held.fence("mysql", cursor.execute)

        If a newer holder has written, raise `Lost` with the reason `stale`; you must then roll
        back. Otherwise newer holders wait until the transaction ends. Raise `InvalidRequest`
        outside a transaction, if the `await` is missing, and for a reader or a holder of only some
        permits.

        On MySQL, also raise it if the transaction has a snapshot from before the previous holder's
        commit. A session of SQLAlchemy reads its entities again, and is rejected if it has changed
        an outdated one, or if a loaded collection lacks a member.

        A function should return its driver's cursor or row count. Otherwise it gets a statement
        that must fail, and `InvalidRequest` is raised unless it raises that error. It should not
        roll back after an error, since the check for a transaction may use such statements too.

        Without an argument, return the token and the claim in one value, for a resource that
        compares them itself. Of several locks, they are those of the first name.
        """
        if target is _OMITTED:
            return self._first_fence()

        # There is none if a greenlet starts here, as in `session.run_sync(held.fence)`.
        caller = sys._getframe().f_back
        if execute is _OMITTED:
            return fence_connection(self._hold, self.fences(), target, caller)
        return fence_with(self._hold, self.fences(), target, execute, caller)

    def _first_fence(self) -> Fence:
        if not self._hold.is_exclusive():
            protocol.warn_once(_CANNOT_FENCE.format(self.name))
        if len(self.tokens) > 1:
            protocol.warn_once(_FENCES_ONE_OF_SEVERAL)

        return Fence(self.token, self.claim)

    def fences(self) -> dict[str, Fence]:
        """Return the fence of each lock by its name, in the order that all languages fence in.

        Raise `InvalidRequest` for a reader, or a holder of only some permits.
        """
        if not self._hold.is_exclusive():
            raise InvalidRequest(_CANNOT_FENCE.format(self.name))

        tokens = self.tokens or {self.name: self.token}
        # Only the grant of a set has `claims`. That of a single lock has just its `claim`.
        claims = self._hold.grant_message.get("claims", {})
        return {name: Fence(tokens[name], claims.get(name, self.claim)) for name in sorted(tokens)}

    def _check(self, min_left: Duration) -> Flow[None]:
        return self._hold.check(_min_left_seconds(min_left))

    def _downgrade(self) -> Flow[None]:
        self._hold.is_downgraded = True  # also if the response does not arrive
        return self._hold.change("downgrade", {})

    def _set_min_hold(self, min_hold: Duration) -> Flow[None]:
        milliseconds = round(seconds("min_hold", min_hold) * 1000)
        self._hold.min_hold = milliseconds / 1000
        self._hold.cooldown_end = protocol.now() + self._hold.min_hold
        return self._hold.change("check", {"min_hold_ms": milliseconds})

    def _detach(self, ttl: Duration) -> Flow[str]:
        return handover.detach(self._hold, ttl, self._inner_section)

    def _end_entry(self) -> Hold | None:
        """End this handle's entry. Return the hold if it must now be released."""
        return self._inner_section.release() if self._inner_section else self._hold

    def __eq__(self, other: object) -> bool:
        return self._hold is other._hold if isinstance(other, BaseHeld) else NotImplemented

    def __hash__(self) -> int:
        return hash(self._hold)

    def __repr__(self) -> str:
        left = self._hold.left(protocol.now()) if self._hold.is_live() else 0.0
        return f"<{type(self).__name__} {self.name!r} token={self.token} left={left:.3f}>"


class Held(BaseHeld):
    """A lock that code without asyncio holds."""

    def check(self, min_left: Duration = 0.0) -> None:
        """Ask the agent. Raise `Lost` unless the lock is held for `min_left` more.

        Call it before each step that two processes must not do at once.
        """
        run(self._check(min_left))

    def on_lost[Callback: OnLost](self, callback: Callback) -> Callback:
        """Call back once, in a thread of its own, if the lock is lost or has been."""
        # The first callback makes the client watch the hold's deadline. Until then, only a check
        # updates the deadline, so it may have passed although the agent has renewed the lock. The
        # callback would then report a false loss.
        may_be_outdated = not self._hold.is_watched and not self._hold.remaining()

        # With the option `silence`, the hold ends unless the user checks it regularly. A refresh
        # would count as such a check.
        if may_be_outdated and self._hold.silence is None:
            run(self._hold.refresh())

        self._hold.on_lost(callback)
        return callback

    def downgrade(self) -> None:
        """Keep one permit: a writer goes on as a reader, and no other writer comes in between.

        Raise `Unavailable` if the store does not respond. It may have done it; call this again.
        """
        run(self._downgrade())

    def set_min_hold(self, min_hold: Duration) -> None:
        """Replace `min_hold`, counted from now. With 0, a release frees the lock at once."""
        run(self._set_min_hold(min_hold))

    def detach(self, ttl: Duration) -> str:
        """Keep the lock for at least `ttl` without this process. Return a ticket for `resume`.

        This hold is then over, and the end of its block releases nothing. If this call is
        interrupted or times out, the lock is released.
        """
        return run(self._detach(ttl))

    def release(self) -> None:
        """Release this hold, from any thread. Raise `Lost` if it was lost before.

        The handle of an inner entry of a re-entrant lock ends only that entry.
        """
        if hold := self._end_entry():
            release(hold)
            # Even this handle can fence an async connection. Raise if that was never awaited.
            require_awaited(hold)

        if self._hold.state is LOST:
            raise self._hold.error()


class AsyncHeld(BaseHeld):
    """A lock that asyncio code holds."""

    @inspect.markcoroutinefunction  # so that mocks and frameworks treat it like an `async def`
    def check(self, min_left: Duration = 0.0) -> Coroutine[Any, Any, None]:
        """Ask the agent. Raise `Lost` unless the lock is held for `min_left` more.

        Await it before each step that two processes must not do at once. In a thread without an
        event loop, just call it: it then raises at once if the hold is lost or released.
        """
        if asyncio._get_running_loop():
            return self._check_async(min_left)

        # The known deadline is enough, unless the hold's loop has been too busy to refresh it.
        if self._hold.remaining() <= _min_left_seconds(min_left):
            run(self._check(min_left))
        # The caller may still await the result in a loop, but need not.
        return OptionalCoroutine(partial(self._check_async, min_left))

    async def _check_async(self, min_left: Duration) -> None:
        await self._run(self._check(min_left))

    def on_lost[Callback: OnLost](self, callback: Callback) -> Callback:
        """Call back once, in the event loop, if the lock is lost or has been. It may be async."""
        self._hold.on_lost(callback)
        return callback

    async def downgrade(self) -> None:
        """Keep one permit: a writer goes on as a reader, and no other writer comes in between.

        Raise `Unavailable` if the store does not respond. It may have done it; call this again.
        """
        await self._run(self._downgrade())

    async def set_min_hold(self, min_hold: Duration) -> None:
        """Replace `min_hold`, counted from now. With 0, a release frees the lock at once."""
        await self._run(self._set_min_hold(min_hold))

    async def detach(self, ttl: Duration) -> str:
        """Keep the lock for at least `ttl` without this process. Return a ticket for `resume`.

        This hold is then over, and the end of its block releases nothing. If this call is
        cancelled or times out, the lock is released.
        """
        return await self._run(self._detach(ttl))

    async def to_thread[**P, R](
        self, work: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs
    ) -> R:
        """Do what `asyncio.to_thread` does, and keep the lock until the thread has finished.

        A cancellation or a timeout does not stop a thread. If the task leaves its block or releases
        the lock meanwhile, the thread performs the release at its end. Raise `Lost` without calling
        `work` if the hold is over.
        """
        hold = self._hold

        def work_under_lock() -> R:
            hold.enter_thread()
            try:
                return work(*args, **kwargs)
            finally:
                if hold.leave_thread():
                    release(hold)

        return await asyncio.to_thread(work_under_lock)

    def shield[R](self, work: Awaitable[R], /) -> asyncio.Future[R]:
        """Do what `asyncio.shield` does, and keep the lock until `work` has ended.

        Neither a cancellation of the caller nor a loss of the lock cancels `work`. If the caller
        leaves its block or releases the lock meanwhile, the release follows the end of `work`.
        With `reentrant=True`, a coroutine may enter this lock again. Raise `Lost` without starting
        the coroutine if the hold is over.

        It keeps no other lock. For nested blocks, write `outer.shield(inner.shield(work()))`.
        """
        if not inspect.isawaitable(work):
            raise TypeError(f"shield() takes an awaitable, such as work(), got {work!r}")
        return asyncio.shield(_start_under_lock(self._hold, work))

    async def release(self) -> None:
        """Release this hold, from any task. Raise `Lost` if it was lost before.

        The handle of an inner entry of a re-entrant lock ends only that entry.
        """
        if hold := self._end_entry():
            await release_async(hold, hold.begin_release())
            require_awaited(hold)

        if self._hold.state is LOST:
            self._exempt_task_from_cancellation()
            raise self._hold.error()

    async def _run[R](self, flow: Flow[R]) -> R:
        try:
            return await run_async(flow)
        except Lost:
            self._exempt_task_from_cancellation()
            raise

    def _exempt_task_from_cancellation(self) -> None:
        """Keep the loss from cancelling this task, which gets `Lost` and may have to clean up."""
        if self._hold.state is LOST:
            self._hold.informed += (id(asyncio.current_task()),)


def _start_under_lock[T](hold: Hold, work: Awaitable[T]) -> asyncio.Task[T]:
    """Await `work` in a task that postpones the release of a hold, and performs it if it is due."""
    has_begun = False

    async def work_under_lock() -> T:
        nonlocal has_begun
        has_begun = True
        own = asyncio.current_task()
        shielded[own] = hold
        try:
            return await work
        finally:
            del shielded[own]
            if hold.leave_thread():
                await release_async(hold, hold.begin_release())

    def leave_unless_begun(_task: object) -> None:
        # A loop that shuts down cancels all tasks, and some before their first step.
        if not has_begun:
            close_unused(work)
            if hold.leave_thread():
                release(hold)

    try:
        asyncio.get_running_loop()  # without one, no task would end the postponement
        hold.enter_thread()
    except BaseException:
        close_unused(work)
        raise

    task = start_task(work_under_lock())
    task.add_done_callback(leave_unless_begun)
    return task


def _min_left_seconds(min_left: Duration) -> float:
    is_past = isinstance(min_left, int | float) and min_left <= 0
    return 0.0 if is_past else seconds("min_left", min_left)


def release(hold: Hold) -> None:
    """Release a hold, and wait for the response. An interrupt releases it too.

    A hold is orphaned if its agent may have died with it. A new agent then frees its lock.
    """
    try:
        # A postponed release cannot reveal a loss, which must still fail the transaction.
        if hold.transactions:
            run(hold.refresh())
            # `max_hold` limits the block, and must not free the lock before the commit.
            if hold.max_hold < inf:
                with suppress(LockError):  # the caller reports a loss
                    run(hold.set_max_hold(inf))

        call = hold.begin_release()
        if call:
            call.connection.wait(call)

        # Decide this first, since `end_release` closes the hold.
        is_orphaned = hold.state is LOST and hold.is_orphaned()
        hold.end_release(call)
        if is_orphaned:
            run(handover.free(hold, hold.pool.for_thread))

        # Wait until the `LockListener`s have seen the events of this hold.
        if hold.report:
            run(hold.report.flush())
    except BaseException:
        hold.abandon()
        raise


async def release_async(hold: Hold, call: Call | None) -> None:
    """Await the response to `begin_release`. A cancellation releases the hold too."""
    try:
        if call:
            await response_future(call)

        # Decide this first, since `end_release` closes the hold.
        is_orphaned = hold.state is LOST and hold.is_orphaned()
        hold.end_release(call)
        if is_orphaned:
            await run_async(handover.free(hold, hold.pool.for_task))

        if hold.report:
            await run_async(hold.report.flush())
    except BaseException:
        hold.abandon()
        raise
