"""Reads from CPython's frames and bytecode how a lock is entered, and whether a result is used."""

import contextlib
from dis import Instruction, get_instructions, opname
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
    """Return the name of the method that a frame is calling."""
    *earlier, call = (
        each for each in get_instructions(frame.f_code) if each.offset <= frame.f_lasti
    )
    if not call.opname.startswith("CALL") or (start := _source_start(call)) is None:
        return None

    # In the source, a call starts where its method's expression does. Its arguments start later.
    for instruction in reversed(earlier):
        if instruction.opname == "LOAD_ATTR" and _source_start(instruction) == start:
            return str(instruction.argval)
    return None


def _source_start(instruction: Instruction) -> tuple[int | None, int] | None:
    """Return the line and the column, unless Python runs without columns."""
    positions = instruction.positions
    if positions is None or positions.col_offset is None:
        return None
    return positions.lineno, positions.col_offset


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
