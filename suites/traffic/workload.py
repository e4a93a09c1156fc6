"""Generates traffic from a seed. Requests arrive whether or not earlier ones were served."""

from collections.abc import Iterator
from dataclasses import dataclass, field
from random import Random

from conformance.verdicts import Message


@dataclass(eq=False)
class Call:
    """One request, or a worker that repeats its job. Times are in seconds."""

    at: float
    client: int
    names: list[str]
    hold: float
    timeout: float | None
    groups: list[str]
    permits: int = 1
    options: Message = field(default_factory=dict)
    repeats: bool = False


@dataclass(frozen=True)
class Phase:
    """A period whose requests form a group. A load of 1 is about the lock's capacity."""

    seconds: float
    load: float
    group: str = ""
    hold_factor: float = 1


@dataclass(frozen=True)
class Workload:
    """A service and its lock. Times are in seconds."""

    store: str
    kind: str
    phases: list[Phase]
    capacity: int = 1
    clients: int = 4
    round_trip: float = 0.002
    hold: float = 0.1
    timeout: float = 1
    callers: str = "uniform"
    workers: int = 0
    worker_clients: int = 0
    worker_timeout: float | None = None
    copies: int = 1
    """Independent locks, each with the whole load, which average out random backoffs."""
    has_polled_rival: bool = True

    @property
    def seconds(self) -> float:
        """Return when the last request times out, and the workers stop."""
        longest_wait = self.timeout * (3 if self.callers == "patient" else 1)
        return sum(phase.seconds for phase in self.phases) + longest_wait

    def hold_time(self, call: Call, granted_at: float) -> float:
        """Return the length of a hold, which depends on the phase of its grant."""
        for phase in self.phases:
            granted_at -= phase.seconds
            if granted_at < 0:
                break
        return call.hold * phase.hold_factor

    def calls(self, seed: int) -> Iterator[Call]:
        """Generate the workers and the requests."""
        rng = Random(seed)
        mixed_kinds = {"weighted": self.capacity / 1.5, "read-write": 3, "transfer": 1.5}
        max_rate = mixed_kinds.get(self.kind, self.capacity) / self.hold

        for name in map(str, range(self.copies)):
            for worker in range(self.workers):
                call = self._call(rng, name, rng.random(), "")
                call.client = self.clients + worker % self.worker_clients
                call.timeout, call.groups, call.repeats = self.worker_timeout, ["jobs"], True
                yield call

            start = 0.0
            for phase in self.phases:
                for _ in range(round(max_rate * phase.load * phase.seconds)):
                    yield self._call(rng, name, start + rng.uniform(0, phase.seconds), phase.group)
                start += phase.seconds

    def _call(self, rng: Random, name: str, at: float, group: str) -> Call:
        hold = self.hold * rng.uniform(0.5, 1.5)
        call = Call(at, int(rng.random() * self.clients), [name], hold, self.timeout, ["requests"])
        if group:
            call.groups.append(group)

        is_large = rng.random() < 0.15
        if self.kind == "weighted":
            call.permits = 3 if is_large else 1
            call.groups.append("large claims" if is_large else "small claims")
        if self.kind in ("semaphore", "weighted"):
            call.options = {"permits": [call.permits, self.capacity]}
        elif self.kind == "read-write":
            call.permits = self.capacity if is_large else 1
            call.options = {"shared": not is_large}
            call.groups.append("writers" if is_large else "readers")
        elif self.kind == "write":
            call.options = {"shared": False}
        elif self.kind == "transfer":
            call.names = [name + account for account in rng.sample("abcdef", 2)]

        if self.callers == "skewed":
            if rng.random() < 0.6:
                call.client = 0
            call.groups.append("quiet clients" if call.client else "busy client")
        elif self.callers == "patient" and rng.random() < 0.15:
            call.timeout = self.timeout * 3
            call.groups.append("patient")
        return call
