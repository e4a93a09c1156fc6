"""A lock that takes the place of `redis.asyncio.lock.Lock`, with the same arguments and methods.

Use it as `Lock(client, "name")`, or as `client.lock("name", lock_class=Lock)`. It excludes locks of
redis-py with the same name. `docs/clients/python.md` lists the differences.
"""

from __future__ import annotations

from typing import Any, Literal

import redis.asyncio.lock

from ._clients import is_blocking
from ._operations import Operations, clearing_token, uses_agent
from ._transports import AsyncTransport

__all__ = ["Lock"]


class Lock(redis.asyncio.lock.Lock):
    """A lock with a queue and a fencing token, which is free once its process has exited.

    A cancelled `acquire` leaves the queue and holds nothing. A cancelled `release` still releases.
    """

    def __init__(self, redis: Any, *arguments: Any, **options: Any) -> None:
        if is_blocking(redis):
            raise TypeError("a blocking client needs leasehold_lock.compat.redis.Lock")
        super().__init__(redis, *arguments, **options)

    def register_scripts(self) -> None:
        """Do nothing: only a lock without the agent needs the scripts of redis-py."""

    @property
    def fence(self) -> int | None:
        """The fencing token: larger than that of every earlier holder."""
        operations = self._select_operations()
        return operations.fence() if operations else None

    async def acquire(
        self,
        blocking: bool | None = None,
        blocking_timeout: float | None = None,
        token: str | bytes | None = None,
        *,
        sleep: float | None = None,
    ) -> bool:
        """Take the lock. Return whether it was granted in time. Only this process knows `token`."""
        if operations := self._select_operations():
            return await operations.acquire(sleep, blocking, blocking_timeout, token)

        # Older versions of redis-py have no parameter `sleep`.
        options = {} if sleep is None else {"sleep": sleep}
        return bool(await super().acquire(blocking, blocking_timeout, token, **options))

    async def owned(self) -> bool:
        """Return whether this lock is held."""
        if operations := self._select_operations():
            return await operations.owned()
        return await super().owned()

    async def release(self) -> None:
        """Release the lock. After a connection error, it is released once Redis recovers."""
        token = self.local.token
        if token is None:
            return await super().release()  # its error depends on the version of redis-py
        with clearing_token(self.local, token):
            return await self.do_release(token)

    async def do_release(self, expected_token: Any) -> None:
        """Release the lock that has this token."""
        if operations := self._select_operations():
            return await operations.release(expected_token)
        return await super().do_release(expected_token)

    async def do_extend(self, additional_time: float, replace_ttl: bool) -> Literal[True]:
        """Change when the lock expires."""
        if operations := self._select_operations():
            return await operations.extend(additional_time, replace_ttl)
        return await super().do_extend(additional_time, replace_ttl)

    async def do_reacquire(self) -> Literal[True]:
        """Let the lock expire one timeout from now."""
        if operations := self._select_operations():
            return await operations.reacquire()
        return await super().do_reacquire()

    def _select_operations(self) -> Operations | None:
        """Return our methods, or else prepare those of redis-py."""
        if uses_agent(self):
            return Operations(self, AsyncTransport)
        super().register_scripts()  # type: ignore[no-untyped-call]
        return None
