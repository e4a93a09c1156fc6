"""Which waits fail with `Deadlock`. The conformance driver has the basic ways to nest two locks.

Each program waits for a lock that it holds. They mostly sleep, so they all run at once.
"""

import asyncio
import os
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Generator, Iterator
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import fastapi
import httpx
import pytest
from test_greenlets import PATCHES

from conftest import LIMIT
from leasehold_lock import (
    Attempt,
    Busy,
    Deadlock,
    Lock,
    LockListener,
    Locks,
    Lost,
    _waits,
    add_listener,
    connect,
    remove_listener,
)

Program = Callable[[Locks, str], Any]

LONG_WAIT = 2.0
"""Replaces the 30 s after which the wait of a task becomes certain."""

PAUSE = 7.0
"""After how many seconds a correct program lets go. A deadlock would have ended by then."""

DEADLOCKS: list[Program] = []
CORRECT_PROGRAMS: list[Program] = []


def deadlock(program: Program) -> Program:
    DEADLOCKS.append(program)
    return program


def correct(program: Program) -> Program:
    CORRECT_PROGRAMS.append(program)
    return program


def take(lock: Lock) -> None:
    with lock:
        pass


async def take_async(lock: Lock) -> None:
    async with lock:
        pass


@contextmanager
def wrapped(manager: Any) -> Generator[None]:
    with manager:
        yield


@deadlock
def nested_context_managers(locks: Locks, name: str) -> None:
    with wrapped(wrapped(locks.lock(name))):
        take(locks.lock(name))


@deadlock
def context_manager_as_decorator(locks: Locks, name: str) -> None:
    wrapped(locks.lock(name))(take)(locks.lock(name))


@deadlock
def running_generator(locks: Locks, name: str) -> None:
    def rows() -> Iterator[None]:
        with locks.lock(name):
            yield
            take(locks.lock(name))

    list(rows())


@deadlock
def acquire_inside_of_a_block(locks: Locks, name: str) -> None:
    with locks.lock(name).try_acquire() as held:
        assert held
        locks.lock(name).acquire()


@deadlock
def only_the_outer_block_is_reentrant(locks: Locks, name: str) -> None:
    with locks.lock(name, reentrant=True), locks.lock(name, reentrant=True) as inner:
        inner.release()
        take(locks.lock(name))


@deadlock
def second_client_of_the_store(locks: Locks, name: str) -> None:
    with connect(locks._pool.hello["url"]) as other, locks.lock(name):
        take(other.lock(name))


@deadlock
def resumed_set(locks: Locks, name: str) -> None:
    with locks.lock_all([f"{name}:a", f"{name}:b"]) as held:
        ticket = held.detach(600)
    with locks.resume(ticket):
        take(locks.lock(f"{name}:b"))


@deadlock
def several_members_of_a_pool(locks: Locks, name: str) -> None:
    with locks.pool(name, range(2), count=2):
        take(locks.pool(name, range(2)))


@deadlock
async def decorated_coroutine(locks: Locks, name: str) -> None:
    await locks.lock(name)(take_async)(locks.lock(name))


@deadlock
async def plain_with_around_async_with(locks: Locks, name: str) -> None:
    with locks.lock(name):
        await take_async(locks.lock(name))


@deadlock
async def plain_with_stops_a_task(locks: Locks, name: str) -> None:
    async def block_the_loop() -> None:
        take(locks.lock(name))

    async with locks.lock(name):
        await asyncio.create_task(block_the_loop())


@deadlock
async def shielded_work_outlasts_its_block(locks: Locks, name: str) -> None:
    async with locks.lock(name) as held:
        work = held.shield(take_async(locks.lock(name)))
    await work


@correct
def block_has_released_its_hold(locks: Locks, name: str) -> None:
    with locks.lock(name) as held:
        held.release()
        take_after_other_thread(locks.lock(name))


