//! Negative controls: each checker catches a deliberate bug, and passes the scenario without it.

use super::busy::busy_scenario;
use super::hot_lock::{delayed_extension, extension_ended_just_before_grant};
use crate::support::{MS, SECOND, mutex, one_shot, run_checked};
use clap::ValueEnum;
use leasehold_sim::{
    Control, Fault, FaultKind, Guarantee, Host, Job, JobEnd, LockKind, LockOptions, OperatorAction,
    Scenario, StoreKind, run,
};
use std::time::Duration;

#[test]
fn every_control_is_caught() {
    let controls = Control::value_variants().iter();
    let cases = controls.flat_map(|control| {
        control
            .violates()
            .iter()
            .map(|guarantee| (*control, *guarantee))
    });

    let missed: Vec<_> = cases
        .filter(|(control, guarantee)| !is_caught(*control, *guarantee))
        .collect();

    assert_eq!(missed, []);
}

#[test]
fn flush_excuses_no_later_hold() {
    use Control::{
        EarlyExpiry, IgnoredLockDelay, IgnoredMinHold, IgnoredResize, IgnoredRevocation,
    };
    for (control, guarantee) in [
        (IgnoredMinHold, Guarantee::MinHold),
        (IgnoredLockDelay, Guarantee::LockDelay),
        (IgnoredRevocation, Guarantee::Revocation),
        (IgnoredResize, Guarantee::LoweredLimit),
        (EarlyExpiry, Guarantee::StoreKeepsLease),
    ] {
        let scenario = with_fault(scenario_for(control, guarantee), FaultKind::Flush, 0, 0);

        assert!(is_caught_in(&scenario, control, guarantee), "{guarantee:?}");
    }
}

#[test]
fn flush_excuses_two_holders_only_until_next_renewal() {
    let scenario = Scenario {
        has_recovery: false,
        ..scenario_of([mutex(1, 90), mutex(14, 1)])
    };
    let scenario = with_fault(scenario, FaultKind::Flush, 2, 0);

    assert!(is_caught_in(
        &scenario,
        Control::FakedRenewal,
        Guarantee::Exclusion
    ));
}

#[test]
fn flush_excuses_no_lower_token() {
    let scenario = Scenario {
        has_recovery: false,
        ..scenario_of([mutex(1, 5), mutex(2, 1)])
    };
    let scenario = with_fault(scenario, FaultKind::Flush, 3, 0);

    assert!(is_caught_in(
        &scenario,
        Control::WrappingTokens,
        Guarantee::TokensRise
    ));
}

#[test]
fn tokens_of_one_client_are_compared_across_locks() {
    let mut scenario = scenario_of([]);
    scenario.add_host(
        Host::default(),
        (0..70).map(|at| Job {
            lock: at as usize,
            ..mutex(at, 0)
        }),
    );

    assert!(is_caught_in(
        &scenario,
        Control::WrappingTokens,
        Guarantee::TokensRise
    ));
}

#[test]
fn redlock_restart_excuses_nothing_after_quarantine() {
    let mut scenario = Scenario {
        store: StoreKind::Redlock,
        ..scenario_of([])
    };
    scenario.add_host(Host::default(), [mutex(0, 0), mutex(5, 0), mutex(140, 60)]);
    let restart = Fault::new(FaultKind::RestartEmpty, SECOND * 2, SECOND);
    scenario
        .faults
        .extend([0, 1].map(|server| Fault { server, ..restart }));

    assert!(is_caught_in(
        &scenario,
        Control::ForgottenRenewal,
        Guarantee::HolderKeepsLock
    ));
}

fn is_caught(control: Control, guarantee: Guarantee) -> bool {
    is_caught_in(&scenario_for(control, guarantee), control, guarantee)
}

fn is_caught_in(scenario: &Scenario, control: Control, guarantee: Guarantee) -> bool {
    let with_seed = |seed| Scenario {
        seed,
        control: Some(control),
        ..scenario.clone()
    };
    let catches = |scenario: &Scenario| {
        run(scenario)
            .violations
            .iter()
            .any(|violation| violation.guarantee == guarantee)
    };
    let Some(scenario) = (0..20).map(with_seed).find(catches) else {
        return false;
    };
    run_checked(&Scenario {
        control: None,
        ..scenario
    });
    true
}

/// One-shot clients on one Redis server, each with one job.
fn scenario_of(jobs: impl IntoIterator<Item = Job>) -> Scenario {
    let mut scenario = Scenario::new(StoreKind::Redis, MS * 5);
    jobs.into_iter()
        .for_each(|job| scenario.add_host(one_shot(), [job]));
    scenario
}

fn holder_and_waiter(holder: Job, change: impl FnOnce(&mut LockOptions)) -> Scenario {
    let mut scenario = scenario_of([holder, mutex(20, 1)]);
    change(&mut scenario.jobs[0].options);
    scenario
}

fn with_fault(mut scenario: Scenario, kind: FaultKind, from_s: u32, length_s: u32) -> Scenario {
    scenario.faults.push(Fault {
        host: Some(0),
        ..Fault::new(kind, SECOND * from_s, SECOND * length_s)
    });
    scenario
}

