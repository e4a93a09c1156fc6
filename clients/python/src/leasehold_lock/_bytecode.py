"""Reads from CPython's frames and bytecode how a lock is entered, and whether a result is used."""

from __future__ import annotations

import contextlib
from dis import get_instructions, opname, stack_effect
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


def discards_result(frame: FrameType, method: str) -> bool:
    """Return whether a frame is running the statement `x.method(...)`.

    Unknown bytecode gives false.
    """
    code = frame.f_code.co_code
    position = frame.f_lasti + _INSTRUCTION_SIZE
    while position < len(code) and opname[code[position]] == "CACHE":
        position += _INSTRUCTION_SIZE
    if position == len(code) or opname[code[position]] != "POP_TOP":
        return False

    # A built-in function in between has no frame, and may keep the result, as in
    # `results.extend(map(x.method, values))`.
    return _called_method(frame) == method


def _called_method(frame: FrameType) -> str | None:
    """Return the name of the method that a frame is calling with positional arguments."""
    earlier = [each for each in get_instructions(frame.f_code) if each.offset <= frame.f_lasti]
    call = earlier.pop()
    if call.opname != "CALL":
        return None

    # Go back over the instructions that have put the arguments on the stack.
    arguments = 0
    while earlier and arguments != call.arg:
        instruction = earlier.pop()
        arguments += stack_effect(instruction.opcode, instruction.arg)

    # The lowest bit says that the attribute is loaded to be called.
    is_method = earlier and earlier[-1].opname == "LOAD_ATTR" and (earlier[-1].arg or 0) & 1
    return earlier[-1].argval if is_method else None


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
