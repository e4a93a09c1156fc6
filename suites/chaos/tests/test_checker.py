"""The checker's controls: for each check, a history that passes and one that must fail."""

import itertools
import math
from dataclasses import replace
from xml.etree import ElementTree

import pytest

from chaos import checker, timeline
from chaos.faults import COMMON_FAULTS, plan
from chaos.history import Fault, History, Hold, Write
from chaos.promises import Promises

STRICT = Promises()
LOSSY = Promises(failover_loses_writes=True, failover_loses_releases=True)


def hold(client: str, span: range, token: int, mode: str = "mutex") -> Hold:
    """Return a hold of the lock `job` that was granted at once, and released."""
    start, end = span.start, span.stop
    return Hold(client, "job", mode, 30, start - 0.1, start, token, client, end, last_seen=end)


def waiter(client: str, asked: float, granted: float) -> Hold:
    end = min(granted + 1, 200)
    return Hold(client, "job", "mutex", 30, asked, granted, 99, client, end, last_seen=end)


def partition(span: range, *clients: str) -> Fault:
    start, end = span.start, span.stop
    return Fault("isolate-client", start, "", list(clients), start, healed=end, settled=end)


def failover(span: range) -> Fault:
    start, end = span.start, span.stop
    return Fault("kill-primary", start, "s1", [], start + 4, end, settled=end, failover=True)


def split_brain(span: range, **served: tuple[float, float]) -> Fault:
    """Return a failover after which the old primary still ran writes of these clients."""
    fault = failover(span)
    return replace(fault, kind="split-primary", split_brain=True, served_by_old_primary=served)


def failover_without(span: range, client: str) -> Fault:
    return replace(split_brain(span), kind="isolate-primary-and-client", cut_off=[client])


def violations(history: History, promises: Promises = STRICT) -> set[str]:
    history.end = 200
    return {each.check for each in checker.check(history, promises) if not each.admitted}


@pytest.mark.parametrize(
    ("modes", "is_allowed"),
    [
        ("mutex", True),
        ("mutex mutex", False),
        ("permit permit", True),
        ("permit permit permit", False),
        ("read read read", True),
        ("read write", False),
        ("write read", False),
        ("write write", False),
    ],
)
def test_too_many_holders_break_exclusion(modes: str, is_allowed: bool) -> None:
    holds = [hold(f"c{n}", range(n, 9), n, mode) for n, mode in enumerate(modes.split(), 1)]

    assert violations(History(holds)) == (set() if is_allowed else {"exclusion"})


@pytest.mark.parametrize(
    "fault",
    [
        pytest.param(failover_without(range(45, 58), "c1"), id="the holder is away"),
        pytest.param(failover_without(range(45, 58), "c2"), id="its rival is cut off"),
        pytest.param(split_brain(range(45, 58), c1=(49, 58)), id="two primaries serve"),
        pytest.param(split_brain(range(30, 70), c1=(34, 41)), id="its old lease still lasts"),
    ],
)
def test_a_holder_that_misses_the_recovery_may_overlap(fault: Fault) -> None:
    holds = [hold("c1", range(40, 60), 1), hold("c2", range(55, 65), 2)]

    assert violations(History(holds, [fault]), LOSSY) == set()
    assert violations(History(holds, [fault]), STRICT) == {"exclusion"}


@pytest.mark.parametrize(
    "fault",
    [
        pytest.param(failover(range(45, 58)), id="the old primary is dead"),
        pytest.param(split_brain(range(45, 58)), id="the old primary serves no client"),
        pytest.param(split_brain(range(45, 58), c3=(49, 58)), id="it serves another client"),
        pytest.param(split_brain(range(45, 58), c1=(57, 58)), id="it serves the holder later"),
        pytest.param(split_brain(range(25, 58), c1=(29, 35)), id="it served an earlier hold"),
        pytest.param(failover_without(range(45, 58), "c3"), id="another client is away"),
        pytest.param(failover_without(range(25, 35), "c1"), id="the holder was back before"),
        pytest.param(partition(range(45, 58), "c1"), id="the primary stays"),
    ],
)
def test_a_failover_alone_excuses_no_overlap(fault: Fault) -> None:
    holds = [hold("c1", range(40, 60), 1), hold("c2", range(55, 65), 2)]

    assert violations(History(holds, [fault]), LOSSY) == {"exclusion"}


@pytest.mark.parametrize(
    "fault", [failover_without(range(10, 20), "c1"), split_brain(range(10, 60), c1=(14, 20))]
)
@pytest.mark.parametrize(("granted", "found"), [(49, set()), (51, {"exclusion"})])
def test_the_excuse_expires_with_the_old_lease(fault: Fault, granted: int, found: set[str]) -> None:
    holds = [hold("c1", range(5, 60), 1), hold("c2", range(granted, 65), 2)]

    assert violations(History(holds, [fault]), LOSSY) == found


@pytest.mark.parametrize(("others", "found"), [(2, set()), (3, {"exclusion"})])
def test_an_absent_holder_excuses_only_its_own_permit(others: int, found: set[str]) -> None:
    holds = [hold(f"c{n}", range(10 * n, 60), n, "permit") for n in range(1, others + 2)]

    assert violations(History(holds, [failover_without(range(15, 70), "c1")]), LOSSY) == found


@pytest.mark.parametrize("mode", ["mutex", "permit", "read"])
@pytest.mark.parametrize(
    ("token", "found"), [(8, set()), (7, {"token order"}), (6, {"token order"})]
)
def test_a_later_grant_needs_a_larger_token(mode: str, token: int, found: set[str]) -> None:
    holds = [hold("c1", range(1, 2), 7, mode), hold("c2", range(3, 4), token, mode)]

    assert violations(History(holds)) == found


