"""Lets a method work both with and without `await`."""

from collections.abc import Awaitable, Callable, Coroutine, Generator
from functools import cached_property
from typing import Any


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

    def __await__(self) -> Generator[Any, Any]:
        return self._inner.__await__()


def close_unused(work: Awaitable[object]) -> None:
    """Spare a coroutine that will never run the warning that it was not awaited."""
    if isinstance(work, Coroutine):
        work.close()
