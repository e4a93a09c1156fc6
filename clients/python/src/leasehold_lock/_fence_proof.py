"""Proves that the function in `held.fence(database, function)` executes its statements.

A lazy query builder, or a wrapper without its `await`, reports no error and would let every stale
holder pass. The best proof is the driver's count of written rows. A function that returns none gets
one statement that must fail. That is the last resort, since servers and ORMs log the error.
"""

from __future__ import annotations

import inspect
from collections.abc import Mapping
from functools import partial

from ._drivers import Transaction, is_mock
from ._errors import InvalidRequest
from ._fence import Fence
from ._fence_steps import Steps, fence_steps

_EXECUTES_NOTHING = (
    "the function that was passed to fence() reported no error for a statement that fails: execute "
    "each statement, as with Peewee's execute_sql and not raw, await it if the driver is async, "
    "and do not catch its errors. A test double must return the row count 1"
)

_proven: set[object] = set()
"""The identity of each function that has reported an error."""


def proven_fence_steps(transaction: Transaction, fences: Mapping[str, Fence]) -> Steps[None]:
    """Do what `fence_steps` does, and raise `InvalidRequest` if nothing was executed."""
    is_proven = yield from fence_steps(transaction, fences)
    if is_proven:
        return
    if is_mock(transaction.execute) or _identity(transaction.execute) in _proven:
        return

    yield from _require_error_report(transaction)

    # The function may have reacted to the error with a rollback, which undoes the fence.
    yield from fence_steps(transaction, fences)


def _require_error_report(transaction: Transaction) -> Steps[None]:
    yield "SAVEPOINT leasehold_proof"

    has_failed = False
    try:
        # No savepoint has this name.
        yield "RELEASE SAVEPOINT leasehold_expects_this_error"
    except Exception:
        has_failed = True
        _proven.add(_identity(transaction.execute))

    # On PostgreSQL, an error aborts everything since the last savepoint.
    if transaction.database == "postgres":
        yield "ROLLBACK TO SAVEPOINT leasehold_proof"
    # This fails if the function has rolled back, so that no earlier write is lost silently.
    yield "RELEASE SAVEPOINT leasehold_proof"

    if not has_failed:
        raise InvalidRequest(_EXECUTES_NOTHING)


def _identity(function: object) -> object:
    """Identify a function by its code, since each transaction has a new closure or bound method."""
    if isinstance(function, partial):
        return _identity(function.func)

    code = getattr(function, "__code__", None)
    name = getattr(function, "__qualname__", None)
    owner = type(getattr(function, "__self__", function))

    # All functions with the same decorator share the code of its wrapper.
    wrapped = inspect.getattr_static(function, "__wrapped__", None)
    return code, name, owner, None if wrapped is None else _identity(wrapped)
