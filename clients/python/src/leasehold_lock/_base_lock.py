"""Entering and leaving a lock object, with `with` and `async with`.

One lock object may be in use many times at once. Each use is a `Section`, which belongs to a thread
or a task, its owner. A section is paired if it came from a `with` statement: `PairedExit` then
passes it to the exit. `release()` has to find its section by the owner instead. The cited rules are
those of `suites/conformance/rules.md`.

A section's `hold` is the internal state of its grant, which re-entrant sections share, and its
`held` is its own handle for user code. A `Flow` is a generator that yields what it waits for; `run`
and `run_async` do the waiting.
"""

import asyncio
import sys
from collections.abc import Coroutine
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Any, cast

from . import _django as django
from . import _flows as flows
from ._django_entry import AtomicEntry
from ._fence_call import require_awaited
from ._flows import Acquisition, Connect
from ._held import AsyncHeld, Held, release, release_async
from ._hold import Hold
from ._interpreter import check_interpreter
from ._lease import LOST
from ._options import Defaults, Terms, fields
from ._owners import choose, own_sections
from ._protocol import Message, now
from ._scope import Scope
from ._section import PairedExit, Section, task_owner, thread_owner
from ._tasks import run_async
from ._threads import Flow, run
from ._waits import ReportedAcquisition


