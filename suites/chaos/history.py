"""What a run records: its faults, and what each client was told. Times are in seconds.

The clients append events to `EVENTS`, and the harness appends to `FAULTS`. `load` joins the events
of each worker thread into one `Hold` per acquire.
"""

import json
import math
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

EVENTS = "history.jsonl"
FAULTS = "faults.jsonl"

PERMITS = 2
"""The capacity of each semaphore."""


@dataclass
class Fault:
    """One fault, from its injection until the store is healthy again."""

    kind: str
    start: float
    server: str = ""
    cut_off: list[str] = field(default_factory=list)
    """The clients that cannot use the store until the fault is healed."""
    available: float = 0
    """When the store worked again for the other clients; `start` if it never stopped."""
    healed: float = 0
    """When the cause of the fault was removed."""
    settled: float = 0
    """When all servers were replicating again."""
    failover: bool = False
    split_brain: bool = False
    """Whether a client could reach the old primary during the failover."""
    intermittent: bool = False
    """Whether some packets of the clients that are cut off still arrived."""
    served_by_old_primary: dict[str, tuple[float, float]] = field(default_factory=dict)
    """For each client, its first and last write that the old primary ran after the failover."""

    def outage_end(self, client: str) -> float:
        """Return from when a client could use the store again."""
        return max(self.healed, self.available) if client in self.cut_off else self.available

    def __str__(self) -> str:
        return " ".join(filter(None, [self.kind, self.server, *self.cut_off]))


@dataclass
class Hold:
    """One acquire, and the hold that followed it."""

    client: str
    lock: str
    mode: str
    """One of mutex, permit, read, write, and probe for a mutex that no other client wants."""
    ttl: float
    asked: float
    """When the acquire began."""
    start: float = math.inf
    """When the acquire returned; infinite if it never did."""
    token: int = 0
    claim: str = ""
    end: float = -math.inf
    """Until when the client could rely on the lock: its deadline, its release, or a loss."""
    last_seen: float = -math.inf
    """The client's last sign of life during this acquire or hold."""
    released: bool = False
    lost: float | None = None
    reason: str = ""

    @property
    def is_exclusive(self) -> bool:
        """Whether the lock admits no other holder beside this one."""
        return self.mode not in ("permit", "read")

    @property
    def was_usable(self) -> bool:
        """Whether the lock was granted, and had not expired before its first check."""
        return self.end > self.start

    def __str__(self) -> str:
        return f"{self.client} ({self.mode}, token {self.token})"


@dataclass
class Write:
    """A write of a holder, which the checker replays against a register that checks tokens."""

    time: float
    hold: Hold


@dataclass
class History:
    """One run, which starts at time 0."""

    holds: list[Hold]
    faults: list[Fault] = field(default_factory=list)
    writes: list[Write] = field(default_factory=list)
    end: float = 0
    zero: float = 0
    """The monotonic clock at time 0."""

    def clients(self) -> list[str]:
        """Return the clients' names."""
        return sorted({hold.client for hold in self.holds})

    def by_lock(self) -> dict[str, list[Hold]]:
        """Return the acquires of each lock, in the order of their grants."""
        locks: dict[str, list[Hold]] = {}
        for hold in sorted(self.holds, key=lambda hold: hold.start):
            locks.setdefault(hold.lock, []).append(hold)
        return locks

    def grants(self) -> int:
        """Return how many acquires succeeded."""
        return sum(hold.start < math.inf for hold in self.holds)


def load(folder: Path) -> History:
    """Read the history of a run."""
    events = sorted(_read_lines(folder / EVENTS), key=lambda event: event["time"])
    zero = events[0]["time"]
    history = History([], end=events[-1]["time"] - zero, zero=zero)
    for fields in _read_lines(folder / FAULTS):
        times = {name: fields[name] - zero for name in ("start", "available", "healed", "settled")}
        fault = Fault(**fields | times)
        fault.served_by_old_primary = {
            client: (first - zero, last - zero)
            for client, (first, last) in fault.served_by_old_primary.items()
        }
        history.faults.append(fault)
    current: dict[str, Hold] = {}
    for event in events:
        time = event["time"] - zero
        if event["event"] == "ask":
            hold = Hold(event["client"], event["lock"], event["mode"], event["ttl"], time)
            history.holds.append(hold)
            current[event["worker"]] = hold
        hold = current[event["worker"]]
        _apply(event, time, hold)
        if event["event"] == "write":
            history.writes.append(Write(time, hold))
    for hold in current.values():
        crashes = (fault for fault in history.faults if fault.kind == "kill-client")
        times_of_death = [fault.start for fault in crashes if hold.client in fault.cut_off]
        if hold.start == math.inf:  # it waited until its process was killed
            hold.last_seen = min([t for t in times_of_death if t > hold.asked - 1] + [history.end])
    return history


def _apply(event: dict[str, Any], time: float, hold: Hold) -> None:
    match event["event"]:
        case "grant":
            hold.start, hold.token, hold.claim = time, event["token"], event["claim"]
            hold.last_seen = time
        case "check":
            hold.end, hold.last_seen = time + event["left"], time
        case "release":
            hold.end, hold.last_seen, hold.released = min(hold.end, time), time, True
        case "lost":
            hold.end, hold.lost, hold.reason = min(hold.end, time), time, event["reason"]


def _read_lines(path: Path) -> list[dict[str, Any]]:
    return [json.loads(line) for line in path.read_text().splitlines()]
