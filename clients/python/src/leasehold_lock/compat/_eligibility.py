"""Decides, without a request, whether the agent can do what a client of redis-py would do.

If it cannot, the lock uses redis-py's own methods. That is always safe, since both kinds of lock
exclude each other. What only a request can show, `_waiter` finds out.
"""

import re
from types import FunctionType, MethodType
from typing import Any

from .._drivers import is_mock
from ._clients import encode, inherits, is_fake, options_of

_MAX_NAME_SIZE = 512
"""The longest name that the agent accepts, in bytes."""

_VALID_NAME = re.compile(r"[^\x00-\x1f\x7f-\x9f\udc80-\udcff]+")
"""Excludes control characters, and the surrogates that stand for invalid UTF-8."""

_LOCK_METHODS = ("set", "evalsha", "register_script", "execute_command")
"""The methods of a client through which redis-py's lock writes."""

_REVOCATION_OPTIONS = ("ssl_validate_ocsp", "ssl_validate_ocsp_stapled")
"""The agent would connect without these checks. Other TLS options that it lacks make it fail."""


class Ineligible(Exception):
    """The operation needs redis-py's own lock. This error never reaches the application."""

    def __init__(self, reason: str | None = None) -> None:
        self.reason = reason
        """Completes the warning. Without a reason, there is none."""
        self.time_left: float | None = None
        """What an acquire has left of its `blocking_timeout`, if it has used some."""


def require_eligible(client: Any, name: object) -> None:
    """Raise `Ineligible` unless the agent may be able to hold this lock."""
    if is_fake(client):
        raise Ineligible

    kinds: set[type] = {type(client)}
    if not has_stock_methods(client):
        methods = [getattr(client, method, None) for method in _LOCK_METHODS]
        # With `autospec`, a patched method is a function that has its mock as an attribute.
        if is_mock(client) or any(is_mock(getattr(each, "mock", each)) for each in methods):
            raise Ineligible("the client is a mock")

        # A wrapper returns the methods of the client that it wraps.
        kinds = {type(getattr(method, "__self__", client)) for method in methods}

    for kind in kinds:
        if inherits(kind, "Pipeline") or inherits(kind, "ClusterPipeline"):
            raise Ineligible("the client is a pipeline")

    _require_known_options(client)

    key = encode(client, name)
    if len(key) > _MAX_NAME_SIZE or not _VALID_NAME.fullmatch(key.decode(errors="surrogateescape")):
        raise Ineligible(
            f"the name is not 1 to {_MAX_NAME_SIZE} bytes of UTF-8 without control characters"
        )


def _require_known_options(client: Any) -> None:
    options: object
    try:
        options = options_of(client)
    except AttributeError:
        options = None
    if not isinstance(options, dict):
        raise Ineligible(f"a {type(client).__name__} does not show which server it uses")

    for option in _REVOCATION_OPTIONS:
        if options.get(option):
            raise Ineligible(f"the agent lacks the option {option}")


def is_stock(client: Any) -> bool:
    """Return whether only redis-py's code handles the commands, so that none is changed.

    Any other code may add a prefix or choose another server, or may only trace the commands.
    """
    # A client with a single connection may have selected another database.
    is_pooled = getattr(client, "connection", None) is None
    return has_stock_methods(client) and is_pooled and has_stock_connections(client)


def has_stock_methods(client: Any) -> bool:
    """Return whether the methods through which a lock writes are redis-py's own."""
    for name in _LOCK_METHODS:
        method = getattr(client, name, None)
        # Proxies, such as those of instrumentation, can deceive `isinstance`.
        if type(method) is not MethodType or method.__self__ is not client:
            return False
        if not _is_stock_function(method.__func__):
            return False
    return True


def has_stock_connections(client: Any) -> bool:
    """Return whether the client connects and logs in only as its options say."""
    options = options_of(client)
    hook = options.get("redis_connect_func")
    if hook and not _is_stock_function(getattr(hook, "__func__", hook)):
        return False

    if hasattr(client, "nodes_manager"):
        if getattr(client.nodes_manager, "address_remap", None):
            return False
        kinds = [options["connection_class"]] if "connection_class" in options else []
    else:
        kinds = [type(client.connection_pool), client.connection_pool.connection_class]
    return all(kind.__module__.startswith("redis.") for kind in kinds)


def _is_stock_function(function: object) -> bool:
    if type(function) is not FunctionType:
        return False
    # `functools.wraps` copies `__module__`, but not the globals.
    return str(function.__globals__.get("__name__")).startswith("redis.")
