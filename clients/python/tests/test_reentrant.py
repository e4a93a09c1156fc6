"""Each entry of a re-entrant lock has its own handle, which cannot end an outer entry."""

import asyncio
import threading
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress

import pytest

from conftest import LIMIT
from leasehold_lock import InvalidRequest, Lock, Locks, Lost, _section


def release_after_acquire(lock: Lock) -> None:
    lock.acquire()
    held = lock.held
    held.release()
    held.release()


def release_in_block(lock: Lock) -> None:
    with lock as held:
        held.release()
        lock.held.release()


def release_after_block(lock: Lock) -> None:
    with lock as held:
        pass
    held.release()


def release_in_exit_stack(lock: Lock) -> None:
    with ExitStack() as stack:
        stack.enter_context(lock).release()


def release_in_wrapper(lock: Lock) -> None:
    lock.__enter__().release()
    lock.__exit__(None, None, None)


def release_in_another_thread(lock: Lock) -> None:
    lock.acquire()
    with ThreadPoolExecutor(1) as pool:
        pool.submit(lock.held.release).result()


def detach_after_release(lock: Lock) -> None:
    with lock as held:
        held.release()
        with pytest.raises(InvalidRequest, match="an outer block"):
            held.detach(60)


@contextmanager
def acquired(lock: Lock) -> Iterator[None]:
    lock.acquire()
    yield
    lock.release()


@pytest.mark.parametrize("is_block", [True, False], ids=["with", "acquire"])
@pytest.mark.parametrize(
    "inner",
    [
        release_after_acquire,
        release_in_block,
        release_after_block,
        release_in_exit_stack,
        release_in_wrapper,
        release_in_another_thread,
        detach_after_release,
    ],
)
def test_an_inner_handle_ends_only_its_entry(
    locks: Locks, name: str, inner: Callable[[Lock], None], is_block: bool
) -> None:
    lock = locks.lock(name, reentrant=True)

    with lock if is_block else acquired(lock):
        for each in (lock, locks.lock(name, reentrant=True)):
            inner(each)

            assert lock.owned()
            assert not locks.lock(name).acquire(blocking=False)

    assert not lock.locked()


async def release_after_acquire_async(lock: Lock) -> None:
    await lock.acquire_async()
    held = lock.held
    await held.release()
    await asyncio.create_task(held.release())


async def release_in_async_block(lock: Lock) -> None:
    async with lock as held:
        await held.release()
        with pytest.raises(InvalidRequest, match="an outer block"):
            await held.detach(60)


async def release_on_cancellation(lock: Lock) -> None:
    with pytest.raises(TimeoutError):
        async with lock as held, asyncio.timeout(0):
            try:
                await asyncio.sleep(LIMIT)
            finally:
                await held.release()


@pytest.mark.parametrize(
    "inner", [release_after_acquire_async, release_in_async_block, release_on_cancellation]
)
def test_an_inner_handle_of_a_task_ends_only_its_entry(
    locks: Locks, name: str, inner: Callable[[Lock], Awaitable[None]]
) -> None:
    async def main() -> None:
        lock = locks.lock(name, reentrant=True)
        await lock.acquire_async()

        await inner(lock)

        assert await lock.owned_async()
        assert not await locks.lock(name).acquire_async(blocking=False)
        await lock.release_async()
        assert not await lock.locked_async()

    asyncio.run(main())


def test_an_inner_handle_checks_and_fences_while_held(locks: Locks, name: str) -> None:
    lock = locks.lock(name, reentrant=True)

    with lock as outer, lock as inner:
        inner.release()

        inner.check()
        assert inner.fences() == outer.fences()
        assert inner in {outer}

    with pytest.raises(Lost, match="was released"):
        inner.check()
    with lock as later:
        assert later != outer


def test_the_outermost_handle_frees_the_lock_anywhere(locks: Locks, name: str) -> None:
    lock = locks.lock(name, reentrant=True)

    with lock as outer, lock, ThreadPoolExecutor(1) as pool:
        pool.submit(outer.release).result()

        assert not lock.locked()


@pytest.mark.parametrize("detaches", [False, True])
def test_the_last_entry_ends_the_hold(locks: Locks, name: str, detaches: bool) -> None:
    lock = locks.lock(name, reentrant=True)
    with lock:
        lock.acquire()

    if detaches:
        with locks.resume(lock.held.detach(60)):
            pass
    else:
        lock.held.release()

    assert not lock.locked()


def test_an_inner_release_reports_a_loss(locks: Locks, name: str) -> None:
    lost = threading.Event()
    lock = locks.lock(name, reentrant=True, on_lost=lost.set)
    lock.acquire()
    lock.acquire()
    locks.revoke(name)
    assert lost.wait(LIMIT)

    with pytest.raises(Lost):
        lock.held.release()

    with pytest.raises(Lost):
        lock.release()


