"""How `held.fence(database, function)` treats a function that is lazy, or that rolls back."""

import asyncio
import sqlite3
from collections.abc import AsyncIterator, Iterator
from contextlib import closing
from functools import partial

import peewee
import pytest
from django.db.models.query import RawQuerySet

from leasehold_lock import Database, Fence, Held, InvalidRequest, Locks, _protocol

DEBIT = "INSERT INTO debit VALUES (10)"


@pytest.fixture
def held(locks: Locks, name: str) -> Iterator[Held]:
    _protocol.warn_once.cache_clear()

    with locks.lock(name) as held:
        yield held


@pytest.fixture
def database() -> Iterator[sqlite3.Connection]:
    with closing(sqlite3.connect(":memory:")) as connection:
        connection.execute(Fence(1, "").sql("").create_table)
        connection.execute("CREATE TABLE debit (cents int)")
        yield connection


def count_rows(database: sqlite3.Connection, table: str) -> int:
    return len(database.execute(f"SELECT * FROM {table}").fetchall())


@pytest.mark.parametrize("kind", ["postgres", "mysql"])
@pytest.mark.parametrize("result", [None, 0, -1, True, "INSERT INTO"])
def test_a_function_without_a_write_or_an_error_is_rejected(
    held: Held, kind: Database, result: object
) -> None:
    async def without_await(sql: str) -> object:
        return result

    async def main() -> None:
        await held.fence(kind, without_await)

    with pytest.raises(InvalidRequest, match="execute each statement"):
        asyncio.run(main())
    with pytest.raises(InvalidRequest, match="A test double can return 1"):
        held.fence(kind, lambda _sql: result)


def test_a_function_that_executes_nothing_fails_on_sqlite(held: Held) -> None:
    with pytest.raises(InvalidRequest, match="execute each statement"):
        held.fence("sqlite", str)


def test_a_generator_function_is_rejected(held: Held) -> None:
    def generate(sql: str) -> Iterator[str]:
        yield sql

    async def generate_async(sql: str) -> AsyncIterator[str]:
        yield sql

    for lazy in (generate, generate_async):
        with pytest.raises(InvalidRequest, match="execute each statement"):
            held.fence("postgres", lazy)


def test_the_lazy_query_of_an_orm_is_rejected(held: Held) -> None:
    class Stock(peewee.Model):
        pass

    for lazy in (Stock.raw, peewee.SQL, partial(RawQuerySet, using="default")):
        with pytest.raises(InvalidRequest, match="execute each statement"):
            held.fence("postgres", lazy)


class NestedTransactions:
    """Acts like web.py: an error ends the innermost transaction, and without one it commits."""

    def __init__(self, database: sqlite3.Connection, depth: int) -> None:
        self.database = database
        self.depth = depth

        for level in range(depth):
            database.execute(f"SAVEPOINT level_{level}")

    def query(self, sql: str) -> int:
        try:
            return self.database.execute(sql).rowcount
        except sqlite3.Error:
            if self.depth > 0:
                self.depth -= 1
                self.database.execute(f"ROLLBACK TO level_{self.depth}")
            raise
        finally:
            if self.depth == 0:
                self.database.commit()


@pytest.mark.parametrize("depth", [0, 1, 2, 3])
def test_a_rollback_that_leaves_no_transaction_is_an_error(
    held: Held, database: sqlite3.Connection, depth: int
) -> None:
    with pytest.raises(InvalidRequest, match="without rolling back"):
        held.fence("sqlite", NestedTransactions(database, depth).query)

    assert count_rows(database, "leasehold_fence") == 0
    assert not database.in_transaction


def test_a_rollback_to_an_outer_transaction_gets_a_warning(
    held: Held, database: sqlite3.Connection, caplog: pytest.LogCaptureFixture
) -> None:
    held.fence("sqlite", NestedTransactions(database, depth=4).query)

    assert "rolled back" in caplog.text
    assert database.in_transaction


@pytest.mark.parametrize("begins_again", [False, True])
def test_a_rollback_before_a_new_transaction_gets_a_warning(
    held: Held, database: sqlite3.Connection, begins_again: bool, caplog: pytest.LogCaptureFixture
) -> None:
    def execute(sql: str) -> None:
        try:
            database.execute(sql)
        except sqlite3.Error:
            database.rollback()
            if begins_again:
                database.execute("BEGIN")
            raise

    held.fence("sqlite", execute)
    held.fence("sqlite", execute)

    assert caplog.text.count("rolled back") == 1
    assert database.in_transaction
    assert count_rows(database, "leasehold_fence") == 1


def test_a_rollback_with_autocommit_is_an_error(held: Held, database: sqlite3.Connection) -> None:
    def execute(sql: str) -> None:
        try:
            database.execute(sql)
        except sqlite3.Error:
            database.rollback()
            raise

    database.isolation_level = None
    database.execute("BEGIN")

    with pytest.raises(InvalidRequest, match="without rolling back"):
        held.fence("sqlite", execute)

    assert count_rows(database, "leasehold_fence") == 0


def test_a_rollback_of_only_the_failed_statement_is_accepted(
    held: Held, database: sqlite3.Connection, caplog: pytest.LogCaptureFixture
) -> None:
    def execute(sql: str) -> None:
        database.execute("SAVEPOINT own")
        try:
            database.execute(sql)
        except sqlite3.Error:
            database.execute("ROLLBACK TO own")
            raise
        finally:
            database.execute("RELEASE own")

    with database:
        database.execute(DEBIT)
        held.fence("sqlite", execute)

    assert (count_rows(database, "debit"), count_rows(database, "leasehold_fence")) == (1, 1)
    assert "fence()" not in caplog.text


def test_an_unfinished_write_does_not_disturb_the_check(
    held: Held, database: sqlite3.Connection, caplog: pytest.LogCaptureFixture
) -> None:
    """SQLite allows no savepoint until all rows of the write have been read."""
    with database, closing(database.execute(f"{DEBIT}, (20) RETURNING cents")):
        held.fence("sqlite", database.execute)

    assert (count_rows(database, "debit"), count_rows(database, "leasehold_fence")) == (2, 1)
    assert "fence()" not in caplog.text


def test_a_function_may_return_the_query_that_it_has_executed(held: Held) -> None:
    statements = []

    def execute(sql: str) -> object:
        if "expects_this_error" in sql:
            raise RuntimeError("no such savepoint")
        statements.append(sql)
        return peewee.SQL(sql)

    held.fence("postgres", execute)

    assert "ROLLBACK TO SAVEPOINT leasehold_proof" in statements


def test_a_function_on_mysql_gets_a_row_only_from_tidb(held: Held) -> None:
    checks = []

    def execute(sql: str) -> int:
        if sql.startswith("SELECT"):
            checks.append("INTO @" in sql)
        if "INTO @" in sql:
            raise RuntimeError(1064, "You have an error in your SQL syntax")
        return 1

    held.fence("mysql", execute)

    assert checks == [True, False]
