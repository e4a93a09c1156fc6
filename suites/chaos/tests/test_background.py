"""The controls for the findings of `leasehold verify`."""

from typing import Any

from chaos import background
from chaos.history import Fault
from chaos.promises import Promises

LOSSY = Promises(failover_loses_releases=True)
FAILOVER = Fault("kill-primary", 20, "s1", [], 24, 30, settled=30, failover=True)


def overlap_at(second: int) -> dict[str, Any]:
    hold = {"lock": "a", "from_ms": second * 1000, "until_ms": second * 1000 + 10}
    return {"message": "a lock had too many holders", "holds": [hold, hold]}


def admitted(promises: Promises, *examples: dict[str, Any], **fields: object) -> list[bool]:
    """Return for each anomaly of a run that started at 10 s whether it is admitted."""
    report = {
        "prefix": "leasehold-verify:",
        "inconclusive_because": None,
        "grants": 500,
        "min_grants": 100,
        "ttl_ms": 4000,
        "elapsed_ms": 90_000,
        "checks": [{"examples": examples}],
    }
    anomalies = background.Result(report | fields, start=10).anomalies([FAILOVER], promises)
    return [anomaly.admitted for anomaly in anomalies]


def test_an_overlap_is_admitted_only_around_a_lossy_failover() -> None:
    assert admitted(LOSSY, overlap_at(5), overlap_at(15), overlap_at(25)) == [False, True, False]
    assert admitted(Promises(), overlap_at(15)) == [False]


def test_a_lock_that_stays_taken_is_never_admitted() -> None:
    assert admitted(LOSSY, {"message": "a is still taken", "holds": []}) == [False]


def test_an_inconclusive_run_fails_unless_it_was_brief() -> None:
    assert admitted(LOSSY, inconclusive_because="a worker failed") == [False]
    assert admitted(LOSSY, inconclusive_because="only 5 grants", grants=5) == []
