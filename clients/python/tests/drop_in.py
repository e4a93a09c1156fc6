"""A Redis with outages, and one way to call the blocking and the async locks for redis-py."""

import asyncio
import inspect
import threading
import warnings
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import redis
import redis.asyncio
import redis.asyncio.retry
from redis.backoff import NoBackoff
from redis.retry import Retry

from conformance.ports import free_port
from conftest import LIMIT, redis_server
from leasehold_lock.compat import _operations
from leasehold_lock.compat.redis import Lock
from leasehold_lock.compat.redis_asyncio import Lock as AsyncLock

STYLES = ("blocking", "async")


class Server:
    """A Redis that keeps its data across a restart."""

    def __init__(self, folder: Path) -> None:
        self.port = free_port()
        self.admin: Any = redis.Redis("127.0.0.1", self.port)
        self._folder = folder
        self._process = ExitStack()

    def __enter__(self) -> Server:
        self._start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop()

    def _start(self) -> None:
        options = ("--appendonly", "yes", "--appendfsync", "no")
        self._process.enter_context(redis_server(self._folder, *options, port=self.port))

    def _stop(self) -> None:
        self.admin.connection_pool.disconnect()
        self._process.close()

    @contextmanager
    def down(self) -> Iterator[None]:
        self._stop()
        yield
        self._start()

    @contextmanager
    def full(self) -> Iterator[None]:
        self.admin.config_set("maxmemory", 1)
        yield
        self.admin.config_set("maxmemory", 0)

    def count_waiters(self) -> int:
        return sum(map(self.admin.llen, self.admin.scan_iter(_type="list", count=1000)))


class Application:
    """A client in one of the `STYLES`. Its `call` blocks in both, and any thread may use it."""

    def __init__(self, style: str, port: int, **options: Any) -> None:
        self._is_async = style == "async"
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever)
        self.lock_class: Any = AsyncLock if self._is_async else Lock

        # One retry replaces a connection that a restart has broken.
        client_class: Any = redis.asyncio.Redis if self._is_async else redis.Redis
        retry_class = redis.asyncio.retry.Retry if self._is_async else Retry
        self.client = client_class(
            host="127.0.0.1",
            port=port,
            retry=retry_class(NoBackoff(), 1),
            retry_on_error=[redis.ConnectionError],
            **options,
        )

    def __enter__(self) -> Application:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        try:
            if self._is_async:
                # redis-py 4 has no `aclose`.
                self.call(getattr(self.client, "aclose", self.client.close))
            self.call(self.client.connection_pool.disconnect)
        finally:
            self._loop.call_soon_threadsafe(self._loop.stop)
            self._thread.join()
            self._loop.close()

    def lock(self, name: object, **options: Any) -> Any:
        return self.call(self.client.lock, name, **{"lock_class": self.lock_class, **options})

    def call(self, function: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        if not self._is_async:
            return function(*arguments, **options)

        async def call() -> Any:
            result = function(*arguments, **options)
            return await result if inspect.isawaitable(result) else result

        return asyncio.run_coroutine_threadsafe(call(), self._loop).result(2 * LIMIT)


@contextmanager
def warns_once(reason: str) -> Iterator[None]:
    _operations._warn_of_native_lock.cache_clear()

    with warnings.catch_warnings(record=True, action="always", category=RuntimeWarning) as seen:
        yield

    assert len(seen) == 1
    assert reason in str(seen[0].message)
