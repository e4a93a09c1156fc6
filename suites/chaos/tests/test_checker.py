"""The checker's controls: for each check, a history that passes and one that must fail."""

import itertools
import math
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


def test_an_overlap_is_admitted_only_near_a_lossy_failover() -> None:
    holds = [hold("c1", range(50, 60), 1), hold("c2", range(55, 65), 2)]

    assert violations(History(holds, [failover(range(40, 52))]), LOSSY) == set()
    assert violations(History(holds, [failover(range(40, 52))]), STRICT) == {"exclusion"}
    assert violations(History(holds, [failover(range(5, 15))]), LOSSY) == {"exclusion"}
    assert violations(History(holds, [partition(range(40, 52), "c1")]), LOSSY) == {"exclusion"}


@pytest.mark.parametrize("mode", ["mutex", "permit", "read"])
@pytest.mark.parametrize(
    ("token", "found"), [(8, set()), (7, {"token order"}), (6, {"token order"})]
)
def test_a_later_grant_needs_a_larger_token(mode: str, token: int, found: set[str]) -> None:
    holds = [hold("c1", range(1, 2), 7, mode), hold("c2", range(3, 4), token, mode)]

    assert violations(History(holds, [failover(range(9))]), STRICT) == found
    assert violations(History(holds, [failover(range(2))]), LOSSY) == found
    assert violations(History(holds, [failover(range(9))]), LOSSY) == set()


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
