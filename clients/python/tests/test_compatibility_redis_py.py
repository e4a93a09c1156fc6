"""Compatibility tests for the lock that replaces that of redis-py.

A change that breaks them breaks users' programs.
"""

import asyncio
import threading
from pathlib import Path
from typing import Any
from unittest.mock import MagicMock

import pytest
import redis
import redis.asyncio
from kombu.transport.redis import PrefixedStrictRedis
from redis.exceptions import LockNotOwnedError

from compatibility import HOUR
from conftest import LIMIT, Start
from leasehold_lock.compat.redis import Lock as RedisLock
from leasehold_lock.compat.redis import Redis, url_of
from leasehold_lock.compat.redis_asyncio import Lock as AsyncLock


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


def test_a_redis_client_that_returns_our_lock(url: str, name: str) -> None:
    with Redis.from_url(url) as client, client.lock(name, timeout=3600) as lock:
        assert isinstance(lock, RedisLock)
        assert lock.fence


def test_the_lock_for_redis_asyncio(url: str, name: str) -> None:
    async def main() -> None:
        async with redis.asyncio.Redis.from_url(url) as client:
            async with client.lock(name, timeout=HOUR, lock_class=AsyncLock) as lock:
                assert isinstance(lock, AsyncLock)
                assert lock.fence
                assert await lock.owned()
                assert await lock.extend(60)
                assert await lock.reacquire()
                assert not await AsyncLock(redis=client, name=name).acquire(blocking=False)
            assert not await lock.locked()

    asyncio.run(main())


@pytest.mark.filterwarnings("ignore:.*uses redis-py's own lock:RuntimeWarning")
def test_other_clients_get_the_lock_of_redis_py(url: str, name: str) -> None:
    kind: Any = PrefixedStrictRedis
    with redis.Redis.from_url(url) as plain, plain.client() as selecting:
        prefixing = kind(connection_pool=plain.connection_pool, global_keyprefix="celery:")
        selecting.select(1)

        for client in (prefixing, selecting):
            lock = RedisLock(client, name, timeout=HOUR)
            with lock:
                assert lock.fence is None
                assert not client.lock(name).acquire(blocking=False)

        pipeline = plain.pipeline()
        for client in (pipeline, MagicMock()):
            lock = RedisLock(client, name)
            with lock:
                assert lock.fence is None
        assert pipeline.execute() == [True, 1]


def test_a_tls_file_may_be_a_path() -> None:
    path: Any = Path("ca.pem")

    with redis.Redis("127.0.0.1", ssl=True, ssl_ca_certs=path) as client:
        assert "&ca=ca.pem" in url_of(client)


def test_install_makes_our_lock_the_default(start: Start, url: str) -> None:
    child = start(f"""
        import redis
        from leasehold_lock.compat.redis import Lock, install
        install()
        say(isinstance(redis.Redis.from_url({url!r}).lock("a"), Lock))
    """)

    child.says("True")
