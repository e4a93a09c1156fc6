//! The blocking API for semaphores, read-write locks, lock sets and elections.

use crate::released_bebb3f0::{LONG_TTL, TIMEOUT};
use leasehold::Released;
use leasehold::blocking::{
    Client, Election, Guard, GuardSet, LeaderChanges, Lock, LockSet, RwLock,
};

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
