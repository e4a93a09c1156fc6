"""Finds out, by requests, whether a modified client sends its keys elsewhere.

After a failover, a pool may have connections to two servers, so one miss proves nothing. Each test
has several rounds. They differ in length, since a pool may hand out its connections in turn.
"""

import redis
import redis.asyncio
from redis import exceptions

from . import _scripts as scripts
from ._clients import uses_sentinel
from ._eligibility import Ineligible, has_stock_connections, has_stock_methods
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


async def chooses_another_server(transport: Transport, store: Store, value: bytes) -> bool:
    """Return whether a client misses a grant by its own routing, and not through a failover."""
    client = transport.client
    may_shard = not has_stock_methods(client)
    is_pooled = hasattr(client, "connection_pool") and getattr(client, "connection", None) is None
    if may_shard and is_pooled and await _bypasses_own_pool(transport, store, value):
        return True

    # Here the pool cannot serve as a control. But an old primary has served agents before.
    if (may_shard and not is_pooled) or not has_stock_connections(client):
        return not uses_sentinel(client) and await transport.evaluate(scripts.HAS_SERVED_NO_AGENT)
    return False


async def _bypasses_own_pool(transport: Transport, store: Store, value: bytes) -> bool:
    """Return whether the client's pool finds a grant that the client misses, as with sharding."""
    client = transport.client
    stock_class = redis.asyncio.Redis if isinstance(transport, AsyncTransport) else redis.Redis
    direct = type(transport)(stock_class(connection_pool=client.connection_pool), transport.name)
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
