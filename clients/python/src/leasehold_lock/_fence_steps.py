"""The statements that fence a transaction, and what their errors mean. There is no I/O here.

Each function that returns `Steps` is a generator of SQL statements. `_fence_call` executes them,
with or without asyncio, and throws each error back in at the `yield`.
"""

from __future__ import annotations

import re
from collections.abc import Generator, Mapping

from ._drivers import Database, Transaction
from ._errors import InvalidRequest, LockError, Lost
from ._fence import MYSQL_WRITE, WRITE, Fence

Steps = Generator[str, None, None]
"""Yields each statement to execute. If that fails, the error is thrown into the generator."""

_NO_TRANSACTION = (
    "a fence protects only its own transaction: begin one first, on the connection that you fence"
)
_NO_TABLE = "the table leasehold_fence is missing: create it as the fencing guide shows"


def fence_steps(transaction: Transaction, fences: Mapping[str, Fence]) -> Steps:
    """Check that a transaction is open, and then record each fence in the given order."""
    try:
        if not transaction.is_certain:
            yield from _require_transaction(transaction.database)

        for name, fence in fences.items():
            yield from _write(transaction.database, name, fence)
    except LockError:
        raise  # it may quote the name of a lock, which can contain any of the words below
    except Exception as error:
        if _mentions(error, "42P01|leasehold_fence' doesn't exist|no such table: leasehold_fence"):
            raise InvalidRequest(_NO_TABLE) from error
        raise


def _require_transaction(database: Database) -> Steps:
    """Ask the server, with statements that change no row and take no snapshot."""
    match database:
        case "postgres":
            return _require_postgres_transaction()
        case "mysql":
            return _require_mysql_transaction()
        case "sqlite":
            return _require_sqlite_transaction()


def _require_postgres_transaction() -> Steps:
    try:
        # The write takes this lock anyway.
        yield "LOCK TABLE leasehold_fence IN ROW EXCLUSIVE MODE"
    except Exception as error:
        # PostgreSQL's code for a statement that is allowed only in a transaction.
        if _mentions(error, "25P01"):
            raise InvalidRequest(_NO_TRANSACTION) from error
        raise


def _require_mysql_transaction() -> Steps:
    try:
        # A savepoint outlasts its statement only in a transaction.
        yield "SAVEPOINT leasehold_probe"
        yield "RELEASE SAVEPOINT leasehold_probe"
    except Exception:
        # Either no transaction is open, or the driver prepares its statements, which MySQL cannot
        # do for these two. A second test tells which.
        yield from _confirm_mysql_transaction()


def _confirm_mysql_transaction() -> Steps:
    # With autocommit off, this begins the transaction.
    yield "DO (SELECT 1 FROM leasehold_fence WHERE FALSE)"

    try:
        # MySQL rejects this with error 1568 inside a transaction, so success means that none is
        # open.
        yield "SET TRANSACTION READ WRITE"
    except Exception as error:
        if not _mentions(error, r"\b1568\b|transaction is in progress"):
            raise
    else:
        raise InvalidRequest(_NO_TRANSACTION)


def _require_sqlite_transaction() -> Steps:
    # A driver that begins transactions implicitly does so before a write.
    yield "UPDATE leasehold_fence SET token = token WHERE 0"

    try:
        # SQLite rejects this inside a transaction, so success means that none was open.
        yield "BEGIN"
    except Exception as error:
        if not _mentions(error, "within a transaction"):
            raise
    else:
        yield "ROLLBACK"
        raise InvalidRequest(_NO_TRANSACTION)


def _write(database: Database, name: str, fence: Fence) -> Steps:
    template = MYSQL_WRITE if database == "mysql" else WRITE
    claim = _literal(database, fence.claim)
    if database == "mysql":
        claim = f"_ascii {claim}"  # the column may have a wide character set
    values = f"{_literal(database, name)}, {fence.token:d}, {claim}"

    try:
        yield template.replace("$1, $2, $3", values)
    except Exception as error:
        if _mentions(error, "a_newer_holder_has_written"):
            raise _stale(name) from error
        raise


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


def _mentions(error: BaseException, pattern: str) -> bool:
    """Search the messages and codes of an error and its causes, since ORMs wrap the driver's."""
    chain: list[BaseException] = []
    cause: BaseException | None = error
    while cause is not None and cause not in chain:
        chain.append(cause)
        cause = cause.__cause__

    return any(
        re.search(pattern, f"{each} {getattr(each, 'sqlstate', '')} {getattr(each, 'pgcode', '')}")
        for each in chain
    )
