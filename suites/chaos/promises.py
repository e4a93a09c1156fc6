"""What the manual promises, as data. Each item names the page that it comes from."""

from dataclasses import dataclass

DEFAULT_TTL = 30.0
SHORT_TTL = 6.0

RECONNECT = 1.0
"""How long a client may take to reconnect after an outage (reference/timing.md)."""

REDIS_PAUSE = 4.0
"""The longest pause of a recovery on Redis with few locks (reference/timing.md)."""

DATABASE_PAUSE = 5 + 2.5
"""The pause after a failover of PostgreSQL, and one extension by a restore (stores/postgres.md).

The manual allows 30 s for many restores. This test has few locks, and demands more.
"""


def heartbeat(ttl: float) -> float:
    """Return a waiter's heartbeat interval (concepts/how-a-lock-works.md)."""
    return min(ttl / 4, 2)


def survivable(ttl: float) -> float:
    """Return the longest outage that a holder survives (concepts/choosing-a-ttl.md).

    The manual also allows for an attempt to connect that times out. This test demands more.
    """
    return 0.65 * ttl - RECONNECT


@dataclass(frozen=True)
class Promises:
    """How one topology differs from the guarantees that hold on every store."""

    failover_loses_writes: bool = False
    """A lock can be lost if its holder misses the recovery after a failover (stores/redis.md)."""
    failover_loses_releases: bool = False
    """A failover can lose a release, so the lock stays until it expires (stores/redis.md)."""
    pause: float = 0
    """For how long a new primary grants no lock, so that holders can restore theirs."""
    pauses_for_late_client: bool = False
    """A client that returns with proof of lost data starts another pause (stores/redis.md)."""
    tokens_per_lock: bool = False
    """Tokens of different locks are not ordered (reference/guarantees.md)."""
    runs_abandoned_requests: bool = False
    """A server that resumes can grant a lock to a client that has left (stores/etcd.md)."""
    expires_from_first_sight: bool = False
    """A dead holder's TTL counts from when a waiter first sees it (reference/timing.md)."""
    switches_stores: bool = False
    """Acquires wait while locks move between Redis and a database (stores/fallback.md)."""