def test_a_release_skips_an_entry_that_has_ended(locks: Locks, name: str) -> None:
    lock = locks.lock(name, reentrant=True)
    lock.acquire()
    lock.__enter__().release()

    lock.release()

    assert not lock.locked()


@pytest.mark.parametrize("enter", [Lock.acquire, Lock.__enter__])
@pytest.mark.parametrize("again", [Lock.release, lambda lock: lock.held.release()])
def test_a_repeated_release_spares_the_callers_block(
    locks: Locks, name: str, enter: Callable[[Lock], object], again: Callable[[Lock], None]
) -> None:
    lock = locks.lock(name, reentrant=True)

    with lock:
        enter(lock)
        lock.held.release()
        again(lock)
        again(lock)

        assert lock.owned()

    assert not lock.locked()


def test_a_repeated_release_spares_an_async_block(locks: Locks, name: str) -> None:
    async def main() -> None:
        lock = locks.lock(name, reentrant=True)

        async with lock:
            await lock.acquire_async()
            await lock.held.release()
            await lock.held.release()
            await lock.release_async()

            assert await lock.owned_async()

        assert not await lock.locked_async()

    asyncio.run(main())


def test_a_block_can_end_early_after_balanced_entries(locks: Locks, name: str) -> None:
    lock = locks.lock(name, reentrant=True)

    with lock:
        with acquired(lock):
            release_in_block(lock)
        lock.release()

        assert not lock.locked()


def release_after_lock(lock: Lock) -> None:
    lock.acquire()
    held = lock.held
    lock.release()
    held.release()


def release_once(lock: Lock) -> None:
    lock.acquire()
    lock.held.release()


def release_both_ways(lock: Lock) -> None:
    release_once(lock)
    lock.release()


@pytest.mark.parametrize(
    ("inner", "is_block", "warnings"),
    [
        (release_after_lock, True, 1),
        (release_after_lock, False, 1),
        (release_both_ways, True, 1),
        (release_once, True, 0),
        (release_once, False, 1),
        (release_in_wrapper, False, 1),
    ],
)
def test_a_release_that_may_leak_the_lock_warns_once(
    locks: Locks,
    name: str,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
    *,
    inner: Callable[[Lock], None],
    is_block: bool,
    warnings: int,
) -> None:
    monkeypatch.setattr(_section, "_logged_reasons", set())
    lock = locks.lock(name, reentrant=True)

    with lock if is_block else acquired(lock):
        inner(lock)
        inner(lock)

    assert caplog.text.count(f"{name!r} stays held") == warnings


def release_lock_in_block(lock: Lock) -> None:
    with lock:
        lock.release()


def release_lock_in_exit_stack(lock: Lock) -> None:
    with ExitStack() as stack:
        stack.enter_context(lock)
        lock.release()


def release_lock_in_decorated_function(lock: Lock) -> None:
    lock(lock.release)()


def release_lock_and_raise(lock: Lock) -> None:
    with suppress(KeyError), lock:
        lock.release()
        raise KeyError


def release_lock_and_acquire_again(lock: Lock) -> None:
    with lock:
        lock.release()
        lock.acquire()


@pytest.mark.parametrize("is_block", [True, False], ids=["with", "acquire"])
@pytest.mark.parametrize(
    "inner",
    [
        release_lock_in_block,
        release_lock_in_exit_stack,
        release_lock_in_decorated_function,
        release_lock_and_raise,
        release_lock_and_acquire_again,
    ],
)
def test_a_blocks_exit_spares_older_entries(
    locks: Locks, name: str, inner: Callable[[Lock], None], is_block: bool
) -> None:
    lock = locks.lock(name, reentrant=True)

    with lock if is_block else acquired(lock):
        inner(lock)

        assert lock.owned()
        assert not locks.lock(name).acquire(blocking=False)

    assert not lock.locked()


@pytest.mark.parametrize("acquires_again", [False, True])
def test_an_async_blocks_exit_spares_older_entries(
    locks: Locks, name: str, acquires_again: bool
) -> None:
    async def main() -> None:
        lock = locks.lock(name, reentrant=True)
        await lock.acquire_async()

        async with lock:
            await lock.release_async()
            if acquires_again:
                await lock.acquire_async()

        assert await lock.owned_async()
        assert not await locks.lock(name).acquire_async(blocking=False)
        await lock.release_async()
        assert not await lock.locked_async()

    asyncio.run(main())


def test_a_blocks_exit_spares_an_older_permit(locks: Locks, name: str) -> None:
    semaphore = locks.semaphore(name, 2)

    with acquired(semaphore):
        release_lock_in_block(semaphore)

        assert len(locks.inspect(name).holders) == 1

    assert not locks.inspect(name).holders


def test_nested_blocks_can_give_up_the_lock_for_a_while(locks: Locks, name: str) -> None:
    lock = locks.lock(name, reentrant=True)

    with lock:
        with lock:
            lock.release()
            lock.release()
            assert not lock.locked()
            lock.acquire()
            lock.acquire()

        assert lock.owned()

    assert not lock.locked()
