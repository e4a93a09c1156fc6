"""A lock that takes the place of `redis.lock.Lock`, with the same arguments and methods.

Use it as `Lock(client, "name")`, or as `client.lock("name", lock_class=Lock)`. It excludes locks of
redis-py with the same name. `docs/clients/python.md` lists the differences.
"""

from __future__ import annotations

import inspect
import math
import sys
import time
import warnings
from functools import lru_cache, partial
from typing import Any, Literal
from urllib.parse import quote

import redis.lock
from redis import exceptions
from redis.connection import SSLConnection, UnixDomainSocketConnection

from .. import connect
from .._credentials import CredentialProvider
from .._errors import InvalidRequest, Lost, PermissionDenied, Unavailable
from .._flows import Acquisition
from .._held import release
from .._hold import Hold
from .._lease import LOST
from .._locks import Locks
from .._options import Terms, fields, seconds
from .._protocol import now
from .._threads import run

_Base = redis.lock.Lock  # the application may replace that name with our class

_TTLS = (0.4, 86_400.0)
"""The shortest and the longest TTL that the agent accepts, in seconds."""

_TLS_FILE_OPTIONS = {"ca": "ssl_ca_certs", "cert": "ssl_certfile", "key": "ssl_keyfile"}
"""The options for TLS in a URL, and those of redis-py."""

_DELETE = """\
local value = redis.call('GET', KEYS[1])
if value and string.sub(value, 1, #ARGV[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end
return 0"""
"""Deletes the key KEYS[1] if it belongs to the claim ARGV[1]. Returns 1 if it did."""

_holds: dict[tuple[str, str], Hold] = {}
"""The held locks of this process, by their URL and name.

As with redis-py, a lock stays held if the program forgets its object.
"""


class _Token(bytes):
    """The value of the key, with the hold that it stands for."""

    hold: Hold

    def __reduce__(self) -> tuple[Any, ...]:
        return bytes, (bytes(self),)


