//! A store that is busy with renewals catches up after an outage, and no lock is lost.

use crate::support::{MS, SECOND, mutex, run_checked};
use leasehold_sim::{
    Fault, FaultKind, Host, Job, LockKind, LockOptions, Scenario, StoreKind, Timeline, run_traced,
};
use std::time::Duration;

const LOCKS: u32 = 100;

/// The mean time between two renewals of a lock with the default TTL.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(9);

/// The time that a server needs to renew each lock once: 70 % of the interval.
const BUSY_TIME: Duration = Duration::from_millis(6300);

/// The manual promises this for the default TTL.
const SURVIVABLE_OUTAGE: Duration = Duration::from_secs(18);

/// One client's renewals take 70 % of the store's time, and then the store is away for a while.
pub fn busy_scenario(store: StoreKind, outage: Duration) -> Scenario {
    let servers = if store == StoreKind::Cluster { 3 } else { 1 };
    let locks = LOCKS * servers;
    let mut scenario = Scenario {
        service_time: BUSY_TIME / LOCKS,
        ..Scenario::new(store, MS)
    };

    // With a lock delay, each renewal on Redis is a request of its own.
    let options = LockOptions {
        lock_delay: MS,
        ..LockOptions::default()
    };
    let end = SECOND * 100;
    let hold = |lock: u32| {
        let start = SECOND * 2 + RENEWAL_INTERVAL * 3 * lock / locks;
        // The releases are spread out too, so that they do not overload the store by themselves.
        let job = Job::new(LockKind::Mutex, start, end);
        Job {
            lock: lock as usize,
            options,
            ..job
        }
    };
    scenario.add_host(Host::default(), (0..locks).map(hold));
    let fault = Fault::new(FaultKind::Partition, SECOND * 45, outage);
    scenario.faults.push(fault);
    scenario
}

fn assert_no_lock_is_lost(store: StoreKind) {
    // These stores renew in any order, so the manual subtracts the time for one renewal of each lock.
    let longest_outage = match store {
        StoreKind::Etcd | StoreKind::Bucket | StoreKind::Kubernetes => {
            SURVIVABLE_OUTAGE - BUSY_TIME
        }
        _ => SURVIVABLE_OUTAGE,
    };

    for outage in [SECOND * 5, SECOND * 10, longest_outage] {
        let history = leasehold_sim::run(&busy_scenario(store, outage));

        let attempts = history.attempts.iter();
        let kept = attempts.filter(|attempt| attempt.granted().is_some() && attempt.loss.is_none());
        assert_eq!(kept.count(), history.attempts.len(), "{outage:?}");
        assert_eq!(history.violations, [], "{outage:?}");
    }
}

#[test]
fn busy_redis_loses_no_lock() {
    assert_no_lock_is_lost(StoreKind::Redis);
}

#[test]
fn busy_cluster_loses_no_lock() {
    assert_no_lock_is_lost(StoreKind::Cluster);
}

#[test]
fn busy_redlock_loses_no_lock() {
    assert_no_lock_is_lost(StoreKind::Redlock);
}

#[test]
fn busy_database_loses_no_lock() {
    assert_no_lock_is_lost(StoreKind::Database);
}

#[test]
fn busy_fallback_loses_no_lock() {
    assert_no_lock_is_lost(StoreKind::RedisFallback);
}

#[test]
fn busy_etcd_loses_no_lock() {
    assert_no_lock_is_lost(StoreKind::Etcd);
}

#[test]
fn busy_bucket_loses_no_lock() {
    assert_no_lock_is_lost(StoreKind::Bucket);
}

#[test]
fn busy_kubernetes_loses_no_lock() {
    assert_no_lock_is_lost(StoreKind::Kubernetes);
}

#[test]
fn renewals_on_redis_share_a_script() {
    let mut scenario = Scenario::new(StoreKind::Redis, MS);
    let holds = (0..50).map(|lock| Job {
        lock,
        ..mutex(1, 40)
    });
    scenario.add_host(Host::default(), holds);
    scenario.add_host(Host::default(), [mutex(5, 1)]);
    let flush = Fault::new(FaultKind::ForgetScripts, SECOND * 15, Duration::ZERO);
    scenario.faults.push(flush);

    let history = run_checked(&scenario);

    let timeline = Timeline(&scenario, &run_traced(&scenario)).to_string();
    assert!(timeline.contains("renew_batch"));
    assert!(
        history
            .attempts
            .iter()
            .all(|attempt| attempt.loss.is_none())
    );
}
