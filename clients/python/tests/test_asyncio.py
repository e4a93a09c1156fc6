"""Locks in asyncio: a loss cancels the body, and a task may be cancelled at every await."""

import asyncio
import gc
import os
import random
import time
import weakref
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from types import ModuleType

import pytest
import uvloop

import leasehold_lock
from conformance.ports import free_port
from conftest import LIMIT, SHORT_TTL, Start, eventually
from leasehold_lock import AsyncHeld, Busy, InvalidRequest, Locks, Lost, Unavailable

Runner = Callable[[Awaitable[None]], None]


@pytest.fixture(params=[asyncio, uvloop], ids=["asyncio", "uvloop"])
def run(request: pytest.FixtureRequest) -> Runner:
    """Run a coroutine on each of the two event loops."""
    runner: Runner = request.param.run
    return runner


async def is_free(locks: Locks, name: str) -> bool:
    async with locks.lock(name).try_acquire() as held:
        return held is not None


def test_tasks_get_a_lock_one_after_the_other(locks: Locks, name: str, run: Runner) -> None:
    lock = locks.lock(name)
    inside, most, tokens = 0, 0, []

    async def work() -> None:
        nonlocal inside, most
        async with lock as held:
            inside += 1
            most = max(most, inside)
            await asyncio.sleep(0)
            tokens.append(held.token)
            inside -= 1

    async def main() -> None:
        await asyncio.gather(*(work() for _ in range(64)))

    run(main())
    assert most == 1
    assert tokens == sorted(set(tokens))
    assert len(tokens) == 64


def test_busy_reentrant_and_decorated_locks(locks: Locks, name: str, run: Runner) -> None:
    @locks.lock(name, reentrant=True)
    async def inner() -> bool:
        return await asyncio.create_task(is_free(locks, name))

    async def main() -> None:
        async with locks.lock(name, reentrant=True) as held:
            assert await inner() is False
            await held.check()
            with pytest.raises(Busy):
                async with locks.lock(name, timeout=0.05):
                    pass
        assert await is_free(locks, name)

    run(main())


def test_a_loss_cancels_the_body(locks: Locks, name: str, run: Runner) -> None:
    async def main() -> None:
        was_cancelled = False
        with pytest.raises(Lost):
            async with locks.lock(name):
                try:
                    await asyncio.to_thread(locks.revoke, name)
                    await asyncio.sleep(60)
                except asyncio.CancelledError:
                    was_cancelled = True
                    raise
        assert was_cancelled
        await asyncio.sleep(0)  # the task itself is not cancelled any more

    run(main())


def test_a_task_that_others_cancel_too_stays_cancelled(locks: Locks, name: str) -> None:
    async def hold(held: asyncio.Future[AsyncHeld]) -> None:
        async with locks.lock(name) as hold:
            held.set_result(hold)
            await asyncio.sleep(60)

    async def main() -> None:
        held: asyncio.Future[AsyncHeld] = asyncio.get_running_loop().create_future()
        task = asyncio.create_task(hold(held))
        (await held)._hold.connection.close()
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        assert await is_free(locks, name)

    asyncio.run(main())


def test_a_grant_that_a_cancelled_task_never_saw_starts_no_cooldown(
    locks: Locks, name: str
) -> None:
    async def job() -> None:
        async with locks.lock(name, min_hold=600):
            pytest.fail("the cancelled job ran")

    async def main() -> None:
        with locks.lock(name):
            task = asyncio.create_task(job())
            await asyncio.to_thread(eventually, lambda: locks.inspect(name).waiters)
        # The loop is blocked until the store has granted the lock, so the task cannot see it.
        eventually(lambda: locks.inspect(name).holders)
        time.sleep(0.2)  # noqa: ASYNC251
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        async with locks.lock(name, timeout=LIMIT):
            pass

    asyncio.run(main())


def cancel_anywhere(locks: Locks, run: Runner, times: int) -> None:
    names = [f"cancel:{number}" for number in range(4)]
    chance = random.Random(7)

    async def use(name: str) -> None:
        async with locks.lock(name):
            await asyncio.sleep(0)

    async def main() -> None:
        cancelled = 0
        for number in range(times):
            tasks = [asyncio.create_task(use(names[number % 4])) for _ in range(2)]
            for _ in range(chance.randrange(8)):
                await asyncio.sleep(0)
            await asyncio.sleep(chance.choice((0, 0, chance.random() * 0.002)))
            tasks[0].cancel()
            first, second = await asyncio.gather(*tasks, return_exceptions=True)
            cancelled += isinstance(first, asyncio.CancelledError)
            assert second is None
        assert cancelled > times / 10
        for name in names:
            async with locks.lock(name, timeout=LIMIT):
                pass
        connection = locks._pool.for_task()
        assert (connection.leases, connection.calls) == ({}, {})

    run(main())


def test_a_task_may_be_cancelled_at_every_await(locks: Locks, run: Runner) -> None:
    cancel_anywhere(locks, run, 200)


@pytest.mark.long
def test_thousands_of_tasks_may_be_cancelled(locks: Locks, run: Runner) -> None:
    cancel_anywhere(locks, run, 5000)


def test_a_request_that_is_too_long_harms_no_other_lock(
    locks: Locks, name: str, run: Runner
) -> None:
    async def main() -> None:
        async with locks.lock(name) as held:
            with pytest.raises(InvalidRequest, match="shorter"):
                async with locks.lock("n" * 2_000_000, timeout=1):
                    pass
            await held.check()
            assert not await asyncio.create_task(is_free(locks, name))
            assert locks._pool.for_task() is held._hold.connection

    run(main())


