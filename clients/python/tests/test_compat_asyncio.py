"""The lock that takes the place of the one in `redis.asyncio`."""

import asyncio
import itertools
from contextlib import suppress
from typing import Any

import fakeredis
import pytest
import redis
import redis.asyncio

from conftest import LIMIT
from leasehold_lock.compat.redis import Lock as BlockingLock
from leasehold_lock.compat.redis import url_of
from leasehold_lock.compat.redis_asyncio import Lock


class Wrapper:
    """Forwards to a client, as Flask's proxies do."""

    def __init__(self, client: object) -> None:
        self._client = client

    def __getattr__(self, name: str) -> Any:
        return getattr(self._client, name)


def test_a_cancellation_at_any_step_frees_the_lock(url: str, name: str) -> None:
    async def work(lock: Lock) -> None:
        async with lock:
            await lock.extend(600)

    async def main() -> None:
        async with redis.asyncio.Redis.from_url(url) as client:
            for attempt in itertools.count():
                task = asyncio.create_task(work(Lock(client, name, timeout=600)))
                for _ in range(attempt + int(1.2**attempt)):
                    await asyncio.sleep(0)
                was_running = task.cancel()
                with suppress(asyncio.CancelledError):
                    await task

                async with Lock(client, name, blocking_timeout=LIMIT) as successor:
                    assert await successor.owned()
                if not was_running:
                    return

    asyncio.run(main())


def test_a_cancelled_waiter_leaves_the_holder_alone(url: str, name: str) -> None:
    async def main() -> None:
        async with redis.asyncio.Redis.from_url(url) as client:
            async with Lock(client, name) as lock:
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(lock.acquire(), 0.1)
                assert await lock.owned()

            assert await lock.acquire(blocking_timeout=LIMIT)
            await lock.release()

    asyncio.run(main())


def test_a_client_of_the_other_kind_is_rejected(url: str, name: str) -> None:
    for kind in (redis.asyncio.Redis, redis.asyncio.RedisCluster):
        with pytest.raises(TypeError, match=r"compat\.redis_asyncio\.Lock"):
            BlockingLock(kind.from_url(url), name)
    with pytest.raises(TypeError, match=r"compat\.redis\.Lock"):
        Lock(redis.Redis.from_url(url), name)


def test_wrapped_and_derived_clients_are_accepted(url: str, name: str) -> None:
    class AsyncFriendly(redis.Redis):
        async def __aenter__(self) -> AsyncFriendly:
            return self

    async def main() -> None:
        with AsyncFriendly.from_url(url) as blocking:
            for each in (blocking, Wrapper(blocking)):
                with BlockingLock(each, name) as held:
                    assert held.owned()
        async with redis.asyncio.Redis.from_url(url) as client, Lock(Wrapper(client), name) as lock:
            assert lock.fence

    asyncio.run(main())


def test_a_client_of_fakeredis_gets_the_lock_of_redis_py(url: str, name: str) -> None:
    async def main() -> None:
        async with fakeredis.FakeAsyncRedis.from_url(url) as client:
            lock = Lock(client, name)
            assert await lock.acquire()
            assert (await lock.owned(), lock.fence) == (True, None)

    asyncio.run(main())


def test_an_async_client_names_the_store() -> None:
    clients: Any = redis.asyncio
    manager = clients.Sentinel([("h", 1)])
    urls = {
        "rediss://h:6379/0?prefix=": clients.Redis(host="h", ssl=True),
        "redis+unix:///r.sock?db=0&prefix=": clients.Redis(unix_socket_path="/r.sock"),
        "rediss+cluster://h:1/?prefix=&replicas=0": clients.RedisCluster("h", 1, ssl=True),
        "redis+sentinel://h:1/main/0?prefix=&replicas=0": manager.master_for("main"),
    }

    assert list(map(url_of, urls.values())) == list(urls)
