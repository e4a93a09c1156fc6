"""Judges by its results whether the function in `held.fence(database, function)` executes SQL.

A lazy query builder, a wrapper without its `await`, or one that catches errors would let every
stale holder pass. A statement that must fail exposes them, but also breaks correct functions: those
that roll back after an error, that report errors late, or that are test doubles. So only a function
whose result shows no write gets one.
"""

from collections.abc import Mapping

from ._drivers import Execute, Transaction, is_mock, is_pipelined, row_count
from ._errors import InvalidRequest
from ._fence import Fence
from ._fence_sql import Steps, succeeds
from ._fence_steps import fence_steps, rewrite_on_mysql

_NO_ERROR_REPORT = (
    "the function that was passed to fence() reported neither a written row nor the error of a "
    "statement that fails: execute each statement, as with Peewee's execute_sql and not raw, await "
    "it if the driver is async, and do not catch its errors. A test double can return 1"
)
_ROLLED_BACK = (
    "the function that was passed to fence() reported no written row, and rolled back after the "
    "error that then tests it: return the cursor or the row count, or raise errors without "
    "rolling back"
)


def checked_fence_steps(
    transaction: Transaction, fences: Mapping[str, Fence], *, is_repeat: bool
) -> Steps[None]:
    """Do what `fence_steps` does, and reject a function with which a stale holder would pass."""
    execute = transaction.execute
    results = yield from fence_steps(transaction, fences)
    if is_mock(execute):
        return

    # The results may share one cursor, so count before any further statement.
    counts = [_count_rows(result, execute) for result in results]

    for name, result, count in zip(fences, results, counts, strict=False):
        if count > 0 or is_mock(result) or is_pipelined(result):
            continue

        # MySQL does not count a row that an earlier fence of this hold has given the same values.
        # But a function that hides a stale holder's error may return 0 too.
        if count == 0 and is_repeat and transaction.database == "mysql":
            rewritten = yield from rewrite_on_mysql(name, fences[name])
            if _count_rows(rewritten, execute) > 0:
                continue

        yield from _require_error_report()
        return


def _count_rows(result: object, execute: Execute) -> int:
    # The `execute` of some cursors returns nothing, and leaves the count in the cursor.
    return row_count(getattr(execute, "__self__", None) if result is None else result)


def _require_error_report() -> Steps[None]:
    """Reject the function, unless it raises the error of a statement that must fail."""
    yield "SAVEPOINT leasehold_proof"
    if (yield from succeeds("RELEASE SAVEPOINT leasehold_expects_this_error")):
        raise InvalidRequest(_NO_ERROR_REPORT)

    # A rollback by the function has also undone the fence, and any earlier writes.
    if not (yield from succeeds("ROLLBACK TO SAVEPOINT leasehold_proof")):
        raise InvalidRequest(_ROLLED_BACK)
    yield "RELEASE SAVEPOINT leasehold_proof"
