"""The members of a pool of locks. `_pool.py` is unrelated: it has the connections."""

from collections.abc import Iterable
from numbers import Integral

from ._errors import InvalidRequest
from ._protocol import Message, too_old

_MAX_MEMBERS = 4096
"""The agent's limit. Checking it here keeps a huge range from being expanded."""


def unique_members(members: object) -> list[str]:
    """Return the members as the agent reads them, each once."""
    if isinstance(members, str | bytes | bytearray) or not isinstance(members, Iterable):
        raise InvalidRequest(
            f"members must be a list such as ['red', 'green'] or range(4), got {members!r}"
        )

    unique: dict[str, None] = {}
    for member in members:
        unique[_text_of(member)] = None
        if len(unique) > _MAX_MEMBERS:
            raise InvalidRequest(f"a pool has {_MAX_MEMBERS} members at most")

    if not unique:
        raise InvalidRequest("a pool needs one member at least")
    return list(unique)


def _text_of(member: object) -> str:
    if isinstance(member, str):
        return member
    if isinstance(member, Integral) and not isinstance(member, bool):
        return str(int(member))
    raise InvalidRequest(f"a member must be a string or an integer, got {member!r}")


def valid_count(count: object, size: int) -> int:
    """Return how many members to take of a pool with this size."""
    if isinstance(count, Integral) and not isinstance(count, bool) and 1 <= int(count) <= size:
        return int(count)
    raise InvalidRequest(f"invalid count {count!r}: expected 1 to {size}, the size of the pool")


def full_name(pool: str, member: str) -> str:
    """Return the name of a member's mutex."""
    # Unlike an f-string, this takes the value of a string enum, as the request does.
    return ":".join((pool, member))


def granted_name(request: Message, grant: Message) -> str:
    """Return the name of the mutex or set that was granted, or raise without a member (rule 17)."""
    if ("members" if "count" in request else "member") not in grant:
        raise too_old("its grant names no member of the pool")

    members = grant.get("members") or [grant["member"]]
    return ", ".join(full_name(request["name"], member) for member in members)
