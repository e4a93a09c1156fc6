"""Each verdict fails for its fault, and only for a fault of this build."""

from math import inf
from time import monotonic

import pytest

from conformance.verdicts import LIMIT
from traffic.__main__ import compare
from traffic.catalog import WORKLOADS
from traffic.outcome import Outcome
from traffic.verdict import IDEAL, NEW, OLD, POLLED, Round, failures

NAME = "redis-mutex-above"
TOO_FEW = "too few served: requests"


def round_of(new: int = 500, old: int = 500, ideal: int = 1000) -> Round:
    outcomes = {}
    for contender, served in {IDEAL: ideal, NEW: new, OLD: old, POLLED: 900}.items():
        outcome = outcomes[contender] = Outcome(1)
        outcome.offered["requests"] = 1000
        outcome.served["requests"] = served
        outcome.load.update(packets=1000, bytes=1000)
    return outcomes


@pytest.mark.parametrize(("old", "least"), [(500, 400), (100, 80), (25, 15), (5, 1)])
def test_serving_too_few_fails(old: int, least: int) -> None:
    assert failures([round_of(least, old)]) == []
    assert failures([round_of(least - 1, old)]) == [TOO_FEW]


def test_starved_group_fails_despite_an_equal_total() -> None:
    outcomes = round_of()
    outcomes[IDEAL].offered["writers"] = 30
    outcomes[IDEAL].served["writers"] = outcomes[OLD].served["writers"] = 30

    assert failures([outcomes]) == ["too few served: writers"]


def test_last_release_counts_up_to_the_perfect_queue() -> None:
    assert failures([round_of(new=400, old=900, ideal=500)]) == []


def test_two_builds_that_serve_nothing_fail() -> None:
    assert failures([round_of(0, 0)]) == ["no comparison: the last release served nothing"]


@pytest.mark.parametrize(
    ("unit", "served", "limit"),
    [("packets", 500, 1500), ("packets", 450, 1500), ("packets", 1000, 3000), ("bytes", 500, 3000)],
)
def test_load_limit_grows_with_the_grants(unit: str, served: int, limit: int) -> None:
    outcomes = round_of(served)

    outcomes[NEW].load[unit] = limit
    assert failures([outcomes]) == []
    outcomes[NEW].load[unit] += 1
    assert failures([outcomes]) == [f"too much load: {unit}"]


def test_errors_fail_unless_the_last_release_has_them() -> None:
    outcomes = round_of()

    outcomes[NEW].errors["unavailable"] = 20
    assert failures([outcomes]) == ["too many errors"]
    outcomes[OLD].errors["unavailable"] = 20
    assert failures([outcomes]) == []


def test_errors_may_at_most_double() -> None:
    outcomes = round_of()
    outcomes[OLD].errors["unavailable"] = 100

    outcomes[NEW].errors["unavailable"] = 200
    assert failures([outcomes]) == []
    outcomes[NEW].errors["unavailable"] = 250
    assert failures([outcomes]) == ["too many errors"]


def test_job_timeouts_fail_unless_the_last_release_has_them() -> None:
    outcomes = round_of()

    outcomes[NEW].offered["jobs"] = 22
    assert failures([outcomes]) == ["too many jobs timed out"]
    outcomes[OLD].offered["jobs"] = 15
    assert failures([outcomes]) == []


@pytest.mark.parametrize("rival", [OLD, POLLED])
def test_fault_of_a_rival_passes(rival: str) -> None:
    outcomes = round_of()
    outcomes[rival].faults = {"two holders", "lost lock", "no response"}
    outcomes[rival].load.clear()

    assert failures([outcomes]) == []


@pytest.mark.parametrize("served", [[300], [410, 500, 500]])
def test_fault_in_any_round_fails_without_a_retry(served: list[int]) -> None:
    rounds = [round_of(count) for count in served]
    rounds[-1][NEW].faults.add("two holders")

    assert f"{NAME}: two holders" in compare([NAME], lambda _: rounds.pop(0), inf)


@pytest.mark.parametrize(
    ("served", "fails"),
    [([500], False), ([100, 410, 410], False), ([410, 390, 390], True), ([390, 900, 390], True)],
)
def test_median_of_three_decides_a_close_round(served: list[int], fails: bool) -> None:
    rounds = [round_of(count) for count in served]

    found = compare([NAME], lambda _: rounds.pop(0), inf)

    assert found == ([f"{NAME}: {TOO_FEW}"] if fails else [])
    assert not rounds


def test_running_out_of_time_hides_no_failure() -> None:
    rounds = [round_of(300)]
    deadline = monotonic() + 1.9 * (WORKLOADS[NAME].seconds + LIMIT)

    assert compare([NAME], lambda _: rounds.pop(), deadline) == [f"{NAME}: {TOO_FEW}"]
    assert compare([NAME], lambda _: rounds.pop(), 0) == [f"{NAME}: no time to run it"]


def test_summary_has_the_shares_of_all_requests(capsys: pytest.CaptureFixture[str]) -> None:
    compare([NAME], lambda _: round_of(600), inf)

    assert capsys.readouterr().out.split()[-5:] == ["mean", "100%", "60%", "50%", "90%"]
