"""Properties of the state machine of a hold. `test_lease_cases.py` has the single cases."""

import random

import pytest

from leasehold_lock._lease import HELD, LOST, RELEASED, Lease


def watched(duration: float) -> Lease:
    lease = Lease()
    lease.grant(0.0, duration, 0.0)
    lease.start_watching()
    return lease


@pytest.mark.parametrize("seed", range(5))
def test_no_sequence_of_events_revives_a_hold_or_outlasts_the_agents_word(seed: int) -> None:
    chance = random.Random(seed)
    for _ in range(300):
        lease, now, promised, was_over = watched(5.0), 0.0, 5.0, None
        for _ in range(20):
            now += chance.expovariate(1.0)
            event = chance.choices(range(6), (8, 8, 1, 1, 1, 1))[0]
            if event == 0:
                sent, duration = now - chance.random() * 3, chance.choice((0, 1, 5, 30))
                promised = max(promised, sent + duration)
                chance.choice((lease.confirm, lease.grant))(sent, duration, now)
            elif event == 1:
                lease.tick(now)
            elif event == 2:
                lease.miss(now)
            elif event == 3:
                lease.lose("revoked", "")
            elif event == 4:
                lease.release()
            else:
                lease.settle(chance.random() < 0.5, now)

            assert lease.left(now) <= max(promised - now, 0)
            assert lease.state is HELD or lease.left(now) == 0
            assert was_over in (None, (lease.state, lease.reason))
            if lease.state in (LOST, RELEASED):
                was_over = lease.state, lease.reason


@pytest.mark.parametrize("first", [0.3, 4.9, 30.0])
def test_a_hold_lasts_while_the_agent_answers_whatever_its_first_deadline(first: float) -> None:
    lease, now = watched(first), 0.0

    while now < 300:
        now = lease.next_tick()
        assert lease.tick(now)
        lease.confirm(now, 30.0, now + 0.05)

    assert lease.left(now) > 0
