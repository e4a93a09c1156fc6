//! A store with a fallback: outages, recoveries and incompatible configurations.
#![cfg(all(
    feature = "redis",
    feature = "postgres",
    feature = "mysql",
    feature = "etcd",
    feature = "zookeeper"
))]

use crate::support::cluster::RedisCluster;
use crate::support::redis::RedisServer;
use leasehold::engine::{Context, EventSender};
use leasehold::engines::memory::MemoryStore;
use leasehold::runtime::Runtime;
use leasehold::{
    Client, ClientInfo, Error, ErrorKind, EventKind, Fallback, Guard, GuardState, LockEvent,
    Observer, Token,
};
use leasehold_core::access::{AccessOperation, AccessRequest, WhichStore};
use leasehold_testkit::etcd::EtcdServer;
use leasehold_testkit::mysql::MysqlServer;
use leasehold_testkit::postgres::PostgresServer;
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::sentinel::Deployment;
use leasehold_testkit::zookeeper::ZookeeperServer;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// The duration of an access lease. Short, so that the tests need not wait a minute.
const ACCESS_TTL: Duration = Duration::from_secs(6);
const TTL: Duration = Duration::from_secs(4);

/// So long that a test fails if it has to wait for an access lease to expire.
const LONG_ACCESS_TTL: Duration = Duration::from_mins(2);

/// `first_store` names the first store, since these tests reach it at several addresses.
fn fallback_url(access_ttl: Duration, database: &str, first_store: &str) -> String {
    format!(
        "{database}?access_lease_ms={}&first_store={first_store}",
        access_ttl.as_millis()
    )
}

async fn connect(first: &str, database: &str) -> Client {
    let fallback = fallback_url(ACCESS_TTL, database, "redis");
    Client::builder()
        .fallback(fallback)
        .connect(first)
        .await
        .unwrap()
}

async fn connect_long_ttl(first: &str, database: &str) -> Client {
    let fallback = fallback_url(LONG_ACCESS_TTL, database, "redis");
    Client::builder()
        .fallback(fallback)
        .connect(first)
        .await
        .unwrap()
}

async fn acquire(client: &Client, name: &str) -> Guard {
    let lock = client.mutex(name).unwrap().ttl(TTL);
    lock.acquire_timeout(Duration::from_secs(30))
        .await
        .unwrap()
        .expect("it is free in time")
}

async fn next_token(client: &Client) -> Token {
    let guard = acquire(client, "a").await;
    let token = guard.token();
    guard.release().await.unwrap();
    token
}

/// The first store issues the tokens with odd epochs.
fn is_from_first(token: Token) -> bool {
    token.epoch() % 2 == 1
}

