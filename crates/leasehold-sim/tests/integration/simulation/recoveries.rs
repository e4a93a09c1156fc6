//! Redis loses a lock while its holder works, and a rival wants it.

use crate::support::{MS, SECOND, mutex, non_blocking, one_shot, run_checked};
use leasehold_sim::{
    AcquireOutcome, Comeback, Control, Fault, FaultKind, Guarantee, Host, Job, LockKind, Scenario,
    StoreKind, Timeline, run,
};
use std::assert_matches;
use std::time::Duration;

const LOSSES: [(StoreKind, FaultKind); 8] = [
    (StoreKind::Redis, FaultKind::Flush),
    (StoreKind::Redis, FaultKind::RestartEmpty),
    (StoreKind::RedisFallback, FaultKind::Flush),
    (StoreKind::Sentinel, FaultKind::PrimaryKilled),
    (StoreKind::Sentinel, FaultKind::PrimaryVanishes),
    (StoreKind::Cluster, FaultKind::Flush),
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

const KINDS: [LockKind; 3] = [LockKind::Mutex, LockKind::Permits(1), LockKind::Read];

/// Asserts that the first job keeps its lock, and that the last one gets it afterwards.
fn assert_rival_waits(scenario: &Scenario) {
    let history = run_checked(scenario);

    let holder = &history.attempts[0];
    let rival = history.attempts.last().unwrap();
    let is_kept = holder.loss.is_none() && holder.released < rival.granted();
    assert!(is_kept, "{}", Timeline(scenario, &history));
}

#[test]
fn holder_keeps_its_lock_and_rival_waits() {
    for scenario in KINDS.into_iter().flat_map(with_rivals) {
        assert_rival_waits(&scenario);
    }
}

#[test]
fn connected_client_gets_no_lock_of_a_flushed_cluster() {
    for kind in KINDS {
        let mut scenario = loss(StoreKind::Cluster, FaultKind::Flush, kind);
        let elsewhere = Job {
            lock: 1,
            ..mutex(1, 0)
        };
        let rival = Job::new(LockKind::Mutex, SECOND * 4 + MS, SECOND);
        scenario.add_host(Host::default(), [elsewhere, rival]);

        assert_rival_waits(&scenario);
    }
}

#[test]
fn holder_without_roll_call_notices_a_flush_by_its_ping() {
    for (kind, tenths) in KINDS.into_iter().zip([1, 5, 9]) {
        let mut scenario = loss(StoreKind::Redis, FaultKind::Flush, kind);
        scenario.has_pub_sub = false;
        // The first pause of an empty server is over by then.
        let at = SECOND * 8 + MS * 100 * tenths;
        scenario.faults = vec![Fault::new(FaultKind::Flush, at, Duration::ZERO)];
        scenario.add_host(one_shot(), [Job::new(LockKind::Mutex, at + MS, SECOND)]);

        // The checkers expect waiters to be notified, so only the result counts here.
        let attempts = run(&scenario).attempts;

        assert_eq!(attempts[0].loss, None);
        assert!(attempts[0].released < attempts[1].granted());
    }
}

#[test]
fn old_and_unused_replacement_gets_a_pause() {
    let mut scenario = loss(StoreKind::Redis, FaultKind::RestartEmpty, LockKind::Mutex);
    scenario.comeback = Comeback::Replacement;
    let start = scenario.faults[1].until + MS;
    scenario.add_host(one_shot(), [Job::new(LockKind::Mutex, start, SECOND)]);

    for seed in 0..4 {
        assert_rival_waits(&Scenario {
            seed,
            ..scenario.clone()
        });
    }
}

#[test]
fn holder_that_has_missed_the_pause_learns_of_it_at_once() {
    let faults = [FaultKind::Flush, FaultKind::RestartEmpty];
    for (fault, has_pub_sub) in faults
        .into_iter()
        .flat_map(|one| [(one, true), (one, false)])
    {
        let mut scenario = Scenario::new(StoreKind::Redis, MS * 2);
        scenario.has_pub_sub = has_pub_sub;
        scenario.add_host(Host::default(), [mutex(1, 25)]);
        scenario.add_host(one_shot(), [mutex(6, 25)]);
        let stop = Fault {
            host: Some(0),
            ..Fault::new(FaultKind::Pause, SECOND * 5, SECOND * 4)
        };
        scenario.faults = vec![stop, Fault::new(fault, MS * 5500, Duration::ZERO)];

        let history = run(&scenario);

        let (lost_at, _) = history.attempts[0].loss.expect("the rival has the lock");
        let is_prompt = lost_at < stop.until + MS * 300;
        assert!(is_prompt, "{}", Timeline(&scenario, &history));
    }
}

#[test]
fn holder_keeps_its_lock_through_a_restart_from_an_old_snapshot() {
    for store in [StoreKind::Redis, StoreKind::Cluster] {
        for kind in KINDS {
            let mut scenario = Scenario::new(store, MS * 2);
            scenario.comeback = Comeback::Snapshot(SECOND * 8);
            scenario.add_host(Host::default(), [Job::new(kind, SECOND * 3, SECOND * 80)]);
            // This draws tokens after the holder's own, which the snapshot has too.
            scenario.add_host(one_shot(), [non_blocking(LockKind::Mutex, SECOND * 5)]);
            scenario.add_host(Host::default(), [mutex(50, 1)]);
            let restart = Fault::new(FaultKind::RestartEmpty, SECOND * 60, SECOND);
            scenario.faults = Vec::from_iter((0..3).map(|server| Fault { server, ..restart }));

            assert_rival_waits(&scenario);
        }
    }
}

#[test]
fn renewal_that_a_recovery_outlasts_costs_no_lock() {
    for step in 0..20 {
        let mut scenario = Scenario::new(StoreKind::Redis, MS * 500);
        let mut job = mutex(10, 20);
        job.options.ttl = SECOND * 6;
        scenario.add_host(Host::default(), [job]);
        let at = SECOND * 20 + MS * 100 * step;
        scenario.faults = vec![Fault::new(FaultKind::Flush, at, Duration::ZERO)];

        let history = run_checked(&scenario);

        let is_kept = history.attempts[0].loss.is_none();
        assert!(is_kept, "{}", Timeline(&scenario, &history));
    }
}

#[test]
fn stopped_client_without_claims_delays_no_recovery() {
    let mut scenario = Scenario::new(StoreKind::Redis, MS * 2);
    scenario.add_host(Host::default(), [mutex(1, 0), mutex(30, 0)]);
    scenario.add_host(Host::default(), [mutex(2, 0), mutex(10, 0)]);
    let stop = Fault {
        host: Some(0),
        ..Fault::new(FaultKind::Pause, SECOND * 5, SECOND * 15)
    };
    scenario.faults = vec![
        stop,
        Fault::new(FaultKind::Flush, SECOND * 9, Duration::ZERO),
    ];

    let attempts = run_checked(&scenario).attempts;

    assert!(attempts[3].granted().unwrap() < SECOND * 10 + MS * 100);
}

#[test]
fn client_listens_again_before_its_next_grant() {
    for step in 0..12 {
        let mut scenario = Scenario::new(StoreKind::Redis, MS * 10);
        scenario.add_host(Host::default(), [mutex(10, 5), mutex(1, 0)]);
        let at = SECOND * 10 + MS * (8 + step);
        scenario.add_host(
            Host::default(),
            [mutex(2, 0), Job::new(LockKind::Mutex, at, SECOND)],
        );
        scenario.faults = vec![Fault::new(FaultKind::Flush, at, Duration::ZERO)];

        let attempts = run_checked(&scenario).attempts;

        assert!(attempts.iter().all(|job| job.loss.is_none()));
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
        assert_matches!(outcome, Some((_, AcquireOutcome::Failed(_))));
    }
}
