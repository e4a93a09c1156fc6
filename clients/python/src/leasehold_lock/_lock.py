"""The lock that users see: for `with`, for `async with`, and as a decorator."""

from __future__ import annotations

import asyncio
import functools
import inspect
import threading
from collections.abc import AsyncGenerator, Callable, Coroutine, Generator
from types import TracebackType
from typing import TYPE_CHECKING, Any, NoReturn, ParamSpec, TypeVar, cast

from . import _protocol as protocol
from ._blocking import Held
from ._errors import Busy, InvalidRequest
from ._protocol import Message, Terms
from ._tasks import AsyncHeld

if TYPE_CHECKING:
    from ._locks import Locks

P = ParamSpec("P")
R = TypeVar("R")


class Lock:
    """A lock by its name and its options.

    Make one for each use, or keep it: threads and tasks may share it. An example::

        with locks.lock("order:123:pay", timeout=5) as held:
            pay(held.token)

    With `async with`, the task is cancelled if the lock is lost.
    """

    def __init__(self, locks: Locks, name: str, kind: Message, terms: Terms) -> None:
        self.name = name
        self._locks = locks
        self._kind = kind
        self._request = {**kind, **protocol.fields(terms)}
        self._ttl = terms.get("ttl") or 30.0
        self._reentrant: list[str] = []  # what the same thread or task may take again
        if terms.get("reentrant"):
            self._reentrant = kind.get("names") or [kind["name"]]
        self._entered: list[tuple[object, Any]] = []  # each section with its thread or task

    def __enter__(self) -> Held:
        owner = threading.get_ident()
        held: Held | None = self._outer(owner)
        if held:
            held.check()
            held._inner += 1
        else:
            held = self._locks._acquire(self.name, self._request)
        self._enter(owner, held)
        return held

    def __exit__(
        self,
        _kind: type[BaseException] | None,
        error: BaseException | None,
        _trace: TracebackType | None,
    ) -> None:
        held = self._leave(threading.get_ident())
        if held and not held._release() and error is None:
            raise held._lost()

    async def __aenter__(self) -> AsyncHeld:
        owner = asyncio.current_task()
        held: AsyncHeld | None = self._outer(owner)
        if held:
            await held.check()
            held._inner += 1
        else:
            held = await self._locks._acquire_async(self.name, self._request, self._ttl)
        self._enter(owner, held)
        return held

    async def __aexit__(
        self,
        _kind: type[BaseException] | None,
        error: BaseException | None,
        _trace: TracebackType | None,
    ) -> None:
        try:
            owner = asyncio.current_task()
        except RuntimeError:
            owner = None  # the loop has ended, and Python ends the tasks that it left behind
        held = self._leave(owner)
        if held and not await held._release(error) and error is None:
            raise held._lost()

    def _outer(self, owner: object) -> Any:
        """Return the hold of an outer section of this thread or task, for a re-entrant lock."""
        for name in self._reentrant:
            kind, held = self._locks._reentrant.get((owner, name), (self._kind, None))
            if held and held._is_downgraded:
                kind = _downgraded(kind)
            if kind != self._kind:
                raise InvalidRequest(f"{name!r} is held already, as another kind of lock: {kind}")
            if held:
                return held
        return None

    def _enter(self, owner: object, held: Any) -> None:
        """Begin a section. `held` is `None` if the lock was busy."""
        self._entered.append((owner, held))
        if held:
            for name in self._reentrant:
                self._locks._reentrant[owner, name] = self._kind, held

    def _leave(self, owner: object) -> Any:
        """Leave the innermost section. Return the hold if that was the last of its sections."""
        # A generator may end its block in another thread or task than it began.
        own = next((each for each in reversed(self._entered) if each[0] == owner), None)
        section = own or self._entered[-1]
        try:
            self._entered.remove(section)
        except ValueError:
            return self._leave(owner)  # another thread has just ended this one
        owner, held = section
        if held is None:
            return None
        if held._inner:
            held._inner -= 1
            return None
        for name in self._reentrant:
            self._locks._reentrant.pop((owner, name), None)
        return held

    def try_acquire(self) -> TryLock:
        """Take the lock if it is free.

        An example::

            with locks.lock("nightly").try_acquire() as held:
                if held:
                    run_the_report()

        With `async with`, it is the same.
        """
        once = Lock.__new__(Lock)
        once.__dict__ = {**self.__dict__, "_request": {**self._request, "wait_ms": 0}}
        once._entered = []
        return TryLock(once)

    def __call__(self, work: Callable[P, R]) -> Callable[P, R]:
        """Run each call of a function under the lock."""
        if inspect.isgeneratorfunction(work) or inspect.isasyncgenfunction(work):
            raise TypeError("a generator goes on after its call: use `with` inside of it")
        if inspect.iscoroutinefunction(work):

            @functools.wraps(work)
            async def locked_task(*args: P.args, **kwargs: P.kwargs) -> Any:
                async with self:
                    return await work(*args, **kwargs)

            return cast(Callable[P, R], locked_task)

        has_warned = False

        @functools.wraps(work)
        def locked(*args: P.args, **kwargs: P.kwargs) -> R:
            nonlocal has_warned
            with self:
                result = work(*args, **kwargs)
            # Another decorator may hide that the function is asynchronous. This is no error, since
            # a function may also do its work, and return a generator of the results.
            if not has_warned and isinstance(result, Coroutine | Generator | AsyncGenerator):
                has_warned = True
                protocol.log.warning("%r runs without the lock: take the lock inside of it", result)
            return result

        return locked

    def __repr__(self) -> str:
        return f"<Lock {self.name!r}>"


def _downgraded(kind: Message) -> Message:
    """Return what is left of a lock after `downgrade`: a reader, or one permit."""
    if "permits" in kind:
        return {**kind, "permits": [1, kind["permits"][1]]}
    return {**kind, "shared": True} if "shared" in kind else kind


class TryLock:
    """A lock that is taken if it is free: `with` and `async with` give `None` if it is not."""

    def __init__(self, lock: Lock) -> None:
        self._lock = lock

    def __enter__(self) -> Held | None:
        try:
            return self._lock.__enter__()
        except Busy:
            self._lock._enter(threading.get_ident(), None)
            return None

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._lock.__exit__(kind, error, trace)

    async def __aenter__(self) -> AsyncHeld | None:
        try:
            return await self._lock.__aenter__()
        except Busy:
            self._lock._enter(asyncio.current_task(), None)
            return None

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        await self._lock.__aexit__(kind, error, trace)

    def __bool__(self) -> NoReturn:
        # Otherwise `if lock.try_acquire():` would always be true, and lock nothing.
        raise TypeError("write `with lock.try_acquire() as held:` and then `if held:`")
