"""Reads from CPython's frames and bytecode how a `with` statement enters a lock."""

from __future__ import annotations

import contextlib
from dis import opname
from inspect import CO_ASYNC_GENERATOR, CO_COROUTINE, CO_GENERATOR, CO_ITERABLE_COROUTINE
from types import FrameType

_INSTRUCTION_SIZE = 2

GENERATOR_FLAGS = CO_GENERATOR | CO_ASYNC_GENERATOR

_BEFORE_RESULT = frozenset(
    {
        "CACHE",
        "EXTENDED_ARG",
        # These await the result of `__aenter__`.
        "GET_AWAITABLE",
        "PUSH_NULL",
        "LOAD_COMMON_CONSTANT",
        "SEND",
        "YIELD_VALUE",
        "RESUME",
        "JUMP_BACKWARD_NO_INTERRUPT",
        "CLEANUP_THROW",
        "END_SEND",
    }
)
"""The instructions between the call of `__enter__` and the one that takes its result."""


def is_with_without_as(frame: FrameType) -> bool:
    """Return whether a frame is entering such a block. Unknown bytecode gives false."""
    code = frame.f_code.co_code
    position = frame.f_lasti

    # Only a `with` statement loads the method by this instruction. The next one calls it.
    if opname[code[position - _INSTRUCTION_SIZE]] != "LOAD_SPECIAL":
        return False

    position += _INSTRUCTION_SIZE
    while opname[code[position]] in _BEFORE_RESULT:
        position += _INSTRUCTION_SIZE
    return opname[code[position]] == "POP_TOP"


def enclosing_block(frame: FrameType) -> FrameType:
    """Return the frame whose `with` statement ends a block of this frame.

    That is the frame itself, unless it is the generator of a `@contextmanager` that a `with`
    statement is entering.
    """
    while frame.f_code.co_flags & GENERATOR_FLAGS:
        method = frame.f_back
        if not (method and _is_entry_of_contextlib(method)):
            break
        caller = method.f_back
        if not (caller and _is_entering(caller)):
            break
        frame = caller
    return frame


def _is_entry_of_contextlib(frame: FrameType) -> bool:
    is_entry = frame.f_code.co_name in ("__enter__", "__aenter__")
    return is_entry and frame.f_globals is vars(contextlib)


def _is_entering(frame: FrameType) -> bool:
    """Return whether a `with` statement is calling `__enter__`, or awaiting `__aenter__`."""
    code = frame.f_code.co_code
    position = frame.f_lasti
    while opname[code[position]] in _BEFORE_RESULT:
        position -= _INSTRUCTION_SIZE

    previous = position - _INSTRUCTION_SIZE
    return opname[code[position]] == "CALL" and opname[code[previous]] == "LOAD_SPECIAL"


def is_resumable(frame: FrameType) -> bool:
    """Return whether a frame belongs to a coroutine or a generator."""
    return bool(frame.f_code.co_flags & (GENERATOR_FLAGS | CO_COROUTINE | CO_ITERABLE_COROUTINE))
