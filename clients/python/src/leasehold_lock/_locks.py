"""The locks of one store."""

import builtins
import os
from collections.abc import Iterable
from typing import Any, Unpack

from . import _django as django
from . import _flows as flows
from ._agent import Agent
from ._claims import LockInfo
from ._credentials import CredentialProvider
from ._election import Election
from ._errors import InvalidRequest
from ._lock import DetachedLock, Lock
from ._members import unique_members, valid_count
from ._options import Defaults, Duration, Terms, fields
from ._os import system
from ._pool import Pool, own_agent
from ._protocol import Message
from ._scope import Scope
from ._threads import run

_ENDLESS_WAIT_MS = 10**15
"""Stands for no timeout, since a `resume` without `wait_ms` does not wait at all."""


class Locks:
    """The locks of one store. Threads, event loops and forked children may share it."""

    def __init__(
        self,
        agent: Agent,
        hello: Message,
        credentials: CredentialProvider | None = None,
        defaults: Defaults | None = None,
    ) -> None:
        self._pool = Pool(agent, hello, credentials)
        self._scope = Scope(self._pool, defaults or {})

    def lock(self, name: str, **terms: Unpack[Terms]) -> Lock:
        """Make a lock with one holder at a time."""
        return Lock(self._scope, name, {"name": name}, terms)

    def semaphore(
        self, name: str, capacity: int, *, permits: int = 1, **terms: Unpack[Terms]
    ) -> Lock:
        """Make a lock for `capacity` permits, of which each holder has one or more.

        If others use it with another number, this process follows them, and logs a warning.
        """
        return Lock(self._scope, name, {"name": name, "permits": [permits, capacity]}, terms)

    def read_lock(self, name: str, **terms: Unpack[Terms]) -> Lock:
        """Make a lock that readers share, while `write_lock` of the same name waits."""
        return Lock(self._scope, name, {"name": name, "shared": True}, terms)

    def write_lock(self, name: str, **terms: Unpack[Terms]) -> Lock:
        """Make a lock that excludes the readers and the other writers of the same name."""
        return Lock(self._scope, name, {"name": name, "shared": False}, terms)

    def lock_all(
        self, names: Iterable[str], *, shared: bool | None = None, **terms: Unpack[Terms]
    ) -> Lock:
        """Make a lock that takes all of these locks, or none.

        They are taken in the order of their names, so two processes cannot deadlock.
        The token of the first name given is `held.token`; `held.tokens` has all. With `shared`,
        they are read locks (True) or write locks (False).
        """
        unique = list(dict.fromkeys([names] if isinstance(names, str) else names))
        if not unique:
            raise InvalidRequest("lock_all needs one name at least")
        kind: Message = {"names": unique} if shared is None else {"names": unique, "shared": shared}
        return Lock(self._scope, ", ".join(map(str, unique)), kind, terms)

    def pool(
        self,
        name: str,
        members: Iterable[str | int],
        *,
        count: int | None = None,
        **terms: Unpack[Terms],
    ) -> Lock:
        """Make a lock that takes any one of 1 to 4,096 members. `held.member` says which.

        A member is the mutex `NAME:MEMBER`, to which the options apply. A pool is not re-entrant:
        a second acquire takes a second member. An example::

            with locks.pool("gpu", range(4)) as held:
                train(device=int(held.member))

        With `count`, it takes that many members at once, and holds none while it waits. The hold
        is then like that of `lock_all`, and `held.members` says which members it has.
        """
        if terms.get("reentrant"):
            raise InvalidRequest("a pool cannot be re-entrant: each acquire takes another member")

        kind: Message = {"name": name, "members": unique_members(members)}
        if count is not None:
            kind["count"] = valid_count(count, len(kind["members"]))
        return Lock(self._scope, name, kind, terms)

    def election(self, name: str, **terms: Unpack[Terms]) -> Election:
        """Make a lock whose holder leads, and is known to the others."""
        return Election(self._scope, name, terms)

    def resume(
        self, ticket: str | bytes, *, timeout: Duration | None = 0, keep_on_failure: bool = False
    ) -> DetachedLock:
        """Take over a lock from `held.detach()`, for the length of a `with` or `async with`.

        The statement raises `Busy` if another worker has the ticket, and `Lost` if the lock has
        expired or was released. It waits up to `timeout` for that worker, and for a store that is
        down; `None` is no limit. If it fails before its block begins, the ticket stays valid.

        With `keep_on_failure`, the ticket also stays valid if the block raises or this process
        dies, so that a retry can resume it. An example::

            with locks.resume(ticket) as held:
                export(held.token)
        """
        text: object = ticket.decode(errors="replace") if isinstance(ticket, bytes) else ticket
        if not isinstance(text, str):
            raise InvalidRequest(f"a ticket must be a string, got {type(ticket).__name__}")

        request: Message = {"ticket": text}
        if wait_ms := fields({"timeout": timeout}).get("wait_ms", _ENDLESS_WAIT_MS):
            request["wait_ms"] = wait_ms
        if keep_on_failure:
            request["keep_on_failure"] = True

        return DetachedLock(self._scope, "detached lock", request, {})

    def list(self) -> builtins.list[LockInfo]:
        """Return every lock that is held or waited for; on Redis, up to a second late."""
        return [LockInfo.read(lock) for lock in self._send_request("list", {})["locks"]]

    def inspect(self, name: str) -> LockInfo:
        """Return the holders and waiters of a lock."""
        return LockInfo.read(self._send_request("inspect", {"name": name})["lock"])

    def revoke(self, name: str) -> int:
        """Revoke a lock. Return the number of its holders.

        They are notified, and others wait until they release or their lease expires.
        """
        revoked: int = self._send_request("revoke", {"name": name})["revoked"]
        return revoked

    def resize(self, name: str, capacity: int) -> int | None:
        """Change how many permits a semaphore has while it is in use. Return the number before.

        `None`, and no change, if no process uses it: then the next holder brings its own number.
        Holders keep their permits.
        """
        before: int | None = self._send_request("resize", {"name": name, "permits": capacity})[
            "before"
        ]
        return before

    def close(self) -> None:
        """Close the connections. Those with a hold or a wait stay open until that is over.

        The agent then disconnects from the store, unless an equal client of this process uses it.
        With a fallback, it does so after 10 s.
        """
        self._pool.close()

    def __enter__(self) -> Locks:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __reduce__(self) -> tuple[Any, ...]:
        pool = self._pool
        return _again, (pool.agent.path, pool.hello, pool.credentials, self._scope.defaults)

    def _send_request(self, verb: str, message: Message) -> Message:
        return run(flows.send_request(self._pool, self._pool.for_thread, verb, message))


