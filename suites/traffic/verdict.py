"""Judges this build against the last release."""

from math import sqrt
from statistics import median

from traffic.outcome import Outcome

IDEAL, NEW, OLD, POLLED = "perfect queue", "this build", "last release", "polled"
Round = dict[str, Outcome]

MIN_SERVED = 0.8
MAX_LOAD = {"packets": 1.5, "bytes": 3}
CLOSE_SCORE = 0.9


def failures(rounds: list[Round]) -> list[str]:
    """Return this build's faults in any round, and the limits that its median exceeds."""
    found = sorted({fault for each in rounds for fault in each[NEW].faults})
    for check in scores(rounds[0]):
        if median(scores(each)[check] for each in rounds) > 1:
            found.append(check)
    return found


def needs_repeats(first: Round) -> bool:
    """Return whether noise may have decided the first round. A fault is never retried."""
    return not first[NEW].faults and max(scores(first).values()) > CLOSE_SCORE


def scores(outcomes: Round) -> dict[str, float]:
    """Return how close this build is to each limit. A score above 1 fails."""
    ideal, new, old = outcomes[IDEAL], outcomes[NEW], outcomes[OLD]
    found = {"no comparison: the last release served nothing": 0.0 if old.served.total() else 2.0}

    for group in ideal.offered:
        # A release can beat the perfect queue by starving another group.
        expected = min(old.served[group], ideal.served[group])
        # Below 100 calls, two standard deviations of a count are more than a fifth of it.
        required = min(MIN_SERVED * expected, expected - 2 * sqrt(expected))
        found[f"too few served: {group}"] = required / max(new.served[group], 0.1)

    # More grants may cost more. A release with a fault may have stopped early, and sets no limit.
    growth = max(1, new.served.total() / max(1, old.served.total()))
    for unit, factor in MAX_LOAD.items():
        limit = max(1, factor * growth * old.load[unit])
        found[f"too much load: {unit}"] = 0 if old.faults else new.load[unit] / limit

    calls = ideal.offered["requests"] + ideal.offered["jobs"]
    found["too many errors"] = new.errors.total() / _failure_limit(old.errors.total(), calls)
    # Another worker takes the turn of one that times out, so as many jobs are served.
    found["too many jobs timed out"] = new.failed_jobs / _failure_limit(old.failed_jobs, calls)
    return found


def _failure_limit(old_failures: int, calls: int) -> float:
    return 2 * old_failures + max(5, calls / 100)
