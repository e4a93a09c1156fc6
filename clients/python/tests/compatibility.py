"""What the files `test_compatibility_*.py` share. They use the names that the manual shows."""

from datetime import timedelta

from leasehold_lock import Duration, Lock

HOUR = 3600.0
"""No lease expires while a test runs."""

HOUR_DELTA: Duration = timedelta(hours=1)
"""An hour in the other type that a duration may have."""


def is_free(lock: Lock) -> bool:
    with lock.try_acquire() as held:
        return held is not None