class BaseLock:
    """Entering and leaving, for `Lock`, `TryLock` and `DetachedLock`."""

    _raises_busy = True
    _acquisition: type[Acquisition] = ReportedAcquisition
    _has_default_timeout = False
    """Whether its timeout is that of `connect()`, which a caller of `acquire()` may not know of."""

    def __init__(self, scope: Scope, name: str, kind: Message, terms: Terms) -> None:
        check_interpreter()

        if scope.defaults:
            defaults = self._defaults(scope.defaults, kind)
            self._has_default_timeout = "timeout" in defaults and "timeout" not in terms
            terms = cast(Terms, defaults | terms)

        self.name = name
        self._scope = scope
        self._kind = kind
        """The fields of the request that say which lock this is, without its options."""
        self._terms = terms
        self._request = {**kind, **fields(terms)} if terms else kind
        self._sections: dict[Section, None] = {}
        """The open sections, oldest first. The dictionary serves as an ordered set."""

    def _defaults(self, defaults: Defaults, kind: Message) -> Defaults:
        """Return those of the client's defaults that apply to this lock."""
        return {}

    def _enter(self, section: Section, request: Message, raises_busy: bool) -> Any:
        try:
            section.open(self._sections, thread_owner())
            pool = self._scope.pool
            # `on_lost` needs a background thread, and the shared connection already has one.
            connect = pool.shared if self._terms.get("on_lost") else pool.for_thread
            if transactions := django.open_transactions():
                acquire = partial(self._acquire, section, connect=connect, handle=Held)
                entry = AtomicEntry(self._scope, self._kind, self._terms, section, connect, acquire)
                flow = entry.run(self.name, request, transactions)
            else:
                flow = self._acquire(section, request, connect, Held)
            if not run(flow) and raises_busy:
                raise run(flows.busy(pool, connect, self.name, request, section.refusal))

            self._sections[section] = None
            if section.hold:
                section.hold.is_resuming = False  # from now on, an abort releases a resumed lock
            return section.held
        except BaseException:
            section.abort()
            raise

    async def _enter_async(
        self, section: Section, request: Message, raises_busy: bool, *, is_block: bool = True
    ) -> Any:
        try:
            pool = self._scope.pool
            django.reject_if_kept(pool, self._kind)
            if await run_async(self._acquire(section, request, pool.for_task, AsyncHeld)):
                hold = section.held._hold
                hold.watch()
                if is_block:
                    owner = section.owner()
                    is_task = isinstance(owner, asyncio.Task)
                    section.cancel_on_loss(hold, owner if is_task else asyncio.current_task())
            elif raises_busy:
                raise await run_async(
                    flows.busy(pool, pool.for_task, self.name, request, section.refusal)
                )

            self._sections[section] = None
            if section.hold:
                section.hold.is_resuming = False
            return section.held
        except BaseException:
            section.abort()
            raise

    def _acquire(
        self, section: Section, request: Message, connect: Connect, handle: type[Held | AsyncHeld]
    ) -> Flow[bool]:
        """Give the section its hold. Return whether the lock was granted in time."""
        terms = self._terms
        is_reentrant = terms and terms.get("reentrant")
        hold: Hold | None

        if is_reentrant and (outer := self._outer(section.owner(), handle)):
            hold = section.hold = outer
            hold.sections.add(section)
            yield from hold.check(0.0)
            section.held = handle(hold, section)
        else:
            acquisition = self._acquisition(self._scope.pool, connect, self.name, request)
            try:
                hold = section.hold = yield from acquisition.run()
                if hold and hold.report and section.is_paired:
                    entered = now()
                    section.on_close = hold.report.enter()
                    # A slow listener may have used up the lease.
                    if not flows.is_recent(hold, entered):
                        yield from hold.check(0.0)
            except BaseException:
                acquisition.abandon()
                raise
            if hold is None:
                section.refusal = acquisition.refusal
                return False

            hold.sections.add(section)
            section.held = handle(hold)
            if is_reentrant:
                self._scope.reentrant.add(section.owner(), self._kind, section.held)

        if terms and (callback := terms.get("on_lost")):
            hold.on_lost(callback, is_option=True)
        return True

    def _outer(self, owner: object, handle: type[Held | AsyncHeld]) -> Hold | None:
        """Return the hold of an outer section of this owner, for a re-entrant lock."""
        return self._scope.reentrant.find(owner, self._kind, handle)

    def _is_reentered_by_task(self) -> bool:
        """Return whether an `async with` in the running task would enter without waiting."""
        return bool(self._terms.get("reentrant") and self._outer(task_owner(), AsyncHeld))

    def _exit(self, section: Section, _kind: object, error: object, _trace: object) -> None:
        """Close a section, and release its hold unless another section still uses it."""
        try:
            # `table` is the set of open sections that this one is in, if any.
            if section.table is not self._sections:
                section = self._section_for(section)
            if hold := section.close():
                # With `keep_on_failure`, an error leaves a resumed lock in the store for a retry.
                hold.finishes_job &= error is None
                release(hold)
            section.disarm()
        except BaseException:
            section.abort()
            raise

        # A loss never masks the body's own exception (rule 11).
        if error is None and hold:
            require_awaited(hold)
        if error is None and section.hold and section.hold.state is LOST:
            _raise_loss(section.hold)

    def _aexit(self, section: Section, _kind: object, error: object, _trace: object) -> Any:
        """Send the release now: the coroutine may be cancelled before its first step."""
        try:
            if section.table is not self._sections:
                section = self._section_for(section)
            if hold := section.close():
                hold.finishes_job &= error is None
            if hold and isinstance(error, GeneratorExit):
                hold.abandon()  # a coroutine that is being closed cannot wait

            leaving = _leave(section, hold, hold.begin_release() if hold else None, error)
            section.disarm()
            return leaving
        except BaseException:
            section.abort()
            raise

    def _section_for(self, unmatched: Section) -> Section:
        """Choose the section for an `__exit__` that was called by hand, or after `release()`."""
        unmatched.disarm()
        sections = list(self._sections)
        # Prefer sections that no `with` statement will close. If there is none to choose, an empty
        # section makes the exit do nothing.
        loose = [each for each in sections if not each.is_paired]
        if unmatched.is_paired:
            # The block may have acquired the lock again. An older section belongs to its caller.
            newer = [each for each in loose if each.serial_number > unmatched.serial_number]
            return choose(own_sections(newer)) or Section()
        return choose(own_sections(loose) or loose or own_sections(sections)) or Section()

    if TYPE_CHECKING:

        def __exit__(
            self,
            kind: type[BaseException] | None,
            error: BaseException | None,
            trace: TracebackType | None,
        ) -> None: ...

        async def __aexit__(
            self,
            kind: type[BaseException] | None,
            error: BaseException | None,
            trace: TracebackType | None,
        ) -> None: ...

    else:
        __exit__ = PairedExit(_exit)
        __aexit__ = PairedExit(_aexit)

    def __enter__(self) -> Any:
        return self._enter(Section.entering(sys._getframe(1)), self._request, self._raises_busy)

    def __aenter__(self) -> Coroutine[Any, Any, Any]:
        # Not a coroutine itself: the caller owns the section, even if a helper task awaits it.
        section = Section.entering(sys._getframe(1))
        section.open(self._sections, task_owner())
        return self._enter_async(section, self._request, self._raises_busy)

    def __getstate__(self) -> dict[str, Any]:
        return {**self.__dict__, "_sections": {}}  # a copy holds nothing

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.name!r}>"


async def _leave(section: Section, hold: Hold | None, call: Any, error: object) -> None:
    """Complete an `__aexit__`. A loss never masks the body's own exception (rule 11)."""
    is_our_cancellation = section.uncancel() and isinstance(error, asyncio.CancelledError)
    if hold:
        await release_async(hold, call)

    if hold and error is None:
        require_awaited(hold)
    if section.hold and section.hold.state is LOST:
        if is_our_cancellation:
            raise section.hold.error() from cast(BaseException, error)
        if error is None:
            _raise_loss(section.hold)


def _raise_loss(hold: Hold) -> None:
    if hold.connection.is_ours():
        raise hold.error()
