"""Runs each call of a function under a lock.

Another decorator may hide that the function is asynchronous or a generator. The call then returns
before the body has run, so the result decides what happens.
"""

from __future__ import annotations

import asyncio
import functools
import inspect
from collections.abc import AsyncGenerator, Callable, Coroutine, Generator
from contextlib import AsyncContextDecorator, ContextDecorator, closing
from typing import TYPE_CHECKING, Any

from ._protocol import log

if TYPE_CHECKING:
    from ._lock import BaseLock

_GENERATOR = (
    "a generator or a @contextmanager goes on after its call, and would run without the lock: "
    "use `with` inside of it"
)


def decorate(lock: BaseLock, work: Callable[..., Any]) -> Callable[..., Any]:
    """Return a function that calls `work` under the lock, or skips it if it gets no lock."""
    if _is_generator_function(work):
        raise TypeError(_GENERATOR)

    if inspect.iscoroutinefunction(work):
        return functools.wraps(work)(_lock_async_function(lock, work))
    return functools.wraps(work)(_lock_plain_function(lock, work))


def _lock_async_function(lock: BaseLock, work: Callable[..., Any]) -> Callable[..., Any]:
    async def locked_task(*args: Any, **kwargs: Any) -> Any:
        async with lock as held:
            if not held:
                return _skip(lock, work)

            result = work(*args, **kwargs)
            return await result if inspect.isawaitable(result) else result

    return locked_task


def _lock_plain_function(lock: BaseLock, work: Callable[..., Any]) -> Callable[..., Any]:
    locked_task = _lock_async_function(lock, work)
    is_async = inspect.iscoroutinefunction(inspect.unwrap(work))
    wraps_generator = _is_generator_function(inspect.unwrap(work))
    has_warned = False

    def locked(*args: Any, **kwargs: Any) -> Any:
        nonlocal is_async, has_warned

        # A blocking acquire would stop the event loop, and with it the task that has the lock.
        # Outside of a loop, the other decorator may run the coroutine itself.
        if is_async and asyncio._get_running_loop():
            return locked_task(*args, **kwargs)

        with lock as held:
            if not held:
                return _skip(lock, work)

            result = work(*args, **kwargs)
            if isinstance(result, Coroutine):
                is_async = True  # a decorator without `wraps` shows it only now
                if held._hold.min_hold:
                    held.set_min_hold(0)  # the cooldown would keep the coroutine out
                return _await_under_lock(lock, result)

        is_generator = isinstance(result, Generator | AsyncGenerator)
        is_context_manager = isinstance(result, ContextDecorator | AsyncContextDecorator)
        if wraps_generator and (is_generator or is_context_manager):
            raise TypeError(_GENERATOR)

        # This is no error, since a function may do its work, and return a generator of the results.
        if is_generator and not has_warned:
            has_warned = True
            log.warning("%r runs without the lock: take the lock inside of it", result)
        return result

    return locked


async def _await_under_lock(lock: BaseLock, coroutine: Coroutine[Any, Any, Any]) -> Any:
    with closing(coroutine):
        async with lock as held:
            return await coroutine if held else _skip(lock, coroutine)


def _skip(lock: BaseLock, work: object) -> Any:
    name = getattr(work, "__qualname__", work)
    log.info("skipped %s: the lock %r is busy", name, lock.name)


def _is_generator_function(function: object) -> bool:
    return inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function)
