"""`acquire()` and `release()`, callbacks, decorators, durations, errors and log records."""

import asyncio
import logging
import pickle
import queue
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import timedelta
from typing import Any

import pytest

import leasehold_lock
from conftest import BUSY_TIMEOUT, KINDS, LIMIT, MakeLock, Start, eventually
from leasehold_lock import Busy, Locks, Lost, NotHeld, _flows, _protocol


def shortest_timeout(make: MakeLock) -> float:
    """Return a timeout within which a client learns that it holds this kind of lock itself."""
    asks_the_store = make in (KINDS["semaphore"], KINDS["writer"])
    return BUSY_TIMEOUT if asks_the_store else 0.01


@pytest.mark.parametrize("make", KINDS.values(), ids=KINDS)
def test_a_lock_is_held_from_acquire_to_release(locks: Locks, name: str, make: MakeLock) -> None:
    lock, rival = make(locks, name), make(locks, name)

    assert lock.acquire() is True
    assert (lock.locked(), lock.owned(), rival.locked(), rival.owned()) == (True, True, True, False)
    assert lock.held.token
    assert rival.acquire(blocking=False) is False
    assert rival.acquire(timeout=shortest_timeout(make)) is False
    assert rival.acquire(blocking_timeout=timedelta(seconds=shortest_timeout(make))) is False
    lock.release()

    assert (lock.locked(), lock.owned(), lock.held) == (False, False, None)
    with pytest.raises(NotHeld):
        lock.release()


@pytest.mark.parametrize("make", KINDS.values(), ids=KINDS)
def test_a_task_holds_a_lock_from_acquire_to_release(
    locks: Locks, name: str, make: MakeLock
) -> None:
    async def main() -> None:
        lock = make(locks, name)
        assert await asyncio.wait_for(lock.acquire_async(), LIMIT) is True
        assert (await lock.locked_async(), await lock.owned_async()) == (True, True)
        assert await make(locks, name).acquire_async(timeout=shortest_timeout(make)) is False
        await lock.release_async()
        assert (await lock.locked_async(), await lock.owned_async()) == (False, False)

    asyncio.run(main())


def test_a_semaphore_is_locked_once_too_few_permits_are_free(locks: Locks, name: str) -> None:
    with locks.semaphore(name, 3, permits=2):
        assert not locks.semaphore(name, 3).locked()
        assert locks.semaphore(name, 3, permits=2).locked()


def test_another_thread_releases_only_through_the_handle(locks: Locks, name: str) -> None:
    lock = locks.lock(name)
    lock.acquire()

    with ThreadPoolExecutor(1) as pool:
        assert isinstance(pool.submit(lock.release).exception(), NotHeld)
        assert lock.owned()
        pool.submit(lock.held.release).result()

    assert (lock.locked(), lock.held) == (False, None)


def test_a_lock_of_a_finished_thread_stays_held_and_can_be_released(
    locks: Locks, name: str
) -> None:
    lock = locks.lock(name, reentrant=True)
    thread = threading.Thread(target=lock.acquire)
    thread.start()
    thread.join()

    with ThreadPoolExecutor(1) as pool:  # its thread probably has the same id
        assert pool.submit(lock.acquire, False).result() is False
    lock.release()

    assert not lock.locked()


def test_the_permits_of_several_finished_tasks_can_be_released(locks: Locks, name: str) -> None:
    lock = locks.semaphore(name, 3)

    async def take() -> None:
        await lock.acquire_async()

    async def main() -> None:
        await asyncio.gather(take(), take())
        for left in (1, 0):
            await lock.release_async()
            assert len(locks.inspect(name).holders) == left

    asyncio.run(main())


@pytest.mark.parametrize("has_first_ended", [True, False])
def test_a_late_release_never_frees_the_hold_of_a_finished_thread(
    locks: Locks, name: str, has_first_ended: bool
) -> None:
    lock = locks.lock(name)
    first, second = ThreadPoolExecutor(1), ThreadPoolExecutor(1)
    with first, second:
        first.submit(lock.acquire).result()
        first.submit(lambda: lock.held._hold.connection.close()).result()
        if has_first_ended:
            first.shutdown()
        second.submit(lock.acquire).result()
        second.shutdown()

        with pytest.raises(Lost if has_first_ended else NotHeld):
            lock.release()
        assert lock.locked()

        if not has_first_ended:
            assert isinstance(first.submit(lock.release).exception(), Lost)
    lock.release()
    assert not lock.locked()


def test_a_lock_serves_a_condition_variable(locks: Locks, name: str) -> None:
    lock: Any = locks.lock(name)

    with (condition := threading.Condition(lock)):
        assert not condition.wait(0.01)
        assert lock.owned()

    assert not lock.locked()


def test_a_reentrant_lock_needs_as_many_releases(locks: Locks, name: str) -> None:
    lock = locks.lock(name, reentrant=True)

    with lock:
        assert lock.acquire()
    assert lock.owned()
    lock.release()

    assert not lock.locked()