fn with_operator(mut scenario: Scenario, action: OperatorAction) -> Scenario {
    scenario.add_operator(SECOND * 10, action);
    scenario
}

fn semaphore(starts_s: [u32; 3]) -> Scenario {
    scenario_of(starts_s.map(|at| Job {
        kind: LockKind::Permits(1),
        ..mutex(at, 60)
    }))
}

/// While one client's batch is interrupted, another client takes and releases the same locks.
fn interrupted_batch() -> Scenario {
    let mut scenario = Scenario {
        batch_interruption: Some(MS * 500),
        ..scenario_of([])
    };

    for start in [SECOND, SECOND + MS * 200] {
        let job = Job::new(LockKind::Mutex, start, MS * 10);
        scenario.add_host(Host::default(), (0..6).map(|lock| Job { lock, ..job }));
    }
    scenario
}

fn scenario_for(control: Control, guarantee: Guarantee) -> Scenario {
    let long_hold = || holder_and_waiter(mutex(1, 90), |_| {});
    let crashing = Job {
        end: JobEnd::Crash,
        ..mutex(1, 1)
    };
    match (control, guarantee) {
        (Control::DeadlineFromReply, _) => {
            let scenario = holder_and_waiter(mutex(1, 90), |options| options.renews = false);
            // The requests for the server row would keep the holder from connecting in the fault.
            Scenario {
                store: StoreKind::Database,
                has_recovery: false,
                ..with_fault(scenario, FaultKind::DelayReplies, 0, 20)
            }
        }
        (Control::ReleaseWithoutOwnerCheck, _) => scenario_of([
            mutex(1, 90),
            Job {
                timeout: Some(SECOND),
                ..mutex(2, 1)
            },
            mutex(5, 1),
        ]),
        (Control::EarlyToken | Control::SilentRevocation, _) => interrupted_batch(),
        (Control::DiscardedLateRenewal, _) => busy_scenario(StoreKind::Cluster, SECOND * 10),
        (Control::DeadlineFromWrongRequest, _) => delayed_extension(),
        (Control::DeadlineFromOlderRequest, _) => extension_ended_just_before_grant(),
        (Control::NoRecovery, _) => with_fault(long_hold(), FaultKind::Flush, 19, 0),
        (Control::RestoreOutsideRecovery, _) => {
            with_fault(scenario_of([mutex(1, 90)]), FaultKind::DeleteRecord, 5, 0)
        }
        (Control::OverlongLease, _) => scenario_of([crashing, mutex(5, 1)]),
        (_, Guarantee::ArrivalOrder) => scenario_of((1..9).map(|at| mutex(at, 9))),
        (_, Guarantee::TokensRise) => Scenario {
            store: StoreKind::Database,
            ..scenario_of((1..9).map(|at| mutex(at, 0)))
        },
        (_, Guarantee::DataLossIsNoticed) => with_fault(long_hold(), FaultKind::DeleteRecord, 5, 0),
        (_, Guarantee::HolderSurvivesOutage) => {
            with_fault(long_hold(), FaultKind::Partition, 5, 15)
        }
        (_, Guarantee::BoundedOvertaking) => {
            let mut scenario = scenario_of([Job {
                start: MS * 1200,
                ..mutex(1, 1)
            }]);
            scenario.add_host(
                Host::default(),
                [Job::new(LockKind::Mutex, SECOND, MS * 10); 100],
            );
            scenario
        }
        (_, Guarantee::MinHold) => {
            holder_and_waiter(mutex(1, 1), |options| options.min_hold = SECOND * 60)
        }
        (_, Guarantee::LockDelay) => {
            holder_and_waiter(crashing, |options| options.lock_delay = SECOND * 10)
        }
        (_, Guarantee::MaxHold) => {
            holder_and_waiter(mutex(1, 90), |options| options.max_hold = Some(SECOND * 15))
        }
        (_, Guarantee::WorkIsCancelled) => {
            holder_and_waiter(mutex(1, 90), |options| options.renews = false)
        }
        (_, Guarantee::Revocation) => with_operator(long_hold(), OperatorAction::Revoke),
        (_, Guarantee::RaisedLimit) => {
            with_operator(semaphore([1, 2, 3]), OperatorAction::Resize(3))
        }
        (_, Guarantee::LoweredLimit) => Scenario {
            permits: 3,
            ..with_operator(semaphore([1, 2, 20]), OperatorAction::Resize(2))
        },
        (_, Guarantee::Durability) => {
            let scenario = holder_and_waiter(mutex(1, 1), |options| options.is_durable = true);
            Scenario {
                store: StoreKind::Sentinel,
                ..with_fault(scenario, FaultKind::ReplicationLag, 0, 5)
            }
        }
        (_, Guarantee::ExpiryIsFinal) => scenario_of([Job {
            end: JobEnd::Detach(Duration::from_secs(35)),
            ..mutex(1, 1)
        }]),
        _ => long_hold(),
    }
}
