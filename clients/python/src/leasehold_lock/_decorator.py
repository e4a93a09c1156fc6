"""Runs each call of a function under a lock.

Another decorator may hide that the function is asynchronous or a generator. The call then returns
before the body has run, so the result decides what happens.
"""

import asyncio
import functools
import inspect
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Generator
from contextlib import AsyncContextDecorator, ContextDecorator, closing
from typing import Any, Literal

from ._base_lock import BaseLock
from ._errors import Busy
from ._flows import names
from ._held import Held, release
from ._hold import Hold, holds_of_loop, start_task
from ._protocol import log

_GENERATOR = (
    "a generator or a @contextmanager goes on after its call, and would run without the lock: "
    "use `with` inside of it"
)
_BLOCKS_LOOP = (
    "a task of this event loop uses the lock {!r}, and a blocking call would stop that task: "
    "put the lock directly above `async def`"
)


def decorate(work: Callable[..., Any], lock: BaseLock, *, attempt: BaseLock) -> Callable[..., Any]:
    """Return a function that calls `work` under the lock, or skips it if it gets no lock.

    `attempt` is the same lock without waiting, for calls that must not block an event loop.
    """
    if _is_generator_function(work):
        raise TypeError(_GENERATOR)

    if inspect.iscoroutinefunction(work):
        return functools.wraps(work)(_lock_async_function(lock, work))
    return functools.wraps(work)(_lock_plain_function(_PlainFunction(lock, attempt, work)))


def _lock_async_function(lock: BaseLock, work: Callable[..., Any]) -> Callable[..., Any]:
    async def locked_task(*args: Any, **kwargs: Any) -> Any:
        async with lock as held:
            if not held:
                return _skip(lock, work)

            result = work(*args, **kwargs)
            return await result if inspect.isawaitable(result) else result

    return locked_task


def _lock_plain_function(function: _PlainFunction) -> Callable[..., Any]:
    # Unlike a bound method, a function can become a method of the user's class.
    def locked(*args: Any, **kwargs: Any) -> Any:
        return function.call(args, kwargs)

    return locked


class _PlainFunction:
    """A function without `async def`, and what its calls have returned so far."""

    def __init__(self, lock: BaseLock, attempt: BaseLock, work: Callable[..., Any]) -> None:
        self._lock = lock
        self._attempt = attempt
        self._work = work
        self._locked_task = _lock_async_function(lock, work)
        self._wraps_async = inspect.iscoroutinefunction(inspect.unwrap(work))
        self._wraps_generator = _is_generator_function(inspect.unwrap(work))
        self._results: set[Literal["coroutine", "future", "value"]] = set()
        self._has_warned = False

    def call(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        """Call it under the lock."""
        loop = asyncio._get_running_loop()
        if loop and self._wraps_async and self._results == {"coroutine"}:
            return self._locked_task(*args, **kwargs)

        can_block = not loop or self._can_block(loop)
        with self._lock if can_block else self._attempt as held:
            if held:
                return self._protect(held, self._work(*args, **kwargs))

        if can_block:
            return _skip(self._lock, self._work)
        return self._postpone(args, kwargs)

    def _can_block(self, loop: asyncio.AbstractEventLoop) -> bool:
        """Return whether a call in an event loop acquires the lock as any plain function does."""
        if not self._wraps_async and "coroutine" not in self._results:
            return True
        if self._results in ({"coroutine"}, {"future"}):
            return False

        # The caller of a skipped async function awaits the result, so that must not be `None`.
        if not self._lock._raises_busy:
            return bool(self._results)

        # Blocking would stop the task that has the lock, or gets it first.
        own_names = set(names(self._lock._kind))
        return all(own_names.isdisjoint(names(hold.terms)) for hold in holds_of_loop(loop))

    def _postpone(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        """Wait for a busy lock without blocking the event loop."""
        if self._lock._is_reentered_by_task():
            return self._locked_task(*args, **kwargs)
        if self._results == {"value"}:
            error = Busy(_BLOCKS_LOOP.format(self._lock.name))
            error.name = self._lock.name
            raise error

        # A task runs even if the caller expects no coroutine, and awaits nothing.
        task = start_task(self._locked_task(*args, **kwargs))
        return task if self._results == {"future"} else _as_coroutine(task)

    def _protect(self, held: Held, result: Any) -> Any:
        """Extend the lock to the work that a call has left undone."""
        if isinstance(result, Coroutine):
            self._results.add("coroutine")
            if held._hold.min_hold:
                held.set_min_hold(0)  # the cooldown would keep the coroutine out
            return _await_under_lock(self._lock, result)

        if self._wraps_async and isinstance(result, asyncio.Future):
            self._results.add("future")
            _keep_until_done(held._hold, result)
            return result

        self._results.add("value")
        is_generator = isinstance(result, Generator | AsyncGenerator)
        is_context_manager = isinstance(result, ContextDecorator | AsyncContextDecorator)
        if self._wraps_generator and (is_generator or is_context_manager):
            raise TypeError(_GENERATOR)

        # This is no error, since a function may do its work, and return a generator of the results.
        if is_generator and not self._has_warned:
            self._has_warned = True
            log.warning("%r runs without the lock: take the lock inside of it", result)
        return result


def _keep_until_done(hold: Hold, future: asyncio.Future[Any]) -> None:
    def leave(_future: object) -> None:
        if hold.leave_thread():
            release(hold)

    hold.enter_thread()
    hold.loop = future.get_loop()
    future.add_done_callback(leave)


async def _as_coroutine(task: Awaitable[Any]) -> Any:
    return await task


async def _await_under_lock(lock: BaseLock, coroutine: Coroutine[Any, Any, Any]) -> Any:
    with closing(coroutine):
        async with lock as held:
            return await coroutine if held else _skip(lock, coroutine)


def _skip(lock: BaseLock, work: object) -> Any:
    name = getattr(work, "__qualname__", work)
    log.info("skipped %s: the lock %r is busy", name, lock.name)


def _is_generator_function(function: object) -> bool:
    return inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function)