def test_a_hold_from_acquire_outlives_its_event_loop(locks: Locks, name: str) -> None:
    lock = locks.lock(name)

    assert asyncio.run(lock.acquire_async())
    assert asyncio.run(lock.locked_async())
    asyncio.run(lock.held.check())
    asyncio.run(lock.release_async())

    assert not lock.locked()


def test_hundreds_of_holds_need_few_descriptors(start: Start, name: str) -> None:
    child = start(f"""
        import resource
        resource.setrlimit(resource.RLIMIT_NOFILE, (64, 64))
        held = [locks.lock(f"{name}:{{number}}") for number in range(200)]
        say(all(lock.acquire() for lock in held), all(lock.owned() for lock in held))
        for lock in held: lock.release()
        say(any(lock.locked() for lock in held))
    """)
    child.says("True True")
    child.says("False")


def test_a_decorated_call_is_skipped_while_the_lock_is_busy(locks: Locks, name: str) -> None:
    @locks.lock(name).try_acquire()
    def work() -> str:
        return "done"

    @locks.lock(name).try_acquire()
    async def task() -> str:
        return "done"

    with locks.lock(name):
        assert (work(), asyncio.run(task())) == (None, None)
    assert (work(), asyncio.run(task())) == ("done", "done")


def test_a_skipping_decorator_passes_on_the_busy_of_another_lock(locks: Locks, name: str) -> None:
    @locks.lock(name).try_acquire()
    def work() -> None:
        with locks.lock(name, timeout=0):
            pass

    with pytest.raises(Busy):
        work()


def test_every_duration_may_be_a_timedelta(locks: Locks, name: str) -> None:
    names = ("timeout", "ttl", "max_hold", "lock_delay", "silence")
    terms: Any = dict.fromkeys(names, timedelta(minutes=2))

    with locks.lock(name, min_hold=timedelta(0), **terms) as held:
        held.check(min_left=timedelta(seconds=40))
        with pytest.raises(Lost) as caught:
            held.check(min_left=timedelta(minutes=3))
        held.check()

    assert caught.value.reason == "min_left"


@pytest.mark.parametrize("make", KINDS.values(), ids=KINDS)
def test_on_lost_fires_once_without_a_check(locks: Locks, name: str, make: MakeLock) -> None:
    calls: queue.SimpleQueue[str] = queue.SimpleQueue()
    lock = make(locks, name, reentrant=True, on_lost=lambda error: calls.put(error.reason))

    with pytest.raises(Lost) as caught, lock as held, lock:
        held.on_lost(lambda: calls.put("no argument"))
        locks.revoke(name)
        assert {calls.get(timeout=LIMIT), calls.get(timeout=LIMIT)} == {"revoked", "no argument"}
        assert held.left == 0
    held.on_lost(lambda: calls.put("late"))

    assert calls.get(timeout=LIMIT) == "late"
    assert calls.empty()
    assert pickle.loads(pickle.dumps(caught.value)).reason == "revoked"


def test_a_callback_that_blocks_or_raises_delays_no_other(locks: Locks, name: str) -> None:
    lost, done = threading.Event(), threading.Event()

    with pytest.raises(Lost), locks.lock(name, on_lost=lambda: done.wait(LIMIT * 2)) as held:
        held.on_lost(lambda: 1 / 0)
        held.on_lost(lost.set)
        locks.revoke(name)
        assert lost.wait(LIMIT)
    done.set()


def test_a_release_fires_no_callback(locks: Locks, name: str) -> None:
    lost = threading.Event()

    with locks.lock(name, on_lost=lost.set) as held:
        pass
    held.on_lost(lost.set)
    locks.close()

    assert not lost.wait(0.1)


def test_an_async_callback_runs_in_the_loop_of_the_hold(locks: Locks, name: str) -> None:
    async def main() -> None:
        reasons: asyncio.Queue[Lost] = asyncio.Queue()
        lock = locks.lock(name, on_lost=reasons.put)
        await lock.acquire_async()
        await asyncio.to_thread(locks.revoke, name)
        assert (await asyncio.wait_for(reasons.get(), LIMIT)).reason == "revoked"
        with pytest.raises(Lost):
            await lock.release_async()

    asyncio.run(main())


def test_a_loss_has_its_reason(locks: Locks, name: str) -> None:
    errors: queue.SimpleQueue[Lost] = queue.SimpleQueue()
    # `silence` takes a TTL, and the conformance suite has it.
    cases: dict[str, Any] = {"revoked": {}, "max_hold": {"max_hold": 0.5}}

    for reason, terms in cases.items():
        assert locks.lock(f"{name}:{reason}", on_lost=errors.put, **terms).acquire()
    locks.revoke(f"{name}:revoked")

    lost = [errors.get(timeout=LIMIT) for _ in cases]
    assert {error.name: error.reason for error in lost} == {f"{name}:{r}": r for r in cases}


