"""A lock that takes the place of `redis.lock.Lock`, with the same arguments and methods.

Use it as `Lock(client, "name")`, or as `client.lock("name", lock_class=Lock)`. It excludes locks of
redis-py with the same name. `docs/clients/redis-py.md` lists the differences.
"""

from importlib import import_module
from typing import Any, Literal

import redis.lock

from ._clients import is_async, url_of
from ._eligibility import Ineligible
from ._operations import Operations, clearing_token, prepare_native
from ._transports import BlockingTransport, complete

__all__ = ["Lock", "Redis", "install", "url_of"]


class Lock(redis.lock.Lock):
    """A lock with a queue and a fencing token. Without a timeout, it ends with its process."""

    _was_ineligible = False

    def __init__(self, redis: Any, *arguments: Any, **options: Any) -> None:
        if is_async(redis):
            raise TypeError(
                "a client of redis.asyncio needs leasehold_lock.compat.redis_asyncio.Lock"
            )
        super().__init__(redis, *arguments, **options)

    def register_scripts(self) -> None:
        """Do nothing: only a lock without the agent needs the scripts of redis-py."""

    @property
    def fence(self) -> int | None:
        """The fencing token: larger than that of every earlier holder."""
        try:
            return self._operations().fence()
        except Ineligible:
            return None

    def acquire(
        self,
        sleep: float | None = None,
        blocking: bool | None = None,
        blocking_timeout: float | None = None,
        token: Any = None,
    ) -> bool:
        """Take the lock. Return whether it was granted in time. Only this process knows `token`."""
        try:
            operations = Operations(self, BlockingTransport)
            return complete(operations.acquire(sleep, blocking, blocking_timeout, token))
        except Ineligible as error:
            prepare_native(self, error)
            if error.time_left is not None:
                blocking_timeout = error.time_left

        # Older versions of redis-py have no parameter `sleep`.
        options = {} if sleep is None else {"sleep": sleep}
        return bool(
            super().acquire(
                blocking=blocking, blocking_timeout=blocking_timeout, token=token, **options
            )
        )

    def owned(self) -> bool:
        """Return whether this lock is held by the thread."""
        try:
            return complete(self._operations().owned())
        except Ineligible as error:
            prepare_native(self, error)
        return super().owned()

    def release(self) -> None:
        """Release the lock. After a connection error, it is released once Redis recovers."""
        token = self.local.token
        if token is None:
            return super().release()  # its error depends on the version of redis-py
        with clearing_token(self.local, token):
            return self.do_release(token)

    def do_release(self, expected_token: Any) -> None:
        """Release the lock that has this token."""
        try:
            return complete(self._operations().release(expected_token))
        except Ineligible as error:
            prepare_native(self, error)
        return super().do_release(expected_token)

    def do_extend(self, additional_time: float, replace_ttl: bool) -> Literal[True]:
        """Change when the lock expires."""
        try:
            return complete(self._operations().extend(additional_time, replace_ttl))
        except Ineligible as error:
            prepare_native(self, error)
        return super().do_extend(additional_time, replace_ttl)

    def do_reacquire(self) -> Literal[True]:
        """Let the lock expire one timeout from now."""
        try:
            return complete(self._operations().reacquire())
        except Ineligible as error:
            prepare_native(self, error)
        return super().do_reacquire()

    def _operations(self) -> Operations:
        return Operations(self, BlockingTransport, getattr(self.local, "token", None))


class Redis(redis.Redis):
    """A client whose `lock()` returns our lock, for libraries that take a client class."""

    def lock(self, *arguments: Any, **options: Any) -> Any:
        """Return a `Lock`, unless `lock_class` names another class."""
        # `lock_class` is the sixth parameter of redis-py's method.
        if len(arguments) < 6 and options.get("lock_class") is None:
            options["lock_class"] = Lock
        return super().lock(*arguments, **options)


def install() -> None:
    """Make `lock()` of every client in this process return our lock, blocking or async.

    Use it for libraries that create their own client. `redis.lock.Lock` stays redis-py's class, so
    code that names it is not affected.
    """
    # Only this function needs a version of redis-py that has `redis.asyncio`.
    from .redis_asyncio import Lock as AsyncLock

    for module in ("client", "cluster"):
        vars(import_module(f"redis.{module}"))["Lock"] = Lock
        vars(import_module(f"redis.asyncio.{module}"))["Lock"] = AsyncLock
