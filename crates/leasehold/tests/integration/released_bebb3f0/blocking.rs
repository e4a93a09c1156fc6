//! The blocking API for semaphores, read-write locks, lock sets and elections.

use crate::released_bebb3f0::{HOUR, LONG};
use leasehold::Released;
use leasehold::blocking::{
    Client, Election, Guard, GuardSet, LeaderChanges, Lock, LockSet, RwLock,
};

#[test]
fn a_semaphore() {
    let client = Client::connect("memory:").unwrap();
    let semaphore: Lock = client.semaphore("a", 3).unwrap().ttl(HOUR);

    let guard = semaphore.acquire_many(2).unwrap();

    assert!(semaphore.permits(2).try_acquire().unwrap().is_none());
    assert_eq!(client.resize("a", 4).unwrap(), Some(3));
    assert_eq!((guard.fence().token, guard.fence().claim), (guard.token(), guard.claim()));
}

#[test]
fn readers_and_a_writer() {
    let client = Client::connect("memory:").unwrap();
    let lock: RwLock = client.rw_lock("a").unwrap();

    let writer = lock.write().ttl(HOUR).acquire().unwrap();

    assert!(lock.read().try_acquire().unwrap().is_none());
    writer.downgrade().unwrap();
    assert!(lock.read().try_acquire().unwrap().is_some());
}

#[test]
fn a_set_of_locks() {
    let client = Client::connect("memory:").unwrap();
    let set: LockSet = client.lock_all(["b", "a"]).unwrap().with(|lock| lock.ttl(HOUR));

    let held: GuardSet = set.acquire().unwrap();

    let guards: Vec<Guard> = held.guards();
    assert_eq!((guards.len(), guards[0].resource().as_str()), (2, "a"));
    drop(guards);
    held.check(HOUR / 2).unwrap();
    assert!(set.try_acquire().unwrap().is_none());
    assert_eq!(held.release().unwrap(), vec![Released::Released; 2]);
    assert!(set.acquire_timeout(LONG).unwrap().is_some());
}

#[test]
fn an_election() {
    let client = Client::connect("memory:").unwrap();
    let election: Election = client.election("a").unwrap().with(|lock| lock.ttl(HOUR));
    let mut changes: LeaderChanges = election.changes();
    assert_eq!(changes.next().unwrap().unwrap(), None);

    let term = election.campaign().unwrap();

    assert_eq!(changes.next().unwrap().unwrap().unwrap().claim, Some(term.claim()));
    assert_eq!(election.leader().unwrap().unwrap().token, Some(term.token()));
}

#[test]
fn a_client_waits_for_a_change_and_reopens_a_lock() {
    let client = Client::connect("memory:").unwrap();
    let lock = client.mutex("a").unwrap().min_hold(HOUR);
    let free = client.inspect("a").unwrap();

    lock.acquire().unwrap().release().unwrap();

    assert_eq!(client.changed("a", &free).unwrap().holders.len(), 1);
    assert!(client.reopen("a").unwrap());
    assert!(lock.try_acquire().unwrap().is_some());
    assert_eq!(client.warnings(), Vec::<String>::new());
}
