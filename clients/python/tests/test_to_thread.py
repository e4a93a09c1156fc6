"""`AsyncHeld.to_thread` keeps the lock until its thread has finished."""

import asyncio
import threading
from collections.abc import Awaitable, Callable

import pytest
import trio

from conftest import LIMIT, eventually
from leasehold_lock import AsyncHeld, InvalidRequest, Lock, Locks, Lost, Unsupported


class Work:
    """A function that blocks until the test lets it finish."""

    def __init__(self) -> None:
        self.started, self.may_finish = threading.Event(), threading.Event()

    def __call__(self) -> None:
        self.started.set()
        self.may_finish.wait(LIMIT)

    async def has_started(self) -> None:
        assert await asyncio.to_thread(self.started.wait, LIMIT)


async def cancelled_repeatedly(lock: Lock, work: Work) -> None:
    async def job() -> None:
        async with lock as held:
            await held.to_thread(work)

    task = asyncio.create_task(job())
    await work.has_started()
    for _ in range(10):
        task.cancel()
        await asyncio.sleep(0)
    assert task.cancelled()


async def timed_out(lock: Lock, work: Work) -> None:
    async def expire(limit: asyncio.Timeout) -> None:
        await work.has_started()
        limit.reschedule(0)

    with pytest.raises(TimeoutError):
        async with asyncio.timeout(None) as limit, lock as held:
            await asyncio.gather(held.to_thread(work), expire(limit))


async def left_by_an_error(lock: Lock, work: Work) -> None:
    async def fail() -> None:
        await work.has_started()
        raise KeyError

    with pytest.raises(KeyError):
        async with lock as held:
            await asyncio.gather(held.to_thread(work), fail())


async def released_by_hand(lock: Lock, work: Work) -> None:
    await lock.acquire_async()
    held: AsyncHeld = lock.held
    task = asyncio.create_task(held.to_thread(work))
    await work.has_started()
    with pytest.raises(InvalidRequest, match="to_thread"):
        await held.detach(60)
    task.cancel()
    await held.release()
    with pytest.raises(Lost, match="was released"):
        await held.to_thread(pytest.fail, "this ran after the release")


@pytest.mark.parametrize(
    "leave", [cancelled_repeatedly, timed_out, left_by_an_error, released_by_hand]
)
def test_the_lock_is_held_until_the_thread_has_finished(
    locks: Locks, name: str, leave: Callable[[Lock, Work], Awaitable[None]]
) -> None:
    async def main() -> None:
        lock = locks.lock(name, ttl=600, reentrant=True)
        work = Work()
        try:
            await leave(lock, work)
            assert not await lock.acquire_async(timeout=0.1)
        finally:
            work.may_finish.set()
        assert await lock.acquire_async(timeout=LIMIT)
        await lock.release_async()

    asyncio.run(main())


def test_the_thread_releases_the_lock_after_its_loop_was_closed(locks: Locks, name: str) -> None:
    loop, work = asyncio.new_event_loop(), Work()
    loop.run_until_complete(cancelled_repeatedly(locks.lock(name, ttl=3600), work))
    loop.close()
    assert locks.lock(name).locked()

    work.may_finish.set()

    eventually(lambda: not locks.lock(name).locked())


def test_results_and_errors_reach_the_task_which_keeps_the_lock(locks: Locks, name: str) -> None:
    async def main() -> None:
        async with locks.lock(name) as held:
            assert await held.to_thread(int, "ff", base=16) == 255
            with pytest.raises(ValueError, match="invalid literal"):
                await held.to_thread(int, "ff")
            await held.check()
        assert not await locks.lock(name).locked_async()

    asyncio.run(main())


def test_trio_is_reported_as_unsupported(locks: Locks, name: str) -> None:
    async def main() -> None:
        with pytest.raises(Unsupported, match="trio is not supported"):
            async with locks.lock(name):
                pass
        with pytest.raises(Unsupported, match="trio is not supported"):
            await locks.lock(name).acquire_async()

    trio.run(main)
