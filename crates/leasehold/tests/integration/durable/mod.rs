//! Locks that count as held only once replicas, or the disk, have them.
#![cfg(feature = "redis")]

mod candidates;
mod recovery;
mod unattended;
mod url;

use crate::support::redis::{RedisServer, residue};
use leasehold::{Client, Durability, ErrorKind, LossReason, Mutex};
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::sentinel::wait_until_linked;
use leasehold_testkit::skip;
use std::time::{Duration, Instant};

const TTL: Duration = Duration::from_secs(4);

fn start_with_replica() -> (RedisServer, RedisServer) {
    let primary = RedisServer::start_with(&["--repl-diskless-sync-delay", "0"]);
    let port = primary.port().to_string();
    let replica = RedisServer::start_with(&["--replicaof", "127.0.0.1", &port]);
    wait_until_acknowledging(&primary);
    (primary, replica)
}

/// A replica reports its link as up a moment before the primary counts it as online.
fn wait_until_acknowledging(primary: &RedisServer) {
    let mut commands = redis::pipe();
    commands.set("probe", 1).del("probe");
    commands.cmd("WAIT").arg(1).arg(0);

    // The first probe may be part of the replica's initial snapshot. Its `WAIT` then returns up to a
    // second before the primary starts to stream later writes.
    for _ in 0..2 {
        commands.exec(&mut primary.connection()).unwrap();
    }
}

fn lock(client: &Client, name: &str, durability: Durability) -> Mutex {
    client.mutex(name).unwrap().ttl(TTL).durable(durability)
}

