"""The locks of one store."""

from __future__ import annotations

import asyncio
import os
import sys
import weakref
from collections import deque
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any, Unpack
from urllib.parse import quote

from . import _agent
from ._agent import Agent
from ._blocking import Connection, Held
from ._claims import LockInfo
from ._election import Election
from ._errors import Busy, InvalidRequest, LockError, NoAgent
from ._lock import Lock
from ._protocol import ANSWER_LIMIT, Answer, Message, Terms, answer_limit, log, log_capacities
from ._tasks import AsyncHeld, LoopConnection, OnEvent

MOST_IDLE = 16
"""How many connections wait for their next lock."""


class Locks:
    """The locks of one store. Threads, event loops and forked children may share it."""

    def __init__(self, agent: Agent, hello: Message) -> None:
        self._agent, self._hello = agent, hello
        self._idle: deque[Connection] = deque()
        self._loops: dict[asyncio.AbstractEventLoop, LoopConnection] = {}
        self._reentrant: dict[tuple[object, str], tuple[Message, Any]] = {}  # with their kinds
        # Also runs when the interpreter exits, and when this object is no longer used.
        self._close = weakref.finalize(self, _close_all, self._idle, self._loops)
        _all.add(self)

    def lock(self, name: str, **terms: Unpack[Terms]) -> Lock:
        """Make a lock with one holder at a time."""
        return Lock(self, name, {"name": name}, terms)

    def semaphore(
        self, name: str, capacity: int, *, permits: int = 1, **terms: Unpack[Terms]
    ) -> Lock:
        """Make a lock for `capacity` permits, of which each holder has one or more.

        If others use it with another number, this process follows them, and logs a warning.
        """
        return Lock(self, name, {"name": name, "permits": [permits, capacity]}, terms)

    def read_lock(self, name: str, **terms: Unpack[Terms]) -> Lock:
        """Make a lock that readers share, while `write_lock` of the same name waits."""
        return Lock(self, name, {"name": name, "shared": True}, terms)

    def write_lock(self, name: str, **terms: Unpack[Terms]) -> Lock:
        """Make a lock that excludes the readers and the other writers of the same name."""
        return Lock(self, name, {"name": name, "shared": False}, terms)

    def lock_all(self, names: Iterable[str], **terms: Unpack[Terms]) -> Lock:
        """Make a lock that takes all of these locks, or none.

        They are taken in the order of their names, so that no two processes wait for each other.
        The token of the first name given is `held.token`; `held.tokens` has all.
        """
        unique = list(dict.fromkeys([names] if isinstance(names, str) else names))
        if not unique:
            raise InvalidRequest("lock_all needs one name at least")
        return Lock(self, ", ".join(map(str, unique)), {"names": unique}, terms)

    def election(self, name: str, **terms: Unpack[Terms]) -> Election:
        """Make a lock whose holder leads, and is known to the others."""
        return Election(self, name, terms)

    def list(self) -> list[LockInfo]:
        """Return every lock of this store that is held or waited for."""
        return [LockInfo.read(lock) for lock in self._ask("list", {})["locks"]]

    def inspect(self, name: str) -> LockInfo:
        """Return the holders and waiters of a lock."""
        return LockInfo.read(self._ask("inspect", {"name": name})["lock"])

    def revoke(self, name: str) -> int:
        """Take a lock away from its holders. Return how many there were.

        They are told, and others wait until they have let go, or their lease has ended.
        """
        revoked: int = self._ask("revoke", {"name": name})["revoked"]
        return revoked

    def resize(self, name: str, capacity: int) -> int | None:
        """Change how many permits a semaphore has while it is in use. Return the number before.

        `None`, and no change, if no process uses it: then the next holder brings its own number.
        Holders keep their permits.
        """
        before: int | None = self._ask("resize", {"name": name, "permits": capacity})["before"]
        return before

    def close(self) -> None:
        """Close the connections. Locks that are held by `with` stay until the end of the block."""
        unused = {
            loop: self._loops.pop(loop, connection)
            for loop, connection in list(self._loops.items())
            if loop.is_closed() or not connection.holds
        }
        _close_all(self._idle, unused)

    def __enter__(self) -> Locks:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __reduce__(self) -> tuple[Any, ...]:
        return _again, (self._agent._path, self._hello)

    def _connection(self) -> Connection:
        return Connection(self._agent, {**self._hello, **_this_process()})

    def _done(self, connection: Connection) -> None:
        """Take a connection back that holds no lock any more."""
        if len(self._idle) < MOST_IDLE and self._close.alive:
            self._idle.append(connection)
        else:
            connection.close()

    def _ask(self, verb: str, message: Message) -> Message:
        connection = self._connection()
        try:
            return connection.ask(verb, ANSWER_LIMIT, message)[1]
        finally:
            connection.close()

    def _acquire(self, name: str, request: Message) -> Held:
        while True:
            idle = None
            with suppress(IndexError):
                idle = self._idle.pop()
            connection, is_new = idle or self._connection(), idle is None
            try:
                grant = connection.ask("acquire", answer_limit(request), request)
            except BaseException as error:
                if isinstance(error, LockError) and not isinstance(error, NoAgent):
                    # The agent has answered. While it has a connection, it connects to the store
                    # again by itself, and later locks wait for that.
                    self._done(connection)
                    raise
                connection.close()  # this ends the wait too, or the hold whose grant is on its way
                if isinstance(error, NoAgent) and not is_new:
                    _close_idle(self._idle)  # they lead to the same agent
                    if isinstance(error.__cause__, ConnectionError):
                        continue  # it has ended since: another one grants the lock
                raise
            log_capacities(grant[1])
            if "token" in grant[1]:
                return Held(name, grant, connection, self._done)
            self._done(connection)
            raise _busy(name)

    async def _acquire_async(self, name: str, request: Message, ttl: float) -> AsyncHeld:
        connection, claim, grant = await self._begin("acquire", request, answer_limit(request))
        if "token" not in grant[1]:
            raise _busy(name)
        try:
            return AsyncHeld(name, grant, connection, ttl)
        except BaseException:
            connection.ask("release", {"hold": claim})
            raise

    async def _begin(
        self,
        verb: str,
        request: Message,
        limit: float | None,
        on_event: OnEvent | None = None,
    ) -> tuple[LoopConnection, int, Answer]:
        """Send a request that lasts beyond its answer. If the agent has just ended, use another."""
        for is_last in (False, True):
            connection = self._loop_connection()
            claim, answer = connection.ask(verb, request, limit)
            if on_event:
                connection.watches[claim] = on_event
            try:
                reply = await answer
                log_capacities(reply[1])
                return connection, claim, reply
            except BaseException as error:
                connection.watches.pop(claim, None)
                connection.ask("release", {"hold": claim})  # ends the wait, or a hold on its way
                # An agent that is frozen has another error, unless another task has noticed it.
                has_ended = isinstance(error, NoAgent) and str(error) == str(connection.ended)
                if is_last or not has_ended:
                    raise
        raise AssertionError("the last attempt returns or raises")

    def _loop_connection(self) -> LoopConnection:
        loop = asyncio.get_running_loop()
        connection = self._loops.get(loop)
        if connection is None or connection.ended:
            hello = {**self._hello, **_this_process()}
            dead: str | bytes = b""
            if connection and isinstance(connection.ended, NoAgent):
                dead = connection.address  # its agent may have ended with it, or be frozen
            connection = self._loops[loop] = LoopConnection(self._agent, hello, dead)
            # Afterwards, since the agent ends with its last connection.
            for old, unused in list(self._loops.items()):  # other threads have loops too
                if old.is_closed():
                    self._loops.pop(old, unused).close()
        return connection

    def _after_fork(self) -> None:
        self._idle.clear()
        self._loops.clear()
        self._reentrant.clear()


