"""Compatibility tests for fences.

A change that breaks them breaks users' programs.
"""

import sqlite3
from contextlib import closing
from unittest.mock import Mock

import pytest
import redis
from sqlalchemy import text

from leasehold_lock import (
    Database,
    Fence,
    InvalidRequest,
    Locks,
    Lost,
)


def test_fences(locks: Locks, url: str, name: str) -> None:
    with locks.lock(name) as held:
        old = held.fence()
    with locks.lock(name) as held:
        new = held.fence()
    assert Fence.parse(text=str(new)) == Fence(token=held.token, claim=held.claim)
    assert str(new) == f"{new.token}-{new.claim}"
    with pytest.raises(InvalidRequest):
        Fence.parse("17")

    write = new.sql(resource="order:1", paramstyle="qmark")
    assert write.parameters == ("order:1", new.token, new.claim)
    with closing(sqlite3.connect(":memory:")) as database:
        database.execute(write.create_table)
        database.execute(write.sql, write.parameters)
        with pytest.raises(sqlite3.IntegrityError, match="a_newer_holder_has_written"):
            database.execute(write.sql, old.sql("order:1").parameters)
    for make in (new.sql, new.mysql):
        assert "(%s, %s, %s)" in make("a").sql
        assert make("a") == make("a", "format") == make(resource="a", paramstyle="pyformat")
        assert "($1, $2, $3)" in make("a", "numeric_dollar").sql
    assert "ON DUPLICATE KEY" in new.mysql("a").sql

    with redis.Redis.from_url(url) as client:
        client.eval(*new.redis(key=name, value="new"))
        with pytest.raises(redis.ResponseError, match="STALE"):
            client.eval(*old.redis(name, "old"))
        assert (client.get(name), client.exists(f"{name}:fence")) == (b"new", 1)


def test_the_statements_of_a_set_reject_an_older_holder(locks: Locks, name: str) -> None:
    names = [f"{name}:b", f"{name}:a"]
    with locks.lock_all(names) as older:
        pass
    with locks.lock_all(names) as newer:
        pass

    def write(fences: dict[str, Fence]) -> None:
        for lock, fence in fences.items():
            statement = fence.sql(lock, sqlite3.paramstyle)
            database.execute(statement.create_table)
            database.execute(statement.sql, statement.parameters)

    with closing(sqlite3.connect(":memory:")) as database:
        write(newer.fences())
        with pytest.raises(sqlite3.IntegrityError, match="a_newer_holder_has_written"):
            write(older.fences())

    assert list(newer.fences()) == sorted(names)
    assert newer.fence() == newer.fences()[names[0]] == Fence(newer.token, newer.claim)
    assert newer.fence().mysql(name).parameters == (name, newer.token, newer.claim)


def test_a_reader_has_a_fence_but_no_fences(locks: Locks, name: str) -> None:
    with locks.read_lock(name) as held:
        assert held.fence().token == held.token

        with pytest.raises(InvalidRequest):
            held.fences()


def test_a_fenced_read_shuts_out_an_older_holder(locks: Locks, name: str, url: str) -> None:
    with locks.lock(name) as older:
        pass

    with locks.lock(name) as newer, redis.Redis.from_url(url) as client:
        client.eval(*older.fence().redis(name, 1))
        assert client.eval(*newer.fence().redis_read(name)) == b"1"

        with pytest.raises(redis.ResponseError, match="STALE"):
            client.eval(*older.fence().redis(name, 2))


@pytest.mark.parametrize("form", ["connection", "function"])
def test_one_call_fences_a_transaction(locks: Locks, name: str, form: str) -> None:
    with locks.lock(name) as older:
        pass

    with locks.lock(name) as newer, closing(sqlite3.connect(":memory:")) as database:
        target = (database,) if form == "connection" else ("sqlite", database.execute)
        database.execute(newer.fence().sql(name).create_table)
        database.execute("BEGIN")
        newer.fence(*target)

        with pytest.raises(Lost) as rejection:
            older.fence(*target)
        assert rejection.value.reason == "stale"


@pytest.mark.parametrize("kind", ["postgres", "mysql"])
def test_a_function_may_be_a_double_but_not_lazy(locks: Locks, name: str, kind: Database) -> None:
    with locks.lock(name) as held:
        held.fence(kind, Mock())
        held.fence(kind, lambda _sql: 1)

        with pytest.raises(InvalidRequest):
            held.fence(kind, text)


def test_a_function_may_wrap_errors_without_a_cause(locks: Locks, name: str) -> None:
    def execute(sql: str) -> None:
        try:
            database.execute(sql)
        except sqlite3.Error:
            raise RuntimeError("the query failed")  # noqa: B904

    with locks.lock(name) as older:
        pass

    with locks.lock(name) as newer, closing(sqlite3.connect(":memory:")) as database:
        database.execute(newer.fence().sql(name).create_table)
        newer.fence("sqlite", execute)

        with pytest.raises(Lost):
            older.fence("sqlite", execute)
