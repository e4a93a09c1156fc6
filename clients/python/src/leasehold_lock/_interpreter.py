"""Tries the safety checks that rest on CPython's internals, and warns if one no longer works.

Python has no public API for them, and each fails silently on bytecode or objects that it does not
know. So each gets a trial here, which runs it on a dummy without a lock or an event loop.
"""

import sys
from collections.abc import AsyncIterator, Callable, Coroutine, Generator, Iterator
from contextlib import (
    AsyncExitStack,
    ExitStack,
    asynccontextmanager,
    closing,
    contextmanager,
    suppress,
)
from functools import cache
from types import FrameType, coroutine
from typing import Any

from ._bytecode import discards_result, is_with_without_as
from ._exit_stacks import find_caller
from ._protocol import log
from ._section import PairedExit, Section


@cache  # once for each process
def check_interpreter() -> None:
    """Log one warning with all that does not work on this interpreter."""
    trials = {
        "reject try_acquire() without `as`": _try_block_without_as,
        "reject a fence without `await` before the commit": _try_discarded_result,
        "tell the holds of one lock object apart in exit stacks": _try_exit_stacks,
        "end a deadlock between nested blocks": _try_enclosing_blocks,
        "release a lock if a signal interrupts the exit of its block": _try_interrupted_exit,
        "cancel the owner of an AsyncExitStack after a loss": _try_owner_of_stack,
    }

    if failed := [what for what, trial in trials.items() if not _passes(trial)]:
        log.warning(
            "on %s %s, this package cannot %s: upgrade leasehold-lock, or use a Python that it "
            "supports, with its default options",
            sys.implementation.name,
            sys.version.split()[0],
            "; nor ".join(failed),
        )


def _passes(trial: Callable[[], Coroutine[Any, Any, bool]]) -> bool:
    # Unknown internals cause these errors. Any other may be a signal handler's, for the caller.
    with suppress(AttributeError, LookupError, TypeError, ValueError):
        try:
            trial().send(None)
        except StopIteration as end:
            return bool(end.value)
    return False


class _Dummy:
    """Pairs its exit with its entry as a lock does, and records what it sees of its caller."""

    section: Section
    has_as: bool

    def _enter(self, caller: FrameType) -> None:
        self.has_as = not is_with_without_as(caller)
        self.section = Section.entering(caller)

    def __enter__(self) -> None:
        self._enter(sys._getframe(1))

    def __aenter__(self) -> Coroutine[Any, Any, None]:
        self._enter(sys._getframe(1))
        return _do_nothing()

    def _exit(self, section: Section, *_: object) -> None:
        section.disarm()

    async def _aexit(self, section: Section, *_: object) -> None:
        section.disarm()

    __exit__: Any = PairedExit(_exit)
    __aexit__: Any = PairedExit(_aexit)

    def fence(self, discards: list[bool]) -> None:
        discards.append(discards_result(sys._getframe(1), "fence"))


async def _try_block_without_as() -> bool:
    dummy = _Dummy()
    seen = []

    with dummy:
        seen.append(dummy.has_as)
    async with dummy:
        seen.append(dummy.has_as)
    with dummy as _held:
        seen.append(dummy.has_as)
    async with dummy as _held:
        seen.append(dummy.has_as)
    return seen == [False, False, True, True]


async def _try_discarded_result() -> bool:
    dummy: Any = _Dummy()
    discards: list[bool] = []

    dummy.fence(discards)
    _kept = dummy.fence(discards)
    return discards == [True, False]


async def _try_exit_stacks() -> bool:
    first, second = _Dummy(), _Dummy()

    with ExitStack() as stack:
        stack.enter_context(first)
    async with AsyncExitStack() as async_stack:
        await async_stack.enter_async_context(second)

    # A stack can be passed on, so its sections must not count as those of a `with` statement.
    sections = first.section, second.section
    return all(each.is_paired and each.block() is None for each in sections)


async def _try_enclosing_blocks() -> bool:
    dummies = [_Dummy() for _ in range(4)]

    with dummies[0], _wrap(dummies[1]):
        async with dummies[2], _wrap_async(dummies[3]):
            this_block = id(sys._getframe()), _try_enclosing_blocks.__code__
            return all(each.section.block() == this_block for each in dummies)


@contextmanager
def _wrap(dummy: _Dummy) -> Iterator[None]:
    with dummy:
        yield


@asynccontextmanager
async def _wrap_async(dummy: _Dummy) -> AsyncIterator[None]:
    async with dummy:
        yield


class _Interrupt(Exception):
    """Stands for the exception of a signal handler."""


class _InterruptedDummy(_Dummy):
    def _exit(self, section: Section, *_: object) -> None:
        raise _Interrupt

    __exit__ = __aexit__ = PairedExit(_exit)


async def _try_interrupted_exit() -> bool:
    first, second = _InterruptedDummy(), _InterruptedDummy()

    # A section leaves its table when it is closed.
    with suppress(_Interrupt), first:
        first.section.table = {}
    with suppress(_Interrupt):
        async with second:
            second.section.table = {}
    return first.section.table is None and second.section.table is None


async def _try_owner_of_stack() -> bool:
    dummy = _Dummy()
    stack = AsyncExitStack()
    await stack.enter_async_context(_wrap_async(dummy))

    async def own(stack: AsyncExitStack) -> None:
        async with stack:
            await _suspend()

    async def know(_stack: AsyncExitStack) -> None:
        await _suspend()

    with closing(own(stack)) as owner, closing(know(stack)) as bystander:
        owner.send(None)
        bystander.send(None)
        function = dummy.section.exit_function()
        return find_caller(function, {"bystander": bystander, "owner": owner}) == "owner"


@coroutine
def _suspend() -> Generator[None]:
    yield


async def _do_nothing() -> None:
    """Give `async with` something to await."""
