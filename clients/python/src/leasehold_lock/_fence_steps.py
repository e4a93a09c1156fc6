"""The statements that fence a transaction, and what their errors mean. There is no I/O here.

Each function that returns `Steps` is a generator of SQL statements. `_fence_call` executes them,
with or without asyncio, and passes each result or error back in at the `yield`.

Some checks for a transaction need a statement that fails, and the caller's function may react to
that with a rollback. So each such check also finds out whether the transaction outlasts an error.
"""

import sys
from collections.abc import Mapping

from ._drivers import Database, Execute, Transaction
from ._errors import InvalidRequest, LockError, Lost
from ._fence import MYSQL_GUARDED_WRITE, WRITE, Fence
from ._fence_snapshot import OLD_SNAPSHOT_ERROR, check_and_drop_snapshot, check_snapshot
from ._fence_sql import Handled, Steps, literal, mentions, succeeds, with_values
from ._fence_warnings import warn_of_function

_NO_TRANSACTION = (
    "a fence protects only its own transaction: begin one first, on the connection that you fence"
)
_NO_TRANSACTION_OR_WRONG_FUNCTION = (
    f"{_NO_TRANSACTION}. A function must also execute each statement, and raise its errors "
    "without rolling back"
)
_ROLLED_BACK = (
    "the function that was passed to fence() rolled back after an error that the check for a "
    "transaction expects, which undid any earlier writes and fences of that transaction: raise "
    "errors without rolling back, or pass the driver's connection"
)
_OLD_SNAPSHOT = (
    "this transaction read data before the previous holder of the lock had committed, and would "
    "keep seeing that old data: roll back, and retry in a new transaction that fences before its "
    "first read"
)
_NO_TABLE = "the table leasehold_fence is missing: create it as the fencing guide shows"

_SQLITE_EMPTY_WRITE = "UPDATE leasehold_fence SET token = token WHERE 0"
"""A driver that begins transactions implicitly does so before a write."""


def fence_steps(transaction: Transaction, fences: Mapping[str, Fence]) -> Steps[list[object]]:
    """Check that a transaction is open, and write the fences in order.

    Return the results of the writes, or none if an error has shown that statements are executed.
    """
    handled = sys.exc_info()[1]
    has_reported_error = False
    results = []

    try:
        if not transaction.is_certain:
            has_reported_error = yield from _require_transaction(transaction, handled)

        if transaction.database == "mysql":
            # That check ends with an error only if the driver keeps no savepoint.
            may_roll_back = not (has_reported_error or transaction.may_be_shared)
            yield from _require_current_snapshot(
                transaction, fences, handled, may_roll_back=may_roll_back
            )

        for name, fence in fences.items():
            result = yield from _write(transaction.database, name, fence, handled)
            results.append(result)
    except LockError:
        raise  # it may quote the name of a lock, which can contain any of the words below
    except Exception as error:
        missing = "42P01|leasehold_fence' doesn't exist|no such table: leasehold_fence"
        if mentions(error, missing, handled):
            raise InvalidRequest(_NO_TABLE) from error
        if transaction.database == "mysql" and mentions(error, OLD_SNAPSHOT_ERROR, handled):
            raise InvalidRequest(_OLD_SNAPSHOT) from error
        raise

    return [] if has_reported_error else results


def _require_transaction(transaction: Transaction, handled: Handled) -> Steps[bool]:
    """Ask the server, with statements that change no row. Return whether one of them failed."""
    match transaction.database:
        case "postgres":
            return _require_postgres_transaction(transaction.execute, handled)
        case "mysql":
            return _require_mysql_transaction(transaction.execute, handled)
        case "sqlite":
            return _require_sqlite_transaction(transaction.execute, handled)


def _require_postgres_transaction(execute: Execute, handled: Handled) -> Steps[bool]:
    try:
        # Unlike `LOCK TABLE`, a savepoint needs no privilege.
        yield "SAVEPOINT leasehold_probe"
        yield "RELEASE SAVEPOINT leasehold_probe"
    except Exception as error:
        # PostgreSQL's code for a statement that is allowed only in a transaction.
        if mentions(error, "25P01", handled):
            raise InvalidRequest(_NO_TRANSACTION) from error
        if not mentions(error, "3B001", handled):
            raise
    else:
        return False

    # The savepoint is gone, so the function wraps each statement in a savepoint or a transaction.
    yield from _confirm_postgres_transaction(execute, handled)
    return True


def _confirm_postgres_transaction(execute: Execute, handled: Handled) -> Steps[None]:
    if (yield from _keeps_cursor(handled, across_error=True)):
        return

    if not (yield from _keeps_cursor(handled, across_error=False)):
        raise InvalidRequest(_NO_TRANSACTION_OR_WRONG_FUNCTION)
    warn_of_function(execute, _ROLLED_BACK)


def _keeps_cursor(handled: Handled, *, across_error: bool) -> Steps[bool]:
    try:
        # A cursor outlasts a savepoint, but not a transaction.
        yield "DECLARE leasehold_probe CURSOR FOR SELECT 1"
        if across_error:
            yield from succeeds("RELEASE SAVEPOINT leasehold_probe")
        yield "CLOSE leasehold_probe"
    except Exception as error:
        if mentions(error, "34000|25P01", handled):  # no such cursor, or no transaction
            return False
        raise
    return True


