"""The agent's messages: one JSON object a line. `docs/agent.md` describes them."""

from __future__ import annotations

import json
import logging
import time
from collections.abc import Mapping
from typing import Any, TypedDict

from . import _errors as errors

VERSION = 1
"""The version of the messages that this client speaks."""

ANSWER_LIMIT = 10.0
"""How many seconds the agent may take for an answer that waits for no lock."""

CHECK_LIMIT = 0.2
"""How many seconds a check waits before the last known deadline decides."""

LATE_CHECK_LIMIT = 2.0
"""The same, if that deadline is over: only the agent knows whether it has renewed the lock."""

LONGEST_LINE = 1 << 20
"""The longest request that the agent reads, in bytes."""

Message = dict[str, Any]
Answer = tuple[float, Message]
"""When the request was sent, and the reply to it."""

_OF_RW_LOCK = 1 << 16
"""The permits of a read-write lock."""

log = logging.getLogger("leasehold_lock")

_CLOCK = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)

_KINDS: Mapping[str, type[errors.LockError]] = {
    "config": errors.InvalidRequest,
    "lost": errors.Lost,
    "permission": errors.PermissionDenied,
    "unavailable": errors.Unavailable,
    "unsupported": errors.Unsupported,
}


class Terms(TypedDict, total=False):
    """The options of every lock. Times are in seconds."""

    timeout: float | None
    """How long to wait for the lock; 0 asks once. Default: no limit."""
    ttl: float
    """How long the lock outlives a crashed host: 0.4 to 86,400, default 30. It is renewed."""
    max_hold: float
    """The lock ends after this time, even if the work has not. Default: no limit."""
    min_hold: float
    """After a release, others wait until so long after the grant. Default: 0."""
    lock_delay: float
    """After a loss, or the end of this process, others wait for so much longer. Default: 0."""
    silence: float
    """The lock ends if it was not checked for so long, once `left` is 0. Default: no limit."""
    replicas: int
    """How many replicas of a Redis server must have the lock. Default: 0."""
    fsync: bool
    """Whether the lock must be on the disk of the Redis server. Default: False."""
    reentrant: bool
    """Whether the thread or task that holds the lock may take it again. Default: False."""


_SPANS = {
    "timeout": "wait_ms",
    "ttl": "ttl_ms",
    "max_hold": "max_hold_ms",
    "min_hold": "min_hold_ms",
    "lock_delay": "lock_delay_ms",
    "silence": "silence_ms",
}


def now() -> float:
    """Return the seconds of a clock that also counts while the host sleeps, like the agent's."""
    return time.clock_gettime(_CLOCK)


def fields(terms: Terms) -> Message:
    """Return the options as the agent reads them."""
    message: Message = {}
    for name, value in terms.items():
        if name in _SPANS:
            if value is not None:
                message[_SPANS[name]] = _milliseconds(name, value)
        elif name not in Terms.__annotations__:
            raise TypeError(f"a lock has no option {name!r}")
        elif name != "reentrant" and value:
            message[name] = value
    return message


def _milliseconds(name: str, span: object) -> int:
    if isinstance(span, int | float) and 0 <= span < 1e12:
        return round(span * 1000)
    raise errors.InvalidRequest(f"{name} must be a number of seconds, got {span!r}")


def encode(number: int, verb: str, message: Message) -> bytes:
    """Write a request as a line."""
    for name in (message.get("name", ""), *message.get("names", ())):
        if not isinstance(name, str):
            raise errors.InvalidRequest(f"the name of a lock must be a string, got {name!r}")
    line = json.dumps({"id": number, "do": verb, **message}).encode() + b"\n"
    if len(line) > LONGEST_LINE:
        raise errors.InvalidRequest(
            f"a request has {len(line)} bytes, and {LONGEST_LINE} at most: "
            "use shorter names, or fewer at once"
        )
    return line


def answer_limit(request: Message) -> float | None:
    """Return how many seconds the answer to an `acquire` may take."""
    wait = request.get("wait_ms")
    return None if wait is None else wait / 1000 + ANSWER_LIMIT


def checked(answer: Message) -> Message:
    """Return the answer, or raise the error that it is."""
    if "error" in answer:
        kind = _KINDS.get(answer["error"], errors.LockError)
        why = str(answer.get("message", answer["error"]))
        if why.startswith("unknown variant"):  # of the requests
            raise errors.Unsupported(f"the agent is older than this package: upgrade it ({why})")
        raise kind(why)
    return answer


def log_capacities(answer: Message) -> None:
    """Log that a lock has another number of permits than this process asks for."""
    for news in answer.get("capacities", ()):
        name, in_use, wanted = news["name"], news["in_use"], news["wanted"]
        if _OF_RW_LOCK in (in_use, wanted):
            log.warning("%r is in use as another kind of lock: take another name", name)
        else:
            log.warning(
                "%r is in use with %d permits, not %d, and this process follows; "
                "to change it, call resize(%r, %d)",
                *(name, in_use, wanted, name, wanted),
            )


def check_version(answer: Message) -> None:
    """Refuse an agent that is too old for this client. A newer agent speaks our version."""
    if answer["version"] < VERSION:
        raise errors.Unsupported(
            f"the program `leasehold` speaks version {answer['version']} of the agent's messages, "
            f"and this package needs {VERSION}: upgrade the program"
        )
