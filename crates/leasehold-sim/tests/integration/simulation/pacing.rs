//! The rules that pace a record's waiters. Each test fails without the rule that its comment names.

use crate::support::{MS, SECOND};
use leasehold_sim::{History, Host, Job, LockKind, Scenario, StoreKind, Writes, run_overloaded};
use std::time::Duration;

const PERMIT: LockKind = LockKind::Permits(1);
const ALL_PERMITS: LockKind = LockKind::Permits(2);

fn run(scenario: &Scenario) -> History {
    let history = run_overloaded(scenario);
    assert_eq!(history.violations, []);
    let losses = history.attempts.iter().filter_map(|attempt| attempt.loss);
    assert_eq!(losses.count(), 0);
    history
}

/// Returns the mean of three seeds, since a few conflicts can start a series of them.
fn mean_writes(mut scenario: Scenario) -> Writes {
    const SEEDS: u64 = 3;

    let mut sum = Writes::default();
    for seed in 0..SEEDS {
        scenario.seed = seed;
        let writes = run(&scenario).writes;
        sum.total += writes.total;
        sum.conflicts += writes.conflicts;
    }
    Writes {
        total: sum.total / SEEDS,
        conflicts: sum.conflicts / SEEDS,
    }
}

fn with_slow_commits() -> Scenario {
    Scenario {
        commit_latency: MS * 20,
        isolates_commits: true,
        ..Scenario::new(StoreKind::Database, MS)
    }
}

/// Clients arrive `spacing` apart at a mutex, and wait for 15 s while it stays held.
fn crowd(mut scenario: Scenario, clients: u32, spacing: Duration) -> Scenario {
    let holder = Job::new(LockKind::Mutex, Duration::ZERO, SECOND * 30);
    scenario.add_host(Host::default(), [holder]);

    for client in 0..clients {
        let waiter = Job {
            timeout: Some(SECOND * 15),
            ..Job::new(LockKind::Mutex, SECOND * 5 + spacing * client, MS)
        };
        scenario.add_host(Host::default(), [waiter]);
    }
    scenario
}

/// Each client keeps timing out after 300 ms, while another one holds the whole lock.
fn impatient_crowd(held: LockKind, wanted: LockKind, clients: u32) -> Scenario {
    let mut scenario = with_slow_commits();
    scenario.add_host(
        Host::default(),
        [Job::new(held, Duration::ZERO, SECOND * 15)],
    );

    for client in 0..clients {
        let round = |number| Job {
            follows_previous: number > 0,
            latest_start: SECOND * 12,
            timeout: Some(MS * 300),
            ..Job::new(wanted, SECOND + MS * 40 * client, MS)
        };
        scenario.add_host(Host::default(), (0..40).map(round));
    }
    scenario
}

/// The refill.
#[test]
fn waiters_outside_follow_a_release_without_waiting_for_their_poll() {
    let mut scenario = Scenario::new(StoreKind::Etcd, MS * 20);
    scenario.permits = 5;
    scenario.add_host(Host::default(), [Job::new(PERMIT, SECOND, MS * 100); 200]);

    let end = run(&scenario).end;

    assert!(end < SECOND * 12, "{end:?}");
}

/// The client quota.
#[test]
fn tasks_of_one_client_do_not_keep_other_clients_outside() {
    let mut scenario = Scenario {
        is_polled: true,
        ..Scenario::new(StoreKind::Database, MS * 60)
    };
    let worker = |number| {
        (0..15).map(move |round| Job {
            follows_previous: round > 0,
            latest_start: SECOND * 40,
            ..Job::new(PERMIT, MS * 50 * number, MS * 100)
        })
    };
    scenario.add_host(Host::default(), (0..40).flat_map(worker));
    for client in 0..3 {
        let request = |round: u32| Job {
            timeout: Some(SECOND * 5),
            ..Job::new(PERMIT, SECOND * (8 + 5 * round) + MS * 1300 * client, MS)
        };
        scenario.add_host(Host::default(), (0..6).map(request));
    }

    let attempts = run(&scenario).attempts;

    let requests = attempts.iter().filter(|attempt| attempt.job.host > 0);
    let served = requests.filter_map(|attempt| attempt.granted()).count();
    assert!(served >= 16, "{served} of 18");
}

/// The lottery, and its lower chance on a slow store.
#[test]
fn waiters_outside_do_not_all_write_for_one_vacancy() {
    let store = Scenario::new(StoreKind::Etcd, MS * 60);

    let writes = mean_writes(crowd(store, 60, MS * 10));

    assert!(writes.total < 700, "{writes:?}");
}

/// The backoff after a conflict.
#[test]
fn waiters_that_conflict_do_not_all_retry_at_once() {
    let store = Scenario::new(StoreKind::Kubernetes, MS * 40);

    let writes = mean_writes(crowd(store, 30, MS * 10));

    assert!(writes.conflicts < 340, "{writes:?}");
}

/// The samples that a new client takes before it joins.
#[test]
fn new_clients_do_not_overfill_the_queue_of_a_slow_store() {
    let store = Scenario::new(StoreKind::Bucket, MS * 250);

    let writes = mean_writes(crowd(store, 60, MS * 100));

    assert!(writes.total < 65, "{writes:?}");
}

/// The higher limit for waiters that share their heartbeats.
#[test]
fn with_slow_commits_a_long_queue_of_a_few_clients_keeps_its_order() {
    let mut scenario = with_slow_commits();
    let holder = Job::new(ALL_PERMITS, Duration::ZERO, SECOND * 25);
    scenario.add_host(Host::default(), [holder]);
    for client in 0..4_u32 {
        let start = |round: u32| SECOND * 3 + MS * 250 * (round * 4 + client);
        let waiters = (0..20).map(|round| Job::new(ALL_PERMITS, start(round), MS));
        scenario.add_host(Host::default(), waiters);
    }

    let mut attempts = run(&scenario).attempts;

    attempts.sort_by_key(|attempt| attempt.granted().unwrap());
    assert!(attempts.is_sorted_by_key(|attempt| attempt.started));
}

/// The cache of locks whose swaps keep failing.
#[test]
fn clients_with_two_busy_locks_edit_both() {
    let mut scenario = Scenario::new(StoreKind::Database, MS * 10);
    scenario.permits = 4;
    for client in 0..6 {
        let worker = |number: usize| {
            (0..25).map(move |round| Job {
                follows_previous: round > 0,
                lock: number % 2,
                ..Job::new(PERMIT, SECOND, MS * (5 + (client * 7 + round * 3) % 10))
            })
        };
        scenario.add_host(Host::default(), (0..4).flat_map(worker));
    }

    let writes = run(&scenario).writes;

    assert!(writes.conflicts * 3 < writes.total, "{writes:?}");
}

/// A slow withdrawal as a sign of overload. Edits never conflict, so there is no other.
#[test]
fn slow_withdrawals_make_impatient_clients_back_off() {
    let writes = run(&impatient_crowd(ALL_PERMITS, PERMIT, 20)).writes;

    assert!(writes.total < 400, "{writes:?}");
}

/// A withdrawal's conflict as a sign of overload.
#[test]
fn conflicting_withdrawals_make_impatient_clients_back_off() {
    let writes = run(&impatient_crowd(LockKind::Mutex, LockKind::Mutex, 40)).writes;

    assert!(writes.total < 6000, "{writes:?}");
}
