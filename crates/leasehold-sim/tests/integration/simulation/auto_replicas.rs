//! `replicas=auto` on Sentinel and Cluster, when the replicas lag and the primary crashes.

use super::redis::on_every_shard;
use crate::support::{CAMPAIGN, MS, SECOND, mutex, one_shot, run_checked};
use leasehold_sim::{Control, FaultKind, Guarantee, Host, Job, LockKind, Scenario, StoreKind, run};
use std::time::Duration;

const STORES: [StoreKind; 2] = [StoreKind::Sentinel, StoreKind::Cluster];
const KINDS: [LockKind; 3] = [LockKind::Mutex, LockKind::Write, LockKind::Permits(2)];

fn with_auto(store: StoreKind, round_trip: Duration) -> Scenario {
    Scenario {
        has_auto_replicas: true,
        ..Scenario::new(store, round_trip)
    }
}

fn job(kind: LockKind, at_s: u32, work_s: u32) -> Job {
    Job {
        kind,
        ..mutex(at_s, work_s)
    }
}

/// The replicas get no writes from `lag_from` on, and take over after the crash.
fn add_crash(scenario: &mut Scenario, lag_from: Duration, crash_at: Duration) {
    let store = scenario.store;
    let lag = crash_at - lag_from;
    scenario.faults = on_every_shard(store, FaultKind::ReplicationLag, lag_from, lag);
    let kills = on_every_shard(store, FaultKind::PrimaryKilled, crash_at, SECOND);
    scenario.faults.extend(kills);
}

/// The second job gets the lock while the replicas lag: as a free lock, from the queue, or from
/// another task of its client. A rival arrives after the failover.
fn lossy_failovers(store: StoreKind, kind: LockKind) -> [Scenario; 3] {
    let first = job(kind, 0, 12);
    let waiter = job(kind, 1, 20);
    let hosts_and_jobs = [
        vec![vec![job(kind, 12, 20)]],
        vec![vec![first], vec![waiter]],
        vec![vec![first, waiter]],
    ];

    hosts_and_jobs.map(|hosts| {
        let mut scenario = with_auto(store, MS * 5);
        for jobs in hosts {
            scenario.add_host(Host::default(), jobs);
        }
        scenario.add_host(one_shot(), [job(kind, 16, 1)]);
        add_crash(&mut scenario, SECOND * 5, SECOND * 13);
        scenario
    })
}

/// The first seeds have few such scenarios.
#[test]
fn random_scenarios_with_auto_violate_no_guarantee() {
    let scenarios = (0..).map(|seed| CAMPAIGN.scenario(seed));
    let with_auto = scenarios.filter(|one| one.has_auto_replicas && STORES.contains(&one.store));

    for scenario in with_auto.take(8) {
        run_checked(&scenario);
    }
}

#[test]
fn crash_loses_no_grant() {
    for (store, kind) in STORES
        .into_iter()
        .flat_map(|store| KINDS.map(|kind| (store, kind)))
    {
        for scenario in lossy_failovers(store, kind) {
            let history = run_checked(&scenario);

            for attempt in &history.attempts {
                assert!(attempt.granted().is_some(), "{store:?} {kind:?}");
                assert_eq!(attempt.loss, None, "{store:?} {kind:?}");
            }
        }
    }
}

#[test]
fn default_fails_the_checks_of_auto() {
    for (store, kind) in STORES
        .into_iter()
        .flat_map(|store| KINDS.map(|kind| (store, kind)))
    {
        let mut broken = Vec::new();
        for mut scenario in lossy_failovers(store, kind) {
            scenario.control = Some(Control::IgnoredDurability);
            scenario.has_recovery = false;

            let violations = run(&scenario).violations;

            assert!(!violations.is_empty(), "{store:?} {kind:?}");
            broken.extend(violations.iter().map(|violation| violation.guarantee));
        }
        assert!(broken.contains(&Guarantee::Durability), "{broken:?}");
        assert!(broken.contains(&Guarantee::Exclusion), "{broken:?}");
    }
}

#[test]
fn rival_waits_for_last_lease_that_replica_received() {
    for store in STORES {
        let mut scenario = with_auto(store, MS * 5);
        scenario.add_host(one_shot(), [mutex(0, 33)]);
        scenario.add_host(one_shot(), [mutex(37, 1)]);
        // The first renewal, after 8 to 10 s, is the last write that the replicas receive.
        add_crash(&mut scenario, SECOND * 11, SECOND * 35);

        let granted = run_checked(&scenario).attempts[1].granted().unwrap();

        assert!(granted >= SECOND * 38, "{store:?} {granted:?}");
    }
}

#[test]
fn hung_replica_costs_no_holder_its_lock() {
    for (store, kind) in STORES
        .into_iter()
        .flat_map(|store| KINDS.map(|kind| (store, kind)))
    {
        let mut scenario = with_auto(store, MS * 5);
        scenario.add_host(Host::default(), [job(kind, 0, 70), job(kind, 5, 1)]);
        scenario.faults = on_every_shard(store, FaultKind::ReplicationLag, SECOND, SECOND * 80);

        let history = run_checked(&scenario);

        assert_eq!(history.attempts[0].loss, None, "{store:?} {kind:?}");
        assert!(history.attempts[1].granted().unwrap() > SECOND * 80);
    }
}

/// Returns how many round trips pass between the starts of two holds without work.
fn round_trips_per_hold(hosts: usize, is_durable: bool) -> f64 {
    const ROUND_TRIP: Duration = Duration::from_millis(10);
    let mut scenario = with_auto(StoreKind::Sentinel, ROUND_TRIP);
    let mut first = mutex(0, 0);
    first.options.is_durable = is_durable;
    let next = Job {
        follows_previous: true,
        ..first
    };
    for _ in 0..hosts {
        scenario.add_host(Host::default(), [vec![first], vec![next; 60]].concat());
    }

    let history = run_checked(&scenario);
    let mut grants: Vec<_> = history
        .attempts
        .iter()
        .flat_map(|one| one.granted())
        .collect();
    grants.sort();
    (grants[50] - grants[10]).div_duration_f64(ROUND_TRIP * 40)
}

#[test]
fn confirmation_takes_one_request() {
    for is_durable in [false, true] {
        let alone = round_trips_per_hold(1, is_durable);
        let hot = round_trips_per_hold(8, is_durable);

        // In turn, a claim, its confirmation and the release would take three round trips. So
        // would a hand-off with a renewal and a separate confirmation. Only `auto` overlaps the
        // first two, since a wasted wait could cost a lock with `replicas=N` its grant.
        let max_alone = if is_durable { 3.5 } else { 2.9 };
        assert!(alone < max_alone && hot < 2.5, "{alone} {hot}");
    }
}
