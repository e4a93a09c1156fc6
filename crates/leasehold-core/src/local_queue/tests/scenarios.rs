//! What users see of a local queue: which task is next, and when the store gets the lock back.

use super::*;
use std::assert_matches;

/// Two processes. In the first, one task holds the lock and `waiting` tasks wait.
fn held_with_waiters(waiting: u32) -> Simulation {
    let mut sim = Simulation::new(2);
    sim.join(0);
    sim.advance(ms(1));
    assert_eq!(sim.holder(0), Some(1));
    for _ in 0..waiting {
        sim.join(0);
    }
    sim.advance(ms(1));
    sim
}

#[test]
fn lock_is_handed_off_in_order_without_requests() {
    let mut sim = held_with_waiters(15);
    let before = sim.requests;
    for task in 2..=16 {
        assert!(sim.release(0));
        assert_eq!(sim.holder(0), Some(task));
    }
    assert_eq!(sim.requests, before);
    assert!(
        !sim.release(0),
        "no task waits, so the lock returns to the store"
    );
    sim.assert_drained();
    assert_eq!(sim.processes[0].released, [Released::Released]);
}

#[test]
fn tasks_of_one_process_share_one_claim() {
    let mut sim = held_with_waiters(0);
    for _ in 0..20 {
        sim.join(1);
    }
    sim.advance(ms(10));
    assert_eq!(sim.waiters(), 1);
    sim.release(0);
    sim.run_until("the second process", |sim| sim.holder(1) == Some(2));
}

#[test]
fn contended_tenure_ends_after_16_hand_offs_or_50_ms() {
    for (hold, hand_offs) in [(ms(1), 50), (ms(5), 16), (ms(30), 16), (ms(100), 16)] {
        let mut sim = held_with_waiters(200);
        sim.join(1);
        let mut count = 0;
        loop {
            sim.advance(hold);
            if !sim.release(0) {
                break;
            }
            count += 1;
            sim.run_until("the next task", |sim| sim.holder(0).is_some());
        }
        assert!(count <= hand_offs, "{count} hand-offs of {hold:?}");
        sim.run_until("the other process", |sim| sim.holder(1).is_some());
    }
}

#[test]
fn other_process_waits_at_most_one_tenure_and_hold() {
    for hold in [1, 5, 30, 100] {
        for join_ms in (0..400).step_by(29) {
            let mut sim = held_with_waiters(20);
            let mut joined_at = None;
            let join_at = sim.now + ms(join_ms);
            while sim.holder(1).is_none() {
                sim.advance(ms(hold));
                if joined_at.is_none() && sim.now >= join_at {
                    joined_at = Some(sim.now);
                    sim.join(1);
                }
                sim.join(0);
                sim.release(0);
                sim.run_until("the next", |sim| sim.holder(0).or(sim.holder(1)).is_some());
            }

            let waited = sim.now.since(joined_at.unwrap());

            assert!(
                waited <= ms(50 + 2 * hold + 5),
                "{waited:?} with holds of {hold} ms"
            );
        }
    }
}

#[test]
fn uncontended_process_keeps_its_claim() {
    let mut sim = held_with_waiters(100);
    let claim = sim.hold(0).claim;
    for task in 2..=100 {
        sim.advance(ms(10));
        assert!(sim.release(0), "task {task}");
        sim.run_until("the next task", |sim| sim.holder(0) == Some(task));
    }
    assert_eq!(sim.hold(0).claim, claim);
}

#[test]
fn hold_shorter_than_min_hold_is_not_handed_off() {
    let policy = HoldPolicy {
        min_hold: ms(400),
        ..HoldPolicy::with_ttl(TTL)
    };
    let mut sim = Simulation::with_options(&[options(policy)]);
    sim.join(0);
    sim.join(0);
    sim.run_until("the first", |sim| sim.holder(0) == Some(1));

    let released_at = sim.now;
    assert!(!sim.release(0));

    sim.run_until("the second", |sim| sim.holder(0) == Some(2));
    assert!(
        sim.now.since(released_at) >= ms(399),
        "{:?}",
        sim.now.since(released_at)
    );
}

#[test]
fn unused_grant_goes_to_next_task_at_once() {
    let policy = HoldPolicy {
        min_hold: ms(20),
        ..HoldPolicy::with_ttl(TTL)
    };
    let mut sim = Simulation::with_options(&[options(policy)]);
    sim.join(0);
    sim.join(0);
    sim.run_until("the first", |sim| sim.holder(0) == Some(1));
    sim.advance(ms(15));

    let hold = sim.processes[0].holds.pop().unwrap();
    assert!(sim.processes[0].queue.release(sim.now, hold.claim, false));

    sim.settle(0);
    sim.advance(ms(1));
    assert_eq!(sim.holder(0), Some(2));

    sim.join(0);
    sim.advance(ms(10));
    assert!(!sim.release(0), "its own hold was shorter than `min_hold`");
}

#[test]
fn rejected_claims_are_retried_with_backoff() {
    let mut sim = Simulation::new(1);
    sim.rejects_claims = true;
    sim.join(0);
    sim.advance(Duration::from_secs(10));
    assert!(
        (5..20).contains(&sim.requests),
        "{} requests in 10 s",
        sim.requests
    );
    sim.rejects_claims = false;
    sim.run_until("the lock", |sim| sim.holder(0).is_some());
}

