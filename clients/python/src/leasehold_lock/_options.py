"""The options of a lock, and their conversion to the fields of a request."""

import math
from collections.abc import Callable
from datetime import timedelta
from decimal import Decimal
from numbers import Real
from typing import TypedDict

from ._errors import InvalidRequest, Lost
from ._protocol import Message

Duration = float | timedelta
"""A number of seconds, or a `timedelta`."""

OnLost = Callable[[Lost], object] | Callable[[], object]
"""Is called once if a hold is lost, with the error if it takes an argument."""


class Defaults(TypedDict, total=False):
    """The options that `connect()` takes for all its locks. Each lock can override them."""

    timeout: Duration | None
    """How long to wait for the lock; 0 does not wait. Default: no limit."""
    ttl: Duration | None
    """How long the lock outlives a crashed host: 0.4 to 86,400 s, default 30. It is renewed."""
    max_hold: Duration | None
    """The lock expires after this time, even if the work goes on. Default: no limit."""
    min_hold: Duration | None
    """After a release, others wait until so long after the grant. Default: 0."""
    lock_delay: Duration | None
    """After a loss, or the exit of this process, others wait for so much longer. Default: 0."""
    silence: Duration | None
    """The lock expires if it was not checked for so long, once `left` is 0. Default: no limit."""
    replicas: int
    """How many replicas of a Redis server must have the lock. Default: as in the URL."""
    fsync: bool
    """Whether the lock must be on the disk of the Redis server. Default: False."""
    reentrant: bool
    """Whether the thread or task that holds the lock may take it again. Default: False.

    Each entry has its own handle. `lock.release()` and `lock.held` refer to the innermost open
    entry, and the warning `stays held` reports only some entries that are left open.

    - The exit of `with lock` never ends an entry that is older than its block.
    - Once a helper has ended an `acquire()` through its handle, only the enclosing block's exit or
      its own handle can end that block's entry.
    - If you call `__enter__()` by hand, `__exit__()` belongs to the latest such call, even if its
      handle was released. Do not call `lock.release()` too, or `__exit__()` ends the caller's
      entry.
    """
    on_lost: OnLost | None
    """A callback for each hold that is lost. Default: none."""


class Terms(Defaults, total=False):
    """The options of every lock."""

    label: str | None
    """Free-form label, shown by `leasehold list`. Default: that of `connect()`."""


_DURATIONS = {
    "timeout": "wait_ms",
    "ttl": "ttl_ms",
    "max_hold": "max_hold_ms",
    "min_hold": "min_hold_ms",
    "lock_delay": "lock_delay_ms",
    "silence": "silence_ms",
}

_LIMITS = ("timeout", "max_hold", "silence")
"""The durations for which infinity means no limit."""


def fields(terms: Terms | Defaults) -> Message:
    """Return the options as the agent reads them."""
    message: Message = {}
    for name, value in terms.items():
        if name in _DURATIONS:
            if value is not None and not (name in _LIMITS and value == math.inf):
                message[_DURATIONS[name]] = round(seconds(name, value) * 1000)
        elif name not in Terms.__annotations__:
            raise TypeError(f"a lock has no option {name!r}")
        elif name == "on_lost":
            if value is not None and not callable(value):
                raise TypeError(f"on_lost must be callable, got {value!r}")
        elif name == "replicas" and value and isinstance(value, str):
            raise InvalidRequest(
                f"replicas must be a number, got {value!r}: write replicas=auto in the URL"
            )
        elif name != "reentrant" and value:
            message[name] = value
    return message


def seconds(name: str, duration: object) -> float:
    """Return the duration that was given for the option `name`."""
    number = duration.total_seconds() if isinstance(duration, timedelta) else duration
    if isinstance(number, (int, float, Decimal, Real)) and 0 <= float(number) < 1e12:
        return float(number)
    raise InvalidRequest(f"{name} must be a number of seconds or a timedelta, got {duration!r}")
