"""Compatibility tests for semaphores, read-write locks, sets of locks and elections.

A change that breaks them breaks users' programs.
"""

import asyncio
from contextlib import aclosing, closing
from pathlib import Path

import pytest

from compatibility import HOUR, is_free
from conftest import LIMIT, eventually
from leasehold_lock import (
    Election,
    Locks,
    Lost,
    connect,
)


def test_a_semaphore(locks: Locks, name: str, caplog: pytest.LogCaptureFixture) -> None:
    assert locks.resize(name, 5) is None
    with locks.semaphore(name=name, capacity=2, permits=2, ttl=HOUR) as held:
        assert not is_free(locks.semaphore(name, 2))
        held.downgrade()
        assert is_free(locks.semaphore(name, 2))
        assert locks.resize(name=name, capacity=3) == 2
        eventually(lambda: is_free(locks.semaphore(name, 9)) and name in caplog.text)
        seen = locks.inspect(name)
        assert (seen.permits, seen.holders[0].permits) == (3, 1)
    assert {each.name for each in caplog.records if name in each.message} == {"leasehold_lock"}


def test_readers_and_a_writer(locks: Locks, name: str) -> None:
    with locks.write_lock(name=name, ttl=HOUR) as held:
        assert not is_free(locks.read_lock(name=name, ttl=HOUR))
        held.downgrade()
        assert is_free(locks.read_lock(name))
        assert not is_free(locks.write_lock(name))


def test_several_locks(locks: Locks, name: str) -> None:
    first, second = f"{name}:b", f"{name}:a"
    with locks.lock_all(names=iter([first, second, first]), ttl=HOUR) as held:
        assert held.tokens.keys() == {first, second}
        assert held.token == held.tokens[first]
        assert not is_free(locks.lock(second))


def test_sets_of_read_and_write_locks(locks: Locks, name: str) -> None:
    names = [f"{name}:a", f"{name}:b"]

    with locks.lock_all(names, shared=True), locks.lock_all(names, shared=True, timeout=LIMIT):
        assert not locks.lock_all(names, shared=False).acquire(blocking=False)
    with locks.lock_all(names, shared=False) as held:
        assert held.tokens.keys() == set(names)


def test_an_election(tmp_path: Path, name: str) -> None:
    with connect(f"sqlite:{tmp_path}/locks.db", label="here") as locks:
        election = locks.election(name=name, ttl=HOUR)
        assert isinstance(election, Election)
        assert (election.name, election.leader()) == (name, None)
        with closing(election.watch()) as leaders:
            assert next(leaders) is None
            with election.lead() as term:
                for leader in (next(leaders), election.leader()):
                    assert leader
                    assert (leader.claim, leader.label) == (term.claim, "here")
            assert None in leaders


def test_a_task_that_loses_the_lead_is_cancelled(locks: Locks, name: str) -> None:
    async def main() -> None:
        election = locks.election(name)
        async with aclosing(election.watch_async()) as leaders:
            assert await anext(leaders) is None
            with pytest.raises(Lost):
                async with election.lead() as term:
                    leader = await anext(leaders)
                    assert leader
                    assert leader.claim == term.claim
                    locks.revoke(name)
                    await asyncio.sleep(LIMIT)
                    pytest.fail("the task goes on")

    asyncio.run(main())
