//! Semaphores, read-write locks, lock sets and elections.

use crate::compatibility::{LONG_TTL, TIMEOUT, temp_sqlite_url};
use leasehold::{
    ClaimState, Client, Election, ErrorKind, Guard, GuardSet, LeaderChanges, Lock, LockSet, Mutex,
    Released, RwLock,
};
use std::future::pending;
use std::time::Duration;
use tokio::time::timeout;

/// Returns true if the lock is granted at once, and releases it.
async fn is_free(lock: &Lock) -> bool {
    let Some(guard) = lock.try_acquire().await.unwrap() else {
        return false;
    };
    guard.release().await.unwrap() == Released::Released
}

#[tokio::test]
async fn semaphore_limits_permits_and_can_be_resized() {
    let client = Client::connect("memory:").await.unwrap();
    let semaphore: Lock = client.semaphore("a", 3).unwrap().ttl(LONG_TTL);
    assert_eq!(client.resize("a", 5).await.unwrap(), None);

    let guard: Guard = semaphore.acquire_many(2).await.unwrap();

    assert!(is_free(&semaphore).await);
    assert!(!is_free(&semaphore.clone().permits(2)).await);
    let info = client.inspect("a").await.unwrap();
    assert_eq!((info.permits, info.holders[0].permits), (Some(3), Some(2)));
    guard.downgrade().await.unwrap();
    assert!(is_free(&semaphore.clone().permits(2)).await);
    assert_eq!(client.resize(String::from("a"), 5).await.unwrap(), Some(3));
    assert_eq!(
        client.resize("a", 1).await.unwrap_err().kind(),
        ErrorKind::Config
    );
    assert_eq!(
        client.semaphore("a", 0).unwrap_err().kind(),
        ErrorKind::Config
    );
}

#[tokio::test]
async fn writer_excludes_readers_until_it_downgrades() {
    let client = Client::connect("memory:").await.unwrap();
    let lock: RwLock = client.rw_lock("a").unwrap();

    let writer = lock.write().ttl(LONG_TTL).acquire().await.unwrap();

    assert!(!is_free(&lock.read()).await);
    writer.downgrade().await.unwrap();
    assert!(is_free(&lock.read()).await);
    assert!(!is_free(&lock.write()).await);
}

#[tokio::test]
async fn lock_set_acquires_all_locks_and_reports_loss() {
    let client = Client::connect("memory:").await.unwrap();
    let set: LockSet = client
        .lock_all(["b", "a", "b"])
        .unwrap()
        .with(|lock| lock.ttl(LONG_TTL));
    let subset = LockSet::from(client.mutex("b").unwrap());

    let held: GuardSet = set.acquire().await.unwrap();

    let guards: &[Guard] = held.guards();
    let names: Vec<&str> = guards
        .iter()
        .map(|guard| guard.resource().as_str())
        .collect();
    assert_eq!(names, ["a", "b"]);
    held.check(LONG_TTL / 2).unwrap();
    assert_eq!(held.run(async { 7 }).await.unwrap(), 7);
    assert!(subset.try_acquire().await.unwrap().is_none());
    assert!(
        set.acquire_timeout(Duration::from_millis(10))
            .await
            .unwrap()
            .is_none()
    );
    assert_eq!(held.release().await.unwrap(), vec![Released::Released; 2]);

    let held = set.acquire_timeout(TIMEOUT).await.unwrap().unwrap();
    assert_eq!(client.revoke("b", false).await.unwrap(), 1);
    let lost = timeout(TIMEOUT, held.run(pending::<()>()))
        .await
        .unwrap()
        .unwrap_err();
    assert_eq!(lost.kind(), ErrorKind::Lost);
    assert_eq!(
        client.lock_all(Vec::<String>::new()).unwrap_err().kind(),
        ErrorKind::Config
    );
}