class Lock(_Base):
    """A lock that does not poll, has a fencing token, and is free once its process has exited."""

    def __new__(cls, redis: Any = None, *arguments: Any, **options: Any) -> Any:
        """Return a lock of redis-py for a client of fakeredis, whose data no agent can reach."""
        if _is_fake(redis):
            return _FakeLock(redis, *arguments, **options)
        return super().__new__(cls)

    def register_scripts(self) -> None:
        """Do nothing: the agent has its own scripts."""

    @property
    def fence(self) -> int | None:
        """The fencing token: larger than that of every earlier holder."""
        hold = self._hold(getattr(self.local, "token", None))
        return int(hold.grant_message["token"]) if hold else None

    def acquire(
        self,
        sleep: float | None = None,
        blocking: bool | None = None,
        blocking_timeout: float | None = None,
        token: Any = None,
    ) -> bool:
        """Take the lock. Return whether it was granted in time. `token` has no effect."""
        if token is not None:
            _warn("ignores `token`, so no other process can release or extend this lock by it")
        if blocking is None:
            blocking = self.blocking
        if blocking_timeout is None:
            blocking_timeout = self.blocking_timeout

        given: object = self.name
        name = bytes(given).decode() if isinstance(given, bytes | memoryview) else str(given)
        key = url_of(self.redis), name
        self._drop_if_deleted(key)

        terms = self._terms(blocking_timeout if blocking else 0)
        until = now() + fields(terms).get("wait_ms", math.inf) / 1000
        while True:
            try:
                return self._acquire(key, terms)
            except InvalidRequest as error:
                if "key of another kind" not in str(error):
                    raise

            # Like redis-py, wait for a key that is no lock to disappear.
            time.sleep(max(min(self.sleep if sleep is None else sleep, until - now()), 0))
            if now() >= until:
                return False
            terms["timeout"] = max(until - now(), 0)

    def _acquire(self, key: tuple[str, str], terms: Terms) -> bool:
        name = key[1]
        request = {"name": name, **fields(terms)}
        provider = _options(self.redis).get("credential_provider")
        pool = _locks(key[0], provider and provider.get_credentials)._pool

        # One connection for all: many programs never release their locks, and let them expire.
        acquisition = Acquisition(pool, pool.shared, name, request)
        try:
            hold = run(acquisition.run())
            if hold:
                self._keep(key, hold)
            return hold is not None
        except BaseException as error:
            acquisition.abandon()
            if isinstance(error, PermissionDenied):
                raise exceptions.AuthenticationError(str(error)) from error
            if isinstance(error, Unavailable):
                raise exceptions.ConnectionError(str(error)) from error
            raise

    def _terms(self, wait: Any) -> Terms:
        if isinstance(wait, int | float) or hasattr(wait, "as_integer_ratio"):
            wait = None if wait >= 1e12 else max(wait, 0)  # it may be `deadline - now`
        terms: Terms = {"timeout": wait}
        # In redis-py, `timeout` is the time after which the lock expires, not a limit on the wait.
        if self.timeout:
            timeout = seconds("timeout", self.timeout)
            # So it becomes the limit on the whole hold. It is also the TTL, as far as the agent
            # allows, so that the lock of a crashed host lasts as long as with redis-py.
            terms["max_hold"] = timeout
            terms["ttl"] = min(max(timeout, _TTLS[0]), _TTLS[1])
        return terms

    def _keep(self, key: tuple[str, str], hold: Hold) -> None:
        # redis-py keeps the token in `self.local`, and passes it back to `do_release`.
        token = _Token(f"{_claim(hold)}+".encode())
        token.hold = hold
        _holds[key] = hold
        self.local.token = token
        hold.logs_loss = False  # expiry is a normal end of such a lock
        hold.can_free = False  # `do_release` deletes the key itself
        hold.listen(partial(_on_lost, hold))

    def _drop_if_deleted(self, key: tuple[str, str]) -> None:
        """Let go of an earlier hold whose key the application has deleted, as celery-once does."""
        earlier = _holds.get(key)
        if earlier and earlier.is_live() and not self._has_key(earlier):
            release(earlier)
            _forget(earlier)

    def owned(self) -> bool:
        """Return whether this lock is held by the thread."""
        hold = self._hold(getattr(self.local, "token", None))
        return hold is not None and hold.state is not LOST and self._has_key(hold)

    def _has_key(self, hold: Hold) -> bool:
        value = self.redis.get(self.name) or b""
        return (value if isinstance(value, bytes) else value.encode()).startswith(
            _claim(hold).encode()
        )

    def do_release(self, expected_token: Any) -> None:
        """Release the lock that has this token."""
        hold = self._hold(expected_token)
        if hold is None:
            _warn("cannot release a lock of another process, and it stays held")
            if isinstance(expected_token, _Token):
                return  # a forked child leaves the block of its parent
            raise self._not_owned("release")

        was_released = hold.is_closed and hold.state is not LOST
        release(hold)
        _forget(hold)

        # `has_claim` means that the hold was lost with its agent, and that no other hold can have
        # its claim id. The key would then stay until it expires, so delete it directly.
        if hold.has_claim() and self.redis.eval(_DELETE, 1, self.name, _claim(hold)):
            return
        if was_released or hold.state is LOST:
            raise self._not_owned("release")

    def do_extend(self, additional_time: float, replace_ttl: bool) -> Literal[True]:
        """Change when the lock expires."""
        hold = self._owned_hold("extend")
        # RedBeat swaps the script for one without that argument, which always replaces the time.
        if "ARGV[3]" not in str(getattr(self.lua_extend, "script", "ARGV[3]")):
            replace_ttl = True
        left = 0.0 if replace_ttl else hold.ends() - now()
        return self._expire_after(hold, float(additional_time) + left, "extend")

    def do_reacquire(self) -> Literal[True]:
        """Let the lock expire one timeout from now."""
        hold = self._owned_hold("reacquire")
        return self._expire_after(hold, seconds("timeout", self.timeout or 0), "reacquire")

    def _owned_hold(self, verb: str) -> Hold:
        hold = self._hold(self.local.token)
        if hold is None:
            _warn(f"cannot {verb} a lock of another process")
        if hold is None or not self._has_key(hold):
            raise self._not_owned(verb)
        return hold

    def _expire_after(self, hold: Hold, duration: float, verb: str) -> Literal[True]:
        if 0 < duration < math.inf:
            try:
                run(hold.change("check", {"max_hold_ms": round(duration * 1000)}))
            except (Lost, Unavailable) as error:
                if isinstance(error, Lost) and error.reason != "agent":
                    raise self._not_owned(verb) from None
                raise exceptions.ConnectionError(str(error)) from error
            hold.reset_max_hold(duration, now())
        return True

    def _hold(self, token: object) -> Hold | None:
        """Return the hold that a token stands for. A forked child does not hold its parent's."""
        if isinstance(token, _Token):
            return token.hold if token.hold.connection.is_ours() else None
        if not isinstance(token, bytes | str):
            return None

        # The application has stored the token, and made another object for the release.
        text = token.decode(errors="replace") if isinstance(token, bytes) else token
        holds = (hold for hold in list(_holds.values()) if text == f"{_claim(hold)}+")
        return next((hold for hold in holds if hold.is_live()), None)

    def _not_owned(self, verb: str) -> exceptions.LockNotOwnedError:
        return exceptions.LockNotOwnedError(
            f"Cannot {verb} a lock that's no longer owned", self.name
        )


class Redis(redis.Redis):
    """A client whose `lock()` returns our lock, for libraries that take a client class."""

    def lock(self, *arguments: Any, **options: Any) -> Any:
        """Return a `Lock`, unless `lock_class` names another class."""
        # `lock_class` is the sixth parameter of redis-py's method.
        if len(arguments) < 6 and options.get("lock_class") is None:
            options["lock_class"] = Lock
        return super().lock(*arguments, **options)


class _FakeLock(_Base):
    """A lock of redis-py, for tests with fakeredis."""

    fence = None