#[test]
fn claim_is_withdrawn_when_last_task_leaves() {
    let mut sim = held_with_waiters(0);
    let first = sim.join(1);
    let second = sim.join(1);
    sim.advance(ms(1));
    sim.leave(1, first);
    sim.advance(ms(1));
    assert_eq!(sim.waiters(), 1);
    sim.leave(1, second);
    sim.advance(ms(1));
    assert_eq!(sim.waiters(), 0);
    sim.release(0);
    sim.assert_drained();
}

#[test]
fn wait_timeout_reports_contention_or_silent_store() {
    let mut sim = held_with_waiters(0);

    for process in [0, 1] {
        let task = sim.join_until(process, sim.now + ms(80));
        sim.advance(ms(79));
        assert_eq!(sim.processes[process].failed, []);
        sim.advance(ms(1));
        assert_matches!(sim.processes[process].failed[..], [(id, Failed::Held(_))] if id == task);
    }

    sim.release(0);
    sim.assert_drained();

    sim.frozen = true;
    let task = sim.join_until(0, sim.now + ms(80));
    sim.advance(ms(80));
    assert_eq!(
        sim.processes[0].failed[1..],
        [(task, Failed::Error(Timeout))]
    );
}

#[test]
fn timeout_between_claims_reports_contention() {
    let policy = HoldPolicy {
        min_hold: TTL,
        ..HoldPolicy::with_ttl(TTL)
    };
    let mut sim = Simulation::with_options(&[options(policy)]);
    sim.join(0);
    sim.run_until("the first", |sim| sim.holder(0).is_some());
    let task = sim.join_until(0, sim.now + ms(400));
    sim.frozen = true;
    assert!(!sim.release(0));
    sim.advance(ms(400));
    assert_matches!(sim.processes[0].failed[..], [(id, Failed::Held(_))] if id == task);
}

#[test]
fn lost_hold_is_not_handed_off() {
    let mut sim = held_with_waiters(1);
    sim.frozen = true;
    sim.advance(TTL);
    assert_eq!(
        (sim.processes[0].lost.as_slice(), sim.holder(0)),
        ([LossReason::Expired].as_slice(), Some(1))
    );
    sim.frozen = false;
    assert!(!sim.release(0));
    sim.run_until("the second", |sim| sim.holder(0) == Some(2));
    sim.release(0);
    sim.assert_drained();
}

#[test]
fn next_task_waits_for_release_of_revoked_hold() {
    let mut sim = held_with_waiters(1);
    let claim = sim.hold(0).claim;
    sim.revoke(claim);
    sim.advance(ms(1000));
    assert_eq!(
        (sim.processes[0].lost.as_slice(), sim.holder(0)),
        ([LossReason::Revoked].as_slice(), Some(1))
    );
    sim.release(0);
    sim.run_until("the second", |sim| sim.holder(0) == Some(2));
}

#[test]
fn detached_hold_is_not_handed_off() {
    let mut sim = held_with_waiters(1);
    let claim = sim.hold(0).claim;
    sim.input(0, Input::Detach);

    sim.advance(ms(1000));
    assert_eq!(sim.waiters(), 1);

    sim.processes[0].holds.clear();
    let outcome = sim.store.release(
        sim.now,
        &lock(),
        claim,
        ReleaseMode::Own {
            keep: Duration::ZERO,
        },
    );
    sim.notify_others(outcome);
    sim.run_until("the second", |sim| sim.holder(0) == Some(2));
}

#[test]
fn fixed_lease_restarts_for_each_task() {
    let policy = HoldPolicy {
        renew: Renewal::Off,
        ..HoldPolicy::with_ttl(TTL)
    };
    let mut sim = Simulation::with_options(&[options(policy)]);
    for _ in 0..4 {
        sim.join(0);
    }

    for task in 1..=4 {
        sim.run_until("the next task", |sim| sim.holder(0) == Some(task));
        let claim = sim.hold(0).claim;
        let remaining = sim.processes[0]
            .queue
            .claim(claim)
            .unwrap()
            .deadline()
            .unwrap()
            .since(sim.now);
        assert!(remaining > TTL - ms(100), "{remaining:?}");
        sim.advance(ms(200));
        sim.release(0);
    }

    sim.assert_drained();
}

#[test]
fn try_acquire_fails_at_once_while_held() {
    let mut sim = Simulation::with_options(&[
        options(HoldPolicy::with_ttl(TTL)),
        QueueOptions {
            waits: false,
            ..options(HoldPolicy::with_ttl(TTL))
        },
    ]);
    sim.join(0);
    sim.advance(ms(1));
    let task = sim.join(1);
    sim.advance(ms(1));
    assert_matches!(sim.processes[1].failed[..], [(id, Failed::Held(_))] if id == task);
    assert_eq!(sim.waiters(), 0);
    sim.release(0);
    sim.assert_drained();
}

#[test]
fn ending_all_waits_leaves_nothing_in_store() {
    let mut sim = held_with_waiters(0);
    for _ in 0..3 {
        sim.join(1);
    }
    sim.advance(ms(1));
    sim.processes[1]
        .queue
        .end_waits(sim.now, &Failed::Error(Timeout));
    sim.settle(1);
    assert_eq!(sim.processes[1].failed.len(), 3);
    sim.release(0);
    sim.assert_drained();
}
