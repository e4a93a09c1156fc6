"""The agent's messages: one JSON object a line. `docs/internals/protocol.md` describes them."""

import json
import logging
from collections.abc import Mapping
from functools import lru_cache
from typing import Any

from . import _errors as errors
from ._os import system

VERSION = 2
"""The version of the protocol that this client speaks."""

RESPONSE_TIMEOUT = 10.0
"""How many seconds the agent may take for a response that waits for no lock."""

MAX_REQUEST_SIZE = 1 << 20
"""The longest request that the agent reads, in bytes."""

Message = dict[str, Any]

_RW_LOCK_PERMITS = 1 << 16
"""The permits of a read-write lock."""

log = logging.getLogger("leasehold_lock")

now = system.now
"""Return the seconds of a clock that includes suspend, like the agent's."""

_KINDS: Mapping[str, type[errors.LockError]] = {
    "config": errors.InvalidRequest,
    "deadlock": errors.Deadlock,
    "lost": errors.Lost,
    "permission": errors.PermissionDenied,
    "unavailable": errors.Unavailable,
    "unsupported": errors.Unsupported,
}

_TOO_NEW = ("unknown_field", "unknown_op")
"""The codes with which an agent rejects a request of a later version."""

_quote = json.encoder.encode_basestring_ascii


def encode(message: Message) -> str:
    """Return fields as they follow `id` and `do` in a request: each with a comma before it."""
    text = ""
    for key, value in message.items():
        if key == "name":
            text += f',"name":{_quote(value) if type(value) is str else _name(value)}'
        elif key == "names":
            text += f',"names":[{",".join(map(_name, value))}]'
        else:
            text += f',"{key}":{value if type(value) is int else json.dumps(value)}'

    # Leave room for `id` and `do`.
    if len(text) > MAX_REQUEST_SIZE - 100:
        raise errors.InvalidRequest(
            f"a request has {len(text)} bytes, and {MAX_REQUEST_SIZE - 100} at most: "
            "use shorter names, or fewer at once"
        )
    return text


def _name(name: object) -> str:
    if not isinstance(name, str):
        raise errors.InvalidRequest(f"the name of a lock must be a string, got {name!r}")
    return _quote(name)


def error_of(response: Message) -> errors.LockError:
    """Return the error that a response reports."""
    code = response.get("code")
    why = str(response.get("message", response["error"]))

    if response["error"] == "config" and code in _TOO_NEW:
        return too_old(why)

    error = _KINDS.get(response["error"], errors.LockError)(why)
    if code:
        error._code = code
    return error


def too_old(why: str) -> errors.Unsupported:
    """Return the error for a feature that the agent lacks."""
    return errors.Unsupported(f"the agent is older than this package: upgrade it ({why})")


def error_of_hello(response: Message) -> errors.LockError | None:
    """Return why a connection cannot be used, given the response to its `hello`."""
    if "error" in response:
        return error_of(response)
    if response["version"] < VERSION:
        return errors.Unsupported(
            f"the agent speaks protocol version {response['version']}, "
            f"and this package needs {VERSION}: upgrade the agent"
        )
    return None


def log_warnings(response: Message) -> None:
    """Log the warnings that come with a response."""
    for warning in response.get("warnings", ()):
        log.warning("%s", warning)


def log_capacities(response: Message) -> None:
    """Log that a lock has another number of permits than this process asks for."""
    for mismatch in response["capacities"]:
        name = mismatch["name"]
        in_use = mismatch["in_use"]
        wanted = mismatch["wanted"]
        if _RW_LOCK_PERMITS in (in_use, wanted):
            log.warning("%r is in use as another kind of lock: take another name", name)
        else:
            log.warning(
                "%r is in use with %d permits, not %d, and this process follows; "
                "to change it, call resize(%r, %d)",
                *(name, in_use, wanted, name, wanted),
            )


@lru_cache  # a repeated message hits the cache, and is not logged again
def warn_once(message: str) -> None:
    """Log a warning about the caller's code, which would otherwise recur with each call."""
    log.warning("%s", message)
