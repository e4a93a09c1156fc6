"""Compatibility tests for acquiring, releasing and losing a lock.

A change that breaks them breaks users' programs.
"""

import asyncio
import os
import queue
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path

import pytest

from compatibility import HOUR, HOUR_DELTA, is_free
from conftest import LIMIT, eventually
from leasehold_lock import (
    AsyncHeld,
    Busy,
    Fence,
    Held,
    Lock,
    LockError,
    Locks,
    Lost,
    NotHeld,
    connect,
)


def test_a_lock_with_all_its_options(locks: Locks, name: str) -> None:
    lock = locks.lock(
        name=name,
        timeout=None,
        ttl=HOUR,
        max_hold=2 * HOUR,
        min_hold=HOUR,
        lock_delay=1,
        silence=HOUR,
        replicas=0,
        fsync=False,
        reentrant=True,
    )
    assert isinstance(lock, Lock)
    assert (lock.name, repr(lock)) == (name, f"<Lock {name!r}>")

    with lock as held:
        assert isinstance(held, Held)
        assert (held.name, held.tokens, len(held.claim)) == (name, {}, 32)
        assert held.token > 0
        assert LIMIT < held.left <= HOUR
        assert name in repr(held)
        held.check(min_left=1)
        with lock as inner:
            assert inner.token == held.token
        held.check()
        with pytest.raises(Busy), locks.lock(name, timeout=0):
            pass
        with pytest.raises(TypeError):
            bool(lock.try_acquire())

    assert held.left == 0
    assert [holder.state for holder in locks.inspect(name).holders] == ["cooldown"]


def test_acquire_and_release(locks: Locks, name: str) -> None:
    lock = locks.lock(name, ttl=HOUR_DELTA, timeout=HOUR_DELTA)
    # With another TTL, the rival would need a response of the store within its short timeouts.
    rival = locks.lock(name, ttl=HOUR_DELTA)
    assert (lock.held, lock.owned(), lock.locked()) == (None, False, False)

    assert lock.acquire(blocking=True, timeout=-1)
    assert isinstance(lock.held, Held)
    lock.held.check(min_left=timedelta(seconds=1))
    assert (lock.owned(), rival.owned()) == (True, False)
    eventually(rival.locked)
    assert not rival.acquire(False)
    assert not rival.acquire(timeout=0.01)
    assert not rival.acquire(blocking_timeout=0.01)
    lock.release()

    with pytest.raises(NotHeld) as raised:
        lock.release()
    assert isinstance(raised.value, LockError)
    assert isinstance(raised.value, RuntimeError)


def test_another_thread_releases_a_hold(locks: Locks, name: str) -> None:
    lock = locks.lock(name, ttl=HOUR_DELTA)
    assert lock.acquire()

    releaser = threading.Thread(target=lock.held.release)
    releaser.start()
    releaser.join()

    with locks.lock(name, timeout=LIMIT):
        pass


def test_a_new_min_hold_replaces_the_old_one(locks: Locks, name: str) -> None:
    with locks.lock(name, ttl=HOUR_DELTA, min_hold=HOUR_DELTA) as held:
        held.set_min_hold(0)

    with locks.lock(name, timeout=LIMIT) as held:
        held.set_min_hold(min_hold=HOUR_DELTA)

    assert not locks.lock(name).acquire(blocking=False)


def test_decorators(locks: Locks, name: str) -> None:
    @locks.lock(name)
    def work(number: int) -> tuple[int, bool]:
        return number, is_free(locks.lock(name))

    @locks.lock(name)
    async def task(number: int) -> tuple[int, bool]:
        async with locks.lock(name).try_acquire() as held:
            return number, held is not None

    assert (work(number=1), asyncio.run(task(number=2))) == ((1, False), (2, False))
    assert (work.__name__, task.__name__) == ("work", "task")
    assert is_free(locks.lock(name))


def test_a_decorator_skips_while_the_lock_is_busy(locks: Locks, name: str) -> None:
    attempt = locks.lock(name).try_acquire()

    @attempt
    def work() -> int:
        return 7

    @attempt
    async def task() -> int:
        return 8

    assert (work(), asyncio.run(task())) == (7, 8)
    with locks.lock(name, ttl=HOUR_DELTA):
        assert (work(), asyncio.run(task())) == (None, None)


def test_busy_names_the_holder(tmp_path: Path) -> None:
    with (
        connect(f"sqlite:{tmp_path}/locks.db") as locks,
        locks.lock("a", ttl=HOUR_DELTA, label="mine"),
    ):
        with pytest.raises(Busy) as raised, locks.lock("a", timeout=0):
            pass

        holder = raised.value.holder
        assert holder
        assert (raised.value.name, raised.value.holders) == ("a", (holder,))
        assert (holder.label, holder.pid) == ("mine", os.getpid())


