"""A change that breaks this program breaks programs of users.

It uses all that the package offered at commit bebb3f0, and passes with the package and the program
of that commit. It is never edited, except to add what a later release offers.
"""

from __future__ import annotations

import asyncio
import dataclasses
import os
import pickle
import socket
import sqlite3
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import aclosing, closing
from pathlib import Path
from typing import Any

import pytest
import redis
from redis.exceptions import LockNotOwnedError

from conftest import LIMIT
from leasehold_lock import (
    AsyncHeld,
    Busy,
    ClaimInfo,
    Election,
    Fence,
    Held,
    InvalidRequest,
    Lock,
    LockError,
    LockInfo,
    Locks,
    Lost,
    NoAgent,
    PermissionDenied,
    SqlFence,
    Unavailable,
    Unsupported,
    connect,
)
from leasehold_lock.compat.redis import Lock as RedisLock
from leasehold_lock.compat.redis import url_of

HOUR = 3600.0
"""No lease ends while a test runs."""


def eventually(condition: Callable[[], object]) -> None:
    give_up = time.monotonic() + LIMIT
    while not condition():
        assert time.monotonic() < give_up
        time.sleep(0.01)


def is_free(lock: Lock) -> bool:
    with lock.try_acquire() as held:
        return held is not None


def is_lost(held: Held) -> bool:
    try:
        held.check()
    except Lost:
        return True
    return False


def test_a_lock_with_all_its_options(locks: Locks, name: str) -> None:
    lock = locks.lock(
        name=name,
        timeout=None,
        ttl=HOUR,
        max_hold=2 * HOUR,
        min_hold=HOUR,
        lock_delay=1,
        silence=HOUR,
        replicas=0,
        fsync=False,
        reentrant=True,
    )
    assert isinstance(lock, Lock)
    assert (lock.name, repr(lock)) == (name, f"<Lock {name!r}>")

    with lock as held:
        assert isinstance(held, Held)
        assert (held.name, held.tokens, len(held.claim)) == (name, {}, 32)
        assert held.token > 0
        assert LIMIT < held.left <= HOUR
        assert name in repr(held)
        held.check(min_left=1)
        with lock as inner:
            assert inner.token == held.token
        held.check()
        with pytest.raises(Busy), locks.lock(name, timeout=0):
            pass
        with pytest.raises(TypeError):
            bool(lock.try_acquire())

    assert held.left == 0
    assert [holder.state for holder in locks.inspect(name).holders] == ["cooldown"]


def test_a_revoked_lock_raises_lost(locks: Locks, name: str) -> None:
    with pytest.raises(Lost), locks.lock(name) as held:
        assert locks.revoke(name=name) == 1
        eventually(lambda: is_lost(held))
    assert locks.revoke(f"{name}:free") == 0


def test_a_check_for_more_than_the_lease_raises_lost(locks: Locks, name: str) -> None:
    with locks.lock(name, ttl=HOUR) as held:
        with pytest.raises(Lost):
            held.check(2 * HOUR)
        assert held.left > 0


def test_decorators(locks: Locks, name: str) -> None:
    @locks.lock(name)
    def work(number: int) -> tuple[int, bool]:
        return number, is_free(locks.lock(name))

    @locks.lock(name)
    async def task(number: int) -> tuple[int, bool]:
        async with locks.lock(name).try_acquire() as held:
            return number, held is not None

    assert (work(number=1), asyncio.run(task(number=2))) == ((1, False), (2, False))
    assert (work.__name__, task.__name__) == ("work", "task")
    assert is_free(locks.lock(name))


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


def test_holders_and_waiters(tmp_path: Path, name: str) -> None:
    url = f"sqlite:{tmp_path}/locks.db"

    def wait() -> int:
        with locks.lock(name, timeout=LIMIT) as held:
            return held.token

    with connect(url, label="mine") as locks, ThreadPoolExecutor() as threads:
        with connect(url, label="first") as other, other.lock(name, ttl=HOUR) as held:
            waiter = threads.submit(wait)
            eventually(lambda: locks.inspect(name=name).waiters)
            (seen,) = (lock for lock in locks.list() if lock.name == name)
        assert waiter.result() > held.token

    (holder,) = seen.holders
    assert (holder.token, holder.claim, holder.state) == (held.token, held.claim, "live")
    assert (holder.pid, holder.host, holder.label) == (os.getpid(), socket.gethostname(), "first")
    assert holder.program
    assert holder.since is not None
    assert holder.lease_left is not None
    assert 0 <= holder.since < HOUR / 2 < holder.lease_left <= HOUR
    assert (seen.waiters[0].label, seen.permits) == ("mine", None)


def test_values() -> None:
    names = ["token", "host", "pid", "program", "label", "claim", "state"]
    values: list[Any] = [1, "h", 2, "p", "l", "c", "live"]
    message = dict(zip(names, values, strict=True))
    claim = ClaimInfo(*values)
    assert claim == ClaimInfo(**message, permits=None, since=None, lease_left=None)
    assert ClaimInfo.read(message | {"since_ms": 1500}) == dataclasses.replace(claim, since=1.5)
    lock = LockInfo.read({"name": "a", "holders": [message], "waiters": []})
    assert {lock} == {LockInfo("a", (claim,), ())}
    assert lock == LockInfo(name="a", holders=(claim,), waiters=(), permits=None)


