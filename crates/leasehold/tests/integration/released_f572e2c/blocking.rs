//! The blocking API for clients, mutexes, guards and detached holds.

use crate::released_f572e2c::{LONG_TTL, TIMEOUT};
use leasehold::blocking::{Claimed, Client, Guard, Mutex};
use leasehold::{
    ClientBuilder, Durability, GuardState, HoldPolicy, Instant, LostWhy, Owner, Released, Renewal,
};
use std::sync::mpsc::channel;
use std::time::Duration;

#[test]
fn client_inspects_lists_and_revokes_locks() {
    let client = Client::connect("memory:released blocking").unwrap();
    let builder = ClientBuilder::default().program("other".to_owned());
    let other = Client::connect_by(builder, "memory:released blocking").unwrap();
    let guard = client.mutex("a").unwrap().ttl(LONG_TTL).acquire().unwrap();

    assert_eq!(
        other.inspect("a").unwrap().holders[0].claim,
        Some(guard.claim())
    );
    assert_eq!(other.list().unwrap().len(), 1);
    assert_eq!(other.revoke("a", true).unwrap(), 1);
    client.shutdown();
    assert!(other.mutex("a").unwrap().try_acquire().unwrap().is_some());
}

#[test]
fn mutex_accepts_all_options() {
    let client = Client::connect("memory:").unwrap();
    let lock: Mutex = client
        .mutex("a")
        .unwrap()
        .policy(HoldPolicy::default())
        .ttl(LONG_TTL)
        .renew(Renewal::Off)
        .max_hold(LONG_TTL * 2)
        .min_hold(Duration::ZERO)
        .lock_delay(Duration::from_secs(1))
        .durable(Durability::Server)
        .full_ttl(true)
        .local_queue(false)
        .owner(Owner::current_thread());

    let guard = lock.acquire().unwrap();

    assert_eq!(lock.resource().as_str(), "a");
    assert_eq!(lock.try_acquire().unwrap().unwrap().token(), guard.token());
    let other = client.mutex("a").unwrap();
    assert!(
        other
            .acquire_timeout(Duration::from_millis(10))
            .unwrap()
            .is_none()
    );
    drop(guard);
    assert!(other.acquire_timeout(TIMEOUT).unwrap().is_some());
}

#[test]
fn guard_reports_its_state_and_loss() {
    let client = Client::connect("memory:").unwrap();
    let guard: Guard = client.mutex("a").unwrap().ttl(LONG_TTL).acquire().unwrap();

    assert_eq!(
        (guard.resource().as_str(), guard.state()),
        ("a", GuardState::Held)
    );
    assert!(guard.token().as_i64() > 0 && guard.remaining() > LONG_TTL / 2);
    assert!(guard.deadline() > Instant::from_nanos(0));
    guard.check(Duration::from_secs(1)).unwrap();
    assert!(
        guard.transaction_check().is_err(),
        "a store in memory has no SQL"
    );
    let clone = guard.clone();
    assert_eq!(clone.release().unwrap(), Released::StillHeld(1));

    let (sender, loss) = channel();
    guard.on_lost(move |reason| sender.send(reason).unwrap());
    client.revoke("a", false).unwrap();
    assert_eq!(
        (guard.lost(), loss.recv_timeout(TIMEOUT).unwrap()),
        (LostWhy::Revoked, LostWhy::Revoked)
    );
}

#[test]
fn detached_hold_can_be_renewed_and_released() {
    let client = Client::connect("memory:").unwrap();
    let detached = client
        .mutex("a")
        .unwrap()
        .acquire()
        .unwrap()
        .detach()
        .unwrap();

    let claimed: Claimed = client.claimed("a", detached.claim).unwrap();

    assert!(claimed.renew(LONG_TTL).unwrap().unwrap() > detached.deadline);
    assert_eq!(claimed.release().unwrap(), Released::Released);
}
