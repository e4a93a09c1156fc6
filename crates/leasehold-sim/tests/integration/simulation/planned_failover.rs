//! `SENTINEL FAILOVER`, whether it succeeds or is aborted.

use crate::support::{MS, SECOND, mutex, run_checked};
use leasehold_sim::{Fault, FaultKind, Host, Job, LockKind, LockOptions, Scenario, StoreKind};
use std::time::Duration;

const KINDS: [LockKind; 3] = [LockKind::Mutex, LockKind::Write, LockKind::Permits(1)];

fn sentinel(seed: u32) -> Scenario {
    Scenario {
        seed: seed.into(),
        ..Scenario::new(StoreKind::Sentinel, MS * 2)
    }
}

/// A recovery would restore the locks that the delay of requests has failed to protect.
fn planned_failover(seed: u32) -> Scenario {
    let mut scenario = sentinel(seed);
    scenario.has_recovery = false;
    let start = SECOND + MS * 37 * seed;
    scenario.faults = vec![Fault::new(FaultKind::PlannedFailover, start, MS * 1100)];
    scenario
}

fn with_ttl(ttl: Duration, job: Job) -> Job {
    let options = LockOptions { ttl, ..job.options };
    Job { options, ..job }
}

#[test]
fn locks_acquired_during_failover_are_kept() {
    for kind in KINDS {
        let mut scenario = planned_failover(0);
        let order = |number: u32| Job {
            lock: number as usize,
            timeout: Some(Duration::ZERO),
            ..Job::new(kind, MS * 100 * number, SECOND * 15)
        };
        scenario.add_host(Host::default(), (0..30).map(order));

        let attempts = run_checked(&scenario).attempts;

        assert!(attempts.iter().all(|attempt| attempt.is_release_confirmed));
    }
}

#[test]
fn recovery_adds_two_seconds_to_a_failover() {
    for (seed, kind) in (0..).zip(KINDS) {
        let mut scenario = planned_failover(seed);
        scenario.has_recovery = true;
        let order = |number: u32| Job {
            lock: number as usize,
            ..Job::new(kind, MS * 100 * number, SECOND * 15)
        };
        scenario.add_host(Host::default(), (0..30).map(order));

        let attempts = run_checked(&scenario).attempts;

        for attempt in attempts {
            assert!(attempt.is_release_confirmed, "{attempt:?}");
            assert!(attempt.granted().unwrap() < SECOND * 5, "{attempt:?}");
        }
    }
}

fn one_shot_host() -> Host {
    Host {
        is_one_shot: true,
        ..Host::default()
    }
}

#[test]
fn clients_that_start_during_failover_keep_their_locks() {
    for (seed, kind) in (0..).zip(KINDS) {
        let mut scenario = planned_failover(seed);
        let run = |number: u32| Job {
            lock: number as usize,
            ..Job::new(kind, MS * 900 + MS * 45 * number, SECOND * 15)
        };
        scenario.add_host(one_shot_host(), (0..30).map(run));

        let attempts = run_checked(&scenario).attempts;

        for attempt in attempts {
            assert!(attempt.is_release_confirmed, "{attempt:?}");
            assert!(attempt.granted().unwrap() < SECOND * 3, "{attempt:?}");
        }
    }
}

#[test]
fn new_clients_acquire_while_a_failover_is_stuck() {
    for timeout in [Duration::ZERO, MS * 50, MS * 500] {
        let mut scenario = sentinel(0);
        let run = |start| Job {
            timeout: Some(timeout),
            ..mutex(start, 1)
        };
        scenario.add_host(one_shot_host(), [2, 20].map(run));
        scenario.faults = vec![Fault::new(FaultKind::AbortedFailover, SECOND, SECOND * 30)];

        let attempts = run_checked(&scenario).attempts;

        assert!(attempts.iter().all(|attempt| attempt.is_release_confirmed));
    }
}

#[test]
fn busy_lock_pauses_only_until_the_switch() {
    for (seed, kind) in (0..9).zip(KINDS.into_iter().cycle()) {
        let mut scenario = planned_failover(seed);
        let round = |number| Job {
            follows_previous: number > 0,
            ..Job::new(kind, Duration::ZERO, MS * 20)
        };
        for _ in 0..5 {
            scenario.add_host(Host::default(), (0..30).map(round));
        }

        let history = run_checked(&scenario);

        assert!(
            history
                .attempts
                .iter()
                .all(|attempt| attempt.is_release_confirmed)
        );
        assert!(history.end < SECOND * 6, "seed {seed}: {:?}", history.end);
    }
}

/// Such a lease expires on the new primary, so a renewal on the old one must not count.
#[test]
fn lease_shorter_than_the_failover_gets_no_second_holder() {
    for seed in 0..10 {
        let mut scenario = planned_failover(seed);
        scenario.add_host(Host::default(), [with_ttl(SECOND, mutex(0, 5))]);
        scenario.add_host(
            Host::default(),
            [Job::new(LockKind::Mutex, MS * 500, SECOND)],
        );

        let attempts = run_checked(&scenario).attempts;

        assert!(attempts[0].loss.unwrap().0 < attempts[1].granted().unwrap());
    }
}

#[test]
fn aborted_failovers_cost_no_holder_its_lock() {
    for length in [MS * 90, SECOND, SECOND * 8] {
        for (ttl, kind) in [MS * 400, SECOND * 3, SECOND * 30].into_iter().zip(KINDS) {
            let mut scenario = sentinel(0);
            let job = Job::new(kind, Duration::ZERO, SECOND * 32);
            scenario.add_host(Host::default(), [with_ttl(ttl, job)]);
            scenario.faults = (0..)
                .map(|number| SECOND + (length + MS) * number)
                .take_while(|start| *start < job.work)
                .map(|start| Fault::new(FaultKind::AbortedFailover, start, length))
                .collect();

            let holder = &run_checked(&scenario).attempts[0];

            assert!(holder.granted().is_some());
            assert_eq!(holder.loss, None, "{length:?}, TTL {ttl:?}");
        }
    }
}

#[test]
fn acquire_continues_if_no_replica_is_promoted() {
    for (length, delay) in [(MS * 500, MS * 500), (SECOND * 180, SECOND)] {
        let mut scenario = sentinel(0);
        scenario.add_host(Host::default(), [mutex(0, 0), mutex(1, 0)]);
        let start = MS * 900;
        scenario.faults = vec![Fault::new(FaultKind::AbortedFailover, start, length)];

        let granted = run_checked(&scenario).attempts[1].granted().unwrap();

        assert!(
            (delay..delay + MS * 100).contains(&(granted - start)),
            "{granted:?}"
        );
    }
}