def _is_fake(client: Any) -> bool:
    pool = getattr(client, "connection_pool", None)
    kinds = (*type(client).__mro__, *getattr(getattr(pool, "connection_class", 0), "__mro__", ()))
    return any(kind.__module__.startswith("fakeredis") for kind in kinds)


def _claim(hold: Hold) -> str:
    claim: str = hold.grant_message["claim"]
    return claim


def _on_lost(hold: Hold) -> None:
    if hold.reason != "revoked":  # others wait for a revoked holder until it releases
        _forget(hold)


def _forget(hold: Hold) -> None:
    """Free what is left of a lock that is released or has expired."""
    hold.abandon()
    key = hold.pool.hello["url"], hold.name
    with hold.connection.mutex:
        if _holds.get(key) is hold:
            del _holds[key]


def _warn(what: str) -> None:
    """Warn at the line of the application that called us, directly or through redis-py."""
    level = 2
    frame = sys._getframe(1)
    while frame.f_back and frame.f_globals["__name__"] in (__name__, "redis.lock"):
        level = level + 1
        frame = frame.f_back
    warnings.warn(f"leasehold_lock.compat.redis.Lock {what}", RuntimeWarning, stacklevel=level)


@lru_cache  # the password of a credential provider changes, and thereby the URL
def _locks(url: str, credentials: CredentialProvider | None = None) -> Locks:
    # With a fallback, the locks would have other keys than those of redis-py.
    return connect(url, fallback="none", credentials=credentials)


def _options(client: Any) -> dict[str, Any]:
    """Return the options with which a client of redis-py connects."""
    owner = client.nodes_manager if hasattr(client, "nodes_manager") else client.connection_pool
    options: dict[str, Any] = owner.connection_kwargs
    return options


def url_of(client: Any) -> str:
    """Return the URL of the server that a client of redis-py uses, without a prefix for locks."""
    if hasattr(client, "nodes_manager"):
        nodes = client.nodes_manager
        hosts = [_address(node.host, node.port) for node in nodes.startup_nodes.values()]
        return _url("+cluster", hosts, nodes.connection_kwargs, "")

    pool = client.connection_pool
    options = pool.connection_kwargs
    if issubclass(pool.connection_class, SSLConnection):
        options = {**options, "ssl": True}
    database = options.get("db") or 0

    if hasattr(pool, "sentinel_manager"):
        sentinels = [
            each.connection_pool.connection_kwargs for each in pool.sentinel_manager.sentinels
        ]
        hosts = [_address(sentinel["host"], sentinel["port"]) for sentinel in sentinels]
        url = _url("+sentinel", hosts, options, f"{pool.service_name}/{database}")
        return url + _login("sentinel_", sentinels[0])

    if issubclass(pool.connection_class, UnixDomainSocketConnection):
        query = f"db={database}{_login('', options)}&prefix="
        return f"redis+unix://{quote(options['path'])}?{query}"

    host = _address(options.get("host", "localhost"), options.get("port", 6379))
    return _url("", [host], options, str(database))


def _address(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def _url(kind: str, hosts: list[str], options: dict[str, Any], path: str) -> str:
    user, password = _credentials(options)
    login = f"{user}:{password}@" if password else ""
    has_tls = options.get("ssl") or False
    query = "prefix="  # an empty prefix gives a lock the same key as in redis-py
    for key, option in _TLS_FILE_OPTIONS.items():
        if has_tls and options.get(option):
            query += f"&{key}={quote(options[option])}"
    query += _opt_out(options) if has_tls else ""
    return f"redis{'s' * has_tls}{kind}://{login}{','.join(hosts)}/{path}?{query}"


def _opt_out(options: dict[str, Any]) -> str:
    """Return the URL option that turns off a TLS check, if the application itself has done so."""
    if options.get("ssl_cert_reqs", "required") in (None, 0, "none"):
        return "&ssl_cert_reqs=none"

    # `Redis()` passes on all its defaults, which `ssl_ocsp_context` reveals, and `from_url` passes
    # on none. Before redis-py 6, `ssl_check_hostname` was false by default, so a false value from
    # `Redis()` need not be the application's choice.
    default = inspect.signature(SSLConnection).parameters.get("ssl_check_hostname")
    is_written = "ssl_ocsp_context" not in options or (
        default is not None and default.default is True
    )
    is_off = options.get("ssl_check_hostname") is False
    return "&ssl_check_hostname=false" if is_off and is_written else ""


def _login(prefix: str, options: dict[str, Any]) -> str:
    """Return the credentials as options of a URL."""
    names = zip(("user", "password"), _credentials(options), strict=True)
    return "".join(f"&{prefix}{name}={value}" for name, value in names if value)


def _credentials(options: dict[str, Any]) -> tuple[str, str]:
    provider = options.get("credential_provider")
    if provider:
        user, password = ("", *provider.get_credentials())[-2:]
    else:
        user = options.get("username")
        password = options.get("password")
    return quote(user or "", safe=""), quote(password or "", safe="")
