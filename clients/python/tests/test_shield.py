"""`AsyncHeld.shield` keeps the lock until its work has ended."""

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from conftest import KINDS, LIMIT, eventually
from leasehold_lock import AsyncHeld, InvalidRequest, Lock, Locks, Lost


class Transaction:
    """Work that pauses until the test lets it go on."""

    def __init__(self) -> None:
        self.has_begun = asyncio.Event()
        self.may_go_on = asyncio.Event()
        self.is_committed = asyncio.Event()

    async def pause(self) -> None:
        self.has_begun.set()
        await self.may_go_on.wait()

    async def run(self, _held: AsyncHeld) -> None:
        await self.pause()
        self.is_committed.set()

    async def request(
        self, lock: Lock, work: Callable[[AsyncHeld], Awaitable[None]]
    ) -> asyncio.Task[None]:
        """Return a task that runs `work` under the lock, once that has paused."""

        async def handle() -> None:
            async with lock as held:
                await held.shield(work(held))

        task = asyncio.create_task(handle())
        await asyncio.wait_for(self.has_begun.wait(), LIMIT)
        return task

    async def finish(self) -> None:
        self.may_go_on.set()
        await asyncio.wait_for(self.is_committed.wait(), LIMIT)


async def cancel(task: asyncio.Task[None]) -> None:
    task.cancel()
    await asyncio.wait([task])
    assert task.cancelled()


async def assert_becomes_free(lock: Lock) -> None:
    assert await lock.acquire_async(timeout=LIMIT)
    await lock.release_async()


@pytest.mark.parametrize("kind", KINDS)
def test_the_lock_outlasts_a_cancelled_caller(locks: Locks, name: str, kind: str) -> None:
    async def main() -> None:
        lock, transaction = KINDS[kind](locks, name, ttl=600), Transaction()

        await cancel(await transaction.request(lock, transaction.run))

        assert await lock.locked_async()
        await transaction.finish()
        await assert_becomes_free(lock)

    asyncio.run(main())


def test_nested_shields_keep_both_locks(locks: Locks, name: str) -> None:
    async def main() -> None:
        first, second = locks.lock(f"{name}:first"), locks.lock(f"{name}:second")
        transaction = Transaction()

        async def handle() -> None:
            async with first as outer, second as inner:
                await outer.shield(inner.shield(transaction.run(inner)))

        task = asyncio.create_task(handle())
        await asyncio.wait_for(transaction.has_begun.wait(), LIMIT)
        await cancel(task)

        assert await first.locked_async()
        assert await second.locked_async()
        await transaction.finish()
        await assert_becomes_free(first)
        await assert_becomes_free(second)

    asyncio.run(main())


def test_the_work_reenters_after_its_caller_was_cancelled(locks: Locks, name: str) -> None:
    async def main() -> None:
        lock, transaction = locks.lock(name, ttl=600, reentrant=True), Transaction()

        async def work(held: AsyncHeld) -> None:
            async with lock as before:
                await transaction.pause()
            async with lock as after:
                assert await after.to_thread(int, "7") == 7
                await after.shield(after.check())
            assert before == after == held
            assert await lock.locked_async()
            transaction.is_committed.set()

        await cancel(await transaction.request(lock, work))

        await transaction.finish()
        await assert_becomes_free(lock)

    asyncio.run(main())


@pytest.mark.parametrize("outer_is_reentrant", [False, True])
def test_only_the_work_itself_reenters(locks: Locks, name: str, outer_is_reentrant: bool) -> None:
    async def enters() -> bool:
        async with locks.lock(name, reentrant=True).try_acquire() as held:
            return held is not None

    async def work() -> tuple[bool, bool]:
        return await enters(), await asyncio.create_task(enters())

    async def main() -> None:
        async with locks.lock(name, reentrant=outer_is_reentrant) as held:
            assert await held.shield(work()) == (outer_is_reentrant, False)

    asyncio.run(main())


def test_a_loss_cancels_the_caller_but_not_the_work(locks: Locks, name: str) -> None:
    async def main() -> None:
        lock, transaction = locks.lock(name, ttl=600, reentrant=True), Transaction()

        async def work(held: AsyncHeld) -> None:
            with pytest.raises(Lost, match="revoked"):
                async with lock:
                    await transaction.run(held)

        request = await transaction.request(lock, work)
        await asyncio.to_thread(locks.revoke, name)

        with pytest.raises(Lost):
            await asyncio.wait_for(request, LIMIT)
        await transaction.finish()
        await assert_becomes_free(lock)

    asyncio.run(main())


def test_results_and_errors_reach_the_caller(locks: Locks, name: str) -> None:
    async def fail() -> None:
        raise KeyError

    async def main() -> None:
        async with locks.lock(name) as held:
            assert await held.shield(asyncio.sleep(0, 7)) == 7
            assert await held.shield(asyncio.create_task(asyncio.sleep(0, 8))) == 8
            with pytest.raises(KeyError):
                await held.shield(fail())
            with pytest.raises(TypeError, match="awaitable"):
                await held.shield(fail)  # type: ignore[arg-type]
            await held.check()
        assert not await locks.lock(name).locked_async()

    asyncio.run(main())


def test_no_work_starts_after_the_release(locks: Locks, name: str) -> None:
    async def main() -> None:
        transaction = Transaction()
        async with locks.lock(name) as held:
            work = held.shield(asyncio.sleep(0.01))
            with pytest.raises(InvalidRequest, match="shield"):
                await held.detach(60)
            await work

        with pytest.raises(Lost, match="was released"):
            await held.shield(transaction.run(held))
        assert not transaction.has_begun.is_set()

    asyncio.run(main())


@pytest.mark.parametrize("has_begun", [False, True])
def test_a_loop_that_shuts_down_releases_the_lock(locks: Locks, name: str, has_begun: bool) -> None:
    async def main() -> None:
        async with locks.lock(name, ttl=3600) as held:
            held.shield(asyncio.sleep(3600))
            if has_begun:
                await asyncio.sleep(0)
            for task in asyncio.all_tasks() - {asyncio.current_task()}:
                task.cancel()

    asyncio.run(main())

    eventually(lambda: not locks.lock(name).locked())
