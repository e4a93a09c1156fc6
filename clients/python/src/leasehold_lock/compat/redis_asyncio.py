"""A lock that takes the place of `redis.asyncio.lock.Lock`, with the same arguments and methods.

Use it as `Lock(client, "name")`, or as `client.lock("name", lock_class=Lock)`. It excludes locks of
redis-py with the same name. `docs/clients/redis-py.md` lists the differences.
"""

from typing import Any, Literal

import redis.asyncio.lock

from ._clients import is_blocking
from ._eligibility import Ineligible
from ._operations import Operations, clearing_token, prepare_native
from ._transports import AsyncTransport

__all__ = ["Lock"]


class Lock(redis.asyncio.lock.Lock):
    """A lock with a queue and a fencing token. Without a timeout, it ends with its process.

    A cancelled `acquire` leaves the queue and holds nothing. A cancelled `release` still releases.
    """

    _was_ineligible = False

    def __init__(self, redis: Any, *arguments: Any, **options: Any) -> None:
        if is_blocking(redis):
            raise TypeError("a blocking client needs leasehold_lock.compat.redis.Lock")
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

    async def acquire(
        self,
        blocking: bool | None = None,
        blocking_timeout: float | None = None,
        token: str | bytes | None = None,
        *,
        sleep: float | None = None,
    ) -> bool:
        """Take the lock. Return whether it was granted in time. Only this process knows `token`."""
        try:
            operations = Operations(self, AsyncTransport)
            return await operations.acquire(sleep, blocking, blocking_timeout, token)
        except Ineligible as error:
            prepare_native(self, error)
            if error.time_left is not None:
                blocking_timeout = error.time_left

        # Older versions of redis-py have no parameter `sleep`.
        options = {} if sleep is None else {"sleep": sleep}
        return bool(await super().acquire(blocking, blocking_timeout, token, **options))

    async def owned(self) -> bool:
        """Return whether this lock is held."""
        try:
            return await self._operations().owned()
        except Ineligible as error:
            prepare_native(self, error)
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
        try:
            return await self._operations().release(expected_token)
        except Ineligible as error:
            prepare_native(self, error)
        return await super().do_release(expected_token)

    async def do_extend(self, additional_time: float, replace_ttl: bool) -> Literal[True]:
        """Change when the lock expires."""
        try:
            return await self._operations().extend(additional_time, replace_ttl)
        except Ineligible as error:
            prepare_native(self, error)
        return await super().do_extend(additional_time, replace_ttl)

    async def do_reacquire(self) -> Literal[True]:
        """Let the lock expire one timeout from now."""
        try:
            return await self._operations().reacquire()
        except Ineligible as error:
            prepare_native(self, error)
        return await super().do_reacquire()

    def _operations(self) -> Operations:
        return Operations(self, AsyncTransport, getattr(self.local, "token", None))
