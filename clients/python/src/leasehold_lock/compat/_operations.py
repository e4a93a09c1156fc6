"""The methods of redis-py's lock, with its arguments and errors, for threads and for tasks."""

from __future__ import annotations

import math
import re
import sys
import warnings
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from typing import Any, Literal

from redis.exceptions import LockNotOwnedError

from .._options import seconds
from . import _grants as grants
from . import _scripts as scripts
from ._clients import encode, is_fake
from ._grants import Grant, Token
from ._transports import Transport
from ._waiter import Waiter

_MAX_NAME_SIZE = 512
"""The longest name that the agent accepts, in bytes."""

_VALID_NAME = re.compile(r"[^\x00-\x1f\x7f-\x9f\udc80-\udcff]+")
"""Excludes control characters, and the surrogates that stand for invalid UTF-8."""


class Operations:
    """Works on the attributes of a lock of redis-py, which the application may change."""

    def __init__(self, lock: Any, transport: type[Transport]) -> None:
        self._lock = lock
        self._transport = transport(lock.redis, lock.name)

    async def acquire(
        self, sleep: float | None, blocking: bool | None, blocking_timeout: Any, token: object
    ) -> bool:
        """Take the lock. Return whether it was granted in time."""
        lock = self._lock
        if sleep is None:
            sleep = lock.sleep
        if blocking is None:
            blocking = lock.blocking
        if blocking_timeout is None:
            blocking_timeout = lock.blocking_timeout

        alias = None
        if token is not None:
            _warn("ignores `token` outside this process, so no other can release or extend by it")
            alias = encode(lock.redis, token)

        wait = _wait_seconds(blocking_timeout) if blocking else 0.0
        return await Waiter(lock, self._transport, wait, alias).acquire(sleep)

    def fence(self) -> int | None:
        """Return the fencing token, without a request."""
        candidates = self._candidates(getattr(self._lock.local, "token", None))
        return int(candidates[0].hold.grant_message["token"]) if len(candidates) == 1 else None

    async def owned(self) -> bool:
        """Return whether the key belongs to the lock's token."""
        grant = await self._resolve(getattr(self._lock.local, "token", None))
        return grant is not None and await grant.is_owned(self._transport)

    async def release(self, token: object) -> None:
        """Release the lock that has this token."""
        grant = await self._resolve(token)
        if grant is None:
            _warn("cannot release a lock of another process, and it stays held")
            if isinstance(token, Token):
                return  # a forked child leaves the block of its parent

        if grant is None or not await grant.release(self._transport):
            raise self._not_owned("release")

    async def extend(self, additional_time: float, replace_ttl: bool) -> Literal[True]:
        """Change when the lock expires."""
        # RedBeat swaps the script for one without that argument, which always replaces the time.
        if "ARGV[3]" not in str(getattr(self._lock.lua_extend, "script", "ARGV[3]")):
            replace_ttl = True
        return await self._extend("extend", float(additional_time), replace=replace_ttl)

    async def reacquire(self) -> Literal[True]:
        """Let the lock expire one timeout from now."""
        timeout = seconds("timeout", self._lock.timeout or 0)
        return await self._extend("reacquire", timeout, replace=True)

    async def _extend(self, verb: str, duration: float, *, replace: bool) -> Literal[True]:
        grant = await self._resolve(self._lock.local.token)
        if grant is None:
            _warn(f"cannot {verb} a lock of another process")
        if grant is None or not await grant.extend(self._transport, duration, replace=replace):
            raise self._not_owned(verb)
        return True

    async def _resolve(self, token: object) -> Grant | None:
        """Return the grant that a token stands for."""
        candidates = self._candidates(token)
        if isinstance(token, Token):
            return candidates[0] if candidates else None

        for grant in candidates:
            # Only an alias can belong to a lock of the same name on another server.
            is_unique = grant.value == encode(self._lock.redis, token)
            if is_unique or await grant.is_owned(self._transport):
                return grant

        # redis-py asks Redis about any token, and so reports an outage.
        await self._transport.evaluate(scripts.HAS_VALUE, b"")
        return None

    def _candidates(self, token: object) -> list[Grant]:
        if token is None:
            return []
        if isinstance(token, Token):
            # A forked child does not hold its parent's locks.
            return [token.grant] if token.grant.hold.connection.is_ours() else []
        return grants.find(self._transport.key, encode(self._lock.redis, token))

    def _not_owned(self, verb: str) -> LockNotOwnedError:
        return LockNotOwnedError(f"Cannot {verb} a lock that's no longer owned", self._lock.name)


@contextmanager
def clearing_token(local: Any, token: object) -> Iterator[None]:
    """Clear a token after its release. If the outcome is unknown, keep it for a retry."""
    try:
        yield
    except LockNotOwnedError:
        _clear_token(local, token)
        raise
    _clear_token(local, token)


def _clear_token(local: Any, token: object) -> None:
    # The next holder of a shared lock object often stores its token before the release returns.
    if local.token is token:
        local.token = None


def uses_agent(lock: Any) -> bool:
    """Return whether the agent can hold a lock. If not, the methods of redis-py do."""
    if is_fake(lock.redis):
        return False

    key = encode(lock.redis, lock.name)
    if len(key) <= _MAX_NAME_SIZE and _VALID_NAME.fullmatch(key.decode(errors="surrogateescape")):
        return True

    _warn_of_name()
    return False


@cache  # one warning for each process
def _warn_of_name() -> None:
    _warn(
        "uses redis-py's own lock, without a queue or a fencing token, for names that are not "
        f"1 to {_MAX_NAME_SIZE} bytes of UTF-8 without control characters"
    )


def _wait_seconds(timeout: Any) -> float:
    if hasattr(timeout, "as_integer_ratio"):
        timeout = None if timeout >= 1e12 else max(timeout, 0)  # it may be `deadline - now`
    return math.inf if timeout is None else seconds("timeout", timeout)


def _warn(what: str) -> None:
    """Warn at the line of the application that called us, directly or through redis-py."""
    packages = (f"{__package__}.", "redis.")
    level = 2
    frame = sys._getframe(1)
    while frame.f_back and frame.f_globals.get("__name__", "").startswith(packages):
        level = level + 1
        frame = frame.f_back
    warnings.warn(f"leasehold_lock.compat.redis.Lock {what}", RuntimeWarning, stacklevel=level)