def connect(
    url: str | None = None,
    *,
    fallback: str | None = None,
    label: str | None = None,
    agent: str | None = None,
    credentials: CredentialProvider | None = None,
    **defaults: Unpack[Defaults],
) -> Locks:
    """Return the locks in the store that `url` names, such as redis://HOST.

    Default: LEASEHOLD_URL, or else the store of a shared agent. `fallback` names a database
    that serves while Redis is down; default: LEASEHOLD_FALLBACK, and "none" for none. `leasehold
    list` shows `label` to others. `agent` is the socket of an agent that several processes share;
    default: LEASEHOLD_AGENT, or else an agent of this process. Nothing is connected before the
    first lock.

    `credentials` returns a password, or `(user, password)`, that replaces the URL's. A background
    thread calls it for each new connection to the store: use it for rotated passwords and IAM
    tokens.

    All other arguments are defaults for the options of each lock, such as `timeout=30`. A lock
    turns one off with `None`. An election takes none that limits its wait or its term, and
    `resume` takes none at all.
    """
    fields(defaults)  # rejects a mistake here, and not at the first lock
    if url and not _is_text(url):
        raise TypeError(f"url must be a URL string, got {type(url).__name__}{_redis_hint(url)}")
    if fallback and not _is_text(fallback):
        raise TypeError(f"fallback must be a URL string, got {type(fallback).__name__}")

    django.observe_connections()

    url = url or os.environ.get("LEASEHOLD_URL")
    fallback = fallback or os.environ.get("LEASEHOLD_FALLBACK")
    hello: Message = {"url": url and _absolute_url(url), "label": label}
    hello |= {"no_fallback": True} if fallback == "none" else {"fallback": fallback}

    agent = agent or os.environ.get("LEASEHOLD_AGENT")
    return _again(
        agent and os.path.abspath(agent),
        {key: value for key, value in hello.items() if value},
        credentials,
        defaults,
    )


def _is_text(value: object) -> bool:
    """Also accept what only acts like a string, such as Django's lazy strings."""
    return hasattr(value, "strip") and not isinstance(value, bytes | bytearray)


def _redis_hint(value: object) -> str:
    """Return the remedy for a client of redis-py, without importing that optional package."""
    modules = [kind.__module__ for kind in type(value).__mro__]
    if not any(module.startswith("redis.") for module in modules):
        return ""

    # `url_of` is no remedy: its locks have no prefix, so they do not exclude those of a plain URL.
    is_async = any(module.startswith("redis.asyncio.") for module in modules)
    compat = "redis_asyncio" if is_async else "redis"
    return (
        ": Leasehold opens its own connections, so pass the server's URL, such as redis://HOST or "
        "redis+cluster://HOST; to replace redis-py's lock, use "
        f"leasehold_lock.compat.{compat}.Lock(client, name)"
    )


def _again(
    path: str | None,
    hello: Message,
    credentials: CredentialProvider | None = None,
    defaults: Defaults | None = None,
) -> Locks:
    """Create a client from its settings, for `connect` and for unpickling."""
    return Locks(Agent(path) if path else own_agent, hello, credentials, defaults)


def _absolute_url(url: str) -> str:
    """Make the path of a URL absolute: the agent may run in another directory."""
    scheme, _, path = url.strip().partition(":")
    if scheme.lower() != "sqlite" or not path or path[0] in "?:":
        return url
    return f"sqlite:{system.absolute_url_path(path)}"
