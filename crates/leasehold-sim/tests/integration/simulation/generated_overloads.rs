//! Generated overloads: holders keep their locks, and the lock stays busy for all clients.

use crate::support::{MS, SECOND};
use leasehold_sim::LockKind::{Mutex, Permits, Read};
use leasehold_sim::StoreKind::{Database, Etcd, Redis};
use leasehold_sim::{Control, Fault, FaultKind, LockKind, Overload, Scenario, StoreKind};
use std::time::Duration;

/// The long run plays each seed below this one.
const SEEDS: u64 = 30;

fn assert_promises(workloads: impl IntoIterator<Item = Overload>) {
    let mut failures = Vec::new();
    for workload in workloads {
        let broken = workload.check();
        if !broken.is_empty() {
            failures.push(format!("{workload:?}: {broken:#?}"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// A polled semaphore, a mutex and a long hold, all with slow commits.
#[test]
fn overloaded_locks_keep_their_promises() {
    assert_promises([2, 22, 29].map(Overload::generate));
}

#[test]
fn overloaded_redis_mutex_keeps_its_promises() {
    assert_promises([small_redis_mutex()]);
}

/// Returns the workloads of one store and kind. Seeds beyond [`SEEDS`] are added until there are
/// two, of which one must keep half of its rate.
fn workloads_of(store: StoreKind, is_polled: bool, kind: LockKind) -> Vec<Overload> {
    let has_all_checks = |workload: &Overload| !workload.has_long_hold && !workload.is_crowded();
    let mut workloads = Vec::new();

    for seed in 0..1000 {
        if seed >= SEEDS && workloads.len() >= 2 && workloads.iter().any(has_all_checks) {
            return workloads;
        }
        let workload = Overload::generate(seed);
        if workload.store == store && workload.is_polled == is_polled && workload.kind == kind {
            workloads.push(workload);
        }
    }
    panic!("too few seeds draw {kind:?} on {store:?}");
}

macro_rules! test_each_kind {
    ($module:ident, $store:expr, is_polled: $is_polled:expr) => {
        mod $module {
            use super::*;

            #[test]
            #[ignore = "run by `cargo xtask test --long`"]
            fn mutex_keeps_its_promises() {
                assert_promises(workloads_of($store, $is_polled, Mutex));
            }

            #[test]
            #[ignore = "run by `cargo xtask test --long`"]
            fn semaphore_keeps_its_promises() {
                assert_promises(workloads_of($store, $is_polled, Permits(1)));
            }

            #[test]
            #[ignore = "run by `cargo xtask test --long`"]
            fn read_write_lock_keeps_its_promises() {
                assert_promises(workloads_of($store, $is_polled, Read));
            }
        }
    };
}

test_each_kind!(on_redis, Redis, is_polled: false);
test_each_kind!(on_a_database, Database, is_polled: false);
test_each_kind!(on_a_polled_database, Database, is_polled: true);
test_each_kind!(on_etcd, Etcd, is_polled: false);

/// The workload to which the negative controls add their defects.
fn small_redis_mutex() -> Overload {
    Overload {
        seed: 0,
        store: Redis,
        is_polled: false,
        round_trip: MS * 40,
        commit_latency: Duration::ZERO,
        kind: Mutex,
        permits: 1,
        clients: 6,
        workers: 1,
        work: MS * 300,
        timeout: SECOND,
        cancels: false,
        has_long_hold: false,
    }
}

fn assert_noticed(broken: &[String], problem: &str, callers: &[&str]) {
    for callers in callers {
        let expected = format!("{problem} with {callers} callers");
        assert!(broken.contains(&expected), "{expected}: {broken:#?}");
    }
}

const ALL_CALLERS: &[&str] = &["patient", "impatient"];

#[test]
fn checker_notices_a_timeout_that_allows_no_grant() {
    let hopeless = Overload {
        clients: 5,
        timeout: MS * 80,
        round_trip: MS * 100,
        commit_latency: Duration::ZERO,
        ..Overload::generate(22)
    };

    let broken = hopeless.check();

    for problem in [
        "too many errors",
        "a client starved",
        "the lock is idle",
        "the arrival order is not back",
    ] {
        assert_noticed(&broken, problem, &["impatient"]);
    }
}

#[test]
fn checker_notices_a_lost_lock() {
    let workload = Overload {
        has_long_hold: true,
        ..small_redis_mutex()
    };

    let broken = workload.check_with(|scenario| {
        for job in &mut scenario.jobs {
            job.options.renews = false;
        }
    });

    assert_noticed(&broken, "a holder lost its lock", ALL_CALLERS);
}

#[test]
fn checker_notices_waiters_that_never_queue() {
    let broken =
        small_redis_mutex().check_with(|scenario| scenario.control = Some(Control::NoQueue));

    assert_noticed(&broken, "the arrival order is not back", &["impatient"]);
}

#[test]
fn checker_notices_a_call_that_is_overtaken() {
    let broken = small_redis_mutex().check_with(|scenario| {
        let overtaken = scenario.jobs[scenario.jobs.len() - 2];
        scenario.faults.push(Fault {
            host: Some(overtaken.host),
            ..Fault::new(FaultKind::Pause, overtaken.start - MS, SECOND / 2)
        });
    });

    assert_noticed(&broken, "the arrival order is not back", ALL_CALLERS);
}

#[test]
fn checker_notices_a_client_that_is_cut_off() {
    let broken = small_redis_mutex().check_with(|scenario| {
        scenario.faults.push(Fault {
            host: Some(5),
            ..Fault::new(FaultKind::Partition, SECOND * 4, SECOND * 42)
        });
    });

    assert_noticed(&broken, "a client starved", ALL_CALLERS);
    assert_noticed(&broken, "too many errors", &["impatient"]);
}

#[test]
fn checker_notices_a_lock_that_idles_without_timeouts() {
    let broken = small_redis_mutex().check_with(|scenario| add_cooldowns(scenario, SECOND));

    assert_noticed(&broken, "the lock is idle", &["patient"]);
}

#[test]
fn checker_notices_a_crowd_that_is_hardly_served() {
    let crowd = Overload {
        round_trip: MS * 100,
        timeout: SECOND * 2,
        ..small_redis_mutex()
    };
    assert!(crowd.is_crowded());

    let broken = crowd.check_with(|scenario| {
        if scenario.jobs[0].timeout.is_some() {
            add_cooldowns(scenario, SECOND * 25);
        }
    });

    assert_noticed(&broken, "the lock is idle", &["impatient"]);
    assert_noticed(&broken, "a client starved", &["impatient"]);
}

fn add_cooldowns(scenario: &mut Scenario, min_hold: Duration) {
    for job in &mut scenario.jobs {
        job.options.min_hold = min_hold;
    }
}