async fn wait_until(failure: &str, mut condition: impl AsyncFnMut() -> bool) {
    let start = Instant::now();
    while !condition().await {
        assert!(start.elapsed() < Duration::from_secs(30), "{failure}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

struct MemoryPair {
    first: MemoryStore,
    second: MemoryStore,
    urls: [String; 2],
}

impl MemoryPair {
    fn new() -> MemoryPair {
        let urls =
            ["first", "second"].map(|name| format!("memory:{name} {:x}", Runtime::unique_id()));
        let [first, second] = urls
            .each_ref()
            .map(|url| MemoryStore::named(&url["memory:".len()..]));
        MemoryPair {
            first,
            second,
            urls,
        }
    }

    async fn connect(&self) -> Client {
        connect(&self.urls[0], &self.urls[1]).await
    }
}

fn outage() -> Option<Error> {
    Some(Error::unavailable("down for this test"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
async fn locks_move_to_postgres_and_back_when_redis_recovers() {
    check_fallback_and_return(&PostgresServer::start().url()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
async fn locks_move_to_mysql_and_back_when_redis_recovers() {
    let server = MysqlServer::start();
    server.query("CREATE DATABASE app");
    check_fallback_and_return(&server.url("app")).await;
}

async fn check_fallback_and_return(database: &str) {
    let mut redis = RedisServer::start();
    let client = connect(&redis.plain_url(), database).await;
    let first = acquire(&client, "a").await;
    assert!(is_from_first(first.token()));

    redis.kill();
    let second = acquire(&client, "b").await;
    assert!(!is_from_first(second.token()) && second.token() > first.token());
    assert_eq!(
        first.state(),
        GuardState::Lost,
        "holds must be lost before the store switches"
    );
    let listed = client.list().await.unwrap();
    assert_eq!(listed[0].holders[0].token, Some(second.token()));
    second.release().await.unwrap();
    // A client that starts now does not need the first store.
    assert!(!is_from_first(
        next_token(&connect(&redis.plain_url(), database).await).await
    ));

    redis.restart();
    let mut last = next_token(&client).await;
    wait_until("locks do not move back", async || {
        let next = next_token(&client).await;
        assert!(next > last);
        last = next;
        is_from_first(next)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn renewed_hold_is_lost_before_other_store_is_used() {
    let pair = MemoryPair::new();
    let holder = pair.connect().await;
    let contender = pair.connect().await;
    let ttl = ACCESS_TTL * 3 / 4;
    let guard = holder.mutex("a").unwrap().ttl(ttl).acquire().await.unwrap();
    tokio::time::sleep(ttl + ttl / 2).await;
    assert_eq!(guard.state(), GuardState::Held);

    pair.first.fail(outage());
    let next = acquire(&contender, "a").await;

    assert_eq!(guard.state(), GuardState::Lost);
    assert!(next.token() > guard.token());
}

#[tokio::test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
async fn redis_out_of_memory_counts_as_down() {
    let redis = RedisServer::start();
    let database = PostgresServer::start();
    let client = connect(&redis.plain_url(), &database.url()).await;
    next_token(&client).await;

    redis.query::<String>(&["CONFIG", "SET", "maxmemory", "1"]);
    assert!(!is_from_first(next_token(&client).await));

    tokio::time::sleep(ACCESS_TTL * 2).await;
    assert!(
        !is_from_first(next_token(&client).await),
        "locks moved back to a full server"
    );

    redis.query::<String>(&["CONFIG", "SET", "maxmemory", "0"]);
    wait_until("locks do not move back", async || {
        is_from_first(next_token(&client).await)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
async fn shutdown_during_redis_outage_does_not_delay_fallback() {
    let mut redis = RedisServer::start();
    let database = PostgresServer::start();
    let holder = connect_long_ttl(&redis.plain_url(), &database.url()).await;
    let waiter = connect_long_ttl(&redis.plain_url(), &database.url()).await;
    // The release is retried for one TTL, which is longer than the shutdown takes.
    let ttl = Duration::from_secs(10);
    let guard = holder.mutex("a").unwrap().ttl(ttl).acquire().await.unwrap();
    let lock = waiter.mutex("a").unwrap().ttl(ttl);
    let next = tokio::spawn(async move { lock.acquire_timeout(Duration::from_mins(1)).await });
    wait_until("no waiter appears", async || {
        holder
            .list()
            .await
            .unwrap()
            .iter()
            .any(|lock| !lock.waiters.is_empty())
    })
    .await;

    redis.kill();
    guard.release().await.unwrap_err();
    holder.shutdown().await;

    let next = next
        .await
        .unwrap()
        .unwrap()
        .expect("the others need not wait for an access lease");
    assert!(!is_from_first(next.token()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
async fn idle_client_detects_redis_outage() {
    let mut redis = RedisServer::start();
    let database = PostgresServer::start();
    let idle = connect_long_ttl(&redis.plain_url(), &database.url()).await;
    assert!(is_from_first(next_token(&idle).await));

    redis.kill();

    let other = connect_long_ttl(&redis.plain_url(), &database.url()).await;
    assert!(!is_from_first(next_token(&other).await));
}

#[tokio::test]
async fn access_lease_release_is_retried_after_database_outage() {
    let pair = MemoryPair::new();
    let idle = connect_long_ttl(&pair.urls[0], &pair.urls[1]).await;
    next_token(&idle).await;
    pair.first.fail(outage());
    pair.second.fail(outage());
    // By then the client has detected the outage, and its request to the database has failed.
    tokio::time::sleep(LONG_ACCESS_TTL / 15).await;

    pair.second.fail(None);

    let other = connect_long_ttl(&pair.urls[0], &pair.urls[1]).await;
    assert!(!is_from_first(next_token(&other).await));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
async fn short_lived_clients_do_not_flap_between_stores() {
    let redis = RedisServer::start();
    let database = PostgresServer::start();
    let proxy = Proxy::for_port(redis.port());
    proxy.reject_connections(true);
    let epoch = async |first: &str, first_store: &str| {
        let fallback = fallback_url(LONG_ACCESS_TTL, &database.url(), first_store);
        let client = Client::builder()
            .fallback(fallback)
            .connect(first)
            .await
            .unwrap();
        let epoch = next_token(&client).await.epoch();
        client.shutdown().await;
        epoch
    };
    assert_eq!(epoch(&redis.plain_url(), "redis").await, 1);
    for _ in 0..3 {
        assert_eq!(epoch(&proxy.plain_url(), "redis").await, 2);
        assert_eq!(epoch(&redis.plain_url(), "redis").await, 2);
    }

    // All clients have shut down, so a different first store is accepted.
    assert_eq!(epoch(&redis.plain_url(), "another").await, 3);
}

#[tokio::test]
async fn locks_need_no_wait_after_last_possible_switch() {
    let pair = MemoryPair::new();
    exhaust_switches(&pair.second).await;

    // The name of the first store does not matter any more.
    for first_store in ["redis", "another"] {
        // Tried more than once, since a busy machine may need too long.
        wait_until("a new client gets no lock at once", async || {
            let fallback = fallback_url(LONG_ACCESS_TTL, &pair.urls[1], first_store);
            let client = Client::builder()
                .fallback(fallback)
                .connect(&pair.urls[0])
                .await
                .unwrap();
            let guard = client.mutex("a").unwrap().ttl(TTL).try_acquire().await;
            guard.is_ok_and(|guard| guard.is_some_and(|guard| !is_from_first(guard.token())))
        })
        .await;
    }
}

/// Switches between the stores until no epochs are left.
async fn exhaust_switches(database: &MemoryStore) {
    let runtime = Runtime::with_thread("changes").unwrap();
    let info = ClientInfo::this_process(None);
    let events = EventSender::new(|_| {});
    let engine = database.engine(Context::new(runtime.clone(), 1, info, events));
    let send = async |number: u64, operation: AccessOperation| {
        let first = "redis".into();
        let history = "".into();
        let request = AccessRequest {
            client: 1,
            number,
            first,
            operation,
            span: TTL,
            history,
        };
        engine
            .access(request, leasehold::Instant::FAR)
            .await
            .unwrap()
    };
    let mut number = 0;
    let mut store = WhichStore::Second;
    while send(
        number + 1,
        AccessOperation::Join {
            store,
            either: false,
        },
    )
    .await
    .granted
    {
        number += 1;
        store = if number % 2 == 0 {
            WhichStore::Second
        } else {
            WhichStore::First
        };
    }
    assert_eq!(number, 1021);
    runtime.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
async fn partitioned_client_fails_without_affecting_others() {
    let redis = RedisServer::start();
    let database = PostgresServer::start();
    let proxy = Proxy::for_port(redis.port());
    let connected = connect(&redis.plain_url(), &database.url()).await;
    let cut_off = connect(&proxy.plain_url(), &database.url()).await;
    let before = next_token(&connected).await;
    next_token(&cut_off).await;
    proxy.reject_connections(true);
    proxy.reset_connections();

    wait_until("the client reports no partition", async || {
        let result = cut_off.mutex("b").unwrap().ttl(TTL).try_acquire().await;
        assert!(is_from_first(next_token(&connected).await));
        result.is_err_and(|error| {
            let expected = "memory: redis cannot be reached from here, and 1 other clients use it";
            error
                .to_string()
                .contains(expected.trim_start_matches("memory: "))
        })
    })
    .await;
    proxy.reject_connections(false);
    let after = next_token(&cut_off).await;
    assert_eq!(before.epoch(), after.epoch(), "the store never changed");
}

#[tokio::test]
async fn database_outage_loses_holds_before_access_lease_expires() {
    let pair = MemoryPair::new();
    let client = pair.connect().await;
    let guard = acquire(&client, "a").await;
    pair.second.fail(outage());

    tokio::time::sleep(ACCESS_TTL / 3).await;
    assert_eq!(
        guard.state(),
        GuardState::Held,
        "the access lease is still valid"
    );

    tokio::time::sleep(ACCESS_TTL * 2 / 3).await;
    assert_eq!(guard.state(), GuardState::Lost);

    let error = client.mutex("b").unwrap().try_acquire().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert!(
        error.to_string().contains("the active store is unknown"),
        "{error}"
    );

    pair.second.fail(None);
    assert!(next_token(&client).await > guard.token());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
async fn database_failover_waits_for_old_access_leases() {
    let redis = RedisServer::start();
    let mut database = PostgresServer::start();
    let client = connect(&redis.plain_url(), &database.url()).await;
    let other = connect(&redis.plain_url(), &database.url()).await;
    let guard = acquire(&client, "a").await;

    database.fail_over();
    let start = Instant::now();
    let error = loop {
        let error = other
            .mutex("b")
            .unwrap()
            .ttl(TTL)
            .try_acquire()
            .await
            .unwrap_err();
        if !error.to_string().contains("does not respond") {
            break error;
        }
    };
    assert!(
        error.to_string().contains("postgres has failed over"),
        "{error}"
    );
    acquire(&other, "b").await.release().await.unwrap();
    assert!(start.elapsed() >= ACCESS_TTL);
    assert_eq!(
        guard.state(),
        GuardState::Held,
        "an access lease that was not lost is renewed"
    );
}

#[tokio::test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
async fn incompatible_stores_are_rejected() {
    let rejection = async |first: &str, fallback: &str| {
        let error = Client::builder()
            .fallback(fallback)
            .connect(first)
            .await
            .unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Config, "{error}");
        error.to_string()
    };
    let pair = MemoryPair::new();
    let redis = RedisServer::start();
    let client = pair.connect().await;
    next_token(&client).await;

    let msg = rejection("memory:another", &pair.urls[1]).await;
    assert_eq!(
        msg,
        "1 other clients use redis with memory: all clients must name the same stores"
    );

    let msg = rejection(&redis.plain_url(), "memory:").await;
    assert_eq!(
        msg,
        "memory cannot stand in for redis: other hosts do not share it"
    );
    assert!(
        rejection("postgres://h/db", "postgres://h/db")
            .await
            .contains("only Redis supports a fallback")
    );
    assert!(
        rejection(&redis.plain_url(), "redis://127.0.0.1:1")
            .await
            .ends_with("not Redis")
    );

    let directory = tempfile::tempdir().unwrap();
    let msg = rejection(
        &redis.plain_url(),
        &format!("sqlite:{}/locks.db", directory.path().display()),
    )
    .await;
    assert_eq!(
        msg,
        "sqlite cannot stand in for redis: other hosts do not share it"
    );

    for (store, url) in [
        ("etcd", EtcdServer::start().url()),
        ("zookeeper", ZookeeperServer::start().url()),
    ] {
        let msg = rejection(&redis.plain_url(), &url).await;
        assert!(
            msg.starts_with(&format!(
                "{store}: this store cannot decide which of two stores is in use"
            )),
            "{msg}"
        );
    }
}

#[tokio::test]
async fn lock_with_fallback_cannot_be_detached() {
    let client = MemoryPair::new().connect().await;
    let error = acquire(&client, "a").await.detach().await.unwrap_err();
    assert!(
        error.to_string().contains("cannot outlive its process"),
        "{error}"
    );
}

/// Counts the locks that exclude no other process.
#[derive(Default)]
struct UnprotectedCount(AtomicUsize);

impl Observer for UnprotectedCount {
    fn on_event(&self, event: &LockEvent) {
        self.0.fetch_add(
            usize::from(matches!(event.kind(), EventKind::Unprotected)),
            Ordering::Relaxed,
        );
    }
}

#[tokio::test]
async fn unsafe_mode_locks_locally_and_warns_at_each_use() {
    let pair = MemoryPair::new();
    let count = Arc::new(UnprotectedCount::default());
    let builder = Client::builder()
        .fallback(Fallback::LocalUnsafe)
        .observer(count.clone());
    let client = builder.connect(&pair.urls[0]).await.unwrap();

    next_token(&client).await;
    assert_eq!(count.0.load(Ordering::Relaxed), 0);

    pair.first.fail(outage());
    for _ in 0..3 {
        next_token(&client).await;
    }
    wait_until("not every use is reported", async || {
        count.0.load(Ordering::Relaxed) == 3
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
async fn sentinel_and_cluster_locks_move_to_database() {
    let mut deployment = Deployment::start(0);
    let mut cluster = RedisCluster::start(0);
    for (url, servers) in [
        (deployment.plain_url(), &mut deployment.servers),
        (cluster.plain_url(), &mut cluster.nodes),
    ] {
        let database = PostgresServer::start();
        let client = connect(&url, &database.url()).await;
        assert!(is_from_first(next_token(&client).await));
        servers.iter_mut().for_each(RedisServer::kill);
        assert!(!is_from_first(next_token(&client).await));
    }
}