@correct
def block_has_detached_its_hold(locks: Locks, name: str) -> None:
    def finish(ticket: str) -> None:
        with locks.resume(ticket):
            time.sleep(PAUSE)

    with locks.lock(name) as held, ThreadPoolExecutor(1) as pool:
        worker = pool.submit(finish, held.detach(600))
        take(locks.lock(name))
        worker.result()


@correct
def inner_block_has_ended_its_entry(locks: Locks, name: str) -> None:
    lock = locks.lock(name, reentrant=True)
    lock.acquire()
    threading.Timer(PAUSE, lock.held.release).start()
    with lock as inner:
        inner.release()
        take(locks.lock(name))


@correct
def same_name_in_another_store(_locks: Locks, name: str) -> None:
    with connect("memory:first") as first, connect("memory:second") as second, first.lock(name):
        take_after_other_thread(second.lock(name))


@correct
def max_hold_ends_the_cycle(locks: Locks, name: str) -> None:
    with suppress(Lost), locks.lock(name, max_hold=PAUSE, ttl=PAUSE):
        take(locks.lock(name))


@correct
def long_timeout_ends_the_cycle(locks: Locks, name: str) -> None:
    with locks.lock(name), pytest.raises(Busy):
        take(locks.lock(name, timeout=PAUSE))


@correct
def block_around_a_loop_ends_without_its_task(locks: Locks, name: str) -> None:
    with asyncio.Runner() as runner:
        with locks.lock(name):
            background = runner.get_loop().create_task(take_async(locks.lock(name)))
            runner.run(asyncio.sleep(PAUSE))
        runner.run(asyncio.wait_for(background, LIMIT))


@correct
async def first_of_two_tasks_ends_the_block(locks: Locks, name: str) -> None:
    async with locks.lock(name):
        child = asyncio.create_task(take_async(locks.lock(name)))
        await asyncio.wait([child], timeout=PAUSE)
    await child


@correct
async def thread_has_taken_over_the_release(locks: Locks, name: str) -> None:
    has_begun = threading.Event()

    def work() -> None:
        has_begun.set()
        time.sleep(PAUSE)

    async with locks.lock(name) as held:
        thread = asyncio.create_task(held.to_thread(work))
        await asyncio.to_thread(has_begun.wait)
        await held.release()
        await take_async(locks.lock(name))
    await thread


@correct
async def fastapi_dependencies(locks: Locks, name: str) -> None:
    app, has_entered = fastapi.FastAPI(), asyncio.Event()

    def dependency() -> Iterator[None]:
        with locks.lock(name):
            yield

    @app.get("/", dependencies=[fastapi.Depends(dependency)])
    async def route(pause: float) -> None:
        has_entered.set()
        await asyncio.sleep(pause)

    transport = httpx.ASGITransport(app)
    async with httpx.AsyncClient(transport=transport, base_url="http://test") as client:
        first = asyncio.create_task(client.get(f"/?pause={PAUSE}"))
        await has_entered.wait()
        (await client.get("/?pause=0")).raise_for_status()
        await first


def take_after_other_thread(lock: Lock) -> None:
    has_entered = threading.Event()

    def hold() -> None:
        with lock:
            has_entered.set()
            time.sleep(PAUSE)

    threading.Thread(target=hold).start()
    assert has_entered.wait(LIMIT)
    take(lock)


@pytest.fixture(scope="module")
def outcomes(url: str) -> dict[Program, Future[None]]:
    def run(program: Program, outcome: Future[None]) -> None:
        try:
            if coroutine := program(locks, f"deadlocks:{program.__name__}"):
                asyncio.run(coroutine)
        except BaseException as error:
            outcome.set_exception(error)
        else:
            outcome.set_result(None)

    outcomes = {program: Future[None]() for program in DEADLOCKS + CORRECT_PROGRAMS}
    with pytest.MonkeyPatch.context() as patch, connect(url) as locks:
        patch.setattr(_waits, "LONG_WAIT", LONG_WAIT)
        take(locks.lock("deadlocks:first contact"))

        # A pool's threads would keep the process alive after a hang.
        for each in outcomes.items():
            threading.Thread(target=run, args=each, daemon=True).start()
        wait(outcomes.values(), PAUSE + LIMIT)
    return outcomes


