"""A hold's state is right: after a wait, a pause, a release, a fork or a garbage collection."""

import asyncio
import gc
import itertools
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Generator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

import leasehold_lock
from conftest import KINDS, LIMIT, SHORT_TTL, Child, MakeLock, Start, eventually, redis_server
from leasehold_lock import AsyncHeld, Held, Locks, Lost, Unavailable


def wait_and_hold(url: str) -> None:
    """Hold each kind of lock beyond the first deadline after its hand-off."""
    locks, others = leasehold_lock.connect(url), leasehold_lock.connect(url, label="others")

    async def hold_async(make: MakeLock, name: str) -> None:
        async with make(locks, name, ttl=6) as held:
            await asyncio.sleep(7)
            assert held.left > 0

    def hold(make: MakeLock, name: str, is_watched: bool) -> None:
        lost = threading.Event()
        with make(locks, name, ttl=6, on_lost=lost.set if is_watched else None) as held:
            assert not lost.wait(7)
            assert held.left > 0 or not is_watched
            held.check()

    ways: list[Callable[[MakeLock, str], object]] = [
        lambda make, name: asyncio.run(hold_async(make, name)),
        lambda make, name: hold(make, name, True),
        lambda make, name: hold(make, name, False),
    ]
    cases = [(way, make) for way in ways for make in KINDS.values()]
    with ThreadPoolExecutor(len(cases)) as pool:
        results = []
        for number, (way, make) in enumerate(cases):
            with make(others, each := f"waited:{number}"):
                results.append(pool.submit(way, make, each))
                eventually(lambda: locks.inspect(each).waiters)
        for result in results:
            result.result()


@pytest.fixture(scope="module", autouse=True)
def waited(url: str) -> Iterator[Child]:
    """Run `wait_and_hold` in another process, beside the other tests."""
    code = f"import test_holds; test_holds.wait_and_hold({url!r}); print('kept')"
    child = Child(["-c", code], {"PYTHONPATH": os.pathsep.join(sys.path)})
    yield child
    child.end()


STALE = {
    "with": "with lock as held: say(held.left > 0)",
    "decorator": "lock(lambda: say(True))()",
    "acquire": "say(lock.acquire() and lock.owned())",
    "async": "async def main():\n async with lock as held: say(held.left > 0)\nasyncio.run(main())",
    "compat": "import redis\nfrom leasehold_lock.compat.redis import Lock\n"
    "say(Lock(redis.Redis.from_url(os.environ['LEASEHOLD_URL']), key, timeout=ttl).acquire())",
}


def test_a_grant_that_expired_unread_opens_no_block(start: Start, url: str, name: str) -> None:
    url += "?prefix="  # as the drop-in for redis-py has it
    locks = leasehold_lock.connect(url)

    def run(way: str) -> None:
        each = f"{name}:{way}"
        with locks.lock(each):
            head = f"key = {each!r}\nttl = {SHORT_TTL}\n"
            head += f"lock = leasehold_lock.connect({url!r}).lock(key, ttl=ttl)\n"
            waiter = start(head + STALE[way])
            eventually(lambda: locks.inspect(each).waiters)
            waiter.kill(signal.SIGSTOP)
        with locks.lock(each, timeout=LIMIT):
            waiter.kill(signal.SIGCONT)
            eventually(lambda: locks.inspect(each).waiters)
            assert waiter.is_silent()
        waiter.says("True")

    with ThreadPoolExecutor(len(STALE)) as pool:
        list(pool.map(run, STALE))


def test_a_lock_whose_grants_are_always_stale_raises(locks: Locks, name: str) -> None:
    with pytest.raises(Lost, match="max_hold"):
        locks.lock(name, max_hold=0).acquire()


def test_no_late_check_revives_a_released_hold(locks: Locks, name: str) -> None:
    def check_until_lost(held: Held, has_begun: threading.Event) -> str:
        while True:
            try:
                held.check()
            except Lost as error:
                return error.reason
            has_begun.set()

    with ThreadPoolExecutor(1) as pool:
        for _ in range(30):
            with locks.lock(name) as held:
                checks = pool.submit(check_until_lost, held, has_begun := threading.Event())
                assert has_begun.wait(LIMIT)
            assert checks.result(LIMIT) == "released"
            assert held.left == 0


def test_garbage_collection_releases_nothing(start: Start, name: str) -> None:
    child = start(f"""
        import contextlib, gc
        def new(number): return leasehold_lock.connect().lock(f"{name}:{{number}}")
        contextlib.ExitStack().enter_context(new(0))
        contextlib.ExitStack().enter_context(new(1).try_acquire())
        with contextlib.ExitStack() as stack:
            stack.enter_context(new(2))
            stack.pop_all()
        new(3).acquire()
        new(4).__enter__()
        async def main():
            await contextlib.AsyncExitStack().enter_async_context(new(5))
            await new(6).acquire_async()
        asyncio.run(main())
        gc.collect()
        say([new(number).acquire(timeout=0.05) for number in range(7)])
    """)
    child.says(str([False] * 7))


