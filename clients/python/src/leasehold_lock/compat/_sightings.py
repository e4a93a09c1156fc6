"""Tells whether a client and its agent reach the same server, without waiting for either's turn.

The key of a grant shows that only between the acquire and the release. The agent's subscription
outlasts both, so the client can look for it while the agent's request is in flight. And unlike the
key, it has no copy on a promoted replica.
"""

from typing import NamedTuple

from . import _scripts as scripts
from ._clients import options_of, pool_of
from ._stores import Store
from ._transports import Transport

_CLIENT_ID_LENGTH = 16
"""The value of a key starts with so many characters that identify the agent's client."""


class Sighting(NamedTuple):
    """What a client has found on its server."""

    has_key: bool
    has_agent: bool
    has_other_database: bool


async def find_agent(transport: Transport, store: Store, value: bytes) -> Sighting:
    """Look for a key's value, and for the agent's client with whose ID that value starts."""
    agent = value[:_CLIENT_ID_LENGTH]
    database = options_of(transport.client).get("db") or 0
    reply = await transport.run_script(scripts.FIND_AGENT, value, agent, database)
    has_key, connections, has_other_database = map(int, reply)

    # The agent has two connections, and one may have moved to a new primary without the other.
    pool = pool_of(transport.client)
    seen, seen_connections = store.seen_agents.get(pool, (None, 0))
    min_connections = seen_connections if seen == agent else 1
    has_agent = connections >= min_connections and not has_other_database

    if not has_agent:
        forget_agent(transport, store)
    elif has_key or seen == agent:
        store.seen_agents[pool] = agent, connections
    return Sighting(bool(has_key), has_agent, bool(has_other_database))


def seen_agent(transport: Transport, store: Store) -> bytes | None:
    """Return the ID of the agent's client, if this client has found it beside one of its keys."""
    return store.seen_agents.get(pool_of(transport.client), (None, 0))[0]


def forget_agent(transport: Transport, store: Store) -> None:
    """Make the client look for the key of its next grant."""
    store.seen_agents.pop(pool_of(transport.client), None)