def test_holders_and_waiters(tmp_path: Path, name: str) -> None:
    url = f"sqlite:{tmp_path}/locks.db"

    def wait() -> int:
        with locks.lock(name, timeout=LIMIT) as held:
            return held.token

    with connect(url, label="mine") as locks, ThreadPoolExecutor() as threads:
        with connect(url, label="first") as other, other.lock(name, ttl=HOUR) as held:
            waiter = threads.submit(wait)
            eventually(lambda: locks.inspect(name=name).waiters)
            (seen,) = (lock for lock in locks.list() if lock.name == name)
        assert waiter.result() > held.token

    (holder,) = seen.holders
    assert (holder.token, holder.claim, holder.state) == (held.token, held.claim, "live")
    assert (holder.pid, holder.host, holder.label) == (os.getpid(), socket.gethostname(), "first")
    assert holder.program
    assert holder.since is not None
    assert holder.lease_left is not None
    assert 0 <= holder.since < HOUR / 2 < holder.lease_left <= HOUR
    assert (seen.waiters[0].label, seen.permits) == ("mine", None)


def test_a_revoked_lock_raises_lost(locks: Locks, name: str) -> None:
    with pytest.raises(Lost), locks.lock(name) as held:
        assert locks.revoke(name=name) == 1
        eventually(lambda: is_lost(held))
    assert locks.revoke(f"{name}:free") == 0


def is_lost(held: Held) -> bool:
    try:
        held.check()
    except Lost:
        return True
    return False


def test_a_check_for_more_than_the_lease_raises_lost(locks: Locks, name: str) -> None:
    with locks.lock(name, ttl=HOUR) as held:
        with pytest.raises(Lost):
            held.check(2 * HOUR)
        assert held.left > 0


def test_callbacks_report_a_loss(locks: Locks, name: str) -> None:
    stop, errors = threading.Event(), queue.SimpleQueue[Lost]()

    with pytest.raises(Lost) as raised, locks.lock(name, on_lost=stop.set) as held:
        held.on_lost(lambda error: errors.put(error))
        eventually(lambda: locks.revoke(name))
        assert stop.wait(LIMIT)

    for error in (raised.value, errors.get(timeout=LIMIT)):
        assert (error.name, error.reason) == (name, "revoked")


def test_a_task_holds_a_lock_in_a_block(locks: Locks, name: str) -> None:
    async def main() -> None:
        lock = locks.write_lock(name, ttl=HOUR, reentrant=True)
        async with lock as held, lock as inner:
            assert isinstance(held, AsyncHeld)
            assert (held.name, held.tokens, inner.token) == (name, {}, held.token)
            assert held.fence() == Fence(held.token, held.claim)
            assert held.left > LIMIT
            await held.check(min_left=1)
            with pytest.raises(Busy):
                async with locks.read_lock(name, timeout=0):
                    pass
            await held.downgrade()
            async with locks.read_lock(name).try_acquire() as reader:
                assert reader

    asyncio.run(main())


def test_a_task_acquires_and_releases(tmp_path: Path) -> None:
    async def main(locks: Locks) -> None:
        lock, lost = locks.lock("a", ttl=HOUR_DELTA, min_hold=HOUR_DELTA), asyncio.Event()
        assert await lock.acquire_async(blocking=True, timeout=LIMIT)
        assert isinstance(lock.held, AsyncHeld)
        assert (await lock.owned_async(), await lock.locked_async()) == (True, True)
        assert not await locks.lock("a").acquire_async(blocking_timeout=0)
        await lock.held.set_min_hold(0)
        await lock.release_async()

        lock = locks.lock("a", ttl=6)
        assert await lock.acquire_async(timeout=LIMIT)
        held = lock.held
        held.on_lost(lost.set)
        await asyncio.to_thread(locks.revoke, "a")
        await asyncio.wait_for(lost.wait(), LIMIT)
        with pytest.raises(Lost):
            await held.release()

        election = locks.election("leader", label="here")
        assert await election.leader_async() is None
        async with election.lead():
            leader = await election.leader_async()
            assert leader
            assert leader.label == "here"

    with connect(f"sqlite:{tmp_path}/locks.db") as locks:
        asyncio.run(main(locks))


def test_a_check_in_a_thread_needs_no_await(locks: Locks, name: str) -> None:
    def check(held: AsyncHeld) -> None:
        _ = held.check()

    async def main() -> None:
        async with locks.lock(name) as held:
            await asyncio.to_thread(check, held)

        with pytest.raises(Lost):
            await asyncio.to_thread(check, held)

    asyncio.run(main())
