//! The blocking API for clients, guards, detached holds and every kind of lock.

use crate::compatibility::{LONG_TTL, TIMEOUT, temp_sqlite_url};
use leasehold::blocking::{
    Client, DetachedHold, Election, Guard, GuardSet, LeaderChanges, Lock, LockSet, Mutex, RwLock,
};
use leasehold::{
    ClientBuilder, Durability, GuardState, HoldPolicy, Instant, LossReason, Owner, Released,
    Renewal, blocking,
};
use std::sync::mpsc::channel;
use std::time::Duration;

#[test]
fn client_inspects_lists_and_revokes_locks() {
    let client = Client::connect("memory:released blocking").unwrap();
    let builder = ClientBuilder::default().program("other".to_owned());
    let other = Client::from_builder(builder, "memory:released blocking").unwrap();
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
fn blocking_client_is_created_from_builder() {
    let client = blocking::Client::from_builder(leasehold::Client::builder(), "memory:").unwrap();

    let guard = client.mutex("a").unwrap().ttl(LONG_TTL).acquire().unwrap();

    assert!(guard.std_deadline() > std::time::Instant::now() + LONG_TTL / 2);
    assert!(client.detached_hold("a", guard.claim()).is_ok());
}

#[test]
fn client_waits_for_change_and_reopens_lock() {
    let client = Client::connect("memory:").unwrap();
    let lock = client.mutex("a").unwrap().min_hold(LONG_TTL);
    let free = client.inspect("a").unwrap();

    lock.acquire().unwrap().release().unwrap();

    assert_eq!(client.changed("a", &free).unwrap().holders.len(), 1);
    assert!(client.reopen("a").unwrap());
    assert!(lock.try_acquire().unwrap().is_some());
    assert_eq!(client.warnings(), Vec::<String>::new());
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
        (LossReason::Revoked, LossReason::Revoked)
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

    let hold: DetachedHold = client.detached_hold("a", detached.claim).unwrap();

    assert!(hold.renew(LONG_TTL).unwrap().unwrap() > detached.deadline);
    assert_eq!(hold.release().unwrap(), Released::Released);
}

#[test]
fn blocking_api_supports_labels_and_cooldowns() {
    let (_folder, url) = temp_sqlite_url();
    let client = blocking::Client::connect(&url).unwrap();
    let lock = client.mutex("a").unwrap().label("import");

    let guard = lock.acquire().unwrap();
    guard.set_min_hold(LONG_TTL).unwrap();
    guard.release().unwrap();

    assert!(lock.try_acquire().unwrap().is_none());
    assert_eq!(client.lock_warning("a"), None);
}

#[test]
fn semaphore_limits_permits_and_can_be_resized() {
    let client = Client::connect("memory:").unwrap();
    let semaphore: Lock = client.semaphore("a", 3).unwrap().ttl(LONG_TTL);

    let guard = semaphore.acquire_many(2).unwrap();

    assert!(semaphore.permits(2).try_acquire().unwrap().is_none());
    assert_eq!(client.resize("a", 4).unwrap(), Some(3));
    assert_eq!(
        (guard.fence().token, guard.fence().claim),
        (guard.token(), guard.claim())
    );
}

#[test]
fn writer_excludes_readers_until_it_downgrades() {
    let client = Client::connect("memory:").unwrap();
    let lock: RwLock = client.rw_lock("a").unwrap();

    let writer = lock.write().ttl(LONG_TTL).acquire().unwrap();

    assert!(lock.read().try_acquire().unwrap().is_none());
    writer.downgrade().unwrap();
    assert!(lock.read().try_acquire().unwrap().is_some());
}

#[test]
fn lock_set_acquires_and_releases_all_locks() {
    let client = Client::connect("memory:").unwrap();
    let set: LockSet = client
        .lock_all(["b", "a"])
        .unwrap()
        .with(|lock| lock.ttl(LONG_TTL));

    let held: GuardSet = set.acquire().unwrap();

    let guards: Vec<Guard> = held.guards();
    assert_eq!((guards.len(), guards[0].resource().as_str()), (2, "a"));
    drop(guards);
    held.check(LONG_TTL / 2).unwrap();
    assert!(set.try_acquire().unwrap().is_none());
    assert_eq!(held.release().unwrap(), vec![Released::Released; 2]);
    assert!(set.acquire_timeout(TIMEOUT).unwrap().is_some());
}

#[test]
fn election_reports_its_leader() {
    let client = Client::connect("memory:").unwrap();
    let election: Election = client
        .election("a")
        .unwrap()
        .with(|lock| lock.ttl(LONG_TTL));
    let mut changes: LeaderChanges = election.changes();
    assert_eq!(changes.next().unwrap().unwrap(), None);

    let term = election.campaign().unwrap();

    assert_eq!(
        changes.next().unwrap().unwrap().unwrap().claim,
        Some(term.claim())
    );
    assert_eq!(
        election.leader().unwrap().unwrap().token,
        Some(term.token())
    );
}

#[test]
fn using_holds_locks_and_sets_during_its_work() {
    let client = Client::connect("memory:").unwrap();
    let lock = client.mutex("a").unwrap();
    let set = client.lock_all(["a", "b"]).unwrap();

    let of_lock = lock.using(None, |guard: Guard| {
        let nested = set.using(Duration::ZERO, |guards| guards.check(Duration::ZERO));
        assert_eq!(nested.unwrap_err().kind(), leasehold::ErrorKind::Busy);
        Ok::<_, leasehold::Error>(guard.end_token())
    });
    let of_set = set.using(TIMEOUT, |guards: GuardSet| {
        Ok::<_, leasehold::Error>(guards.end_token())
    });

    assert!(of_lock.unwrap().is_cancelled());
    assert!(of_set.unwrap().is_cancelled());
}
