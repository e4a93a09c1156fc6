"""Judges by its results whether the function in `held.fence(database, function)` executes SQL.

A lazy query builder, or a wrapper without its `await`, reports no error and would let every stale
holder pass. A statement that must fail would expose it, but would also break correct functions:
those that roll back after an error, that report errors late, or that are test doubles. So only a
function that would otherwise be rejected gets one.
"""

from __future__ import annotations

import inspect
from collections.abc import Mapping

from ._drivers import Execute, Transaction, is_lazy_query, is_mock, row_count
from ._errors import InvalidRequest
from ._fence import Fence
from ._fence_steps import Steps, fence_steps, rewrite_on_mysql, succeeds
from ._fence_warnings import warn_of_function

_LAZY_RESULT = (
    "the function that was passed to fence() returned a query or a generator instead of a result: "
    "execute each statement, as with Peewee's execute_sql and not raw, and return the row count"
)
_NO_ROW_COUNT = (
    "the function that was passed to fence() reported no written row, so it may have executed "
    "nothing: execute each statement, await it if the driver is async, do not catch its errors, "
    "and return the cursor or the row count. A test double can return 1"
)


def checked_fence_steps(
    transaction: Transaction, fences: Mapping[str, Fence], *, is_repeat: bool
) -> Steps[None]:
    """Do what `fence_steps` does, reject a lazy function, and warn about a doubtful one."""
    execute = transaction.execute
    results = yield from fence_steps(transaction, fences)
    if is_mock(execute):
        return

    # The results may share one cursor, so count before any further statement.
    counts = [_count_rows(result, execute) for result in results]

    for name, result, count in zip(fences, results, counts, strict=False):
        if is_mock(result) or count > 0:
            continue

        # MySQL does not count a row that an earlier fence of this hold has given the same values.
        # But a function that hides a stale holder's error may return 0 too.
        if count == 0 and is_repeat and transaction.database == "mysql":
            rewritten = yield from rewrite_on_mysql(name, fences[name])
            if _count_rows(rewritten, execute) > 0:
                continue

        if is_lazy_query(result) or _is_own_generator(result, execute):
            yield from _require_error_report()
            # The function may have reacted to that error with a rollback, which undoes the fence.
            yield from fence_steps(transaction, fences)
            return
        warn_of_function(execute, _NO_ROW_COUNT)


def _count_rows(result: object, execute: Execute) -> int:
    # The `execute` of some cursors returns nothing, and leaves the count in the cursor.
    return row_count(getattr(execute, "__self__", None) if result is None else result)


def _require_error_report() -> Steps[None]:
    """Reject the function, unless it executes the query that it returns."""
    yield "SAVEPOINT leasehold_proof"
    if (yield from succeeds("RELEASE SAVEPOINT leasehold_expects_this_error")):
        raise InvalidRequest(_LAZY_RESULT)

    # This fails if the function has rolled back, so that no earlier write is lost silently.
    yield "ROLLBACK TO SAVEPOINT leasehold_proof"
    yield "RELEASE SAVEPOINT leasehold_proof"


def _is_own_generator(result: object, execute: Execute) -> bool:
    """Return whether the function's body never ran. Any other generator may yield a result."""
    if inspect.isgenerator(result):
        return inspect.isgeneratorfunction(execute)
    return inspect.isasyncgenfunction(execute)