def _require_mysql_transaction(execute: Execute, handled: Handled) -> Steps[bool]:
    # A savepoint outlasts its statement only in a transaction.
    if (yield from _keeps_savepoint()):
        return False

    # Either no transaction is open, or the driver prepares its statements, which MySQL cannot do
    # for a savepoint. A second test tells which.
    yield from _confirm_mysql_transaction(handled)

    # That test ended with an error. After a rollback, only autocommit off begins a new transaction.
    if not (yield from _is_in_mysql_transaction(handled)):
        yield from _confirm_mysql_transaction(handled)
        warn_of_function(execute, _ROLLED_BACK)
    return True


def _confirm_mysql_transaction(handled: Handled) -> Steps[None]:
    # With autocommit off, this begins the transaction.
    yield "DO (SELECT 1 FROM leasehold_fence WHERE FALSE)"

    if not (yield from _is_in_mysql_transaction(handled)):
        raise InvalidRequest(_NO_TRANSACTION_OR_WRONG_FUNCTION)


def _is_in_mysql_transaction(handled: Handled) -> Steps[bool]:
    try:
        # MySQL rejects this with error 1568 inside a transaction, so success means that none is
        # open.
        yield "SET TRANSACTION READ WRITE"
    except Exception as error:
        if mentions(error, r"\b1568\b|transaction is in progress", handled):
            return True
        raise
    return False


def _require_current_snapshot(
    transaction: Transaction, fences: Mapping[str, Fence], handled: Handled, *, may_roll_back: bool
) -> Steps[None]:
    """Fail if a MySQL transaction would miss an earlier holder's commit."""
    reads_rows = transaction.reads_rows
    try:
        if may_roll_back and (yield from succeeds("SAVEPOINT leasehold_snapshot")):
            yield from check_and_drop_snapshot(fences, reads_rows=reads_rows)
        else:
            yield from check_snapshot(fences, reads_rows=reads_rows)
    except Exception as error:
        if reads_rows or not mentions(error, r"\b(1064|1142)\b|SQL syntax", handled):
            raise
    else:
        return

    # TiDB has no `SELECT ... INTO`. The function may have rolled back after that error.
    yield from _require_transaction(transaction, handled)
    yield from check_snapshot(fences, reads_rows=True)


def _require_sqlite_transaction(execute: Execute, handled: Handled) -> Steps[bool]:
    outlasts_error = yield from _keeps_sqlite_savepoint_across_error(handled)

    # SQLite also allows a savepoint outside a transaction, so that takes a test of its own.
    yield from _confirm_sqlite_transaction(handled)
    if outlasts_error:
        return True

    if (yield from _keeps_savepoint()):
        warn_of_function(execute, _ROLLED_BACK)
        return True

    # A savepoint is lost even without an error. Either the function wraps each statement in its
    # own, or the last error has ended the outermost transaction, and it now commits each statement.
    yield from _confirm_sqlite_transaction(handled)
    return True


def _keeps_sqlite_savepoint_across_error(handled: Handled) -> Steps[bool]:
    yield _SQLITE_EMPTY_WRITE
    if not (yield from succeeds("SAVEPOINT leasehold_probe")):
        return False

    yield from _require_begin_to_fail(handled)
    return (yield from succeeds("RELEASE SAVEPOINT leasehold_probe"))


def _confirm_sqlite_transaction(handled: Handled) -> Steps[None]:
    yield _SQLITE_EMPTY_WRITE
    yield from _require_begin_to_fail(handled)


def _require_begin_to_fail(handled: Handled) -> Steps[None]:
    try:
        # SQLite rejects this inside a transaction, so success means that none was open.
        yield "BEGIN"
    except Exception as error:
        if mentions(error, "within a transaction", handled):
            return
        raise

    yield from succeeds("ROLLBACK")  # the function may have committed already
    raise InvalidRequest(_NO_TRANSACTION_OR_WRONG_FUNCTION)


def _keeps_savepoint() -> Steps[bool]:
    if not (yield from succeeds("SAVEPOINT leasehold_probe")):
        return False
    return (yield from succeeds("RELEASE SAVEPOINT leasehold_probe"))


def rewrite_on_mysql(name: str, fence: Fence) -> Steps[object]:
    """Write a fence again, so that MySQL counts its row unless a newer holder has written."""
    # Even if the second statement never runs, the row rejects every older holder. After a local
    # hand-off, the holder of the lowered token has this claim too, so the claim is cleared.
    yield (
        "UPDATE leasehold_fence SET token = token - 1, claim = '' "
        f"WHERE resource = {literal('mysql', name)} "
        f"AND token = {fence.token:d} AND claim = _ascii {literal('mysql', fence.claim)} "
        "AND token > 1"
    )
    return (yield from _write("mysql", name, fence, sys.exc_info()[1]))


def _write(database: Database, name: str, fence: Fence, handled: Handled) -> Steps[object]:
    template = MYSQL_GUARDED_WRITE if database == "mysql" else WRITE

    try:
        return (yield with_values(template, database, name, fence))
    except Exception as error:
        if mentions(error, "a_newer_holder_has_written", handled):
            raise _stale(name) from error
        raise


def _stale(name: str) -> Lost:
    error = Lost(
        f"the lock {name!r} was lost: a newer holder has written. "
        'If every holder fails like this, see "Resetting fences" in the fencing guide'
    )
    error.name = name
    error.reason = "stale"
    return error
