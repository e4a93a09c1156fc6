"""What the lock objects of one client have in common."""

import weakref
from typing import Any

from ._options import Defaults
from ._pool import Pool
from ._reentrancy import ReentrantHolds


class Scope:
    """What the locks of one `connect()` share. Its connections close once it is unused."""

    def __init__(self, pool: Pool, defaults: Defaults) -> None:
        self.pool = pool
        self.defaults = defaults
        self.reentrant = ReentrantHolds(pool)
        weakref.finalize(self, pool.drop)

    def __reduce__(self) -> tuple[Any, ...]:
        return Scope, (self.pool, self.defaults)