def test_a_connection_that_the_client_closes_ends_its_locks(
    locks: Locks, name: str, run: Runner
) -> None:
    async def main() -> None:
        with pytest.raises(Lost):
            async with locks.lock(name, ttl=600) as held:
                held._hold.connection.close()
                await asyncio.sleep(60)
        assert held.left == 0

    run(main())


def test_a_large_request_is_sent_as_the_agent_reads_it(
    locks: Locks, name: str, run: Runner
) -> None:
    names = [f"{name}:{number:0400}" for number in range(1000)]

    async def main() -> None:
        async with asyncio.timeout(60), locks.lock_all(names, ttl=60) as held:
            assert len(held.tokens) == 1000

    run(main())


def test_a_lock_without_a_ttl_has_the_default(locks: Locks, name: str, run: Runner) -> None:
    async def main() -> None:
        async with locks.lock(name, ttl=None) as held:
            assert 0 < held.left <= 30
        assert held.left == 0
        assert await is_free(locks, name)

    run(main())


def test_a_block_may_end_in_another_task(locks: Locks, name: str, run: Runner) -> None:
    async def main() -> None:
        lock = locks.lock(name)
        await asyncio.create_task(lock.__aenter__())
        await asyncio.create_task(lock.__aexit__(None, None, None))
        assert await is_free(locks, name)

    run(main())


def test_a_blocked_loop_keeps_its_lock(
    locks: Locks, name: str, run: Runner, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(leasehold_lock._lease, "CHECK_TIMEOUT", LIMIT)  # for a slow machine

    async def main() -> None:
        async with locks.lock(name, ttl=SHORT_TTL) as held:
            time.sleep(held.left)  # noqa: ASYNC251
            assert held.left == 0
            await asyncio.sleep(0.05)
            await held.check()

    run(main())


def test_a_request_may_connect_by_itself(url: str, name: str, run: Runner) -> None:
    """A service that calls `connect()` for each request keeps no connection of earlier ones."""

    async def main() -> None:
        for _ in range(50):
            async with leasehold_lock.connect(url).lock(name):
                pass
        give_up = time.monotonic() + LIMIT
        while len(os.listdir("/proc/self/fd")) > files + 10:
            assert time.monotonic() < give_up
            gc.collect()
            await asyncio.sleep(0.01)

    files = len(os.listdir("/proc/self/fd"))
    run(main())


def test_a_request_that_found_no_store_is_forgotten(run: Runner) -> None:
    url = f"redis://127.0.0.1:{free_port()}"
    seen: list[weakref.ref[asyncio.Event]] = []

    async def request() -> None:
        local = asyncio.Event()
        seen.append(weakref.ref(local))
        with pytest.raises(Unavailable):
            async with leasehold_lock.connect(url).lock("a", timeout=0):
                pass

    async def main() -> None:
        await asyncio.create_task(request())
        gc.collect()
        assert seen[0]() is None

    run(main())


def test_locks_can_be_closed_after_an_error(run: Runner) -> None:
    async def main() -> None:
        with leasehold_lock.connect(f"redis://127.0.0.1:{free_port()}") as locks:
            async with locks.lock("a", timeout=0):
                pass

    with pytest.raises(Unavailable):
        run(main())


def test_a_task_that_its_loop_left_behind_frees_its_lock(locks: Locks, name: str) -> None:
    async def hold(inside: asyncio.Event) -> None:
        async with locks.lock(name, ttl=600):
            inside.set()
            await asyncio.sleep(60)

    async def main() -> None:
        inside = asyncio.Event()
        task = asyncio.create_task(hold(inside))
        await inside.wait()
        assert not task.done()

    loop = asyncio.new_event_loop()
    loop.run_until_complete(main())
    loop.close()
    del loop
    gc.collect()
    with locks.lock(name, timeout=LIMIT):  # far less than the TTL
        pass


@pytest.mark.parametrize("module", [asyncio, uvloop], ids=["asyncio", "uvloop"])
@pytest.mark.parametrize("is_granted", [False, True])
def test_a_waiter_in_a_closed_loop_does_not_keep_the_lock(
    start: Start, name: str, module: ModuleType, is_granted: bool
) -> None:
    child = start(f"""
        import {module.__name__} as module
        loop, lock = module.new_event_loop(), locks.lock({name!r})
        with lock:
            task = loop.create_task(lock.acquire_async())
            for _ in range(10): loop.run_until_complete(asyncio.sleep(0.02))
            if not {is_granted}: loop.close()
        while {is_granted} and not lock.locked(): time.sleep(0.01)
        loop.close()
        say(lock.acquire())
    """)
    child.says("True")


def test_each_thread_may_run_loop_after_loop(locks: Locks, name: str) -> None:
    """As Django runs an asynchronous view under WSGI."""

    def work(number: int) -> None:
        for _ in range(60):
            assert asyncio.run(is_free(locks, f"{name}:{number}"))

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(work, range(8)))


def test_a_wait_in_another_thread_outlives_a_close(locks: Locks, url: str, name: str) -> None:
    async def wait() -> None:
        async with locks.lock(name):
            pass

    with ThreadPoolExecutor(1) as pool, leasehold_lock.connect(url, label="other") as others:
        with others.lock(name):
            waits = pool.submit(asyncio.run, wait())
            while not others.inspect(name).waiters:
                time.sleep(0.01)
            locks.close()
        waits.result(LIMIT)


def test_an_event_loop_that_ends_leaves_nothing_behind(locks: Locks, name: str) -> None:
    async def main() -> None:
        async with locks.lock(name):
            pass

    for _ in range(3):
        asyncio.run(main())
    assert len(locks._pool.loops) == 1
