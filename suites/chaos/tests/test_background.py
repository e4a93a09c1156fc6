"""The controls for the findings of `leasehold verify`."""

from dataclasses import replace
from typing import Any

import pytest

from chaos import background
from chaos.history import Fault
from chaos.promises import Promises

LOSSY = Promises(failover_loses_releases=True)
FAILOVER = Fault("kill-primary", 20, "s1", [], 24, 30, settled=30, failover=True)
TWO_PRIMARIES = replace(FAILOVER, served_by_old_primary={background.HOST: (24, 28)})


def finding(check: str, *holds: dict[str, Any]) -> dict[str, Any]:
    return {"id": check, "examples": [{"message": "a violation", "holds": holds}]}


def hold(start: float, end: float, ending: str = "released", name: str = "7") -> dict[str, Any]:
    """Return a hold in a run that started at 10 s."""
    times = {"from_ms": (start - 10) * 1000, "until_ms": (end - 10) * 1000}
    return {"lock": f"leasehold-verify:{name}", "ending": ending, **times}


def admitted(
    promises: Promises, *checks: dict[str, Any], fault: Fault = FAILOVER, **fields: object
) -> list[bool]:
    """Return for each anomaly whether it is admitted."""
    report = {
        "prefix": "leasehold-verify:",
        "inconclusive_because": None,
        "grants": 500,
        "min_grants": 100,
        "ttl_ms": 4000,
        "elapsed_ms": 90_000,
        "checks": checks,
    }
    anomalies = background.Result(report | fields, start=10).anomalies([fault], promises)
    return [anomaly.admitted for anomaly in anomalies]


@pytest.mark.parametrize("check", ["exclusion", "tokens_per_lock", "tokens_across_locks"])
def test_two_grants_may_conflict_only_on_two_primaries(check: str) -> None:
    before, during, after = (
        finding(check, hold(t, t + 2), hold(t + 1, t + 2)) for t in (15, 25, 33)
    )

    assert admitted(LOSSY, before, during, after, fault=TWO_PRIMARIES) == [False, True, False]
    assert admitted(LOSSY, during, fault=FAILOVER) == [False]
    assert admitted(Promises(), during, fault=TWO_PRIMARIES) == [False]


@pytest.mark.parametrize(
    ("first", "is_admitted"),
    [
        (hold(22, 27, "killed"), True),
        (hold(22, 27, "expired"), True),
        (hold(22, 27, "dropped"), False),
        (hold(22, 27, "released"), False),
        (hold(25, 27, "killed"), False),
    ],
)
def test_a_holder_that_was_away_may_overlap(first: dict[str, Any], is_admitted: bool) -> None:
    assert admitted(LOSSY, finding("exclusion", first, hold(26, 27))) == [is_admitted]


def test_a_loss_is_admitted_only_around_a_failover() -> None:
    losses = (finding("no_loss", hold(start, start + 1, "dropped")) for start in (15, 25, 35))

    assert admitted(LOSSY, *losses) == [False, True, False]


def test_a_lost_witness_counts_as_an_overlap() -> None:
    lost = finding("no_loss", hold(21, 29, "dropped", name="witness-30"))

    assert admitted(LOSSY, lost, fault=FAILOVER) == [False]
    assert admitted(LOSSY, lost, fault=TWO_PRIMARIES) == [True]


@pytest.mark.parametrize("name", ["witness-2", "witness-3"])
def test_a_failover_may_lose_only_a_new_reservation(name: str) -> None:
    losses = (finding("no_loss", hold(start, 29, "dropped", name)) for start in (18, 21, 26))

    assert admitted(LOSSY, *losses) == [False, True, False]


def test_a_lock_that_stays_taken_is_never_admitted() -> None:
    assert admitted(LOSSY, finding("free_at_end"), fault=TWO_PRIMARIES) == [False]


def test_an_inconclusive_run_fails_unless_it_was_brief() -> None:
    assert admitted(LOSSY, inconclusive_because="a worker failed") == [False]
    assert admitted(LOSSY, inconclusive_because="only 5 grants", grants=5) == []