def test_a_collected_generator_cleans_up_under_its_lock(locks: Locks, name: str) -> None:
    left = []

    def rows(_cycle: list[object]) -> Generator[None]:
        with locks.lock(name) as held:
            try:
                yield
            finally:
                left.append(held.left)

    cycle: list[Any] = []
    cycle.append(rows(cycle))
    next(cycle[0])
    del cycle
    gc.collect()

    assert left[0] > 0
    assert not locks.lock(name).locked()


def in_generator(lock: leasehold_lock.Lock) -> tuple[Held, Callable[[], object]]:
    def block() -> Generator[Held]:
        with lock as held:
            yield held

    running = block()
    return next(running), lambda: next(running, None)


def in_stack(lock: leasehold_lock.Lock) -> tuple[Held, Callable[[], object]]:
    stack = ExitStack()
    return stack.enter_context(lock), stack.pop_all().close


@pytest.mark.parametrize("enter", [in_generator, in_stack])
def test_each_block_of_a_shared_object_releases_its_own_hold(
    locks: Locks, name: str, enter: Any
) -> None:
    lock = locks.semaphore(name, 3)
    blocks = [enter(lock) for _ in range(3)]

    blocks[1][1]()
    assert [held.left > 0 for held, _ in blocks] == [True, False, True]
    blocks[0][1]()
    assert [held.left > 0 for held, _ in blocks] == [False, False, True]
    blocks[2][1]()


def test_a_dropped_exit_function_releases_nothing(locks: Locks, name: str) -> None:
    stored: list[object] = [None]

    def enter(lock: leasehold_lock.Lock) -> Held:
        stored[0] = lock.__exit__  # drops the last one, in a frame at the same address
        return lock.__enter__()

    for held in [enter(locks.lock(f"{name}:{number}")) for number in range(5)]:
        held.check()


def test_an_exit_that_was_pushed_belongs_to_no_later_entry(locks: Locks, name: str) -> None:
    lock = locks.lock(name)
    with ExitStack() as stack:
        lock.__enter__()._hold.connection.close()
        stack.push(lock)
        successor = lock.__enter__()

        with pytest.raises(Lost):
            stack.close()

    successor.check()


def by_hand(lock: leasehold_lock.Lock) -> tuple[Held, Callable[[], object]]:
    return lock.__enter__(), lambda: lock.__exit__(None, None, None)


@pytest.mark.parametrize("enter", [in_generator, in_stack, by_hand])
def test_a_lost_block_does_not_release_its_successor(locks: Locks, name: str, enter: Any) -> None:
    lock = locks.lock(name)
    first, leave_first = enter(lock)
    first._hold.connection.close()
    second, leave_second = enter(lock)

    with pytest.raises(Lost):
        leave_first()

    second.check()
    leave_second()


def test_a_close_as_the_grant_arrives_leaves_the_lock_held(
    locks: Locks, url: str, name: str
) -> None:
    async def hold() -> None:
        async with locks.lock(name) as held:
            assert not await asyncio.to_thread(others.lock(name).acquire, False)
            await held.check()

    async def main(turns: int) -> None:
        with others.lock(name):
            task = asyncio.create_task(hold())
            await asyncio.to_thread(eventually, lambda: others.inspect(name).waiters)
        eventually(lambda: not others.inspect(name).waiters)
        for _ in range(turns):
            await asyncio.sleep(0)
        locks.close()
        await task

    with leasehold_lock.connect(url, label="others") as others:
        for turns in range(4):
            asyncio.run(main(turns))


def test_a_block_whose_loop_was_closed_is_lost_but_not_released(locks: Locks, name: str) -> None:
    stack = AsyncExitStack()
    held = asyncio.run(stack.enter_async_context(locks.lock(name)))

    assert held.left == 0
    assert not asyncio.run(locks.lock(name).acquire_async(blocking=False))
    with pytest.raises(Lost) as caught:
        asyncio.run(stack.aclose())

    assert caught.value.reason == "loop"
    with locks.lock(name, timeout=LIMIT):
        pass


@asynccontextmanager
async def wrapped(lock: leasehold_lock.Lock) -> AsyncIterator[AsyncHeld]:
    async with lock as held:
        yield held


async def awaited_late(entering: Any) -> None:
    task = asyncio.create_task(entering)
    done = asyncio.Event()
    task.add_done_callback(lambda _: done.set())

    await done.wait()
    await task


HELPERS: dict[str, Callable[[Any], Awaitable[object]]] = {
    "wait_for": lambda entering: asyncio.wait_for(entering, LIMIT),
    "gather": asyncio.gather,
    "task": asyncio.create_task,
    "late": awaited_late,
}


@pytest.mark.parametrize("wrap", [lambda lock: lock, wrapped], ids=["plain", "wrapped"])
@pytest.mark.parametrize("helper", HELPERS.values(), ids=HELPERS)
def test_a_loss_cancels_the_body_if_a_helper_task_entered(
    locks: Locks, name: str, helper: Any, wrap: Any
) -> None:
    async def bystander(_stack: AsyncExitStack) -> None:
        await asyncio.sleep(LIMIT * 2)

    async def main() -> None:
        with pytest.raises(Lost):
            async with AsyncExitStack() as stack:
                other = asyncio.create_task(bystander(stack))
                await helper(stack.enter_async_context(wrap(locks.lock(name))))
                await asyncio.to_thread(locks.revoke, name)
                await asyncio.sleep(LIMIT)
                pytest.fail("the body went on")
        assert not other.cancelling()

    asyncio.run(main())