def connect(
    url: str | None = None,
    *,
    fallback: str | None = None,
    label: str | None = None,
    agent: str | None = None,
) -> Locks:
    """Return the locks in the store that `url` names, such as redis://HOST.

    Default: LEASEHOLD_URL, or else a file of this user on this host. `fallback` names a database
    that serves while Redis is down; default: LEASEHOLD_FALLBACK, and "none" for none. `leasehold
    list` shows `label` to others. `agent` is the socket of an agent that several processes share;
    default: LEASEHOLD_AGENT, or else an agent of this process. Nothing is connected before the
    first lock.
    """
    url = url or os.environ.get("LEASEHOLD_URL") or url
    if url == "":
        log.warning("the URL of the store is empty, so locks may exclude no other host")
    fallback = fallback or os.environ.get("LEASEHOLD_FALLBACK")
    hello: Message = {"url": url and _whole(url), "label": label}
    hello |= {"no_fallback": True} if fallback == "none" else {"fallback": fallback}
    agent = agent or os.environ.get("LEASEHOLD_AGENT")
    return _again(
        agent and os.path.abspath(agent),
        {"version": 1, **{key: value for key, value in hello.items() if value}},
    )


def _again(path: str | None, hello: Message) -> Locks:
    return Locks(Agent(path) if path else _own_agent, hello)


def _whole(url: str) -> str:
    """Make the path of a URL whole: the agent may run in another directory."""
    scheme, _, path = url.strip().partition(":")
    if scheme.lower() != "sqlite" or not path or path[0] in "/?:":
        return url
    return f"sqlite:{quote(os.getcwd())}/{path}"


def _this_process() -> Message:
    """Describe the process, as `leasehold list` shows it."""
    path = Path(sys.argv[0] if sys.argv else "")
    name = path.parent.name if path.name == "__main__.py" else path.name
    return {"pid": os.getpid(), "program": "python" if name in ("", "-c", "-m") else name}


def _busy(name: str) -> Busy:
    return Busy(f"the lock {name!r} was held by others until the end of the wait")


def _close_idle(idle: deque[Connection]) -> None:
    with suppress(IndexError):  # other threads may take the last one
        while True:
            idle.pop().close()


def _close_all(
    idle: deque[Connection], loops: dict[asyncio.AbstractEventLoop, LoopConnection]
) -> None:
    _close_idle(idle)
    for loop, connection in list(loops.items()):
        with suppress(RuntimeError):  # the loop has ended since
            if loop.is_running():
                loop.call_soon_threadsafe(connection.close)
                continue
        connection.close()


_own_agent = Agent()
_all: weakref.WeakSet[Locks] = weakref.WeakSet()


def _after_fork() -> None:
    _agent.close_inherited()
    _own_agent.after_fork()
    for locks in list(_all):
        locks._after_fork()


os.register_at_fork(after_in_child=_after_fork)
