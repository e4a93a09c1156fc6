"""Distributed locks that a service can trust.

    import leasehold_lock

    locks = leasehold_lock.connect("redis://localhost")
    with locks.lock("order:123:pay", ttl=30, timeout=5) as held:
        held.check()           # raises Lost if another process may have the lock
        pay(token=held.token)  # protect writes with held.fence(transaction)

A loss does not stop a `with` block, so check before each step. `async with` cancels its task.
"""

from ._claims import ClaimInfo, LockInfo
from ._drivers import Database
from ._election import Election
from ._errors import (
    Busy,
    Deadlock,
    InvalidRequest,
    LockError,
    Lost,
    NoAgent,
    NotHeld,
    PermissionDenied,
    Unavailable,
    Unsupported,
)
from ._fence import MYSQL_FENCE_TABLE, POSTGRES_FENCE_TABLE, Fence, SqlFence
from ._held import AsyncHeld, Held
from ._listeners import Attempt, LockListener, add_listener, remove_listener
from ._lock import DetachedLock, Lock, TryLock
from ._locks import Locks, connect
from ._options import Defaults, Duration, OnLost, Terms

__all__ = [
    "MYSQL_FENCE_TABLE",
    "POSTGRES_FENCE_TABLE",
    "AsyncHeld",
    "Attempt",
    "Busy",
    "ClaimInfo",
    "Database",
    "Deadlock",
    "Defaults",
    "DetachedLock",
    "Duration",
    "Election",
    "Fence",
    "Held",
    "InvalidRequest",
    "Lock",
    "LockError",
    "LockInfo",
    "LockListener",
    "Locks",
    "Lost",
    "NoAgent",
    "NotHeld",
    "OnLost",
    "PermissionDenied",
    "SqlFence",
    "Terms",
    "TryLock",
    "Unavailable",
    "Unsupported",
    "add_listener",
    "connect",
    "remove_listener",
]