def test_busy_names_the_holder(locks: Locks, url: str, name: str) -> None:
    async def wait() -> None:
        async with locks.lock_all([f"{name}:free", name], timeout=0):
            pass

    with leasehold_lock.connect(url) as others, others.lock(name, label="import 7") as held:
        eventually(lambda: all(h.label and h.pid for h in locks.inspect(name).holders))
        for attempt in (locks.lock(name, timeout=0).__enter__, lambda: asyncio.run(wait())):
            with pytest.raises(Busy, match=r"pid \d+ .*\(import 7\)") as caught:
                attempt()
            holder = pickle.loads(pickle.dumps(caught.value)).holder
            assert (holder.label, holder.claim) == ("import 7", held.claim)


def test_busy_names_the_lock_of_a_set_that_caused_the_wait(
    locks: Locks, start: Start, name: str
) -> None:
    free, taken = f"{name}:1", f"{name}:9"
    start(f"locks.lock({taken!r}, label='hung').acquire(); say('held'); time.sleep(600)").says(
        "held"
    )
    eventually(lambda: all(holder.label for holder in locks.inspect(taken).holders))

    def queue_behind_the_set() -> None:
        eventually(lambda: locks.inspect(free).holders)
        locks.lock(free, label="bystander").acquire()

    with ThreadPoolExecutor(1) as pool:
        bystander = pool.submit(queue_behind_the_set)
        with pytest.raises(Busy, match="hung") as caught, locks.lock_all([free, taken], timeout=4):
            pass
        bystander.result()

    assert caught.value.name == taken
    assert [holder.label for holder in caught.value.holders] == ["hung"]


@pytest.mark.parametrize("timeout", [BUSY_TIMEOUT, None])
def test_a_crowd_of_waiters_shares_its_questions_to_the_store(
    locks: Locks, url: str, name: str, timeout: float | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    inspect, counts = _flows.inspect, []
    in_flight: list[None] = []

    def counted(*arguments: Any) -> Any:
        in_flight.append(None)
        counts.append(len(in_flight))
        try:
            return (yield from inspect(*arguments))
        finally:
            in_flight.pop()

    async def wait() -> None:
        with suppress(Busy):
            async with locks.read_lock(name, timeout=timeout):
                pass

    async def main() -> None:
        with leasehold_lock.connect(url) as others, others.write_lock(name):
            crowd = asyncio.gather(*(wait() for _ in range(100)))
            await asyncio.to_thread(eventually, lambda: counts)
        await crowd

    monkeypatch.setattr(_flows, "inspect", counted)
    monkeypatch.setattr(_flows, "FIRST_CONTACT_TIMEOUT", 0.2)
    began = _protocol.now()
    monkeypatch.setattr(_flows, "now", lambda: began)  # no lookup is overdue on a slow machine
    asyncio.run(main())

    assert max(counts) == 1


def test_waits_grants_and_losses_are_logged(
    locks: Locks, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG, "leasehold_lock")
    lock = locks.lock(name)

    with ThreadPoolExecutor(1) as pool:
        with lock:
            caplog.clear()
            waits = pool.submit(lock.acquire)
            eventually(lambda: "waiting for" in caplog.text)
        assert waits.result()
        locks.revoke(name)
        eventually(lambda: not pool.submit(lock.owned).result())

    levels = {record.getMessage().split()[0]: record.levelname for record in caplog.records}
    assert levels == {"waiting": "INFO", "released": "DEBUG", "acquired": "INFO", "lost": "WARNING"}


def test_several_read_locks_are_shared_and_exclude_a_writer(locks: Locks, name: str) -> None:
    names = [f"{name}:a", f"{name}:b"]

    with locks.lock_all(names, shared=True), locks.lock_all(names, shared=True, timeout=LIMIT):
        assert not locks.write_lock(names[1]).acquire(blocking=False)
    with locks.lock_all(names, shared=False):
        assert not locks.read_lock(names[1]).acquire(blocking=False)


def test_min_hold_can_be_changed(locks: Locks, name: str) -> None:
    with locks.lock(name, min_hold=600) as held:
        held.set_min_hold(0)
    with locks.lock(name, timeout=LIMIT) as held:
        held.set_min_hold(timedelta(minutes=10))

    assert not locks.lock(name).acquire(blocking=False)


def test_the_default_file_of_a_shared_agent_gets_one_warning(start: Start, agent: str) -> None:
    code = """
        import logging
        logging.basicConfig(stream=sys.stdout, format="%(levelname)s")
        for _ in range(2):
            with leasehold_lock.connect(os.getenv("UNSET")).lock("a"): pass
        say("done")
    """
    child = start("del os.environ['LEASEHOLD_URL']\nif True:" + code, LEASEHOLD_AGENT=agent)
    child.says("WARNING")
    child.says("done")
    start(code).says("done")
