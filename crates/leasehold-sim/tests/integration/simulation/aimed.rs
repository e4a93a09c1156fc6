//! Faults that are aimed at a request hit it, and the calm phase excuses none of them.

use crate::support::{CAMPAIGN, MS, SECOND, mutex, one_shot, run_checked};
use leasehold::LossReason;
use leasehold_sim::{
    AimedFault, Control, Effect, Fault, FaultKind, Guarantee, Host, Job, JobEnd, Phase,
    RequestKind, Scenario, StoreKind, run,
};
use std::assert_matches;
use std::time::Duration;

/// A holder, a waiter and an idle operator.
fn aimed_scenario(store: StoreKind, target: RequestKind, nth: u32, effect: Effect) -> Scenario {
    let mut scenario = Scenario::new(store, MS * 10);
    scenario.add_host(Host::default(), [mutex(1, 60)]);
    scenario.add_host(Host::default(), [mutex(2, 1)]);
    scenario.add_host(one_shot(), []);

    scenario.aimed_faults.push(AimedFault {
        target,
        nth,
        delay: Duration::ZERO,
        effect,
    });
    scenario
}

#[test]
fn fault_hits_the_host_and_moment_of_its_request() {
    use RequestKind::{Confirmation, Grant, Release, Renewal};

    for (target, nth, host, seconds) in [
        (Grant, 1, 0, 1..2),
        (Renewal, 2, 0, 16..22),
        (Release, 1, 0, 61..62),
        (Grant, 2, 1, 61..62),
        (Confirmation, 1, 1, 61..62),
    ] {
        let crash = Effect::Fault(FaultKind::Crash, Duration::ZERO);

        let history = run_checked(&aimed_scenario(StoreKind::Redis, target, nth, crash));

        let at = history.crashes[host].unwrap();
        assert!(seconds.contains(&at.as_secs()), "{target:?} {nth}: {at:?}");
    }
}

#[test]
fn dead_connection_delays_acquire_but_loses_no_lock() {
    let effect = Effect::Fault(FaultKind::DeadConnections, Duration::ZERO);

    for store in [StoreKind::Database, StoreKind::Etcd, StoreKind::Redis] {
        let at_grant = run_checked(&aimed_scenario(store, RequestKind::Grant, 1, effect));
        let at_renewal = run_checked(&aimed_scenario(store, RequestKind::Renewal, 1, effect));

        assert!(
            at_grant.attempts[0].granted().unwrap() > SECOND * 2,
            "{store:?}"
        );
        assert_eq!(at_renewal.attempts[0].loss, None, "{store:?}");
    }
}

#[test]
fn holder_notices_deleted_record() {
    use StoreKind::{Bucket, Database, Etcd, Kubernetes, Redis};
    let effect = Effect::Fault(FaultKind::DeleteRecord, Duration::ZERO);

    for store in [Bucket, Database, Etcd, Kubernetes, Redis] {
        let history = run_checked(&aimed_scenario(store, RequestKind::Renewal, 1, effect));

        let (at, reason) = history.attempts[0].loss.unwrap();
        assert!(
            reason == LossReason::Store && at < SECOND * 12,
            "{store:?}: {reason:?} at {at:?}"
        );
    }
}

#[test]
fn redlock_holder_needs_a_majority_but_not_always_the_same() {
    for (effect, is_lost) in [
        (Effect::CutOffFromMajority(SECOND * 90), true),
        (Effect::RollingPartition(SECOND * 15), false),
    ] {
        let history = run_checked(&aimed_scenario(
            StoreKind::Redlock,
            RequestKind::Renewal,
            1,
            effect,
        ));

        assert_eq!(history.attempts[0].loss.is_some(), is_lost, "{effect:?}");
    }
}

#[test]
fn revoked_detached_hold_cannot_be_renewed() {
    for store in [StoreKind::Database, StoreKind::Redis, StoreKind::Redlock] {
        let mut scenario = aimed_scenario(store, RequestKind::Detach, 1, Effect::Revoke(2));
        scenario.jobs[0].end = JobEnd::Detach(SECOND * 5);
        scenario.aimed_faults[0].delay = SECOND;

        let history = run_checked(&scenario);

        assert_matches!(
            history.attempts[0].detached_renewal,
            Some((_, false)),
            "{store:?}"
        );
    }
}

#[test]
fn stale_sentinel_is_outvoted() {
    let failover = Effect::Fault(FaultKind::PrimaryKilled, SECOND);
    let mut scenario = aimed_scenario(StoreKind::Sentinel, RequestKind::Renewal, 1, failover);
    scenario.faults.push(Fault::new(
        FaultKind::StaleSentinel,
        Duration::ZERO,
        SECOND * 600,
    ));

    assert_eq!(run_checked(&scenario).attempts[0].loss, None);
}

#[test]
fn calm_phase_checks_liveness_after_a_network_that_was_too_slow() {
    let mut scenario = Scenario::new(StoreKind::Redis, MS * 900);
    scenario.add_host(
        Host::default(),
        [
            mutex(0, 1),
            Job {
                phase: Phase::Calm,
                ..mutex(0, 60)
            },
        ],
    );
    run_checked(&scenario);

    let history = run(&Scenario {
        control: Some(Control::ForgottenRenewal),
        ..scenario
    });

    assert!(
        history
            .violations
            .iter()
            .any(|violation| violation.guarantee == Guarantee::HolderKeepsLock)
    );
}

#[test]
fn every_random_scenario_ends_with_a_calm_phase() {
    assert!(
        super::SEEDS
            .into_iter()
            .all(|seed| CAMPAIGN.scenario(seed).jobs.last().unwrap().phase == Phase::Calm)
    );
}

/// The last client measured its round trip while that left room for only two waiters.
#[test]
fn waiter_joins_queue_once_network_is_fast_again() {
    let mut scenario = Scenario::new(StoreKind::Bucket, MS * 700);
    let calm = |at, work| Job {
        phase: Phase::Calm,
        ..mutex(at, work)
    };
    scenario.add_host(Host::default(), [mutex(0, 5)]);
    scenario.add_host(Host::default(), [mutex(3, 0), calm(6, 0)]);
    scenario.add_host(
        one_shot(),
        [calm(0, 11), calm(2, 0), calm(4, 0), calm(8, 0)],
    );

    let attempts = run_checked(&scenario).attempts;

    assert!(attempts[2].granted().unwrap() < attempts[6].granted().unwrap());
}

#[test]
fn excused_share_counts_only_the_fault_and_its_recovery() {
    let mut scenario = Scenario::new(StoreKind::Redis, MS);
    // The pause of a new server would be excused too.
    scenario.has_recovery = false;
    scenario.add_host(Host::default(), [mutex(0, 101)]);
    scenario.add_host(Host::default(), [mutex(1, 0)]);
    assert!(run_checked(&scenario).waiting.excused_percent() < 0.001);

    scenario
        .faults
        .push(Fault::new(FaultKind::Partition, SECOND * 20, SECOND * 10));

    assert!((13.0..14.0).contains(&run_checked(&scenario).waiting.excused_percent()));
}
