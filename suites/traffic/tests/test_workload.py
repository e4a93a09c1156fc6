"""The generated traffic, and what the perfect queue makes of it."""

from dataclasses import replace

import pytest

from traffic.catalog import WORKLOADS
from traffic.ideal import simulate
from traffic.outcome import Outcome
from traffic.workload import Call, Phase, Workload

MUTEX = Workload("redis", "mutex", [Phase(9, 0)], round_trip=0)


def test_seed_decides_the_calls() -> None:
    first, again, other = (repr(list(WORKLOADS["slow-spell"].calls(seed))) for seed in (1, 1, 2))

    assert first == again != other


@pytest.mark.parametrize(("permits", "faults"), [(1, set()), (2, {"two holders"})])
def test_overlap_counts_the_permits_of_each_name(permits: int, faults: set[str]) -> None:
    outcome = Outcome(4)

    outcome.grant(Call(0, 0, ["a", "b"], 1, 1, [], permits=3))
    outcome.grant(Call(0, 0, ["c", "b"], 1, 1, [], permits=permits))

    assert outcome.faults == faults


def test_perfect_queue_keeps_the_arrival_order() -> None:
    calls = [
        Call(0, 0, ["a"], 4, 1, ["holder"]),
        Call(1, 0, ["a"], 1, 5, ["large"], permits=2),
        Call(2, 0, ["a"], 1, 1, ["small"]),
    ]

    assert simulate(replace(MUTEX, capacity=2), calls).served == {"holder": 1, "large": 1}


def test_backlog_is_served_after_a_slow_spell() -> None:
    calls = [Call(0, 0, ["a"], 1, 2.5, ["requests"]) for _ in range(10)]
    recovering = replace(MUTEX, phases=[Phase(2, 0), Phase(2, 0, hold_factor=0)])

    assert simulate(MUTEX, calls).served == {"requests": 3}
    assert simulate(recovering, calls).served == {"requests": 10}


@pytest.mark.parametrize(("timeout", "failed"), [(None, 0), (0.7, 5)])
def test_workers_repeat_their_jobs(timeout: float | None, failed: int) -> None:
    calls = [Call(0, 0, ["a"], 1, each, ["jobs"], repeats=True) for each in (None, timeout)]

    outcome = simulate(MUTEX, calls)

    assert outcome.served == {"jobs": 10, "workers": 2}
    assert outcome.failed_jobs == failed
