//! A running client adapts to a store that has become slower or faster.

use crate::support::{MS, SECOND};
use leasehold_sim::{
    Attempt, Host, Job, LatencyChange, LockKind, Scenario, StoreKind, run_overloaded,
};
use std::ops::Range;
use std::time::Duration;

const ACQUIRE_INTERVAL: Duration = Duration::from_millis(10);

const CHANGE: Duration = Duration::from_secs(4);

/// Starts ten seconds after the change.
const MEASURED: Range<Duration> = Duration::from_secs(14)..Duration::from_secs(17);

/// Counts the grants to a client that acquires free locks at a steady rate from `start` on.
fn measured_grants(mut scenario: Scenario, start: Duration, ttl: Duration) -> usize {
    let jobs = (0..).map(|number: u32| {
        let mut job = Job::new(
            LockKind::Mutex,
            start + ACQUIRE_INTERVAL * number,
            Duration::ZERO,
        );
        job.lock = number as usize;
        job.timeout = Some(SECOND * 5);
        job.options.ttl = ttl;
        job
    });
    scenario.add_host(
        Host::default(),
        jobs.take_while(|job| job.start < MEASURED.end),
    );

    let history = run_overloaded(&scenario);

    assert_eq!(history.violations, []);
    let grants = history.attempts.iter().filter_map(Attempt::granted);
    grants.filter(|at| MEASURED.contains(at)).count()
}

fn assert_adapts(store: StoreKind, slow: Duration, ttl: Duration) {
    let fast = MS * 2;

    for (before, after) in [(fast, slow), (slow, fast)] {
        let scenario = Scenario {
            latency_change: Some(LatencyChange {
                at: CHANGE,
                round_trip: after,
            }),
            handshake_rtts: 0,
            ..Scenario::new(store, before)
        };

        // About one seed in twenty needs a few seconds longer, so the median counts.
        let with_seed = |seed| Scenario {
            seed,
            ..scenario.clone()
        };
        let mut grants =
            [0, 1, 2].map(|seed| measured_grants(with_seed(seed), Duration::ZERO, ttl));
        grants.sort_unstable();
        let running = grants[1];
        let new = measured_grants(scenario, CHANGE, ttl);

        let summary = format!("{before:?} to {after:?}: {running} grants, a new client {new}");
        assert!(new > 250 && running >= new * 9 / 10, "{summary}");
    }
}

#[test]
fn window_follows_the_latency_of_redis() {
    assert_adapts(StoreKind::Redis, MS * 600, SECOND * 30);
}

#[test]
fn window_follows_the_latency_with_a_short_ttl() {
    assert_adapts(StoreKind::Redis, MS * 350, SECOND * 5);
}

/// A statement also waits for the batch before it, so only some replies are late.
#[test]
fn window_follows_the_latency_of_a_database() {
    assert_adapts(StoreKind::Database, MS * 400, SECOND * 30);
}

/// Counts the grants of a mutex that 30 clients overload, after they have used it at `earlier`.
fn grants_of_an_overloaded_mutex(earlier: Duration) -> usize {
    let mut scenario = Scenario {
        latency_change: Some(LatencyChange {
            at: CHANGE,
            round_trip: MS * 20,
        }),
        ..Scenario::new(StoreKind::Redis, earlier)
    };
    for client in 0..30 {
        let warm_up = Job::new(LockKind::Mutex, MS * 100 * client, MS);
        let round = |number| Job {
            timeout: Some(MS * 300),
            follows_previous: number > 0,
            latest_start: CHANGE + SECOND * 10,
            ..Job::new(LockKind::Mutex, CHANGE + MS * 7 * client, MS * 10)
        };
        scenario.add_host(
            Host::default(),
            [warm_up].into_iter().chain((0..50).map(round)),
        );
    }

    let history = run_overloaded(&scenario);

    assert_eq!(history.violations, []);
    let grants = history.attempts.iter().filter_map(Attempt::granted);
    grants.filter(|at| *at > CHANGE + SECOND * 2).count()
}

#[test]
fn overloaded_mutex_forgets_a_faster_redis() {
    let [slowed, steady] = [MS / 5, MS * 20].map(grants_of_an_overloaded_mutex);

    assert!(slowed * 10 >= steady * 9, "{slowed} against {steady}");
}
