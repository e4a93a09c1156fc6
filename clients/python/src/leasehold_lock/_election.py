"""Elections: one process leads, and all others know which."""

from collections.abc import AsyncGenerator, Generator
from typing import cast

from . import _flows as flows
from ._claims import ClaimInfo, LockInfo
from ._errors import LockError
from ._lock import Lock
from ._options import Defaults, Terms
from ._protocol import Message, log
from ._scope import Scope
from ._tasks import run_async
from ._threads import run
from ._waits import ReportedAcquisition

_NOT_FOR_LEADERS = ("timeout", "max_hold", "min_hold", "silence", "reentrant")
"""A client's defaults for short work. A candidate waits, and a leader leads, for days."""


class Election:
    """A lock whose holder leads.

    An example::

        election = connect(url, label="10.0.0.7:8080").election("scheduler")
        with election.lead() as term:
            schedule(term)
        for leader in election.watch():
            print(leader and leader.label)

    Pass the options of the lock to `Locks.election`.
    """

    def __init__(self, scope: Scope, name: str, terms: Terms) -> None:
        self.name = name
        self._scope = scope
        self._terms = terms

    def lead(self) -> Lock:
        """Wait until this process leads, for the length of a `with` or `async with`."""
        return Leadership(self._scope, self.name, {"name": self.name}, self._terms)

    def leader(self) -> ClaimInfo | None:
        """Return the present leader, if there is one."""
        pool = self._scope.pool
        return _leader(run(flows.inspect(pool, pool.for_thread, self.name)))

    async def leader_async(self) -> ClaimInfo | None:
        """Do what `leader` does, in asyncio."""
        pool = self._scope.pool
        return _leader(await run_async(flows.inspect(pool, pool.for_task, self.name)))

    def watch(self) -> Generator[ClaimInfo | None]:
        """Yield the present leader, and each that follows. `None` stands for none."""
        watch = flows.Watch(self._scope.pool.open, self.name)
        try:
            while True:
                yield _leader(run(watch.next()))
        finally:
            watch.close(with_connection=True)

    async def watch_async(self) -> AsyncGenerator[ClaimInfo | None]:
        """Do what `watch` does, for `async for`."""
        watch = flows.Watch(self._scope.pool.for_task, self.name)
        try:
            while True:
                yield _leader(await run_async(watch.next()))
        finally:
            watch.close()


class Candidacy(ReportedAcquisition):
    """A candidate's wait. No caller is there to retry it, so it outlasts a store's first start."""

    _is_standby = True

    def _on_silent_store(self, error: LockError) -> None:
        log.warning(
            "the candidate for %r keeps waiting for a store that has never responded; "
            "check the URL: %s",
            *(self._name, error),
        )


class Leadership(Lock):
    """The lock of an election."""

    _acquisition = Candidacy

    def _defaults(self, defaults: Defaults, kind: Message) -> Defaults:
        kept = {key: value for key, value in defaults.items() if key not in _NOT_FOR_LEADERS}
        return cast(Defaults, kept)


def _leader(lock: LockInfo) -> ClaimInfo | None:
    return next((holder for holder in lock.holders if holder.state == "live"), None)
