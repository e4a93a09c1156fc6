"""A change that breaks this program breaks programs of users.

It uses what the package offered at commit b395537d beyond `test_released_3c8d29ff.py`, and passes
with the package and the binary of that commit. It never loses an assertion.
"""

from __future__ import annotations

import asyncio
import sqlite3
from contextlib import closing, suppress

import pytest
import redis

from leasehold_lock import AsyncHeld, Busy, Fence, InvalidRequest, Locks, Lost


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


def test_a_ticket_has_one_worker_and_outlasts_a_failure(locks: Locks, name: str) -> None:
    with locks.lock(name) as first:
        ticket = first.detach(3600)

    with suppress(OSError), locks.resume(ticket, keep_on_failure=True):
        with pytest.raises(Busy), locks.resume(ticket):
            pass
        raise OSError

    with locks.resume(ticket, timeout=60, keep_on_failure=True) as retry:
        assert retry.token == first.token
    with pytest.raises(Lost), locks.resume(ticket, timeout=None):
        pass


def test_a_check_in_a_thread_needs_no_await(locks: Locks, name: str) -> None:
    def check(held: AsyncHeld) -> None:
        _ = held.check()

    async def main() -> None:
        async with locks.lock(name) as held:
            await asyncio.to_thread(check, held)

        with pytest.raises(Lost):
            await asyncio.to_thread(check, held)

    asyncio.run(main())
