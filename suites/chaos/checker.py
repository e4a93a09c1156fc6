"""Judges a history by the promises of its topology. It shares no code with Leasehold.

A *history* has the faults of a run, and a `Hold` for each acquire. A *topology* is a deployment of
a store, and its `Promises` say where the manual promises less than usual. Times are in seconds.

A hold was `asked` for, granted at `start` (infinite if never), and could be relied on until `end`.
A fault is `healed` when its cause is removed, and `settled` when all servers replicate again. The
clients that it has `cut_off` cannot use the store until it is healed.
"""

import bisect
import itertools
import math
from collections.abc import Iterator
from dataclasses import dataclass

from chaos.history import PERMITS, Fault, History, Hold
from chaos.promises import DEFAULT_TTL, RECONNECT, Promises, heartbeat, survivable

SLACK = 1.0
"""Added to each bound on recovery, for round trips, log intervals and a busy machine."""

IN_FLIGHT = 1.0
"""A request from this long before a fault may not have been delivered or replicated."""

ACCESS_LEASE = 60.0
"""How long a silent client delays the switch to or from a fallback (stores/fallback.md)."""


@dataclass
class Anomaly:
    """Something that a perfect lock would not do."""

    check: str
    lock: str
    start: float
    end: float
    text: str
    admitted: bool = False
    """Whether the manual says that this can happen. If not, it is a violation."""

    def __str__(self) -> str:
        return f"{self.check} at {self.start:.1f} s, {self.lock}: {self.text}"


def check(history: History, promises: Promises) -> list[Anomaly]:
    """Run the five checks, and return the anomalies in the order of time."""
    checks = (exclusion, token_order, fenced_register, needless_losses, recovery_time)
    found = [anomaly for each in checks for anomaly in each(history, promises)]
    return sorted(found, key=lambda anomaly: anomaly.start)


def exclusion(history: History, promises: Promises) -> Iterator[Anomaly]:
    """Find the moments at which a lock had more holders than it admits."""
    for lock, holds in history.by_lock().items():
        current: list[Hold] = []
        for hold in (hold for hold in holds if hold.was_usable):
            rivals = [other for other in current if other.end > hold.start]
            current = [*rivals, hold]
            if _are_too_many(current):
                end = min(hold.end, max(other.end for other in rivals))
                others = " and ".join(map(str, rivals))
                text = f"{hold} held it beside {others} for {end - hold.start:.2f} s"
                # A holder that has missed a recovery excuses itself, but none of the others.
                known = [h for h in current if not missed_recovery(h, hold.start, history.faults)]
                admitted = promises.failover_loses_writes and not _are_too_many(known)
                yield Anomaly("exclusion", lock, hold.start, end, text, admitted)


def token_order(history: History, promises: Promises) -> Iterator[Anomaly]:
    """Find the tokens that are not larger than one which the store issued before."""
    locks = history.by_lock()
    granted = sorted((h for h in history.holds if h.was_usable), key=lambda hold: hold.start)
    everywhere = _LargestToken(granted)
    for lock, all_holds in locks.items():
        holds = [hold for hold in all_holds if hold.was_usable]
        here = _LargestToken(holds)
        exclusive = _LargestToken([hold for hold in holds if hold.is_exclusive])
        for hold in holds:
            # A token that was reported before this acquire began was issued before this one.
            # So was that of an earlier conflicting hold.
            earlier = [
                (here if promises.tokens_per_lock else everywhere).before(hold.asked),
                (here if hold.is_exclusive else exclusive).before(hold.start),
            ]
            if other := next((each for each in earlier if each and each.token >= hold.token), None):
                text = f"{hold} came after {other} of {other.lock}"
                admitted = _are_unordered(hold, other, history, promises)
                yield Anomaly("token order", lock, hold.start, hold.end, text, admitted)


