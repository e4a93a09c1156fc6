"""Reads from CPython's bytecode whether a `with` statement has an `as`."""

from __future__ import annotations

from dis import opname
from types import FrameType

_INSTRUCTION_SIZE = 2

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
