"""Runs the Python blocks of a page in order, with stand-ins for the reader's own code.

A block with comments of the form `# prints: TEXT` must print exactly those lines. Whatever another
block prints is returned, so that a test can tell which `except` branches ran.
"""

import ast
import asyncio
import io
import re
import time
from contextlib import redirect_stdout
from typing import Any
from unittest.mock import AsyncMock, Mock

WORK = (
    "export",
    "log_in",
    "pay",
    "read_catalog",
    "rebuild_report",
    "run_scheduler",
    "transfer",
    "update_catalog",
    "withdraw",
)


def blocks(page: str, language: str) -> list[str]:
    return re.findall(rf"```{language}\n(.*?)```", page, re.DOTALL)


def run_page(page: str, namespace: dict[str, Any]) -> list[str]:
    namespace.update({name: Mock() for name in WORK})
    namespace.update(
        import_next_batch=lambda: time.sleep(0.05),
        send_report=AsyncMock(),
    )

    examples = blocks(page, "python")
    assert examples

    other_lines = []
    for block in examples:
        printed = run_block(block, namespace)
        if expected := re.findall(r"# prints: (.*)", block):
            assert printed == expected, f"{block}\nprinted {printed}"
        else:
            other_lines += printed
    return other_lines


def run_block(block: str, namespace: dict[str, Any]) -> list[str]:
    code = compile(block, "<example>", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)

    with redirect_stdout(io.StringIO()) as output:
        try:
            if coroutine := eval(code, namespace):
                asyncio.run(coroutine)
        except Exception as error:
            error.add_note(block)
            raise
    return output.getvalue().splitlines()
