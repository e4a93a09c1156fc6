"""The holders and waiters of a lock, as `leasehold inspect` shows them."""

import dataclasses
from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True)
class ClaimInfo:
    """A holder or a waiter. `None` stands for what the store does not know."""

    token: int | None
    """The fencing token of its grant."""
    host: str | None
    pid: int | None
    program: str | None
    label: str | None
    """The `label` of its lock, or else that of its `connect()`."""
    claim: str | None
    """The id of its request."""
    state: str
    """live, detached, cooldown, revoked or unreachable."""
    permits: int | None = None
    """How many permits it holds or waits for."""
    since: float | None = None
    """For how many seconds it has held or waited."""
    lease_left: float | None = None
    """The seconds until its lease or its queue entry expires, unless it is renewed."""

    @classmethod
    def read(cls, message: dict[str, Any]) -> ClaimInfo:
        """Read a claim from the agent's message."""
        known: dict[str, Any] = {
            field.name: message.get(field.name) for field in dataclasses.fields(cls)
        }
        for span in ("since", "lease_left"):
            milliseconds = message.get(f"{span}_ms")
            known[span] = None if milliseconds is None else milliseconds / 1000
        return cls(**known)

    def describe(self) -> str:
        """Return who this is, for a message."""
        words = [
            self.program,
            self.pid and f"pid {self.pid}",
            self.host and f"on {self.host}",
            self.label and f"({self.label})",
        ]
        known = " ".join(word for word in words if word)
        return known or (f"claim {self.claim}" if self.claim else "another client")


@dataclass(frozen=True)
class LockInfo:
    """A lock with its holders, and its waiters in their order."""

    name: str
    holders: tuple[ClaimInfo, ...]
    waiters: tuple[ClaimInfo, ...]
    permits: int | None = None
    """How many permits its holders share; `None` for a lock with one holder."""
    pool_size: int | None = None
    """The number of members, if this is a pool with waiters in the result of `list`."""

    @classmethod
    def read(cls, message: dict[str, Any]) -> LockInfo:
        """Read a lock from the agent's message."""
        holders, waiters = (
            tuple(map(ClaimInfo.read, message[role])) for role in ("holders", "waiters")
        )
        return cls(
            message["name"], holders, waiters, message.get("permits"), message.get("pool_size")
        )
