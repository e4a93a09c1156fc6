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
use leasehold::world::World;
use leasehold::{
    Client, ClientInfo, Error, ErrorKind, Fallback, Guard, GuardState, Observed, Observer, Token,
    What,
};
use leasehold_core::access::{AccessRequest, AccessWish, WhichStore};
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
const ACCESS_LEASE: Duration = Duration::from_secs(4);
const TTL: Duration = Duration::from_secs(1);

/// So long that a test fails if it has to wait for an access lease to expire.
const LONG_ACCESS_LEASE: Duration = Duration::from_secs(120);

/// `first_store` names the first store, since these tests reach it at several addresses.
fn with_access_lease(span: Duration, database: &str, first_store: &str) -> String {
    format!("{database}?access_lease_ms={}&first_store={first_store}", span.as_millis())
}

async fn connect(first: &str, database: &str) -> Client {
    let fallback = with_access_lease(ACCESS_LEASE, database, "redis");
    Client::builder().fallback(fallback).connect(first).await.unwrap()
}

async fn connect_for_long(first: &str, database: &str) -> Client {
    let fallback = with_access_lease(LONG_ACCESS_LEASE, database, "redis");
    Client::builder().fallback(fallback).connect(first).await.unwrap()
}

async fn acquire(client: &Client, name: &str) -> Guard {
    let lock = client.mutex(name).unwrap().ttl(TTL);
    lock.acquire_timeout(Duration::from_secs(30)).await.unwrap().expect("it is free in time")
}

async fn token(client: &Client) -> Token {
    let guard = acquire(client, "a").await;
    let token = guard.token();
    guard.release().await.unwrap();
    token
}

/// The first store issues the tokens with odd epochs.
fn is_from_first(token: Token) -> bool {
    token.epoch() % 2 == 1
}