async fn await_empty(server: &RedisServer) {
    let deadline = Instant::now() + Duration::from_secs(20);
    while !residue(server).is_empty() {
        assert!(Instant::now() < deadline, "left: {:?}", residue(server));
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn grant_waits_for_replication() {
    let (primary, replica) = start_with_replica();
    let client = Client::connect(&primary.url()).await.unwrap();
    for n in 0..50 {
        let durable = lock(&client, &format!("r{n}"), Durability::Replicas(1));
        let guard = durable.ttl(TTL * 10).acquire().await.unwrap();
        let replicated: String = replica.query(&["GET", &format!("leasehold:r{n}")]);
        assert!(
            replicated.starts_with(&guard.claim().to_string()),
            "{replicated}"
        );
        guard.release().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_primary_does_not_confirm_grant_of_old_one() {
    let old = RedisServer::start();
    let (new, _replica) = start_with_replica();
    let proxy = Proxy::for_port(old.port());
    let client = Client::connect(&proxy.url()).await.unwrap();
    let shared = client.rw_lock("shared").unwrap();
    let mutex = client.mutex("a").unwrap();
    let semaphore = client.semaphore("b", 2).unwrap();

    // Only the connection for confirmations is opened after this.
    proxy.redirect_to(new.port());

    for lock in [mutex, semaphore, shared.read(), shared.write()] {
        let result = lock.durable(Durability::Replicas(1)).try_acquire().await;
        assert!(!matches!(result, Ok(Some(_))), "{result:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_primary_does_not_confirm_renewal_of_old_one() {
    let (old, new) = start_with_replica();
    new.query::<()>(&["CONFIG", "SET", "repl-diskless-sync-delay", "0"]);
    let replica = RedisServer::start_with(&["--replicaof", "127.0.0.1", &new.port().to_string()]);
    wait_until_linked(&replica);
    let proxy = Proxy::for_port(old.port());
    let writer = async |url: String| {
        let lock = Client::connect(&url)
            .await
            .unwrap()
            .rw_lock("a")
            .unwrap()
            .write();
        lock.ttl(TTL)
            .durable(Durability::Replicas(1))
            .acquire()
            .await
            .unwrap()
    };
    let guard = writer(proxy.url()).await;

    new.query::<()>(&["REPLICAOF", "NO", "ONE"]);
    proxy.redirect_to(new.port());
    // The connections that renew are subscribed, and stay with the old primary.
    old.query::<u32>(&["CLIENT", "KILL", "TYPE", "normal"]);

    let _contender = writer(new.url()).await;
    assert_eq!(guard.remaining(), Duration::ZERO);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frozen_replica_fails_only_durable_locks() {
    let (primary, replica) = start_with_replica();
    let client = Client::connect(&primary.url()).await.unwrap();
    let other = lock(&client, "other", Durability::Server)
        .acquire()
        .await
        .unwrap();
    replica.freeze();

    let error = lock(&client, "a", Durability::Replicas(1))
        .try_acquire()
        .await
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert!(
        error.to_string().contains("0 of 1 replicas had the lock"),
        "{error}"
    );
    assert!(error.has_cause(leasehold::internal::ErrorCause::TooFewReplicas));

    let start = Instant::now();
    let durable = lock(&client, "a", Durability::Replicas(1));
    assert_eq!(
        durable.acquire_timeout(TTL).await.unwrap_err().kind(),
        ErrorKind::Unavailable
    );
    assert!(start.elapsed() < TTL * 3);
    // More than a lease of the other lock has passed.
    assert!(!other.remaining().is_zero());

    other.release().await.unwrap();
    await_empty(&primary).await;
    replica.thaw();
    lock(&client, "a", Durability::Replicas(1))
        .acquire()
        .await
        .unwrap()
        .release()
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unconfirmed_grant_does_not_block_other_clients() {
    let (primary, replica) = start_with_replica();
    let one = Client::connect(&primary.url()).await.unwrap();
    let other = Client::connect(&primary.url()).await.unwrap();
    replica.freeze();
    // With this TTL, an unconfirmed grant that is not released would outlast the test.
    let long_lock = |client: &Client| client.mutex("a").unwrap().ttl(Duration::from_mins(10));
    let durable = long_lock(&one).durable(Durability::Replicas(1));
    let waiter = tokio::spawn(async move { durable.acquire().await.unwrap() });

    for _ in 0..10 {
        let guard = long_lock(&other)
            .acquire_timeout(Duration::from_secs(20))
            .await
            .unwrap();
        guard
            .expect("the unconfirmed grant is released")
            .release()
            .await
            .unwrap();
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert!(!waiter.is_finished());

    replica.thaw();
    waiter.await.unwrap().release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn durable_waiter_survives_demotion_of_primary() {
    let (primary, replica) = start_with_replica();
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
async fn unconfirmed_grant_shows_client_info() {
    let (primary, replica) = start_with_replica();
    let inspector = Client::connect(&primary.url()).await.unwrap();
    replica.freeze();
    let deadline = Instant::now() + Duration::from_mins(1);

    loop {
        // Only a client's first claim takes the lock before the replica responds.
        let client = Client::connect(&primary.url()).await.unwrap();
        let lock = lock(&client, "a", Durability::Replicas(1));
        let claiming = tokio::spawn(async move { lock.try_acquire().await.is_err() });
        while !claiming.is_finished() {
            let holders = inspector.inspect("a").await.unwrap().holders;
            if holders.iter().any(|holder| holder.client_info().is_some()) {
                return;
            }
        }
        assert!(
            claiming.await.unwrap() && Instant::now() < deadline,
            "no client info"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hand_off_waits_for_replica() {
    let (primary, replica) = start_with_replica();
    let one = Client::connect(&primary.url()).await.unwrap();
    let other = Client::connect(&primary.url()).await.unwrap();
    let held = lock(&one, "a", Durability::Server).acquire().await.unwrap();
    let durable = lock(&other, "a", Durability::Replicas(1));
    let waiter = tokio::spawn(async move { durable.acquire().await.unwrap() });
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
async fn reader_and_waiting_mutex_are_durable() {
    let (primary, replica) = start_with_replica();
    let one = Client::connect(&primary.url()).await.unwrap();
    let other = Client::connect(&primary.url()).await.unwrap();
    let read = one
        .rw_lock("a")
        .unwrap()
        .read()
        .ttl(TTL)
        .durable(Durability::Replicas(1));
    let reader = read.acquire().await.unwrap();
    let replicated: String = replica.query(&["GET", "leasehold:a"]);
    assert!(
        replicated.contains(&reader.claim().to_string()),
        "{replicated}"
    );
    let durable = lock(&other, "a", Durability::Replicas(1));
    let waiter = tokio::spawn(async move { durable.acquire().await.unwrap() });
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
async fn unreplicated_renewal_does_not_extend_lease() {
    let (primary, replica) = start_with_replica();
    let client = Client::connect(&primary.url()).await.unwrap();
    let guard = lock(&client, "a", Durability::Replicas(1))
        .acquire()
        .await
        .unwrap();
    replica.freeze();
    assert_eq!(guard.lost().await, LossReason::Expired);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unattainable_durability_is_rejected_with_remedy() {
    let (primary, _replica) = start_with_replica();
    let client = Client::connect(&primary.url()).await.unwrap();
    let acquire_error = async |durability| {
        let error = lock(&client, "a", durability)
            .try_acquire()
            .await
            .unwrap_err();
        (error.kind(), error.to_string())
    };

    let (kind, text) = acquire_error(Durability::Replicas(2)).await;
    assert_eq!(kind, ErrorKind::Unavailable);

    let expected = format!(
        "must be on 2 replicas, and 127.0.0.1:{} has 1",
        primary.port()
    );
    assert!(text.contains(&expected), "{text}");

    let (kind, text) = acquire_error(Durability::Fsync).await;
    if supports_waitaof(&primary) {
        assert!(
            kind == ErrorKind::Config && text.contains("set appendonly yes"),
            "{text}"
        );
    } else {
        assert!(
            kind == ErrorKind::Unsupported && text.contains("Redis 7.2"),
            "{text}"
        );
    }
    await_empty(&primary).await;
    let client = Client::connect("memory:").await.unwrap();
    let error = lock(&client, "a", Durability::Replicas(1))
        .acquire()
        .await
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unsupported);
}

fn supports_waitaof(server: &RedisServer) -> bool {
    !server
        .query::<Vec<redis::Value>>(&["COMMAND", "INFO", "WAITAOF"])
        .contains(&redis::Value::Nil)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fsync_lock_needs_ttl_that_fits_appendfsync() {
    let server = RedisServer::start_with(&["--appendonly", "yes", "--appendfsync", "everysec"]);
    if !supports_waitaof(&server) {
        return skip::server_lacks("WAITAOF");
    }
    let client = Client::connect(&server.url()).await.unwrap();
    let lock = |seconds| {
        let lock = client.mutex("a").unwrap().ttl(Duration::from_secs(seconds));
        lock.durable(Durability::Fsync)
    };

    let config_error = async || {
        let error = lock(5).acquire().await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Config, "{error}");
        error.to_string()
    };
    assert!(config_error().await.contains("a TTL of at least 9s"));

    // The confirmation of each lock has to wait for the earlier ones.
    let holds = (0..8).map(|number| {
        let lock = client
            .mutex(format!("held:{number}"))
            .unwrap()
            .ttl(Duration::from_secs(9));
        async move {
            tokio::time::sleep(Duration::from_millis(150) * number).await;
            let guard = lock.durable(Durability::Fsync).acquire().await.unwrap();
            let expires_at = || Instant::now() + guard.remaining();
            let renewed_twice = expires_at() + Duration::from_secs(4);
            while expires_at() < renewed_twice {
                assert!(
                    !guard.remaining().is_zero(),
                    "a lock was lost on a healthy server"
                );
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            guard.release().await.unwrap();
        }
    });
    futures_util::future::join_all(holds).await;
    server.query::<()>(&["CONFIG", "SET", "appendfsync", "no"]);
    assert!(
        config_error()
            .await
            .contains("set appendfsync to always or everysec")
    );

    server.query::<()>(&["CONFIG", "SET", "appendfsync", "always"]);
    lock(5).acquire().await.unwrap().release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fsync_lock_survives_server_crash() {
    let mut server = RedisServer::start_with(&["--appendonly", "yes", "--appendfsync", "everysec"]);
    if !supports_waitaof(&server) {
        return skip::server_lacks("WAITAOF");
    }
    let client = Client::connect(&server.url()).await.unwrap();
    let long_lock = client.mutex("a").unwrap().ttl(Duration::from_mins(10));
    let guard = long_lock
        .durable(Durability::Fsync)
        .acquire()
        .await
        .unwrap();
    server.kill();
    server.restart();
    server.wait_until_loaded();

    let persisted: String = server.query(&["GET", "leasehold:a"]);

    assert!(persisted.starts_with(&guard.claim().to_string()));
}
