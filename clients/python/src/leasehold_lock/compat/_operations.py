"""The methods of redis-py's lock, with its arguments and errors, for threads and for tasks."""

import math
import os
import warnings
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from typing import Any, Literal

import redis
from redis.exceptions import LockNotOwnedError

from .._options import seconds
from . import _grants as grants
from . import _scripts as scripts
from ._clients import encode
from ._eligibility import Ineligible, require_eligible
from ._grants import Grant, Token
from ._transports import Transport
from ._waiter import Waiter

_LIBRARY_FOLDERS = tuple(os.path.dirname(file) + os.sep for file in (__file__, redis.__file__))
"""A warning names the first caller outside of these."""


class Operations:
    """Works on the attributes of a lock of redis-py, which the application may change.

    The constructor and the methods raise `Ineligible` if redis-py's own method must do the work.
    """

    def __init__(self, lock: Any, transport: type[Transport], token: object = None) -> None:
        # A grant stays with the agent, whatever has happened to the client since.
        if not isinstance(token, Token):
            require_eligible(lock.redis, lock.name)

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

        alias = None if token is None else encode(lock.redis, token)
        wait = _wait_seconds(blocking_timeout) if blocking else 0.0
        is_granted = await Waiter(lock, self._transport, wait, alias).acquire(sleep)

        # Only now is it certain that redis-py's own lock, which stores the token, is not used.
        if token is not None:
            self._warn_of_token(is_granted=is_granted)
        return is_granted

    def _warn_of_token(self, *, is_granted: bool) -> None:
        try:
            _warn("ignores `token` outside this process, so no other can release or extend by it")
        except Warning:
            # A filter has made the warning an error, so the caller will not release the lock.
            if is_granted:
                self._lock.local.token.grant.forget()
                self._lock.local.token = None
            raise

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
        script = getattr(self._lock.lua_extend, "script", None)
        if isinstance(script, str | bytes) and "ARGV[3]" not in str(script):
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

        value = b"" if token is None else encode(self._lock.redis, token)
        may_be_native = bool(value) and not grants.VALUE_PATTERN.fullmatch(value)
        if may_be_native and self._lock._was_ineligible:
            raise Ineligible

        # redis-py asks Redis about any token, and so reports an outage. The token may also be from
        # another object or process that got redis-py's own lock.
        if await self._transport.evaluate(scripts.HAS_VALUE, value) and may_be_native:
            raise Ineligible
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


def prepare_native(lock: Any, error: Ineligible) -> None:
    """Prepare a lock for the methods of redis-py, and warn of the reason."""
    lock._was_ineligible = True

    # redis-py keeps its scripts in the class, where those of a mock would reach real clients.
    for verb in ("release", "extend", "reacquire"):
        if getattr(lock, f"lua_{verb}") is None:
            source = getattr(lock, f"LUA_{verb.upper()}_SCRIPT")
            setattr(lock, f"lua_{verb}", lock.redis.register_script(source))

    if error.reason:
        _warn_of_native_lock(error.reason)


@cache  # one warning for each reason
def _warn_of_native_lock(reason: str) -> None:
    _warn(f"uses redis-py's own lock, without a queue or a fencing token, because {reason}")


def _wait_seconds(timeout: Any) -> float:
    if hasattr(timeout, "as_integer_ratio"):
        timeout = None if timeout >= 1e12 else max(timeout, 0)  # it may be `deadline - now`
    return math.inf if timeout is None else seconds("timeout", timeout)


def _warn(what: str) -> None:
    """Warn at the line of the application that called us, directly or through redis-py."""
    message = f"leasehold_lock.compat.redis.Lock {what}"
    warnings.warn(message, RuntimeWarning, skip_file_prefixes=_LIBRARY_FOLDERS)