async fn until(what: &str, mut is_so: impl AsyncFnMut() -> bool) {
    let begun = Instant::now();
    while !is_so().await {
        assert!(begun.elapsed() < Duration::from_secs(30), "{what}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

struct Pair {
    first: MemoryStore,
    second: MemoryStore,
    urls: [String; 2],
}

impl Pair {
    fn new() -> Pair {
        let urls = ["first", "second"].map(|which| format!("memory:{which} {:x}", World::unique()));
        let [first, second] =
            urls.each_ref().map(|url| MemoryStore::named(&url["memory:".len()..]));
        Pair { first, second, urls }
    }

    async fn connect(&self) -> Client {
        connect(&self.urls[0], &self.urls[1]).await
    }
}

fn down() -> Option<Error> {
    Some(Error::unavailable("down for this test"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
async fn locks_move_to_the_database_when_redis_dies_and_back_when_it_is_well() {
    move_to_the_database_and_back(&PostgresServer::start().url()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
async fn locks_move_to_mysql_too() {
    let server = MysqlServer::start();
    server.query("CREATE DATABASE app");
    move_to_the_database_and_back(&server.url("app")).await;
}

async fn move_to_the_database_and_back(database: &str) {
    let mut redis = RedisServer::start();
    let client = connect(&redis.url(), database).await;
    let first = acquire(&client, "a").await;
    assert!(is_from_first(first.token()));

    redis.kill();
    let second = acquire(&client, "b").await;
    assert!(!is_from_first(second.token()) && second.token() > first.token());
    assert_eq!(first.state(), GuardState::Lost, "holds must be lost before the store switches");
    let listed = client.list().await.unwrap();
    assert_eq!(listed[0].holders[0].token, Some(second.token()));
    second.release().await.unwrap();
    // A client that starts now does not need the first store.
    assert!(!is_from_first(token(&connect(&redis.url(), database).await).await));

    redis.restart();
    let mut last = token(&client).await;
    until("locks do not move back", async || {
        let next = token(&client).await;
        assert!(next > last);
        last = next;
        is_from_first(next)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hold_that_was_renewed_ends_before_the_other_store_is_used() {
    let pair = Pair::new();
    let (holder, rival) = (pair.connect().await, pair.connect().await);
    let ttl = ACCESS_LEASE * 3 / 4;
    let guard = holder.mutex("a").unwrap().ttl(ttl).acquire().await.unwrap();
    tokio::time::sleep(ttl + ttl / 2).await;
    assert_eq!(guard.state(), GuardState::Held);

    pair.first.fail(down());
    let next = acquire(&rival, "a").await;

    assert_eq!(guard.state(), GuardState::Lost);
    assert!(next.token() > guard.token());
}

#[tokio::test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
async fn a_redis_that_answers_but_is_full_counts_as_down() {
    let (redis, database) = (RedisServer::start(), PostgresServer::start());
    let client = connect(&redis.url(), &database.url()).await;
    token(&client).await;
    redis.query::<String>(&["CONFIG", "SET", "maxmemory", "1"]);
    assert!(!is_from_first(token(&client).await));
    tokio::time::sleep(ACCESS_LEASE * 3).await;
    assert!(!is_from_first(token(&client).await), "locks moved back to a full server");
    redis.query::<String>(&["CONFIG", "SET", "maxmemory", "0"]);
    until("locks do not move back", async || is_from_first(token(&client).await)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
async fn a_process_that_ends_after_redis_died_does_not_keep_the_others_from_the_database() {
    let (mut redis, database) = (RedisServer::start(), PostgresServer::start());
    let holder = connect_for_long(&redis.url(), &database.url()).await;
    let waiter = connect_for_long(&redis.url(), &database.url()).await;
    // The release is retried for one TTL, which is longer than the shutdown takes.
    let ttl = Duration::from_secs(10);
    let guard = holder.mutex("a").unwrap().ttl(ttl).acquire().await.unwrap();
    let lock = waiter.mutex("a").unwrap().ttl(ttl);
    let next = tokio::spawn(async move { lock.acquire_timeout(Duration::from_secs(60)).await });
    until("no waiter appears", async || {
        holder.list().await.unwrap().iter().any(|lock| !lock.waiters.is_empty())
    })
    .await;

    redis.kill();
    guard.release().await.unwrap_err();
    holder.shutdown().await;

    let next = next.await.unwrap().unwrap().expect("the others need not wait for an access lease");
    assert!(!is_from_first(next.token()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
async fn a_process_without_a_lock_notices_that_redis_died() {
    let (mut redis, database) = (RedisServer::start(), PostgresServer::start());
    let idle = connect_for_long(&redis.url(), &database.url()).await;
    assert!(is_from_first(token(&idle).await));

    redis.kill();

    let other = connect_for_long(&redis.url(), &database.url()).await;
    assert!(!is_from_first(token(&other).await));
}

#[tokio::test]
async fn an_access_lease_is_given_up_again_if_the_database_did_not_answer() {
    let pair = Pair::new();
    let idle = connect_for_long(&pair.urls[0], &pair.urls[1]).await;
    token(&idle).await;
    pair.first.fail(down());
    pair.second.fail(down());
    // By then the client has detected the outage, and its request to the database has failed.
    tokio::time::sleep(LONG_ACCESS_LEASE / 15).await;

    pair.second.fail(None);

    let other = connect_for_long(&pair.urls[0], &pair.urls[1]).await;
    assert!(!is_from_first(token(&other).await));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
async fn short_processes_in_turns_with_and_without_redis_stay_in_one_store() {
    let (redis, database) = (RedisServer::start(), PostgresServer::start());
    let proxy = Proxy::for_port(redis.port());
    proxy.reject_connections(true);
    let epoch = async |first: &str, first_store: &str| {
        let fallback = with_access_lease(LONG_ACCESS_LEASE, &database.url(), first_store);
        let client = Client::builder().fallback(fallback).connect(first).await.unwrap();
        let epoch = token(&client).await.epoch();
        client.shutdown().await;
        epoch
    };
    assert_eq!(epoch(&redis.url(), "redis").await, 1);
    for _ in 0..3 {
        assert_eq!(epoch(&proxy.url(), "redis").await, 2);
        assert_eq!(epoch(&redis.url(), "redis").await, 2);
    }

    // All clients have shut down, so a different first store is accepted.
    assert_eq!(epoch(&redis.url(), "another").await, 3);
}

#[tokio::test]
async fn after_the_last_change_of_store_locks_need_no_wait() {
    let pair = Pair::new();
    use_up_changes(&pair.second).await;

    // The name of the first store does not matter any more.
    for first_store in ["redis", "another"] {
        // Tried more than once, since a busy machine may need too long.
        until("a new client gets no lock at once", async || {
            let fallback = with_access_lease(LONG_ACCESS_LEASE, &pair.urls[1], first_store);
            let client = Client::builder().fallback(fallback).connect(&pair.urls[0]).await.unwrap();
            let guard = client.mutex("a").unwrap().ttl(TTL).try_acquire().await;
            guard.is_ok_and(|guard| guard.is_some_and(|guard| !is_from_first(guard.token())))
        })
        .await;
    }
}

/// Switches between the stores until no epochs are left.
async fn use_up_changes(database: &MemoryStore) {
    let world = World::with_thread("changes").unwrap();
    let (about, events) = (ClientInfo::this_process(None), EventSender::new(|_| {}));
    let engine = database.engine(Context { world: world.clone(), client: 1, about, events });
    let send = async |number: u64, wish: AccessWish| {
        let (first, history) = ("redis".into(), "".into());
        let request = AccessRequest { client: 1, number, first, wish, span: TTL, history };
        engine.access(request, leasehold::Instant::FAR).await.unwrap()
    };
    let (mut number, mut store) = (0, WhichStore::Second);
    while send(number + 1, AccessWish::Join { store, either: false }).await.granted {
        number += 1;
        store = if number % 2 == 0 { WhichStore::Second } else { WhichStore::First };
    }
    assert_eq!(number, 1021);
    world.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
async fn a_process_that_is_cut_off_is_told_so_and_the_others_notice_nothing() {
    let (redis, database) = (RedisServer::start(), PostgresServer::start());
    let proxy = Proxy::for_port(redis.port());
    let near = connect(&redis.url(), &database.url()).await;
    let far = connect(&proxy.url(), &database.url()).await;
    let (before, _) = (token(&near).await, token(&far).await);
    proxy.reject_connections(true);
    proxy.reset_connections();

    until("the client reports no partition", async || {
        let refused = far.mutex("b").unwrap().ttl(TTL).try_acquire().await;
        assert!(is_from_first(token(&near).await));
        refused.is_err_and(|error| {
            let why = "memory: redis cannot be reached from here, and 1 other clients use it";
            error.to_string().contains(why.trim_start_matches("memory: "))
        })
    })
    .await;
    proxy.reject_connections(false);
    let after = token(&far).await;
    assert_eq!(before.epoch(), after.epoch(), "the store never changed");
}

#[tokio::test]
async fn all_guards_report_a_loss_before_the_access_lease_ends_if_the_database_dies() {
    let pair = Pair::new();
    let client = pair.connect().await;
    let guard = acquire(&client, "a").await;
    pair.second.fail(down());
    tokio::time::sleep(ACCESS_LEASE / 2).await;
    assert_eq!(guard.state(), GuardState::Held, "the access lease is still valid");
    tokio::time::sleep(ACCESS_LEASE / 2).await;
    assert_eq!(guard.state(), GuardState::Lost);
    let error = client.mutex("b").unwrap().try_acquire().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert!(error.to_string().contains("the active store is unknown"), "{error}");
    pair.second.fail(None);
    assert!(token(&client).await > guard.token());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
async fn after_a_fail_over_of_the_database_no_store_is_used_before_all_old_access_leases_have_ended()
 {
    let (redis, mut database) = (RedisServer::start(), PostgresServer::start());
    let client = connect(&redis.url(), &database.url()).await;
    let other = connect(&redis.url(), &database.url()).await;
    let guard = acquire(&client, "a").await;

    database.fail_over();
    let begun = Instant::now();
    let refused = loop {
        let refused = other.mutex("b").unwrap().ttl(TTL).try_acquire().await.unwrap_err();
        if !refused.to_string().contains("does not respond") {
            break refused;
        }
    };
    assert!(refused.to_string().contains("postgres has failed over"), "{refused}");
    acquire(&other, "b").await.release().await.unwrap();
    assert!(begun.elapsed() >= ACCESS_LEASE);
    assert_eq!(guard.state(), GuardState::Held, "an access lease that was not lost is renewed");
}

#[tokio::test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
async fn stores_that_do_not_fit_are_refused() {
    let refused = async |first: &str, fallback: &str| {
        let error = Client::builder().fallback(fallback).connect(first).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Config, "{error}");
        error.to_string()
    };
    let (pair, redis) = (Pair::new(), RedisServer::start());
    let client = pair.connect().await;
    token(&client).await;
    let why = refused("memory:another", &pair.urls[1]).await;
    assert_eq!(why, "1 other clients use redis with memory: all clients must name the same stores");
    let why = refused(&redis.url(), "memory:").await;
    assert_eq!(why, "memory cannot stand in for redis: other hosts do not share it");
    assert!(
        refused("postgres://h/db", "postgres://h/db").await.contains("a fallback is for redis")
    );
    let directory = tempfile::tempdir().unwrap();
    let why =
        refused(&redis.url(), &format!("sqlite:{}/locks.db", directory.path().display())).await;
    assert_eq!(why, "sqlite cannot stand in for redis: other hosts do not share it");
    for (store, url) in
        [("etcd", EtcdServer::start().url()), ("zookeeper", ZookeeperServer::start().url())]
    {
        let why = refused(&redis.url(), &url).await;
        assert!(
            why.starts_with(&format!(
                "{store}: this store cannot decide which of two stores is in use"
            )),
            "{why}"
        );
    }
}

#[tokio::test]
async fn a_lock_with_a_fall_back_cannot_outlive_its_process() {
    let client = Pair::new().connect().await;
    let error = acquire(&client, "a").await.detach().await.unwrap_err();
    assert!(error.to_string().contains("cannot outlive its process"), "{error}");
}

/// Counts the locks that exclude no other process.
#[derive(Default)]
struct Unprotected(AtomicUsize);

impl Observer for Unprotected {
    fn saw(&self, event: &Observed) {
        self.0.fetch_add(usize::from(matches!(event.what, What::Unprotected)), Ordering::Relaxed);
    }
}

#[tokio::test]
async fn the_unsafe_mode_goes_on_alone_and_warns_at_each_use() {
    let (pair, seen) = (Pair::new(), Arc::new(Unprotected::default()));
    let builder = Client::builder().fallback(Fallback::LocalUnsafe).observer(seen.clone());
    let client = builder.connect(&pair.urls[0]).await.unwrap();
    token(&client).await;
    assert_eq!(seen.0.load(Ordering::Relaxed), 0);
    pair.first.fail(down());
    for _ in 0..3 {
        token(&client).await;
    }
    until("not every use is reported", async || seen.0.load(Ordering::Relaxed) == 3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
async fn locks_of_sentinel_and_cluster_move_to_the_database_too() {
    let (mut deployment, mut cluster) = (Deployment::start(0), RedisCluster::start(0));
    for (url, servers) in
        [(deployment.url(), &mut deployment.servers), (cluster.url(), &mut cluster.nodes)]
    {
        let database = PostgresServer::start();
        let client = connect(&url, &database.url()).await;
        assert!(is_from_first(token(&client).await));
        servers.iter_mut().for_each(RedisServer::kill);
        assert!(!is_from_first(token(&client).await));
    }
}
