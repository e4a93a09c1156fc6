"""Pools. The conformance suite has their stale grants, tickets, and dead agents."""

import asyncio
import itertools
import pickle
import sqlite3
from contextlib import AsyncExitStack, ExitStack, closing
from enum import Enum
from typing import Any

import pytest

from conftest import LIMIT, eventually
from leasehold_lock import Busy, InvalidRequest, Locks, Lost


def test_each_entry_takes_another_member(locks: Locks, name: str) -> None:
    pool = locks.pool(name, [*range(3), "2"], timeout=LIMIT)

    with ExitStack() as stack:
        holds = [stack.enter_context(pool) for _ in range(2)]
        assert not pool.locked()
        holds.append(stack.enter_context(pool))

        assert sorted(held.member for held in holds) == ["0", "1", "2"]
        assert [held.name for held in holds] == [f"{name}:{held.member}" for held in holds]
        assert pool.locked()
        with pool.try_acquire() as none:
            assert none is None

    assert not pool.locked()


def test_a_busy_pool_names_its_size(locks: Locks, name: str) -> None:
    pool = locks.pool(name, ["a", "b", "a"], timeout=0)

    with locks.lock(f"{name}:a") as mutex, locks.lock(f"{name}:b"):
        with pytest.raises(Busy, match=rf"pool '{name}' \(size 2\)") as busy, pool:
            pass

        assert busy.value.name == name
        assert mutex.member is None


def test_a_pool_has_the_forms_of_a_lock(locks: Locks, name: str) -> None:
    pool = pickle.loads(pickle.dumps(locks.pool(name, (each for each in ["red"]))))

    assert pool(lambda: pool.held.member)() == "red"
    assert pool.acquire(timeout=LIMIT)
    assert not pool.acquire(blocking=False)
    assert pool.held.name == f"{name}:red"
    pool.release()
    assert not locks.inspect(f"{name}:red").holders


def test_string_enums_stand_for_their_values(locks: Locks) -> None:
    class Word(str, Enum):  # noqa: UP042 (unlike `StrEnum`, this is not formatted as its value)
        POOL = "enum-pool"
        MEMBER = "red"

    with locks.pool(Word.POOL, [Word.MEMBER]) as held:
        assert held.name == "enum-pool:red"
        assert locks.inspect(held.name).holders


def test_tasks_share_the_members(locks: Locks, name: str) -> None:
    pool = locks.pool(name, range(2), timeout=LIMIT)
    in_use: set[str] = set()

    async def work() -> None:
        async with pool as held:
            assert held.member not in in_use
            in_use.add(held.member)
            await asyncio.sleep(0.02)
            in_use.remove(held.member)

    async def main() -> None:
        await asyncio.gather(*(work() for _ in range(8)))
        assert not await pool.locked_async()

    asyncio.run(main())


def test_a_cancelled_wait_takes_no_member(locks: Locks, name: str) -> None:
    pool = locks.pool(name, ["a"])

    async def main() -> None:
        async with pool:
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(AsyncExitStack().enter_async_context(pool), 0.2)

        assert await pool.acquire_async(timeout=LIMIT)
        await pool.release_async()

    asyncio.run(main())


def test_a_loss_names_the_member(locks: Locks, name: str) -> None:
    losses: list[Lost] = []

    with pytest.raises(Lost), locks.pool(name, ["a"], on_lost=losses.append):
        locks.revoke(f"{name}:a")
        eventually(lambda: losses)

    assert (losses[0].name, losses[0].reason) == (f"{name}:a", "revoked")


def test_a_member_has_the_fence_of_its_mutex(locks: Locks, name: str) -> None:
    with locks.pool(name, ["a"]) as older:
        assert older.fences() == {f"{name}:a": older.fence()}

    with closing(sqlite3.connect(":memory:")) as database, locks.lock(f"{name}:a") as newer:
        database.execute(newer.fence().sql(newer.name).create_table)
        database.execute("BEGIN")
        newer.fence(database)

        with pytest.raises(Lost) as lost:
            older.fence(database)

    assert lost.value.reason == "stale"