@pytest.mark.parametrize(
    ("fault", "is_admitted"),
    [
        (split_brain(range(40, 70), c1=(44, 70)), True),
        (split_brain(range(40, 70), c2=(44, 70)), True),
        (split_brain(range(40, 70), c3=(44, 70)), False),
        (split_brain(range(40, 70), c1=(44, 46), c2=(65, 70)), False),
        (failover(range(40, 70)), False),
    ],
)
def test_only_two_primaries_explain_a_smaller_token(fault: Fault, is_admitted: bool) -> None:
    history = History([hold("c1", range(50, 52), 7), hold("c2", range(55, 57), 6)], [fault])

    assert violations(history, LOSSY) == (set() if is_admitted else {"token order"})
    assert violations(history, STRICT) == {"token order"}


def test_a_waiter_needs_a_larger_token_than_its_predecessor() -> None:
    holds = [hold("c1", range(1, 2), 100), waiter("c2", asked=0.5, granted=2.1)]

    assert violations(History(holds)) == {"token order"}


def test_tokens_are_ordered_across_locks_where_promised() -> None:
    holds = [hold("c1", range(1, 2), 7), hold("c2", range(3, 4), 6)]
    holds[1].lock = "other"

    assert violations(History(holds)) == {"token order"}
    assert violations(History(holds), Promises(tokens_per_lock=True)) == set()


@pytest.mark.parametrize(("token", "is_accepted"), [(8, False), (6, True)])
def test_a_stale_write_passes_only_a_wrong_token(token: int, is_accepted: bool) -> None:
    paused, successor = hold("c1", range(1, 5), 7), hold("c2", range(6, 9), token)
    writes = [Write(7, successor), Write(8, paused)]

    found = checker.fenced_register(History([paused, successor], writes=writes), STRICT)

    assert [anomaly.admitted for anomaly in found] == [not is_accepted]


@pytest.mark.parametrize(
    ("fault", "is_needless"),
    [
        (partition(range(10, 29), "c1"), False),
        (partition(range(10, 28), "c1"), True),
        (partition(range(10, 50), "c2"), True),
        (partition(range(40, 90), "c1"), True),
        (failover(range(10, 50)), True),
    ],
)
def test_only_a_long_outage_explains_a_loss(fault: Fault, is_needless: bool) -> None:
    lost = hold("c1", range(1, 35), 1)
    lost.lost = 35

    found = violations(History([lost], [fault]), LOSSY)

    assert found == ({"needless loss"} if is_needless else set())


@pytest.mark.parametrize(
    ("faults", "in_time", "too_late"),
    [
        ([], 13, 15),
        ([failover(range(12, 60))], 19, 21),
        ([partition(range(9, 100), "c1")], 42, 44),
        ([partition(range(12, 60), "c1", "c2")], 63, 65),
        ([partition(range(30, 100), "c1")], 13, 40),
    ],
)
def test_an_idle_lock_is_granted_within_the_bound(
    faults: list[Fault], in_time: float, too_late: float
) -> None:
    def found(granted: float) -> set[str]:
        return violations(History([hold("c1", range(1, 10), 1), waiter("c2", 2, granted)], faults))

    assert found(in_time) == set()
    assert found(too_late) == {"recovery time"}
    assert found(math.inf) == {"recovery time"}


@pytest.mark.parametrize(
    ("fault", "asked", "in_time", "too_late"),
    [
        (failover(range(12, 60)), 13, 23, 25),
        (failover(range(12, 60)), 61, 64, 66),
        (failover_without(range(12, 60), "c1"), 13, 23, 25),
        (failover_without(range(12, 60), "c1"), 61, 67, 69),
    ],
)
def test_a_recovery_adds_its_pause_to_the_bound(
    fault: Fault, asked: float, in_time: float, too_late: float
) -> None:
    def found(granted: float) -> set[str]:
        probe = replace(waiter("c2", asked, granted), mode="probe")
        return violations(History([probe], [fault]), Promises(pause=4, pauses_for_late_client=True))

    assert found(in_time) == set()
    assert found(too_late) == {"recovery time"}


def test_on_etcd_a_ttl_counts_from_the_first_waiter() -> None:
    def found(granted: float, promises: Promises) -> set[str]:
        holds = [hold("c1", range(1, 10), 1), waiter("c2", 50, granted)]
        return violations(History(holds, [partition(range(10, 100), "c1")]), promises)

    assert found(82, Promises(expires_from_first_sight=True)) == set()
    assert found(84, Promises(expires_from_first_sight=True)) == {"recovery time"}
    assert found(82, STRICT) == {"recovery time"}


def test_the_seed_fixes_the_faults() -> None:
    one, again, other = (list(itertools.islice(plan(COMMON_FAULTS, s), 16)) for s in "112")

    assert one == again != other
    assert {step.kind for step in one} == set(COMMON_FAULTS)


def test_the_timeline_names_clients_faults_and_violations() -> None:
    holds = [hold("c1", range(1, 9), 1), hold("<c2>", range(5, 9), 2)]
    history = History(holds, [partition(range(3, 7), "c1")], end=10)
    found = checker.check(history, STRICT)

    texts = set(ElementTree.fromstring(timeline.draw("run", history, found)).itertext())

    assert {"c1", "<c2>", "isolate-client c1", str(found[0])} <= texts
