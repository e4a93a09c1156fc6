"""Semaphores, read-write locks, several locks at once, and elections."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest

import leasehold_lock
from conftest import BUSY_TIMEOUT, LIMIT, Start, eventually
from failovers import Proxy
from leasehold_lock import Busy, InvalidRequest, Lock, Locks, Lost


def is_free(lock: Lock) -> bool:
    with lock.try_acquire() as held:
        return held is not None


def test_a_semaphore_has_as_many_holders_as_permits(locks: Locks, name: str) -> None:
    with locks.semaphore(name, 3), locks.semaphore(name, 3, permits=2):
        assert not is_free(locks.semaphore(name, 3))
    assert is_free(locks.semaphore(name, 3, permits=3))


def test_a_permit_has_its_ttl_left_after_a_brief_wait(locks: Locks, url: str, name: str) -> None:
    def wait_and_check(far: Locks) -> None:
        with far.semaphore(name, 2, ttl=300, timeout=LIMIT) as held:
            held.check(min_left=200)

    with (
        Proxy(int(url.rpartition(":")[2])) as proxy,
        leasehold_lock.connect(f"redis://127.0.0.1:{proxy.port}") as far,
        ThreadPoolExecutor() as pool,
    ):
        wait_and_check(far)
        proxy.delay = 0.05
        with locks.semaphore(name, 2, permits=2):
            waiter = pool.submit(wait_and_check, far)
            eventually(lambda: locks.inspect(name).waiters)

        waiter.result()


def test_readers_share_a_lock_and_a_writer_has_it_alone(locks: Locks, name: str) -> None:
    with locks.read_lock(name), locks.read_lock(name):
        assert not is_free(locks.write_lock(name))
    with locks.write_lock(name):
        assert not is_free(locks.read_lock(name))


def test_a_writer_goes_on_as_a_reader(locks: Locks, name: str) -> None:
    with locks.write_lock(name) as held:
        held.downgrade()
        assert is_free(locks.read_lock(name))
        assert not is_free(locks.write_lock(name))
        held.check()
    assert is_free(locks.write_lock(name))
    with pytest.raises(Lost):
        held.downgrade()


def test_a_writer_in_a_task_goes_on_as_a_reader(locks: Locks, name: str) -> None:
    async def main() -> None:
        async with locks.write_lock(name) as held:
            await held.downgrade()
            assert await asyncio.to_thread(is_free, locks.read_lock(name))
            assert not await asyncio.to_thread(is_free, locks.write_lock(name))
            await held.check()
        async with locks.write_lock(name, timeout=LIMIT) as held:
            # The block ends before the answer. That is no loss.
            downgrade = asyncio.create_task(held.downgrade())
            await asyncio.sleep(0)
        await asyncio.gather(downgrade, return_exceptions=True)
        async with locks.write_lock(name, timeout=LIMIT):
            pass

    asyncio.run(main())


def test_an_inner_section_cannot_write_after_a_downgrade(locks: Locks, name: str) -> None:
    with locks.write_lock(name, reentrant=True) as held:
        held.downgrade()
        with locks.read_lock(name, reentrant=True) as inner:
            assert inner == held
        with pytest.raises(InvalidRequest, match="another kind"):
            locks.write_lock(name, reentrant=True).__enter__()


def test_a_lock_with_one_permit_cannot_be_shared(locks: Locks, name: str) -> None:
    with locks.lock(name) as held:
        with pytest.raises(InvalidRequest, match="read-write lock"):
            held.downgrade()
        held.check()


def test_a_lock_shows_its_holders_and_permits(locks: Locks, name: str) -> None:
    with locks.semaphore(name, 5, permits=2) as held:
        lock = locks.inspect(name)
        (holder,) = lock.holders
        assert (lock.permits, holder.permits, holder.token) == (5, 2, held.token)
        assert holder.since is not None
        assert 0 <= holder.since < 30
        assert holder.lease_left is not None
        assert 0 < holder.lease_left <= 30
    assert locks.inspect(name).permits is None


def test_a_semaphore_in_use_gets_more_permits(locks: Locks, name: str) -> None:
    assert locks.resize(name, 3) is None
    with locks.semaphore(name, 2), locks.semaphore(name, 2):
        assert not is_free(locks.semaphore(name, 2))
        assert locks.resize(name, 3) == 2
        assert is_free(locks.semaphore(name, 3))
    with pytest.raises(InvalidRequest, match="two permits"):
        locks.resize(name, 1)


def test_a_process_that_asks_for_another_number_of_permits_logs_it_once(
    locks: Locks, url: str, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    def enter(others: Locks) -> None:
        with others.semaphore(name, 5):
            pass

    def enter_as_task(others: Locks) -> None:
        async def main() -> None:
            async with others.semaphore(name, 5):
                pass

        asyncio.run(main())

    with locks.semaphore(name, 2):
        for work in (enter, enter_as_task):
            others = leasehold_lock.connect(url, label=work.__name__)  # another client of the agent
            work(others)
            work(others)
            others.close()
            (record,) = caplog.records
            assert f"{name!r} is in use with 2 permits, not 5" in record.getMessage()
            caplog.clear()
        with locks.semaphore(name, 2):
            assert not caplog.records


def test_several_locks_are_taken_together_or_not_at_all(locks: Locks, name: str) -> None:
    names = [f"{name}:{letter}" for letter in "cab"]
    with locks.lock_all(names) as held:
        assert set(held.tokens) == set(names)
        assert held.token == held.tokens[names[0]]
        assert not any(is_free(locks.lock(each)) for each in names)
    with locks.lock(names[0]):
        with pytest.raises(Busy), locks.lock_all(names, timeout=BUSY_TIMEOUT):
            pass
        assert is_free(locks.lock(names[1]))


def test_one_text_is_one_name(locks: Locks, name: str) -> None:
    with locks.lock_all(name) as held:
        assert set(held.tokens) == {name}


def test_everybody_learns_who_leads(start: Start, url: str, name: str) -> None:
    locks = leasehold_lock.connect(url)
    election = locks.election(name)
    assert election.leader() is None

    changes = election.watch()
    assert next(changes) is None
    leader = start(f"""
        locks = leasehold_lock.connect(label="10.0.0.7:8080")
        with locks.election({name!r}).lead() as term:
            say(term.token)
            time.sleep(60)
    """)
    leader.line()
    while (seen := next(changes)) is None or seen.label is None:
        pass
    assert (seen.label, seen.pid) == ("10.0.0.7:8080", leader.pid)
    leader.kill()
    assert next(changes) is None
    changes.close()


def test_a_task_can_watch_an_election(locks: Locks, name: str) -> None:
    async def main() -> None:
        changes = locks.election(name).watch_async()
        assert await anext(changes) is None
        async with locks.election(name, timeout=LIMIT).lead():
            assert await asyncio.wait_for(anext(changes), LIMIT) is not None
        await changes.aclose()

    asyncio.run(main())


def test_permits_are_free_again_after_their_process_was_killed(
    locks: Locks, start: Start, name: str
) -> None:
    child = start(f"""
        inside = threading.Semaphore(0)
        def work():
            with locks.semaphore({name!r}, 4, ttl=600): inside.release(); time.sleep(60)
        for _ in range(4): threading.Thread(target=work, daemon=True).start()
        for _ in range(4): inside.acquire()
        say("in")
        time.sleep(60)
    """)
    child.says("in")
    child.kill()
    with locks.semaphore(name, 4, permits=4, timeout=LIMIT) as held:
        held.check()