@pytest.mark.parametrize(
    ("members", "message"),
    [
        ("red,green", "must be a list"),
        (b"red", "must be a list"),
        (4, "must be a list"),
        ([], "one member at least"),
        ([None], "a string or an integer"),
        ([True], "a string or an integer"),
        ([1.5], "a string or an integer"),
        (range(4097), "4096 members at most"),
        (itertools.count(), "4096 members at most"),
    ],
)
def test_invalid_members_are_rejected(locks: Locks, members: Any, message: str) -> None:
    with pytest.raises(InvalidRequest, match=message):
        locks.pool("invalid", members)


def test_the_largest_pool_is_accepted(locks: Locks, name: str) -> None:
    with locks.pool(name, [*range(4096), 0], reentrant=False) as held:
        assert int(held.member) in range(4096)


def test_a_pool_cannot_be_reentrant(locks: Locks) -> None:
    with pytest.raises(InvalidRequest, match="cannot be re-entrant"):
        locks.pool("invalid", ["a"], reentrant=True)


def test_several_members_are_granted_together(locks: Locks, name: str) -> None:
    pool = locks.pool(name, range(3), count=2, timeout=LIMIT)

    with locks.lock(f"{name}:0") as mutex, pool as held:
        assert (held.members, held.member, mutex.members) == (("1", "2"), None, ())
        assert held.name == f"{name}:1, {name}:2"
        assert list(held.fences()) == list(held.tokens) == [f"{name}:1", f"{name}:2"]
        assert held.token == held.tokens[f"{name}:1"]

    with locks.pool(name, ["a"], count=1) as held:
        assert (held.members, held.name) == (("a",), f"{name}:a")


def test_too_few_free_members_are_busy(locks: Locks, name: str) -> None:
    pool = locks.pool(name, range(2), count=2, timeout=0)
    assert not pool.locked()

    with locks.lock(f"{name}:0"):
        with pytest.raises(Busy, match=r"fewer than 2 members .* \(size 2\)"), pool:
            pass

        assert pool.locked()
        with locks.lock(f"{name}:1", timeout=LIMIT):
            pass


@pytest.mark.parametrize("count", [-1, 0, 3, 1.0, True, "2"])
def test_an_invalid_count_is_rejected(locks: Locks, count: Any) -> None:
    with pytest.raises(InvalidRequest, match="expected 1 to 2"):
        locks.pool("invalid", ["a", "b", "a"], count=count)


def test_a_ticket_resumes_several_members(locks: Locks, name: str) -> None:
    pool = locks.pool(name, range(2), count=2)

    async def main() -> None:
        async with pool as held:
            assert held.members == ("0", "1")
            ticket = await held.detach(3600)

        assert await pool.locked_async()
        async with locks.resume(ticket) as resumed:
            assert (resumed.name, resumed.fences().keys()) == (held.name, held.fences().keys())
        assert not await pool.locked_async()

    asyncio.run(main())


def test_the_loss_of_one_member_ends_the_set(locks: Locks, name: str) -> None:
    losses: list[Lost] = []

    with pytest.raises(Lost), locks.pool(name, ["a", "b"], count=2, on_lost=losses.append):
        locks.revoke(f"{name}:b")
        eventually(lambda: losses)

    assert (losses[0].name, losses[0].reason) == (f"{name}:a, {name}:b", "revoked")


def test_the_list_has_a_pool_that_has_waiters(locks: Locks, name: str) -> None:
    pool = locks.pool(name, range(2), count=2)

    def listed() -> list[tuple[int | None, int, int]]:
        found = (lock for lock in locks.list() if lock.name == name)
        return [(lock.pool_size, len(lock.holders), len(lock.waiters)) for lock in found]

    async def main() -> None:
        waiter = asyncio.create_task(pool.acquire_async())
        await asyncio.to_thread(eventually, lambda: listed() == [(2, 0, 1)])
        waiter.cancel()

    with locks.lock(f"{name}:0"):
        asyncio.run(main())
        assert locks.inspect(f"{name}:0").pool_size is None
