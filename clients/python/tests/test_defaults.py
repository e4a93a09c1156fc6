"""The defaults that `connect()` takes for the options of its locks."""

import asyncio
import pickle
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from conftest import KINDS, LIMIT
from leasehold_lock import Busy, InvalidRequest, Locks, connect

URL = "memory:"

ORDINARY_KINDS = [kind for kind in KINDS if kind != "election"]


@pytest.mark.parametrize("kind", ORDINARY_KINDS)
def test_a_lock_takes_the_defaults_of_its_client(name: str, kind: str) -> None:
    with connect(URL, timeout=0, max_hold=100, ttl=600) as locks:
        lock = KINDS[kind](locks, name)

        with lock as held:
            assert 30 < held.left <= 101
            with pytest.raises(Busy), lock:
                pass


def test_a_lock_overrides_a_default_or_turns_it_off(name: str) -> None:
    with connect(URL, timeout=0, max_hold=100, ttl=600) as locks, ThreadPoolExecutor(1) as pool:
        lock = locks.lock(name, max_hold=None, timeout=None)

        with lock as held:
            assert held.left > 101
            waiter = pool.submit(lock.acquire)
            time.sleep(0.3)

        assert waiter.result(LIMIT)
        pool.submit(lock.release).result()


def test_acquire_raises_for_a_timeout_that_it_cannot_see(name: str) -> None:
    async def acquire() -> None:
        await lock.acquire_async()

    with connect(URL, timeout=0) as locks, locks.lock(name):
        lock = locks.lock(name)

        with pytest.raises(Busy):
            lock.acquire()
        with pytest.raises(Busy):
            asyncio.run(acquire())

        assert not lock.acquire(timeout=0)
        assert not lock.acquire(blocking=False)
        assert not locks.lock(name, timeout=0).acquire()
        with lock.try_acquire() as held:
            assert held is None


def test_an_election_is_not_limited_by_the_defaults(name: str) -> None:
    with connect(URL, timeout=0, max_hold=100, ttl=600) as locks, ThreadPoolExecutor(1) as pool:
        lock = locks.election(name).lead()

        with lock as held:
            assert held.left > 101
            candidate = pool.submit(lock.acquire)
            time.sleep(0.3)

        assert candidate.result(LIMIT)
        pool.submit(lock.release).result()


def test_a_resumed_lock_takes_no_defaults(name: str) -> None:
    with connect(URL, timeout=3600, max_hold=100) as locks:
        with locks.lock(name, ttl=600, max_hold=None) as held:
            ticket = held.detach(600)

        with locks.resume(ticket) as resumed:
            assert resumed.left > 101
            with pytest.raises(Busy), locks.resume(ticket):
                pass


def test_a_pool_is_not_reentrant_by_default(name: str) -> None:
    with connect(URL, reentrant=True, timeout=LIMIT) as locks:
        with locks.lock(name) as outer, locks.lock(name) as inner:
            assert outer == inner
        with locks.pool(name, range(2)) as first, locks.pool(name, range(2)) as second:
            assert first.member != second.member


def test_defaults_survive_pickling(name: str) -> None:
    with connect(URL, timeout=0) as locks, locks.lock(name):
        copy: Locks = pickle.loads(pickle.dumps(locks))

        for lock in (copy.lock(name), pickle.loads(pickle.dumps(locks.lock(name)))):
            with pytest.raises(Busy):
                lock.acquire()


@pytest.mark.parametrize(
    ("defaults", "error"), [({"colour": 1}, TypeError), ({"timeout": "5s"}, InvalidRequest)]
)
def test_connect_rejects_a_wrong_default(defaults: Any, error: type[Exception]) -> None:
    with pytest.raises(error, match=next(iter(defaults))):
        connect("memory:", **defaults)
