"""Finds out, by requests, whether a modified client sends its keys elsewhere.

After a failover, a pool may have connections to two servers, so one miss proves nothing. Each test
has several rounds. They differ in length, since a pool may hand out its connections in turn.
"""

from __future__ import annotations

import redis
import redis.asyncio
from redis import exceptions

from . import _scripts as scripts
from ._eligibility import Ineligible
from ._stores import Store
from ._transports import AsyncTransport, Transport

_ROUNDS = 5

_TEST_KEY_TTL_MS = 60_000


async def script_finds_written_key(test: Transport) -> bool:
    """Write a test key with `SET`. Return whether a script could delete it."""
    for reads in range(1, _ROUNDS + 1):
        try:
            await test.resolve(test.client.set(test.name, b"1", nx=True, px=_TEST_KEY_TTL_MS))
        except exceptions.NoPermissionError:
            raise Ineligible("the ACL denies a test key: end its key patterns with *") from None

        for _ in range(reads):
            if await test.evaluate(scripts.DELETE, b"1"):
                return True
    return False


async def bypasses_own_pool(transport: Transport, store: Store, value: bytes) -> bool:
    """Return whether the client's pool finds a grant that the client misses, as with sharding."""
    client = transport.client
    pool = getattr(client, "connection_pool", None)

    # A single connection may lead to an old primary, while the pool opens one to the new primary.
    if pool is None or getattr(client, "connection", None) is not None:
        return False

    stock_class = redis.asyncio.Redis if isinstance(transport, AsyncTransport) else redis.Redis
    direct = type(transport)(stock_class(connection_pool=pool), transport.name)
    rounds = 1 if type(client) in store.routing_kinds else _ROUNDS

    for reads in range(1, rounds + 1):
        for _ in range(reads):
            if not await direct.evaluate(scripts.HAS_VALUE, value):
                return False
        for _ in range(reads):
            if await transport.evaluate(scripts.HAS_VALUE, value):
                return False

    store.routing_kinds.add(type(client))
    return True