def fenced_register(history: History, promises: Promises) -> Iterator[Anomaly]:
    """Find the writes of a holder that come after those of a later holder.

    The writes are replayed against a register that accepts only the largest token so far. A stale
    write that it rejects is admitted, and one that it accepts is a violation.
    """
    writers: dict[str, Hold] = {}
    for write in (write for write in history.writes if write.hold.is_exclusive):
        hold = write.hold
        last = writers.setdefault(hold.lock, hold)
        accepted = hold.token > last.token or (hold.token, hold.claim) == (last.token, last.claim)
        if accepted:
            writers[hold.lock] = hold
        # Between the holders of two primaries, only the tokens define which is the newer one.
        is_unordered = accepted and _are_unordered(hold, last, history, promises)
        if hold.start < last.start and not is_unordered:
            verb = "accepted" if accepted else "rejected"
            text = f"a write of {hold} was {verb} after one of {last}"
            yield Anomaly("fenced register", hold.lock, write.time, write.time, text, not accepted)


def needless_losses(history: History, promises: Promises) -> Iterator[Anomaly]:
    """Find the holds that were lost, although no outage was long enough to explain it."""
    for hold in history.holds:
        if (lost := hold.lost) is not None:
            faults = [fault for fault in history.faults if fault.start <= lost]
            admitted = any(_explains_loss(fault, hold, promises) for fault in faults)
            text = f"{hold} lost it ({hold.reason}) after {lost - hold.start:.1f} s"
            if faults:
                outage = faults[-1].outage_end(hold.client) - faults[-1].start
                text += f"; the last outage took {outage:.1f} s"
            yield Anomaly("needless loss", hold.lock, lost, lost, text, admitted)


def recovery_time(history: History, promises: Promises) -> Iterator[Anomaly]:
    """Find the times for which a lock had waiters but no holder, for longer than is promised."""
    for lock, holds in history.by_lock().items():
        idle_since = 0.0
        for index, hold in enumerate(holds):
            if hold.start - idle_since > SLACK:
                end = min(hold.start, history.end)
                waiters = [h for h in holds[index:] if h.asked < end <= max(h.last_seen, 0)]
                gap = _Gap(idle_since, end, holds[:index], waiters)
                deadline = _recovery_deadline(gap, history, promises)
                if end > deadline + SLACK:
                    start = max(idle_since, min(waiter.asked for waiter in waiters))
                    text = f"idle for {end - start:.1f} s, {end - deadline:.1f} s over the bound"
                    yield Anomaly("recovery time", lock, start, end, text)
            if hold.start == math.inf:
                break
            idle_since = max(idle_since, hold.last_seen)


def missed_recovery(hold: Hold, time: float, faults: list[Fault]) -> bool:
    """Return whether a new primary may not know of a hold at this time (reference/guarantees.md).

    That needs a holder that was away for the whole pause, or that an old primary still served. It
    lasts until the lease that the holder got from the old primary has expired.
    """
    for fault in (fault for fault in faults if fault.failover):
        if hold.client in fault.cut_off:
            is_old_grant = hold.start <= fault.healed
            if is_old_grant and fault.start <= time <= fault.healed + hold.ttl:
                return True
        if served := fault.served_by_old_primary.get(hold.client):
            first, last = served
            if hold.start <= last + IN_FLIGHT and first <= time <= last + hold.ttl:
                return True
    return False


def is_from_old_primary(hold: Hold, faults: list[Fault]) -> bool:
    """Return whether a hold began while an old primary served its client beside the new one."""
    spans = filter(None, (fault.served_by_old_primary.get(hold.client) for fault in faults))
    return any(first - IN_FLIGHT <= hold.start <= last + IN_FLIGHT for first, last in spans)


class _LargestToken:
    """Looks up the largest token among the holds that started before a given time."""

    def __init__(self, holds: list[Hold]) -> None:
        self._starts = [hold.start for hold in holds]
        self._largest = list(itertools.accumulate(holds, self._larger))

    def before(self, time: float) -> Hold | None:
        count = bisect.bisect_left(self._starts, time)
        return self._largest[count - 1] if count else None

    @staticmethod
    def _larger(one: Hold, other: Hold) -> Hold:
        return one if one.token > other.token else other


@dataclass
class _Gap:
    """A time in which no client used a lock."""

    start: float
    end: float
    earlier: list[Hold]
    waiters: list[Hold]
    """Those that were still waiting at its end."""


def _are_too_many(holds: list[Hold]) -> bool:
    """Return whether one lock cannot have all these holders at once."""
    if any(hold.is_exclusive for hold in holds):
        return len(holds) > 1
    return sum(hold.mode == "permit" for hold in holds) > PERMITS


