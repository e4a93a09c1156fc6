//! Locks that count as held only once replicas, or the disk, have them.
#![cfg(feature = "redis")]

use crate::support::redis::{RedisServer, residue};
use leasehold::{Client, Durability, ErrorKind, LostWhy, Mutex};
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::sentinel::wait_until_linked;
use std::time::{Duration, Instant};

const TTL: Duration = Duration::from_secs(2);

fn with_replica() -> (RedisServer, RedisServer) {
    let primary = RedisServer::start_with(&["--repl-diskless-sync-delay", "0"]);
    let port = primary.port().to_string();
    let replica = RedisServer::start_with(&["--replicaof", "127.0.0.1", &port]);
    wait_until_linked(&replica);
    (primary, replica)
}

fn lock(client: &Client, name: &str, durability: Durability) -> Mutex {
    client.mutex(name).unwrap().ttl(TTL).durable(durability)
}

async fn nothing_left(server: &RedisServer) {
    let until = Instant::now() + Duration::from_secs(20);
    while !residue(server).is_empty() {
        assert!(Instant::now() < until, "left: {:?}", residue(server));
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_is_reported_once_a_replica_has_it() {
    let (primary, replica) = with_replica();
    let client = Client::connect(&primary.url()).await.unwrap();
    for at in 0..50 {
        let guard =
            lock(&client, &format!("r{at}"), Durability::Replicas(1)).acquire().await.unwrap();
        let copy: String = replica.query(&["GET", &format!("leasehold:r{at}")]);
        assert!(copy.starts_with(&guard.claim().to_string()), "{copy}");
        guard.release().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_primary_confirms_no_grant_of_the_old_one() {
    let (old, (new, _replica)) = (RedisServer::start(), with_replica());
    let proxy = Proxy::for_port(old.port());
    let client = Client::connect(&proxy.url()).await.unwrap();
    let shared = client.rw_lock("shared").unwrap();
    let (mutex, semaphore) = (client.mutex("a").unwrap(), client.semaphore("b", 2).unwrap());

    // Only the connection for confirmations is opened after this.
    proxy.redirect_to(new.port());

    for lock in [mutex, semaphore, shared.read(), shared.write()] {
        let result = lock.durable(Durability::Replicas(1)).try_acquire().await;
        assert!(!matches!(result, Ok(Some(_))), "{result:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_primary_confirms_no_renewal_of_the_old_one() {
    let (old, new) = with_replica();
    new.query::<()>(&["CONFIG", "SET", "repl-diskless-sync-delay", "0"]);
    let replica = RedisServer::start_with(&["--replicaof", "127.0.0.1", &new.port().to_string()]);
    wait_until_linked(&replica);
    let proxy = Proxy::for_port(old.port());
    let writer = async |url: String| {
        let lock = Client::connect(&url).await.unwrap().rw_lock("a").unwrap().write();
        lock.ttl(TTL * 2).durable(Durability::Replicas(1)).acquire().await.unwrap()
    };
    let guard = writer(proxy.url()).await;

    new.query::<()>(&["REPLICAOF", "NO", "ONE"]);
    proxy.redirect_to(new.port());
    // The connections that renew are subscribed, and stay with the old primary.
    old.query::<u32>(&["CLIENT", "KILL", "TYPE", "normal"]);

    let _rival = writer(new.url()).await;
    assert_eq!(guard.remaining(), Duration::ZERO);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_its_replica_a_lock_is_refused_in_time_and_other_locks_go_on() {
    let (primary, replica) = with_replica();
    let client = Client::connect(&primary.url()).await.unwrap();
    let other = lock(&client, "other", Durability::Server).acquire().await.unwrap();
    replica.freeze();
    let error = lock(&client, "a", Durability::Replicas(1)).try_acquire().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert!(error.to_string().contains("0 of 1 replicas had the lock"), "{error}");
    let asked = Instant::now();
    let waits = lock(&client, "a", Durability::Replicas(1));
    assert_eq!(waits.acquire_timeout(TTL).await.unwrap_err().kind(), ErrorKind::Unavailable);
    assert!(asked.elapsed() < TTL * 3);
    // More than a lease of the other lock has passed.
    assert!(!other.remaining().is_zero());
    other.release().await.unwrap();
    nothing_left(&primary).await;
    replica.thaw();
    lock(&client, "a", Durability::Replicas(1)).acquire().await.unwrap().release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn while_a_replica_is_silent_others_have_the_lock() {
    let (primary, replica) = with_replica();
    let one = Client::connect(&primary.url()).await.unwrap();
    let other = Client::connect(&primary.url()).await.unwrap();
    replica.freeze();
    // With this TTL, an unconfirmed grant that is not released would outlast the test.
    let long = |client: &Client| client.mutex("a").unwrap().ttl(Duration::from_secs(600));
    let durable = long(&one).durable(Durability::Replicas(1));
    let waiter = tokio::spawn(async move { durable.acquire().await.unwrap() });
    for _ in 0..10 {
        let guard = long(&other).acquire_timeout(Duration::from_secs(20)).await.unwrap();
        guard.expect("the unconfirmed grant is released").release().await.unwrap();
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert!(!waiter.is_finished());
    replica.thaw();
    waiter.await.unwrap().release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_primary_that_becomes_a_replica_ends_no_wait_for_a_durable_lock() {
    let (primary, replica) = with_replica();
    let client = Client::connect(&primary.url()).await.unwrap();
    replica.freeze();
    let durable = lock(&client, "a", Durability::Replicas(1));
    let waiter = tokio::spawn(async move { durable.acquire().await });
    for _ in 0..10 {
        // On demotion, Redis fails a pending `WAIT` with a special error.
        tokio::time::sleep(Duration::from_millis(200)).await;
        primary.query::<()>(&["REPLICAOF", "127.0.0.1", "1"]);
        primary.query::<()>(&["REPLICAOF", "NO", "ONE"]);
    }
    replica.thaw();
    waiter.await.unwrap().unwrap().release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_that_is_not_durable_yet_says_who_has_it() {
    let (primary, replica) = with_replica();
    let looks = Client::connect(&primary.url()).await.unwrap();
    replica.freeze();
    let until = Instant::now() + Duration::from_secs(60);
    loop {
        // Only a client's first claim takes the lock before the replica responds.
        let client = Client::connect(&primary.url()).await.unwrap();
        let lock = lock(&client, "a", Durability::Replicas(1));
        let claiming = tokio::spawn(async move { lock.try_acquire().await.is_err() });
        while !claiming.is_finished() {
            let holders = looks.inspect("a").await.unwrap().holders;
            if holders.iter().any(|holder| holder.about.is_some()) {
                return;
            }
        }
        assert!(claiming.await.unwrap() && Instant::now() < until, "no client info");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiter_too_gets_the_lock_only_once_a_replica_has_it() {
    let (primary, replica) = with_replica();
    let one = Client::connect(&primary.url()).await.unwrap();
    let other = Client::connect(&primary.url()).await.unwrap();
    let held = lock(&one, "a", Durability::Server).acquire().await.unwrap();
    let waits = lock(&other, "a", Durability::Replicas(1));
    let waiter = tokio::spawn(async move { waits.acquire().await.unwrap() });
    while one.inspect("a").await.unwrap().waiters.is_empty() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    replica.freeze();
    held.release().await.unwrap();
    tokio::time::sleep(TTL).await;
    assert!(!waiter.is_finished());
    replica.thaw();
    waiter.await.unwrap().release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reader_and_a_mutex_that_waits_for_it_are_durable_too() {
    let (primary, replica) = with_replica();
    let one = Client::connect(&primary.url()).await.unwrap();
    let other = Client::connect(&primary.url()).await.unwrap();
    let read = one.rw_lock("a").unwrap().read().ttl(TTL).durable(Durability::Replicas(1));
    let reader = read.acquire().await.unwrap();
    let copy: String = replica.query(&["GET", "leasehold:a"]);
    assert!(copy.contains(&reader.claim().to_string()), "{copy}");
    let waits = lock(&other, "a", Durability::Replicas(1));
    let waiter = tokio::spawn(async move { waits.acquire().await.unwrap() });
    while one.inspect("a").await.unwrap().waiters.is_empty() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }

    replica.freeze();
    reader.release().await.unwrap();
    tokio::time::sleep(TTL).await;
    assert!(!waiter.is_finished(), "no replica has its grant");
    replica.thaw();

    waiter.await.unwrap().release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_renewal_that_no_replica_has_does_not_count() {
    let (primary, replica) = with_replica();
    let client = Client::connect(&primary.url()).await.unwrap();
    let guard = lock(&client, "a", Durability::Replicas(1)).acquire().await.unwrap();
    replica.freeze();
    assert_eq!(guard.lost().await, LostWhy::Expired);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_cannot_be_confirmed_is_refused_with_the_remedy() {
    let (primary, _replica) = with_replica();
    let client = Client::connect(&primary.url()).await.unwrap();
    let refused = async |durability| {
        let error = lock(&client, "a", durability).try_acquire().await.unwrap_err();
        (error.kind(), error.to_string())
    };
    let (kind, text) = refused(Durability::Replicas(2)).await;
    assert_eq!(kind, ErrorKind::Unavailable);
    let told = format!("must be on 2 replicas, and 127.0.0.1:{} has 1", primary.port());
    assert!(text.contains(&told), "{text}");
    let (kind, text) = refused(Durability::Fsync).await;
    if can_wait_for_disk(&primary) {
        assert!(kind == ErrorKind::Config && text.contains("set appendonly yes"), "{text}");
    } else {
        assert!(kind == ErrorKind::Unsupported && text.contains("Redis 7.2"), "{text}");
    }
    nothing_left(&primary).await;
    let client = Client::connect("memory:").await.unwrap();
    let error = lock(&client, "a", Durability::Replicas(1)).acquire().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unsupported);
}

fn can_wait_for_disk(server: &RedisServer) -> bool {
    !server.query::<Vec<redis::Value>>(&["COMMAND", "INFO", "WAITAOF"]).contains(&redis::Value::Nil)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_on_the_disk_fits_how_often_the_server_writes() {
    let server = RedisServer::start_with(&["--appendonly", "yes", "--appendfsync", "everysec"]);
    if !can_wait_for_disk(&server) {
        return;
    }
    let client = Client::connect(&server.url()).await.unwrap();
    let lock = |seconds| {
        let lock = client.mutex("a").unwrap().ttl(Duration::from_secs(seconds));
        lock.durable(Durability::Fsync)
    };
    let refused = async || {
        let error = lock(5).acquire().await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Config, "{error}");
        error.to_string()
    };
    assert!(refused().await.contains("a TTL of at least 9s"));
    // The confirmation of each lock has to wait for the earlier ones.
    let held = (0..8).map(|number| {
        let lock = client.mutex(format!("held:{number}")).unwrap().ttl(Duration::from_secs(9));
        async move {
            tokio::time::sleep(Duration::from_millis(150) * number).await;
            let guard = lock.durable(Durability::Fsync).acquire().await.unwrap();
            let ends_at = || Instant::now() + guard.remaining();
            let renewed_twice = ends_at() + Duration::from_secs(4);
            while ends_at() < renewed_twice {
                assert!(!guard.remaining().is_zero(), "a lock was lost on a healthy server");
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            guard.release().await.unwrap();
        }
    });
    futures_util::future::join_all(held).await;
    server.query::<()>(&["CONFIG", "SET", "appendfsync", "no"]);
    assert!(refused().await.contains("set appendfsync to always or everysec"));
    server.query::<()>(&["CONFIG", "SET", "appendfsync", "always"]);
    lock(1).acquire().await.unwrap().release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_on_the_disk_survives_a_crash_of_the_server() {
    let mut server = RedisServer::start_with(&["--appendonly", "yes", "--appendfsync", "everysec"]);
    if !can_wait_for_disk(&server) {
        return;
    }
    let client = Client::connect(&server.url()).await.unwrap();
    let long = client.mutex("a").unwrap().ttl(Duration::from_secs(600));
    let guard = long.durable(Durability::Fsync).acquire().await.unwrap();
    server.kill();
    server.restart();
    server.wait_until_loaded();
    let kept: String = server.query(&["GET", "leasehold:a"]);
    assert!(kept.starts_with(&guard.claim().to_string()));
}
