"""What one contender did with a workload."""

from collections import Counter

from traffic.workload import Call


class Outcome:
    """Counts the calls of each group, and detects two holders."""

    def __init__(self, capacity: int) -> None:
        self.offered: Counter[str] = Counter()
        self.served: Counter[str] = Counter()
        self.load: Counter[str] = Counter()
        self.errors: Counter[str] = Counter()
        self.faults: set[str] = set()
        self._capacity = capacity
        self._held: Counter[str] = Counter()
        self._served_workers: set[Call] = set()

    def has_room(self, call: Call) -> bool:
        """Return whether the current holders leave enough permits for a call."""
        return all(self._held[name] + call.permits <= self._capacity for name in call.names)

    def grant(self, call: Call) -> None:
        """Record the start of a hold."""
        if not self.has_room(call):
            self.faults.add("two holders")
        self._held.update(dict.fromkeys(call.names, call.permits))
        self.offered.update(call.groups)
        self.served.update(call.groups)

        # The number of jobs alone would hide the workers that starve.
        if call.repeats:
            self._served_workers.add(call)
            self.offered["workers"] = self.served["workers"] = len(self._served_workers)

    def release(self, call: Call) -> None:
        """Record the end of a hold."""
        self._held.subtract(dict.fromkeys(call.names, call.permits))

    def reject(self, call: Call) -> None:
        """Record a timeout or an error."""
        self.offered.update(call.groups)

    @property
    def failed_jobs(self) -> int:
        """Return how often a worker did not get the lock in time."""
        return self.offered["jobs"] - self.served["jobs"]
