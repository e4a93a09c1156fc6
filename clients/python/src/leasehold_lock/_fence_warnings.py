"""Warns once for each function of a fence, so that a harmless one hides no harmful one."""

import inspect
from functools import partial
from typing import Any

from ._drivers import Execute
from ._protocol import warn_once


def warn_of_function(execute: Execute, message: str) -> None:
    """Log a warning that names the function's source, which all its closures share."""
    warn_once(f"{message} (function: {_locate(execute)})")


def _locate(function: Any) -> str:
    function = inspect.unwrap(function)
    if isinstance(function, partial):
        return _locate(function.func)

    code = getattr(function, "__code__", None)
    if inspect.iscode(code):
        return f"{code.co_filename}:{code.co_firstlineno}"

    # It is built in, or a callable object.
    kind = type(function)
    return str(getattr(function, "__qualname__", f"{kind.__module__}.{kind.__qualname__}"))