def test_asyncio(locks: Locks, name: str) -> None:
    async def main() -> None:
        lock = locks.write_lock(name, ttl=HOUR, reentrant=True)
        async with lock as held, lock as inner:
            assert isinstance(held, AsyncHeld)
            assert (held.name, held.tokens, inner.token) == (name, {}, held.token)
            assert held.fence() == Fence(held.token, held.claim)
            assert held.left > LIMIT
            await held.check(min_left=1)
            with pytest.raises(Busy):
                async with locks.read_lock(name, timeout=0):
                    pass
            await held.downgrade()
            async with locks.read_lock(name).try_acquire() as reader:
                assert reader

    asyncio.run(main())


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


def test_fences(locks: Locks, url: str, name: str) -> None:
    with locks.lock(name) as held:
        old = held.fence()
    with locks.lock(name) as held:
        new = held.fence()
    assert Fence.parse(text=str(new)) == Fence(token=held.token, claim=held.claim)
    assert str(new) == f"{new.token}-{new.claim}"
    with pytest.raises(InvalidRequest):
        Fence.parse("17")

    write = new.sql(resource="order:1", paramstyle="qmark")
    assert write == SqlFence(write.create_table, write.sql, ("order:1", new.token, new.claim))
    with closing(sqlite3.connect(":memory:")) as database:
        database.execute(write.create_table)
        database.execute(write.sql, write.parameters)
        with pytest.raises(sqlite3.IntegrityError, match="a_newer_holder_has_written"):
            database.execute(write.sql, old.sql("order:1").parameters)
    for make in (new.sql, new.mysql):
        assert "(%s, %s, %s)" in make("a").sql
        assert make("a") == make("a", "format") == make(resource="a", paramstyle="pyformat")
        assert "($1, $2, $3)" in make("a", "numeric_dollar").sql
    assert "ON DUPLICATE KEY" in new.mysql("a").sql

    with redis.Redis.from_url(url) as client:
        client.eval(*new.redis(key=name, value="new"))
        with pytest.raises(redis.ResponseError, match="STALE"):
            client.eval(*old.redis(name, "old"))
        assert (client.get(name), client.exists(f"{name}:fence")) == (b"new", 1)


def test_connect(agent: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    with connect(url="sqlite:locks.db", fallback="none", label=None, agent=agent) as locks:
        assert isinstance(locks, Locks)
        monkeypatch.setenv("LEASEHOLD_URL", f"sqlite:{tmp_path}/locks.db")
        monkeypatch.setenv("LEASEHOLD_FALLBACK", "none")
        monkeypatch.setenv("LEASEHOLD_AGENT", agent)
        with locks.lock("a", ttl=HOUR):
            for other in (connect(), pickle.loads(pickle.dumps(locks))):
                assert not is_free(other.lock("a"))
                other.close()

    monkeypatch.setenv("LEASEHOLD_AGENT", str(tmp_path / "no.sock"))
    with pytest.raises(NoAgent), connect() as locks:
        locks.list()


def test_errors(url: str) -> None:
    for error, base in [
        (Busy, TimeoutError),
        (InvalidRequest, ValueError),
        (Lost, Exception),
        (NoAgent, Unavailable),
        (PermissionDenied, PermissionError),
        (Unavailable, ConnectionError),
        (Unsupported, NotImplementedError),
    ]:
        assert issubclass(error, LockError)
        assert issubclass(error, base)

    with connect("memory:") as locks:
        for lock in (locks.lock(""), locks.lock("a", ttl=0.001)):
            with pytest.raises(InvalidRequest):
                is_free(lock)
        for lock in (locks.lock("a", replicas=1), locks.lock("a", fsync=True)):
            with pytest.raises(Unsupported):
                is_free(lock)
    with pytest.raises(PermissionDenied), connect(url.replace("//", "//nobody:wrong@")) as locks:
        locks.list()


def test_a_store_that_is_down() -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        url = f"redis://127.0.0.1:{closed.getsockname()[1]}"
        with pytest.raises(Unavailable), connect(url) as locks:
            is_free(locks.lock("a"))
        with connect(url, fallback="local-unsafe") as locks, locks.lock("a", timeout=LIMIT) as held:
            assert held.token > 0


@pytest.mark.filterwarnings("ignore:.*ignores `token`:RuntimeWarning")
def test_the_lock_for_redis_py(url: str, name: str) -> None:
    with redis.Redis.from_url(url) as client:
        assert url_of(client) == f"{url}/0?prefix="
        lock = client.lock(name, timeout=HOUR, lock_class=RedisLock)
        assert isinstance(lock, redis.lock.Lock)
        assert isinstance(lock, RedisLock)
        assert (lock.fence, lock.owned(), lock.locked()) == (None, False, False)

        assert lock.acquire(sleep=0.1, blocking=True, blocking_timeout=LIMIT, token="mine")
        first = lock.fence
        assert (lock.owned(), lock.locked(), lock.local.token) == (True, True, client.get(name))
        assert not RedisLock(client, name).acquire(blocking=False)
        assert not client.lock(name).acquire(blocking=False)
        assert lock.extend(60)
        assert lock.extend(additional_time=HOUR, replace_ttl=True)
        assert lock.reacquire()
        lock.release()

        options: dict[str, Any] = {"sleep": 0.1, "blocking": True, "blocking_timeout": LIMIT}
        shared = RedisLock(redis=client, name=name, timeout=None, thread_local=False, **options)
        with shared:
            assert (shared.fence or 0) > (first or 0) > 0
        assert shared.acquire()
        releaser = threading.Thread(target=shared.release)
        releaser.start()
        releaser.join()
        assert not lock.locked()

        assert lock.acquire()
        client.delete(name)
        for step in (lambda: lock.extend(1), lock.reacquire, lock.release):
            with pytest.raises(LockNotOwnedError):
                step()