#[tokio::test]
async fn mixed_lock_set_supports_labels_and_cooldowns() {
    let (_folder, url) = temp_sqlite_url();
    let client = Client::connect(&url).await.unwrap();
    let mutex = client.mutex("a").unwrap().label("import");
    let reader = client.rw_lock("b").unwrap().read();

    let guards = LockSet::new([mutex.clone(), reader])
        .unwrap()
        .acquire()
        .await
        .unwrap();

    let holder = client.inspect("a").await.unwrap().holders.remove(0);
    assert_eq!(holder.client_info.unwrap().label.as_deref(), Some("import"));
    guards.guards()[0].set_min_hold(LONG_TTL).unwrap();
    assert_eq!(guards.release().await.unwrap(), [Released::Released; 2]);
    assert!(mutex.try_acquire().await.unwrap().is_none());
    assert_eq!(
        client.inspect("a").await.unwrap().holders[0].state,
        ClaimState::Cooldown
    );
    assert_eq!(client.lock_warning("a"), None);
}

#[tokio::test]
async fn election_reports_leader_changes_and_resigns() {
    let client = Client::builder()
        .pid(7_u32)
        .connect("memory:")
        .await
        .unwrap();
    let election: Election = client
        .election("a")
        .unwrap()
        .with(|lock| lock.ttl(LONG_TTL));
    let mut changes: LeaderChanges = election.changes();
    assert_eq!(changes.next().await.unwrap(), None);

    let term: Guard = election.campaign().await.unwrap();

    let leader = timeout(TIMEOUT, changes.next())
        .await
        .unwrap()
        .unwrap()
        .unwrap();
    assert_eq!(
        (leader.claim, leader.client_info.unwrap().pid),
        (Some(term.claim()), 7)
    );
    assert_eq!(
        election.leader().await.unwrap().unwrap().token,
        Some(term.token())
    );
    let first_token = term.token();
    assert_eq!(term.release().await.unwrap(), Released::Released);
    assert_eq!(
        timeout(TIMEOUT, changes.next()).await.unwrap().unwrap(),
        None
    );

    assert!(
        election
            .run(|term| async move { term.token() })
            .await
            .unwrap()
            > first_token
    );
    let handle = election.clone();
    let resigned = election.run(|_term| async move {
        handle.resign();
        pending::<()>().await;
    });
    assert_eq!(
        timeout(TIMEOUT, resigned)
            .await
            .unwrap()
            .unwrap_err()
            .kind(),
        ErrorKind::Lost
    );
}

#[tokio::test]
async fn client_waits_for_change_and_reopens_lock() {
    let client = Client::builder()
        .pid(None::<u32>)
        .connect("memory:")
        .await
        .unwrap();
    let lock: Mutex = client
        .mutex("a")
        .unwrap()
        .ttl(LONG_TTL)
        .min_hold(LONG_TTL)
        .local_queue(false);
    let free = client.inspect("a").await.unwrap();

    let guard = lock.acquire().await.unwrap();

    let held = timeout(TIMEOUT, client.changed("a", &free))
        .await
        .unwrap()
        .unwrap();
    assert_eq!(
        held.holders[0].client_info.as_ref().unwrap().pid,
        std::process::id()
    );
    assert!(held.has_holders_of(&held) && !held.has_holders_of(&free));
    assert_eq!(
        guard.downgrade().await.unwrap_err().kind(),
        ErrorKind::Config
    );
    assert!(!client.reopen("a").await.unwrap());
    guard.release().await.unwrap();
    assert!(!is_free(&lock).await);
    assert!(client.reopen("a").await.unwrap());
    assert!(is_free(&client.mutex("a").unwrap()).await);
    assert_eq!(client.warnings(), Vec::<String>::new());
}

#[tokio::test]
async fn using_releases_a_set_after_its_work() {
    let client = Client::connect("memory:").await.unwrap();
    let locks = client.lock_all(["a", "b"]).unwrap();

    let work = async |guards: GuardSet| Ok::<_, leasehold::Error>(guards.end_token());
    let ended = locks.using(Some(TIMEOUT), work).await.unwrap();

    assert!(ended.is_cancelled());
    assert!(locks.try_acquire().await.unwrap().is_some());
}
