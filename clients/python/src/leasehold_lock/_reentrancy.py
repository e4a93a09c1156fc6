"""Finds the hold that a lock with `reentrant=True` enters again."""

import weakref
from typing import Any

from ._errors import InvalidRequest
from ._flows import names
from ._held import AsyncHeld, Held
from ._hold import Hold, shielded
from ._pool import Pool
from ._protocol import Message


class ReentrantHolds:
    """The re-entrant holds of one client. An owner is a thread, a greenlet or a task."""

    def __init__(self, pool: Pool) -> None:
        self._pool = pool
        self._handles: weakref.WeakKeyDictionary[Any, dict[str, Held | AsyncHeld]]
        self._handles = weakref.WeakKeyDictionary()
        """The outermost handle of each hold, by its owner and its name."""

    def add(self, owner: object, kind: Message, held: Held | AsyncHeld) -> None:
        """Let an owner enter its hold again."""
        held._hold.reentrant_kind = kind
        own = self._handles.get(owner, {})
        own = {name: each for name, each in own.items() if _is_open(each._hold)}
        self._handles[owner] = own | dict.fromkeys(names(kind), held)

    def find(self, owner: object, kind: Message, handle: type[Held | AsyncHeld]) -> Hold | None:
        """Return the owner's hold of this lock. Raise if it has a name of it in another way."""
        for name in names(kind):
            hold = self._hold_of(owner, name, handle)
            if hold and (held_as := hold.reentrant_kind):
                held_as = _downgraded(held_as) if hold.is_downgraded else held_as
                if held_as == kind:
                    return hold
                raise InvalidRequest(
                    f"{name!r} is held already, as another kind of lock: {held_as}"
                )
        return None

    def _hold_of(self, owner: object, name: str, handle: type[Held | AsyncHeld]) -> Hold | None:
        held = self._handles.get(owner, {}).get(name)
        if isinstance(held, handle) and _is_open(held._hold):
            return held._hold

        # A task of `shield` owns its hold, even after the block that started it has ended.
        hold = shielded.get(owner)
        if hold and hold.pool is self._pool and hold.reentrant_kind:
            return hold if name in names(hold.reentrant_kind) else None
        return None


def _is_open(hold: Hold) -> bool:
    return not hold.is_closed and not hold.is_release_due and hold.connection.is_ours()


def _downgraded(kind: Message) -> Message:
    """Return what is left of a lock after `downgrade`: a reader, or one permit."""
    if "permits" in kind:
        return {**kind, "permits": [1, kind["permits"][1]]}
    return {**kind, "shared": True} if "shared" in kind else kind
