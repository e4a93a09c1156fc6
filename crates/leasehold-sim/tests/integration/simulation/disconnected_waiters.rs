//! Clients of a Redis mutex whose connections the server has seen close.

use crate::support::{MS, SECOND, mutex, run_checked};
use leasehold_sim::{Fault, FaultKind, Host, Scenario, StoreKind};
use std::time::Duration;

/// Host 0 holds the lock until 5 s, and each further host starts to wait a second after the last.
fn queue(store: StoreKind, waiters: u32) -> Scenario {
    let mut scenario = Scenario::new(store, MS * 2);
    scenario.add_host(Host::default(), [mutex(0, 5)]);
    for at in 1..=waiters {
        scenario.add_host(Host::default(), [mutex(at, 1)]);
    }
    scenario
}

/// Closes a host's connections just before the release, and adds a fault of one second.
fn disconnect(scenario: &mut Scenario, host: usize, cause: FaultKind) {
    for (kind, length) in [
        (cause, SECOND),
        (FaultKind::CloseConnections, Duration::ZERO),
    ] {
        scenario.faults.push(Fault {
            host: Some(host),
            ..Fault::new(kind, MS * 4500, length)
        });
    }
}

#[test]
fn killed_waiters_delay_no_grant() {
    for store in [StoreKind::Redis, StoreKind::Sentinel, StoreKind::Cluster] {
        let mut scenario = queue(store, 3);
        disconnect(&mut scenario, 1, FaultKind::Crash);
        disconnect(&mut scenario, 2, FaultKind::Crash);

        let attempts = run_checked(&scenario).attempts;

        let idle = attempts[3].granted().unwrap() - attempts[0].released.unwrap();
        assert!(idle < MS * 10, "{store:?}: {idle:?}");
    }
}

#[test]
fn skipped_waiter_keeps_its_position() {
    let mut scenario = queue(StoreKind::Redis, 3);
    disconnect(&mut scenario, 1, FaultKind::Pause);

    let mut attempts = run_checked(&scenario).attempts;

    attempts.sort_by_key(|attempt| attempt.granted().unwrap());
    let order: Vec<_> = attempts.iter().map(|attempt| attempt.job.host).collect();
    assert_eq!(order, [0, 2, 1, 3]);
}

#[test]
fn waiter_that_reconnects_gets_a_free_lock_at_once() {
    let mut scenario = queue(StoreKind::Redis, 1);
    disconnect(&mut scenario, 1, FaultKind::Pause);

    let granted = run_checked(&scenario).attempts[1].granted().unwrap();

    assert!(granted < MS * 5600, "{granted:?}");
}

#[test]
fn closed_connection_ends_no_hold() {
    let mut scenario = queue(StoreKind::Redis, 1);
    disconnect(&mut scenario, 0, FaultKind::Crash);

    let granted = run_checked(&scenario).attempts[1].granted().unwrap();

    assert!(granted >= SECOND * 30, "{granted:?}");
}
