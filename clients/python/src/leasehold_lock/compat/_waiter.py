"""Waits for a lock in the agent's queue, and raises the errors that redis-py's polling would."""

from __future__ import annotations

import math
from contextlib import closing, suppress
from functools import lru_cache, partial
from typing import Any

from redis import exceptions

from .._connection import Call
from .._credentials import CredentialProvider
from .._errors import InvalidRequest, NoAgent, PermissionDenied, Unavailable
from .._flows import Acquisition
from .._hold import Hold
from .._locks import Locks, connect
from .._options import seconds
from .._protocol import Message, now
from . import _grants as grants
from . import _scripts as scripts
from ._clients import options_of, url_of
from ._grants import LOCK_DELAY_MS, Grant
from ._transports import Transport

# The range of TTLs that the agent accepts, in seconds.
_MIN_TTL = 0.4
_MAX_TTL = 86_400.0

_PROBE_INTERVAL = 0.5
"""How many seconds pass between two checks of a waiter that Redis accepts writes."""

_RECONNECT_TIMEOUT = 5.0
"""How many seconds the agent gets to reach a server that the application's client reaches."""

_RECONNECT_DELAY = 0.1
"""How many seconds pass between two attempts in that time."""

_PROMPT_GRANT_LIMIT = 0.01
"""If a grant takes more seconds, its key's expiry may count from noticeably earlier."""


class Waiter:
    """One call of `acquire`. `wait` is its timeout in seconds, and may be infinite."""

    def __init__(self, lock: Any, transport: Transport, wait: float, alias: bytes | None) -> None:
        self._lock = lock
        self._transport = transport
        self._alias = alias
        # In redis-py, `timeout` is the time after which the lock expires, not a limit on the wait.
        self._max_hold = seconds("timeout", lock.timeout) if lock.timeout else math.inf

        self._url = url_of(transport.client)
        provider = options_of(transport.client).get("credential_provider")
        self._pool = _locks(self._url, provider and provider.get_credentials)._pool

        self._deadline = now() + wait
        self._reconnect_deadline = now() + max(wait, _RECONNECT_TIMEOUT)

    async def acquire(self, sleep: float) -> bool:
        """Store a token in the lock. Return whether it was granted in time."""
        grants.sweep()

        while True:
            is_last_attempt = now() >= self._deadline
            try:
                if await self._attempt():
                    return True
            except InvalidRequest as error:
                if "key of another kind" not in str(error):
                    raise
                # Like redis-py, wait for a key that is no lock to disappear.
                await self._transport.wait(min(sleep, self._time_left()))
            except PermissionDenied as error:
                await self._probe()
                raise exceptions.AuthenticationError(str(error)) from error
            except Unavailable as error:
                await self._wait_for_reconnect(error)
                continue

            # A full Redis tells the agent that the lock is busy, where redis-py gets an error.
            is_taken = await self._probe()

            # The agent sees a deleted key only at its next heartbeat, which may be after the
            # deadline. So a lock that is free by then gets one more attempt.
            if is_last_attempt or (is_taken and now() >= self._deadline):
                return False

    def _time_left(self) -> float:
        return max(self._deadline - now(), 0.0)

    async def _attempt(self) -> bool:
        transport = self._transport
        name = transport.key.decode()
        earlier = grants.find_latest(self._url, transport.key)

        connect_agent = partial(transport.connect, self._pool)
        acquisition = Acquisition(self._pool, connect_agent, name, self._request(name))
        try:
            hold = await self._run(acquisition)
            if hold is None:
                return False

            # Some applications, such as celery-once, delete the key instead of releasing the lock.
            if earlier:
                earlier.mark_deleted()

            grant = Grant(hold, self._alias)
            if not await self._cover_timeout(grant):
                acquisition.abandon()
                return False

            self._lock.local.token = grant.register(self._url)
            return True
        except BaseException:
            acquisition.abandon()
            raise

    def _request(self, name: str) -> Message:
        # The key lasts for the TTL plus the lock delay. As far as the agent allows, that is the
        # lock's timeout, so that it outlasts an outage or a crashed host as with redis-py.
        ttl = min(max(self._max_hold - LOCK_DELAY_MS / 1000, _MIN_TTL), _MAX_TTL)
        request = {"name": name, "ttl_ms": round(ttl * 1000), "lock_delay_ms": LOCK_DELAY_MS}

        if self._max_hold < math.inf:
            request["max_hold_ms"] = round(self._max_hold * 1000)
        if self._deadline < math.inf:
            request["wait_ms"] = math.ceil(self._time_left() * 1000)
        return request

    async def _run(self, acquisition: Acquisition) -> Hold | None:
        """Run the flow of an acquisition, and probe Redis whenever it waits for the grant."""
        with closing(acquisition.run()) as flow:
            try:
                while True:
                    step = next(flow)
                    if acquisition.hold and step is acquisition.hold.request:
                        await self._wait_for_grant(acquisition.hold.request)
                    else:
                        await self._transport.wait(step)
            except StopIteration as end:
                hold: Hold | None = end.value
                return hold
            except exceptions.RedisError as error:
                # Otherwise listeners would count the attempt as cancelled.
                with suppress(Unavailable):
                    flow.throw(Unavailable(str(error)))
                raise

    async def _wait_for_grant(self, call: Call) -> None:
        """Wait in stages for one request, which thus keeps its place in the queue."""
        while not call.is_done and call.until > now() + _PROBE_INTERVAL:
            until = call.until
            next_probe = call.until = now() + _PROBE_INTERVAL
            await self._transport.wait(call)

            # An event loop postpones `call.until` if it was blocked before it sent the request.
            call.until = until + (call.until - next_probe)
            if not call.is_done:
                await self._probe()

        if not call.is_done:
            await self._transport.wait(call)

    async def _probe(self) -> bool:
        """Return whether the key exists. Raise the client's own error if it cannot be written."""
        # Only a grant from before the probe is certainly gone if the key is missing.
        earlier = grants.find_latest(self._url, self._transport.key)
        exists = await self._transport.evaluate(scripts.PROBE)
        if earlier and not exists:
            earlier.mark_deleted()
        return exists

    async def _cover_timeout(self, grant: Grant) -> bool:
        """Let the key last for the whole timeout without a renewal. Return whether it is held."""
        if not _MIN_TTL <= self._max_hold < math.inf:
            return True

        # On a hot lock, a waiter's key inherits the expiry of its queue entry.
        is_prompt = now() - grant.hold.request.sent < _PROMPT_GRANT_LIMIT
        if is_prompt and self._max_hold <= _MAX_TTL:
            return True

        timeout_ms = round(self._max_hold * 1000)
        has_key = await self._transport.evaluate(scripts.SET_EXPIRY, grant.value, timeout_ms)
        return has_key and grant.hold.remaining() > 0

    async def _wait_for_reconnect(self, error: Unavailable) -> None:
        """Raise an error of redis-py, unless the agent may only be slower than the client."""
        await self._probe()

        # Without a deadline, the agent fails only if it has never reached the server.
        has_time = now() < self._reconnect_deadline < math.inf
        if isinstance(error, NoAgent) or not has_time:
            raise exceptions.ConnectionError(str(error)) from error
        await self._transport.wait(_RECONNECT_DELAY)


@lru_cache  # the password of a credential provider changes, and thereby the URL
def _locks(url: str, credentials: CredentialProvider | None = None) -> Locks:
    # With a fallback, the locks would have other keys than those of redis-py.
    return connect(url, fallback="none", credentials=credentials)
