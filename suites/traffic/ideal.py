"""A perfect queue: arrival order, one round trip between holders, and no cost for a timeout."""

from heapq import heappop, heappush

from traffic.outcome import Outcome
from traffic.workload import Call, Workload


def simulate(workload: Workload, calls: list[Call]) -> Outcome:
    """Return what a perfect queue would serve."""
    outcome = Outcome(workload.capacity)
    calls = list(calls)
    events = sorted((call.at, "arrive", index) for index, call in enumerate(calls))
    queue: list[int] = []

    while events and events[0][0] < workload.seconds:
        now, event, index = heappop(events)
        call = calls[index]
        if event == "arrive":
            queue.append(index)
            if call.timeout is not None:
                heappush(events, (now + call.timeout, "time out", index))
        elif event == "release":
            outcome.release(call)
        elif index in queue:
            queue.remove(index)
            outcome.reject(call)
        else:
            continue

        if call.repeats and event != "arrive":
            heappush(events, (now, "arrive", len(calls)))
            calls.append(call)

        blocked: set[str] = set()
        for index in list(queue):
            call = calls[index]
            if not blocked.isdisjoint(call.names) or not outcome.has_room(call):
                blocked.update(call.names)
                continue
            queue.remove(index)
            outcome.grant(call)
            released_at = now + workload.hold_time(call, now) + workload.round_trip
            heappush(events, (released_at, "release", index))

    return outcome