def _are_unordered(one: Hold, other: Hold, history: History, promises: Promises) -> bool:
    """Return whether two tokens may come from two primaries that served at once."""
    return promises.failover_loses_writes and any(
        is_from_old_primary(hold, history.faults) for hold in (one, other)
    )


def _explains_loss(fault: Fault, hold: Hold, promises: Promises) -> bool:
    """Return whether a fault justifies a loss: by a lossy failover, or by a long outage."""
    assert hold.lost is not None
    if promises.failover_loses_writes and fault.failover:
        was_replicated = hold.start < fault.start - IN_FLIGHT and not fault.split_brain
        # The hold began before the fault settled, and was lost at most one TTL after it settled.
        if not was_replicated and hold.start <= fault.settled >= hold.lost - hold.ttl:
            return True
    end = fault.outage_end(hold.client)
    # A client that was paused inside `acquire` reports the grant only after the outage.
    began = hold.start if hold.was_usable else hold.asked
    # The outage was too long to survive, and ended after the hold began and at most one TTL before
    # its loss.
    return end - fault.start >= survivable(hold.ttl) and began <= end >= hold.lost - hold.ttl


def _recovery_deadline(gap: _Gap, history: History, promises: Promises) -> float:
    """Return by when one of the waiters must have the lock."""
    deadlines = (_waiter_deadline(waiter, gap, history, promises) for waiter in gap.waiters)
    return min(deadlines, default=math.inf)


def _waiter_deadline(waiter: Hold, gap: _Gap, history: History, promises: Promises) -> float:
    """Apply the table "Worst-case recovery time" of reference/timing.md."""
    resume = RECONNECT + heartbeat(waiter.ttl)
    deadline = max(gap.start, waiter.asked) + resume
    if promises.switches_stores:
        deadline += 2  # an attempt to move back to Redis
    for fault in history.faults:
        if fault.start > deadline + SLACK:
            break
        deadline = max(deadline, fault.outage_end(waiter.client) + resume)
        for pause_start in _pause_starts(fault, promises):
            if pause_start <= deadline + SLACK:
                deadline = max(deadline, pause_start + promises.pause + resume)
        # An *orphan* is a lease that no client releases, so a waiter must wait for its expiry. A
        # probe locks a name that no other client wants, and so meets none.
        if waiter.mode != "probe":
            orphaned = _last_orphan(fault, gap, promises)
            if promises.expires_from_first_sight and orphaned + IN_FLIGHT >= gap.start:
                orphaned = max(orphaned, waiter.asked, fault.outage_end(waiter.client))
            deadline = max(deadline, orphaned + waiter.ttl + heartbeat(waiter.ttl))
        # A switch of stores waits for the access lease of a client that is cut off, and otherwise
        # for the TTL and 3 s.
        if promises.switches_stores and (fault.cut_off or fault.server):
            switch = ACCESS_LEASE if fault.cut_off else DEFAULT_TTL + 3
            deadline = max(deadline, fault.healed + switch)
    return deadline


def _pause_starts(fault: Fault, promises: Promises) -> Iterator[float]:
    """Return the times from which a client can open a recovery because of a fault."""
    if fault.failover:
        yield fault.available
        if fault.cut_off and promises.pauses_for_late_client:
            yield fault.healed


def _last_orphan(fault: Fault, gap: _Gap, promises: Promises) -> float:
    """Return the last time at which a fault can have started a lease that no client releases."""
    times = [-math.inf]
    if fault.cut_off:  # like a crash of a holder, or of a waiter that is about to be granted
        times.append(fault.healed if fault.intermittent else fault.start + IN_FLIGHT)
    if fault.kind == "pause-primary" and promises.runs_abandoned_requests:
        times.append(fault.healed)
    if fault.failover and promises.failover_loses_releases:
        times.append(fault.start)
    for hold in gap.earlier:  # its release could not be delivered
        if fault.start - IN_FLIGHT <= hold.last_seen <= fault.outage_end(hold.client) > fault.start:
            times.append(min(hold.last_seen, fault.start + IN_FLIGHT))
    return max(times)