@pytest.mark.parametrize("program", DEADLOCKS)
def test_a_deadlock_fails_its_wait(outcomes: dict[Program, Future[None]], program: Program) -> None:
    with pytest.raises(Deadlock, match=program.__name__) as raised:
        outcomes[program].result(0)

    assert not isinstance(raised.value, Busy | TimeoutError | ConnectionError)


@pytest.mark.parametrize("program", CORRECT_PROGRAMS)
def test_a_correct_program_has_no_victim(
    outcomes: dict[Program, Future[None]], program: Program
) -> None:
    outcomes[program].result(0)


def test_a_victim_keeps_its_locks_and_is_reported(locks: Locks, name: str) -> None:
    class Failures(LockListener):
        def on_failed(self, attempt: Attempt) -> None:
            causes.append(attempt.outcome)

    causes: list[str] = []
    add_listener(listener := Failures())
    try:
        with locks.lock(name) as held:
            with pytest.raises(Deadlock):
                take(locks.lock(name))
            held.check()
    finally:
        remove_listener(listener)

    assert causes == ["deadlock"]
    take(locks.lock(name, timeout=LIMIT))


GREENLETS = """
import sys, threading, time, leasehold_lock
locks, pause = leasehold_lock.connect("memory:"), float(sys.argv[1])

def wait_for_itself():
    try:
        with locks.lock("own"), locks.lock("own"): pass
    except leasehold_lock.Deadlock: print("deadlock", flush=True)

def hold():
    with locks.lock("shared"):
        has_entered.set()
        time.sleep(pause)

has_entered = threading.Event()
greenlets = [threading.Thread(target=work) for work in (wait_for_itself, hold)]
for greenlet in greenlets: greenlet.start()
has_entered.wait()
with locks.lock("shared"): greenlets[0].join()
print("granted")
"""


def test_a_greenlet_blocks_only_its_own_holds() -> None:
    def run(patch: str) -> list[str]:
        command = [sys.executable, "-W", "ignore", "-c", patch + GREENLETS, str(PAUSE - LONG_WAIT)]
        return subprocess.check_output(command, text=True, timeout=2 * LIMIT).split()

    with ThreadPoolExecutor() as pool:
        outputs = list(pool.map(run, [PATCHES["gevent"], PATCHES["eventlet"]]))

    assert outputs == [["deadlock", "granted"]] * 2


UNDER_RUN = """
import asyncio, threading, leasehold_lock
leasehold_lock._waits.LONG_WAIT = 2
lock = leasehold_lock.connect().lock("nightly")

def attempt(work):
    try: print(work(), flush=True)
    except leasehold_lock.Deadlock: print("deadlock", flush=True)

async def acquire(**options):
    return await lock.acquire_async(**options)

attempt(lock.acquire)
attempt(lock.try_acquire()(lambda: "worked"))
thread = threading.Thread(target=attempt, args=[lambda: lock.acquire(blocking=False)])
thread.start()
thread.join()
attempt(lambda: asyncio.run(acquire(blocking=False)))
attempt(lambda: asyncio.run(acquire()))
"""


def test_only_the_main_thread_deadlocks_with_its_run(tmp_path: Path) -> None:
    run = [os.environ.get("LEASEHOLD_PROGRAM", "leasehold"), "run", "nightly", "--quiet", "--"]
    environment = os.environ | {"LEASEHOLD_URL": f"sqlite:{tmp_path}/locks.db"}

    ended = subprocess.run(
        [*run, sys.executable, "-c", UNDER_RUN],
        env=environment,
        capture_output=True,
        text=True,
        timeout=2 * LIMIT,
    )

    expected = ["deadlock", "deadlock", "False", "False", "deadlock"]
    assert ended.stdout.split() == expected, ended.stderr
    assert "nightly" in ended.stderr
