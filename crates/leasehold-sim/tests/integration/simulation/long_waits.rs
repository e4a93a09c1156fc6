//! Waits that are in no cycle: which of them get a warning, and which send nothing more.

use super::deadlocks::{mutex, run_checked, workload_of};
use crate::support::{MS, SECOND};
use leasehold_sim::StoreKind::{Database, Etcd, Kubernetes, Redis};
use leasehold_sim::{Acquire, Limit, NestedHistory, NestedTask, Step, StoreKind, Target};
use std::assert_matches;
use std::time::Duration;

const STORES: [StoreKind; 4] = [Redis, Database, Etcd, Kubernetes];

fn holder(host: usize, acquire: Acquire, at_s: u32, work_s: u32) -> NestedTask {
    let hold = acquire.hold([Step::Sleep(SECOND * work_s)]);
    NestedTask::new(host, [Step::SleepUntil(SECOND * at_s), hold])
}

/// Returns a task that holds `own`, and then waits.
fn nested_waiter(host: usize, wait: Acquire, at: Duration) -> NestedTask {
    let inner = [Step::SleepUntil(at), wait.hold([])];
    NestedTask::new(host, [mutex("own").hold(inner)])
}

/// Returns the host, the second and the text of each warning, in order.
fn warnings(history: &NestedHistory) -> Vec<(usize, u64, &str)> {
    let mut warnings = Vec::new();
    for wait in &history.waits {
        let of_wait = wait.warnings.iter();
        warnings.extend(of_wait.map(|(at, text)| (wait.host, at.as_secs(), text.as_str())));
    }
    warnings.sort_unstable();
    warnings
}

#[test]
fn long_wait_names_the_holder_and_its_own_locks() {
    for store in STORES {
        let tasks = [
            holder(0, mutex("a"), 0, 100),
            nested_waiter(1, mutex("a"), SECOND * 15),
        ];

        let history = run_checked(&workload_of(store, tasks));

        let [(1, second @ 45..=46, text)] = warnings(&history)[..] else {
            panic!("{store:?}: {:?}", warnings(&history));
        };
        let expected = |age| {
            format!(
                "still waiting for \"a\" after {} s: it is held by job (pid 0 on simulated, label \"task 0\") for {age} s; the caller holds \"own\"",
                second - 15
            )
        };
        // A store without a clock knows only a lower bound of the age.
        let mut ages = second - 3..=second;
        assert!(ages.any(|age| text == expected(age)), "{store:?}: {text}");
    }
}

#[test]
fn client_warns_of_a_lock_once_in_ten_minutes() {
    let mut tasks = vec![holder(0, mutex("a"), 0, 660)];
    for (host, at_s) in [(1, 1), (1, 2), (1, 100), (2, 200)] {
        tasks.push(holder(host, mutex("a"), at_s, 0));
    }

    let history = run_checked(&workload_of(Redis, tasks));

    let warnings = warnings(&history);
    let [(1, first @ 31..=32, _), (1, second, _), (2, 230..=231, _)] = warnings[..] else {
        panic!("{warnings:?}");
    };
    assert!((600..=602).contains(&(second - first)), "{warnings:?}");
}

#[test]
fn standby_and_candidate_get_no_warning() {
    let standby = Acquire {
        is_standby: true,
        ..mutex("a")
    };
    let tasks = [
        holder(0, mutex("a"), 0, 100),
        holder(1, standby, 1, 0),
        holder(2, Acquire::new("a", Target::Leader), 1, 0),
        holder(3, mutex("a"), 1, 0),
    ];

    let history = run_checked(&workload_of(Redis, tasks));

    let warnings = warnings(&history);
    assert_matches!(warnings[..], [(3, ..)]);
}

/// Five tasks hold the lock for `work_s` each, one after another. Task `n` runs on `host_of(n)`.
fn run_queue(store: StoreKind, work_s: u32, host_of: fn(usize) -> usize) -> NestedHistory {
    let task = |index| holder(host_of(index), mutex("a"), index as u32, work_s);
    run_checked(&workload_of(store, Vec::from_iter((0..5).map(task))))
}

#[test]
fn queue_that_moves_gets_no_warning() {
    let placements: [fn(usize) -> usize; 3] = [|task| task, |_| 0, |task| task / 4];

    for store in STORES {
        for host_of in placements {
            let history = run_queue(store, 25, host_of);

            assert_eq!(warnings(&history), [], "{store:?}");
        }
    }
}

#[test]
fn queue_within_one_client_warns_of_a_long_hold() {
    let history = run_queue(Redis, 40, |_| 0);

    let warnings = warnings(&history);
    let [(0, 31..=32, text)] = warnings[..] else {
        panic!("{warnings:?}");
    };
    assert!(text.contains("held by this process"), "{text}");
}

/// Returns how many requests a database gets for a wait, beyond those for one with a timeout, which
/// the library does not watch.
fn extra_requests(waiter: impl Fn(Acquire) -> NestedTask) -> u64 {
    let [watched, unwatched] = [Limit::Forever, Limit::Timeout(SECOND * 29)].map(|limit| {
        let wait = Acquire {
            limit,
            ..mutex("a")
        };
        let tasks = [holder(0, mutex("a"), 0, 25), waiter(wait)];
        run_checked(&workload_of(Database, tasks)).run.requests[1]
    });
    watched.abs_diff(unwatched)
}

#[test]
fn wait_of_under_a_second_sends_nothing_more() {
    let released_at = SECOND * 25;

    let short = extra_requests(|wait| nested_waiter(1, wait, released_at - MS * 950));
    let long = extra_requests(|wait| nested_waiter(1, wait, released_at - SECOND * 2));

    assert_eq!(short, 0);
    assert!(long > 0);
}

#[test]
fn plain_wait_for_a_mutex_sends_nothing_more() {
    assert_eq!(extra_requests(|wait| holder(1, wait, 1, 0)), 0);
}
