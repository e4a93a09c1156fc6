"""The Python code of the fencing guide for Redis. The package `orms` has that for SQL."""

from typing import Any

from leasehold_lock import Locks


def for_redis(locks: Locks, client: Any) -> None:
    with locks.lock("account:7") as held:
        cents = int(client.eval(*held.fence().redis_read("balance:7")) or 0)
        client.eval(*held.fence().redis("balance:7", cents - 10))
