//! Redis loses a lock while its holder works, and a rival wants it.

use crate::support::{MS, SECOND, mutex, non_blocking, one_shot, run_checked};
use leasehold_sim::{
    AcquireOutcome, Control, Fault, FaultKind, Guarantee, Host, Job, LockKind, Scenario, StoreKind,
    Timeline, run,
};
use std::time::Duration;

const LOSSES: [(StoreKind, FaultKind); 7] = [
    (StoreKind::Redis, FaultKind::Flush),
    (StoreKind::Redis, FaultKind::RestartEmpty),
    (StoreKind::RedisFallback, FaultKind::Flush),
    (StoreKind::Sentinel, FaultKind::PrimaryKilled),
    (StoreKind::Sentinel, FaultKind::PrimaryVanishes),
    (StoreKind::Cluster, FaultKind::PrimaryKilled),
    (StoreKind::Cluster, FaultKind::PrimaryVanishes),
];

/// The holder gets the lock after 3 s, and the loss begins after 4 s. No replica has the lock.
fn loss(store: StoreKind, fault: FaultKind, kind: LockKind) -> Scenario {
    let mut scenario = Scenario::new(store, MS * 2);
    scenario.add_host(Host::default(), [Job::new(kind, SECOND * 3, SECOND * 25)]);

    let length = match fault {
        FaultKind::Flush => Duration::ZERO,
        _ => SECOND * 4,
    };
    let servers = if store == StoreKind::Cluster { 3 } else { 1 };
    for server in 0..servers {
        let lag = Fault::new(FaultKind::ReplicationLag, SECOND * 2, SECOND * 4);
        let faults = [lag, Fault::new(fault, SECOND * 4, length)];
        scenario
            .faults
            .extend(faults.map(|fault| Fault { server, ..fault }));
    }
    scenario
}

/// Each loss, with a rival that waits already, and with a new client that comes right after it.
fn with_rivals(kind: LockKind) -> impl Iterator<Item = Scenario> {
    LOSSES.into_iter().flat_map(move |(store, fault)| {
        let scenario = loss(store, fault, kind);
        let over_at = scenario.faults[1].until;

        [(Host::default(), MS * 3500), (one_shot(), over_at + MS)].map(|(host, start)| {
            let mut scenario = scenario.clone();
            scenario.add_host(host, [Job::new(LockKind::Mutex, start, SECOND)]);
            scenario
        })
    })
}

#[test]
fn holder_keeps_its_lock_and_rival_waits() {
    for kind in [LockKind::Mutex, LockKind::Permits(1), LockKind::Read] {
        for scenario in with_rivals(kind) {
            let history = run_checked(&scenario);

            let [holder, rival] = [&history.attempts[0], &history.attempts[1]];
            let is_kept = holder.loss.is_none() && holder.released < rival.granted();
            assert!(is_kept, "{}", Timeline(&scenario, &history));
        }
    }
}

#[test]
fn each_loss_gives_two_holders_without_recovery() {
    let has_bug = |scenario: &Scenario| scenario.store != StoreKind::RedisFallback;
    for scenario in with_rivals(LockKind::Mutex).filter(has_bug) {
        let has_overlap = |seed| {
            let history = run(&Scenario {
                seed,
                control: Some(Control::NoRecovery),
                ..scenario.clone()
            });
            let mut violations = history.violations.iter();
            violations.any(|violation| violation.guarantee == Guarantee::Exclusion)
        };

        assert!((0..8).any(has_overlap), "{scenario:?}");
    }
}

#[test]
fn flush_at_any_step_of_a_hand_off_gives_one_holder() {
    for kind in [LockKind::Mutex, LockKind::Write] {
        for step in 0..40 {
            let mut scenario = Scenario {
                seed: step.into(),
                ..Scenario::new(StoreKind::Redis, MS * 10)
            };
            for _ in 0..3 {
                scenario.add_host(Host::default(), [Job::new(kind, SECOND, MS * 30); 2]);
            }
            let at = SECOND + MS * 4 * step;
            scenario
                .faults
                .push(Fault::new(FaultKind::Flush, at, Duration::ZERO));

            let history = run_checked(&scenario);

            let mut attempts = history.attempts.iter();
            let is_served = attempts.all(|job| job.granted().is_some() && job.loss.is_none());
            assert!(is_served, "{}", Timeline(&scenario, &history));
        }
    }
}

#[test]
fn later_pause_is_unavailable_and_never_busy() {
    let mut scenario = Scenario::new(StoreKind::Redis, MS * 2);
    let timed = Job {
        timeout: Some(MS * 700),
        ..mutex(5, 0)
    };
    let attempt = non_blocking(LockKind::Mutex, SECOND * 5);
    scenario.add_host(Host::default(), [mutex(0, 0), timed]);
    scenario.add_host(Host::default(), [mutex(1, 0), attempt]);
    let restart = Fault::new(FaultKind::RestartEmpty, SECOND * 4, MS * 10);
    scenario.faults.push(restart);

    let attempts = run_checked(&scenario).attempts;

    for attempt in [&attempts[1], &attempts[3]] {
        let outcome = &attempt.outcome;
        assert!(
            matches!(outcome, Some((_, AcquireOutcome::Failed(_)))),
            "{outcome:?}"
        );
    }
}