def test_the_loss_of_nested_locks_raises_one_lost(locks: Locks, name: str) -> None:
    async def main() -> None:
        again = locks.lock(name, reentrant=True)
        with pytest.raises(Lost):
            async with again as held, again, locks.lock(f"{name}:inner"):
                held._hold.connection.close()
                await asyncio.sleep(LIMIT)
        await asyncio.sleep(0)
        task = asyncio.current_task()
        assert task
        assert not task.cancelling()

    asyncio.run(main())


@pytest.mark.parametrize("fork", ["os.fork", "ctypes.PyDLL(None).fork"])
def test_a_child_neither_has_nor_releases_the_holds_of_its_parent(
    start: Start, name: str, fork: str
) -> None:
    child = start(f"""
        lock, plain = locks.lock({name!r}, reentrant=True), locks.lock("{name}:plain")
        plain.acquire()
        with lock as held:
            if is_child := {fork}() == 0:
                say(held.left, plain.owned(), lock.acquire(blocking=False))
                try: held.check()
                except Lost as error: say(error.reason)
                plain.release()
                with locks.lock("{name}:child") as own: own.check()
            else:
                os.wait()
                held.check()
                say(plain.owned())
        if is_child: locks.close(); sys.exit()
    """)
    for line in ("0.0 False False", "forked", "True"):
        child.says(line)


def test_a_daemon_that_never_uses_locks_does_not_keep_those_of_a_killed_parent(
    start: Start, locks: Locks, name: str
) -> None:
    parent = start(f"""
        with locks.lock({name!r}, ttl=600):
            if ctypes.PyDLL(None).fork() == 0:
                os.setsid()  # the agent would wait for a child in the session
                say(os.getpid())
            time.sleep(600)
    """)
    daemon = int(parent.line())

    try:
        parent.kill()

        assert locks.lock(name).acquire(timeout=LIMIT)
    finally:
        os.kill(daemon, signal.SIGKILL)


def test_the_first_lock_waits_for_a_store_that_is_down(tmp_path: Path) -> None:
    with redis_server(tmp_path) as (url, server):
        pass
    with leasehold_lock.connect(url) as locks, ThreadPoolExecutor(2) as pool:
        work = locks.lock("thread", timeout=LIMIT)(lambda: True)
        task = locks.lock("task", timeout=LIMIT)(asyncio.sleep)
        waits = [pool.submit(work), pool.submit(asyncio.run, task(0, True))]
        begun = time.monotonic()
        with pytest.raises(Unavailable):
            locks.lock("a").acquire(timeout=0.5)
        assert time.monotonic() - begun >= 0.49

        with subprocess.Popen(server.args) as restarted:
            try:
                assert [wait.result() for wait in waits] == [True, True]
            finally:
                restarted.kill()


def test_a_killed_agent_loses_the_holds_and_a_waiter_goes_on(
    start: Start, locks: Locks, name: str
) -> None:
    with locks.lock(name):
        child = start(f"""
            locks.lock("{name}:held", on_lost=lambda error: say(error.reason)).acquire()
            with locks.lock({name!r}, ttl={SHORT_TTL}): say("in")
        """)
        eventually(lambda: locks.inspect(name).waiters)
        os.kill(child.agent(), signal.SIGKILL)
        child.says("agent")
    child.says("in")


def test_holds_that_were_waited_for_last_at_the_default_ttl(waited: Child) -> None:
    waited.says("kept", 4 * LIMIT)


@pytest.mark.long
def test_a_crowd_shares_a_semaphore_at_the_defaults(start: Start, name: str) -> None:
    """8 processes with 16 tasks each hold one of 20 permits for 0 to 15 s, for 2 minutes."""
    code = f"""
        import random
        async def work(chance):
            while time.monotonic() < end:
                async with locks.semaphore({name!r}, 20):
                    began = time.monotonic()
                    if began < end: await asyncio.sleep(chance.uniform(0, 15))
                    say(began, time.monotonic())
        async def main():
            seed = int(os.environ["SEED"]) * 16
            await asyncio.gather(*(work(random.Random(seed + task)) for task in range(16)))
        end = time.monotonic() + 120
        asyncio.run(main())
        say("done")
    """
    changes = []

    for child in [start(code, SEED=str(seed)) for seed in range(8)]:
        while (line := child.line(120 + LIMIT)) != "done":
            assert line != "(end)", "a task has failed"
            began, ended = map(float, line.split())
            changes += [(began, 1), (ended, -1)]

    inside = list(itertools.accumulate(change for _, change in sorted(changes)))
    print(len(changes) // 2, "holds, at most", max(inside), "at once")
    assert max(inside) == 20
