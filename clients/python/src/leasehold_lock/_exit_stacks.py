"""Finds the task that owns an `AsyncExitStack`, when a helper task has entered a lock into it.

`asyncio.capture_call_graph` shows only who awaits the helper at that moment. The stack's owner may
await it later, or never. So this searches the objects that the suspended coroutines refer to.
"""

import contextlib
import gc
from collections import deque
from collections.abc import Iterator, Mapping
from itertools import pairwise
from types import AsyncGeneratorType, CoroutineType, FunctionType, MethodType
from typing import Any, cast

_CONTEXT_MANAGERS = ("AsyncExitStack", "_AsyncGeneratorContextManager")


def find_caller[T](function: object, coroutines: Mapping[T, object]) -> T | None:
    """Return the key of the coroutine that will call an exit function, which a stack has stored.

    That is the one with an `async with` on the stack, or else the only one with it in a variable.
    """
    candidates = set()
    for key, coroutine in coroutines.items():
        for previous, value in pairwise(_values(coroutine)):
            # An `async with` keeps its exit function unbound, followed by the context manager.
            is_block = type(previous) is FunctionType and previous.__name__ == "__aexit__"
            if is_block and _is_carrier(value) and _leads_to(value, function):
                return key
            if isinstance(value, contextlib.AsyncExitStack) and _leads_to(value, function):
                candidates.add(key)
    return candidates.pop() if len(candidates) == 1 else None


def _values(coroutine: object) -> Iterator[object]:
    """Yield the variables and the pending exit functions of a coroutine and of those it awaits."""
    while isinstance(coroutine, CoroutineType):
        yield from gc.get_referents(coroutine)
        coroutine = coroutine.cr_await


def _leads_to(start: object, goal: object) -> bool:
    """Return whether a short path through `contextlib`'s objects leads from one to the other."""
    level = [start]
    # A breadth-first search, of limited depth and width.
    for _ in range(10):
        level = gc.get_referents(*level)
        if any(each is goal for each in level):
            return True
        level = [each for each in level if _is_carrier(each)][:1000]
    return False


def _is_carrier(value: object) -> bool:
    """Return whether `contextlib` may keep an exit function in such an object."""
    kind = type(value)
    if kind is dict:  # the attributes of an exit stack or of a generator's context manager
        return "_exit_callbacks" in cast(Any, value) or "gen" in cast(Any, value)
    is_of_contextlib = any(base.__name__ in _CONTEXT_MANAGERS for base in kind.__mro__)
    return is_of_contextlib or kind in (MethodType, AsyncGeneratorType, deque, tuple)
