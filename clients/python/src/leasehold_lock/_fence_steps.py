"""The statements that fence a transaction, and what their errors mean. There is no I/O here.

Each function that returns `Steps` is a generator of SQL statements. `_fence_call` executes them,
with or without asyncio, and passes each result or error back in at the `yield`.

Some checks for a transaction need a statement that fails, and the caller's function may react to
that with a rollback. So each such check also finds out whether the transaction outlasts an error.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Generator, Mapping
from dataclasses import replace
from typing import TypeVar

from ._drivers import Database, Execute, Transaction
from ._errors import InvalidRequest, LockError, Lost
from ._fence import MYSQL_GUARDED_WRITE, MYSQL_LOCK_ROW, MYSQL_SNAPSHOT_CHECK, WRITE, Fence
from ._fence_warnings import warn_of_function

T = TypeVar("T")

Steps = Generator[str, object, T]
"""Yields each statement to execute. If that fails, the error is thrown into the generator."""

Handled = BaseException | None
"""The error that the caller was handling when it called the fence, as in a retry.

Python makes it the `__context__` of every new error, although it says nothing about this fence.
"""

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
            yield from _require_current_snapshot(transaction, fences, handled)

        for name, fence in fences.items():
            result = yield from _write(transaction.database, name, fence, handled)
            results.append(result)
    except LockError:
        raise  # it may quote the name of a lock, which can contain any of the words below
    except Exception as error:
        missing = "42P01|leasehold_fence' doesn't exist|no such table: leasehold_fence"
        if _mentions(error, missing, handled):
            raise InvalidRequest(_NO_TABLE) from error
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
        if _mentions(error, "25P01", handled):
            raise InvalidRequest(_NO_TRANSACTION) from error
        if not _mentions(error, "3B001", handled):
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
        if _mentions(error, "34000|25P01", handled):  # no such cursor, or no transaction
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
        if _mentions(error, r"\b1568\b|transaction is in progress", handled):
            return True
        raise
    return False


def _require_current_snapshot(
    transaction: Transaction, fences: Mapping[str, Fence], handled: Handled
) -> Steps[None]:
    """Reject a MySQL transaction whose snapshot is older than the previous holder's commit."""
    # The first check takes a snapshot if there is none, so all earlier holders must have finished.
    for name, fence in fences.items():
        before = Fence(max(fence.token - 1, 1), fence.claim)
        yield _with_values(MYSQL_LOCK_ROW, "mysql", name, before)

    try:
        for name, fence in fences.items():
            yield _snapshot_check(name, fence, returns_row=transaction.reads_rows)
    except Exception as error:
        if _mentions(error, "leasehold_old_snapshot", handled):
            raise InvalidRequest(_OLD_SNAPSHOT) from error
        if transaction.reads_rows or not _mentions(error, r"\b1064\b|SQL syntax", handled):
            raise
    else:
        return

    # TiDB has no `SELECT ... INTO`. The function may have rolled back after that error.
    yield from _require_transaction(transaction, handled)
    yield from _require_current_snapshot(replace(transaction, reads_rows=True), fences, handled)


def _snapshot_check(name: str, fence: Fence, *, returns_row: bool) -> str:
    statement = MYSQL_SNAPSHOT_CHECK.replace("$1", _literal("mysql", name))
    statement = statement.replace("$2", f"{fence.token:d}")
    if returns_row:
        return statement

    # An unread row makes the next statement of an unbuffered cursor fail. But a variable pins the
    # connection in a proxy, so only a function gets this form.
    return statement.replace("\nFROM ", "\nINTO @leasehold_snapshot_check FROM ")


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
        if _mentions(error, "within a transaction", handled):
            return
        raise

    yield from succeeds("ROLLBACK")  # the function may have committed already
    raise InvalidRequest(_NO_TRANSACTION_OR_WRONG_FUNCTION)


def _keeps_savepoint() -> Steps[bool]:
    if not (yield from succeeds("SAVEPOINT leasehold_probe")):
        return False
    return (yield from succeeds("RELEASE SAVEPOINT leasehold_probe"))


def succeeds(statement: str) -> Steps[bool]:
    """Execute a statement, and return whether it raised no error."""
    try:
        yield statement
    except Exception:
        return False
    return True


def rewrite_on_mysql(name: str, fence: Fence) -> Steps[object]:
    """Write a fence again, so that MySQL counts its row unless a newer holder has written."""
    # Even if the second statement never runs, the row rejects every older holder. After a local
    # hand-off, the holder of the lowered token has this claim too, so the claim is cleared.
    yield (
        "UPDATE leasehold_fence SET token = token - 1, claim = '' "
        f"WHERE resource = {_literal('mysql', name)} "
        f"AND token = {fence.token:d} AND claim = _ascii {_literal('mysql', fence.claim)} "
        "AND token > 1"
    )
    return (yield from _write("mysql", name, fence, sys.exc_info()[1]))


def _write(database: Database, name: str, fence: Fence, handled: Handled) -> Steps[object]:
    template = MYSQL_GUARDED_WRITE if database == "mysql" else WRITE

    try:
        return (yield _with_values(template, database, name, fence))
    except Exception as error:
        if _mentions(error, "a_newer_holder_has_written", handled):
            raise _stale(name) from error
        raise


def _with_values(template: str, database: Database, name: str, fence: Fence) -> str:
    claim = _literal(database, fence.claim)
    if database == "mysql":
        claim = f"_ascii {claim}"  # the column may have a wide character set

    return template.replace("$1, $2, $3", f"{_literal(database, name)}, {fence.token:d}, {claim}")


def _literal(database: Database, text: str) -> str:
    """Spell a text in digits, so that nothing in it can pass for a quote or a placeholder."""
    match database:
        case "postgres":
            return f"convert_from(decode('{text.encode().hex()}', 'hex'), 'UTF8')"
        case "mysql":
            return f"X'{text.encode().hex()}'"
        case "sqlite":
            # A blob would be read in the database's encoding, which may be UTF-16.
            return " || ".join(f"char({ord(character)})" for character in text) or "''"


def _stale(name: str) -> Lost:
    error = Lost(
        f"the lock {name!r} was lost: a newer holder has written. "
        'If every holder fails like this, see "Resetting fences" in the fencing guide'
    )
    error.name = name
    error.reason = "stale"
    return error


def _mentions(error: BaseException, pattern: str, handled: Handled) -> bool:
    """Search the messages and codes of an error and of those that an ORM has wrapped in it."""
    chain = [error]
    for each in chain:  # this also visits what is appended
        for wrapped in (each.__cause__, each.__context__):
            is_earlier = wrapped is handled or isinstance(wrapped, LockError)
            if wrapped is not None and not is_earlier and wrapped not in chain:
                chain.append(wrapped)

    return any(
        re.search(pattern, f"{each} {getattr(each, 'sqlstate', '')} {getattr(each, 'pgcode', '')}")
        for each in chain
    )
