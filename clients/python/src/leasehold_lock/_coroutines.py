"""Lets a method work both with and without `await`."""

from __future__ import annotations

import asyncio
import inspect
import sys
from collections.abc import Callable, Coroutine, Generator
from functools import cached_property
from typing import Any, TypeVar

Function = TypeVar("Function", bound=Callable[..., Coroutine[Any, Any, Any]])


def mark_as_async(function: Function) -> Function:
    """Make mocks and frameworks treat a function that returns a coroutine like an `async def`."""
    if sys.version_info >= (3, 12):
        inspect.markcoroutinefunction(function)
    else:
        vars(function)["_is_coroutine"] = vars(asyncio.coroutines)["_is_coroutine"]
    return function


class OptionalCoroutine(Coroutine[Any, Any, None]):
    """A coroutine that is created at its first step, so that dropping it causes no warning."""

    def __init__(self, create: Callable[[], Coroutine[Any, Any, None]]) -> None:
        self._create = create

    @cached_property
    def _inner(self) -> Coroutine[Any, Any, None]:
        return self._create()

    def send(self, value: Any) -> Any:
        return self._inner.send(value)

    def throw(self, *error: Any) -> Any:
        return self._inner.throw(*error)

    def close(self) -> None:
        self._inner.close()

    def __await__(self) -> Generator[Any, Any, None]:
        return self._inner.__await__()
