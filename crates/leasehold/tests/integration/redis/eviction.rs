//! A server that evicts keys loses no lock, since each has a copy.

use crate::support::cluster::RedisCluster;
use crate::support::redis::{RedisServer, call_counts, count};
use crate::support::scenarios::open_error;
use futures_util::future::join_all;
use leasehold::{ClaimId, ClaimState, Client, ErrorKind, Guard, HoldPolicy, Lock, Released};
use leasehold_testkit::redis_service::{RedisService, Restriction};
use std::time::{Duration, Instant};
use tokio::time::sleep;

const TTL: Duration = Duration::from_mins(10);
const LIMIT: Duration = Duration::from_mins(1);
const COPIES: &str = "leasehold:\u{1}copies";

fn start(policy: &str) -> RedisServer {
    RedisServer::start_with(&["--maxmemory", "4mb", "--maxmemory-policy", policy])
}

async fn connect(server: &RedisServer) -> Client {
    Client::connect(&server.plain_url()).await.unwrap()
}

async fn acquire(lock: Lock) -> Guard {
    lock.ttl(TTL).acquire_timeout(LIMIT).await.unwrap().unwrap()
}

fn every_kind(client: &Client) -> [Lock; 4] {
    [
        client.mutex("mutex").unwrap(),
        client.semaphore("permit", 2).unwrap(),
        client.rw_lock("read").unwrap().read(),
        client.rw_lock("write").unwrap().write(),
    ]
}

/// Writes a megabyte, as far as the server accepts it. Only a cache's keys expire.
fn fill(server: &RedisServer, round: u32, is_cache: bool) {
    let mut writes = redis::pipe();
    for number in 0..100 {
        let write = writes.set(format!("page:{round}:{number}"), "x".repeat(10_000));
        if is_cache {
            write.arg("EX").arg(3600);
        }
    }
    // The server may be out of memory.
    let _ = writes.exec(&mut server.connection());
}

/// Makes a server with a `volatile-*` policy evict all keys that it can.
fn evict_all(server: &RedisServer) {
    server.query::<()>(&["CONFIG", "SET", "maxmemory", "1"]);
    let info = || server.query::<String>(&["INFO", "keyspace"]);
    while !info().contains("expires=0") {}
    server.query::<()>(&["CONFIG", "SET", "maxmemory", "100mb"]);
}

async fn check_exclusion(policy: &str, is_cache: bool) {
    let server = start(policy);
    let holder = connect(&server).await;
    let rival = connect(&server).await;
    let guards = join_all(every_kind(&holder).map(acquire)).await;

    for round in 0..12 {
        fill(&server, round, is_cache);
        if round % 6 == 5 {
            // A consumer makes room.
            let pages = (0..100).map(|number| format!("page:0:{number}"));
            let delete = redis::cmd("DEL").arg(Vec::from_iter(pages)).clone();
            delete.exec(&mut server.connection()).unwrap();
        }

        let attempt = async |guard: &Guard| {
            let lock = rival.mutex(guard.resource().as_str()).unwrap();
            match lock.try_acquire().await {
                Ok(second) => assert!(second.is_none(), "{policy} {}", guard.resource()),
                Err(error) => assert_eq!(error.kind(), ErrorKind::Unavailable),
            }
        };
        join_all(guards.iter().map(attempt)).await;
    }

    let stats: String = server.query(&["INFO", "stats"]);
    assert!(!stats.contains("\nevicted_keys:0\r"), "{policy}");
    assert_eq!(holder.warnings(), [""; 0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_policy_gives_a_lock_a_second_holder() {
    let rules = ["lru", "lfu", "random"];
    let policies = ["volatile", "allkeys"].map(|keys| rules.map(|rule| format!("{keys}-{rule}")));
    let policies = [policies.concat(), vec!["volatile-ttl".to_owned()]].concat();

    for is_cache in [true, false] {
        join_all(
            policies
                .iter()
                .map(|policy| check_exclusion(policy, is_cache)),
        )
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn holders_renew_and_release_with_full_memory() {
    let server = start("volatile-lru");
    let client = connect(&server).await;
    let mut policy = HoldPolicy::default();
    policy.longest_renewal_interval = Duration::from_millis(200);
    let renewed_often = |lock: Lock| acquire(lock.policy(policy));
    let guards = join_all(every_kind(&client).map(renewed_often)).await;

    server.query::<()>(&["CONFIG", "SET", "maxmemory", "1"]);

    for guard in guards {
        let deadline = guard.deadline() + Duration::from_millis(400);
        while guard.deadline() < deadline {
            assert!(!guard.remaining().is_zero());
            sleep(Duration::from_millis(10)).await;
        }
        assert_eq!(guard.release().await.unwrap(), Released::Released);
    }
    assert_eq!(server.query::<u32>(&["HLEN", COPIES]), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reservation_and_cooldown_outlast_eviction() {
    let server = start("volatile-lru");
    let owner = connect(&server).await;
    let reservation = acquire(owner.mutex("order").unwrap()).await;
    let claim = reservation.claim();
    reservation.detach().await.unwrap();
    let job = acquire(owner.mutex("job").unwrap().min_hold(TTL)).await;
    job.release().await.unwrap();
    owner.shutdown().await;

    evict_all(&server);

    let monitor = Client::builder().read_only(true);
    let monitor = monitor.connect(&server.plain_url()).await.unwrap();
    let rival = connect(&server).await;
    for (name, state) in [
        ("order", ClaimState::Detached),
        ("job", ClaimState::Cooldown),
    ] {
        let holders = monitor.inspect(name).await.unwrap().holders;
        assert_eq!(holders[0].state, state);
        let attempt = rival.mutex(name).unwrap().try_acquire().await;
        assert!(attempt.unwrap().is_none());
    }

    evict_all(&server);
    let hold = rival.detached_hold("order", claim).unwrap();
    hold.release().await.unwrap();
    rival.revoke_now("job").await.unwrap();
    for name in ["order", "job"] {
        drop(acquire(rival.mutex(name).unwrap()).await);
    }
}

/// Returns a server on which the reservation `order` exists only as a copy.
async fn with_evicted_reservation() -> (RedisServer, ClaimId) {
    let server = start("volatile-lru");
    let owner = connect(&server).await;
    let reservation = acquire(owner.mutex("order").unwrap()).await;
    let claim = reservation.claim();
    reservation.detach().await.unwrap();
    owner.shutdown().await;
    evict_all(&server);
    (server, claim)
}

async fn assert_reserved(server: &RedisServer) {
    let rival = connect(server).await;
    assert_eq!(rival.inspect("order").await.unwrap().holders.len(), 1);

    // This outlasts the pause after a restart.
    drop(acquire(rival.mutex("free").unwrap()).await);
    let attempt = rival.mutex("order").unwrap().try_acquire().await;
    assert!(attempt.unwrap().is_none());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_outlasts_the_server_that_evicted_its_lock() {
    let (server, _) = with_evicted_reservation().await;
    let successor = start("volatile-lru");
    let copies: Vec<u8> = server.query(&["DUMP", COPIES]);

    let restore = redis::cmd("RESTORE").arg((COPIES, 0, copies)).clone();
    restore.exec(&mut successor.connection()).unwrap();

    assert_reserved(&successor).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_outlasts_a_change_to_noeviction() {
    let (server, _) = with_evicted_reservation().await;

    server.query::<()>(&["CONFIG", "SET", "maxmemory-policy", "noeviction"]);

    assert_reserved(&server).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reservation_is_renewed_with_full_memory() {
    let (server, claim) = with_evicted_reservation().await;
    let client = connect(&server).await;

    server.query::<()>(&["CONFIG", "SET", "maxmemory", "1"]);

    let hold = client.detached_hold("order", claim).unwrap();
    assert!(hold.renew(TTL).await.unwrap().is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn user_without_info_sees_an_evicted_lock() {
    let (server, _) = with_evicted_reservation().await;
    server.query::<()>(&["ACL", "SETUSER", "default", "-info"]);

    let monitor = Client::builder().read_only(true);
    let monitor = monitor.connect(&server.plain_url()).await.unwrap();

    assert_eq!(monitor.inspect("order").await.unwrap().holders.len(), 1);
}

/// Checks that each kind of lock at `url` stays held when `server` evicts it, and can be released.
async fn assert_locks_outlast_eviction(server: &RedisServer, url: &str) {
    server.query::<()>(&["CONFIG", "SET", "maxmemory-policy", "volatile-lru"]);
    server.query::<()>(&["CONFIG", "SET", "maxmemory", "100mb"]);
    let holder = Client::connect(url).await.unwrap();
    let rival = Client::connect(url).await.unwrap();
    let guards = join_all(every_kind(&holder).map(acquire)).await;

    evict_all(server);

    for guard in guards {
        let lock = rival.mutex(guard.resource().as_str()).unwrap();
        assert!(lock.try_acquire().await.unwrap().is_none());
        guard.release().await.unwrap();
        drop(acquire(lock).await);
    }
}

/// Adds a user who may not call `INFO`, and returns its URL.
fn url_without_info(server: &RedisServer) -> String {
    server.query::<()>(&["ACL", "SETUSER", "app", "on", ">pw", "~*", "+@all", "-info"]);
    // Redis 6.0 has no rules for channels.
    let _ = server.try_query::<()>(&["ACL", "SETUSER", "app", "allchannels"]);
    server.plain_url().replace("//", "//app:pw@")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hidden_policy_counts_as_one_that_evicts() {
    let services = ["maxmemory", "maxmemory:", "%w"]
        .map(|fields| RedisService::start(Restriction::HiddenInInfo(fields)));

    join_all(services.iter().map(async |service| {
        assert_locks_outlast_eviction(&service.shards[0], &service.plain_url()).await;
    }))
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn user_without_info_keeps_copies() {
    let server = start("volatile-lru");

    assert_locks_outlast_eviction(&server, &url_without_info(&server)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn first_attempt_succeeds_without_info_and_pubsub() {
    let check = async |is_in_use: bool| {
        let server = start("noeviction");
        if is_in_use {
            connect(&server).await.shutdown().await;
        }
        let url = url_without_info(&server);
        server.query::<()>(&["ACL", "SETUSER", "app", "-@pubsub"]);
        let client = Client::connect(&url).await.unwrap();

        let attempt = client.mutex("a").unwrap().try_acquire().await;

        assert!(attempt.unwrap().is_some(), "{is_in_use}");
    };
    join_all([false, true].map(check)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operator_frees_the_lock_of_a_user_without_info() {
    let server = start("noeviction");
    let app = Client::connect(&url_without_info(&server)).await.unwrap();
    let reservation = acquire(app.mutex("order").unwrap()).await;
    reservation.detach().await.unwrap();

    let operator = connect(&server).await;
    assert_eq!(operator.revoke_now("order").await.unwrap(), 1);

    drop(acquire(app.mutex("order").unwrap()).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copies_end_some_time_after_the_last_user_without_info() {
    let server = start("noeviction");
    server.query::<()>(&["HSET", COPIES, "", "1 0 0", "?", "1"]);
    let sweeper = connect(&server).await;
    let guard = acquire(sweeper.mutex("a").unwrap()).await;
    guard.release().await.unwrap();

    let client = connect(&server).await;
    let _held = acquire(client.mutex("b").unwrap()).await;

    assert_eq!(server.query::<Vec<String>>(&["HKEYS", COPIES]), [""]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delete_frees_a_lock_until_the_server_evicts() {
    let server = start("volatile-lru");
    let holder = connect(&server).await;
    let rival = connect(&server).await;
    let _held = acquire(holder.mutex("a").unwrap()).await;

    server.query::<()>(&["DEL", "leasehold:a"]);

    assert_eq!(rival.inspect("a").await.unwrap().holders, []);
    drop(acquire(rival.mutex("a").unwrap()).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lock_of_another_library_gets_no_copy() {
    let server = start("volatile-lru");
    let client = connect(&server).await;
    drop(acquire(client.mutex("own").unwrap()).await);
    evict_all(&server);
    server.query::<()>(&["SET", "leasehold:a", "foreign", "PX", "600000"]);
    let lock = client.mutex("a").unwrap();
    assert!(lock.try_acquire().await.unwrap().is_none());

    server.query::<()>(&["DEL", "leasehold:a"]);

    drop(acquire(lock).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn holders_restore_their_locks_if_the_copies_are_gone() {
    let server = start("volatile-lru");
    let holder = connect(&server).await;
    let rival = connect(&server).await;
    let guards = join_all(every_kind(&holder).map(acquire)).await;

    // In the second round, the locks themselves are evicted only after the recovery.
    for is_evicted_first in [true, false] {
        if is_evicted_first {
            evict_all(&server);
        }
        server.query::<()>(&["DEL", COPIES]);
        drop(acquire(rival.mutex("free").unwrap()).await);
        evict_all(&server);

        for guard in &guards {
            let lock = rival.mutex(guard.resource().as_str()).unwrap();
            assert!(lock.try_acquire().await.unwrap().is_none());
            assert!(!guard.remaining().is_zero());
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn evicted_counter_is_no_sign_of_shards() {
    let server = start("allkeys-lru");
    // The server now evicts all keys before each command.
    server.query::<()>(&["CONFIG", "SET", "maxmemory", "1"]);

    let (kind, message) = open_error(&server.plain_url()).await;

    assert_eq!(kind, ErrorKind::Unavailable, "{message}");
    assert!(
        message.contains("keeps losing the token counter"),
        "{message}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expired_copies_are_swept() {
    let server = start("volatile-lru");
    let client = connect(&server).await;
    drop(acquire(client.mutex("a").unwrap()).await);
    let mut crashed = redis::pipe();
    for number in 0..2000 {
        crashed.hset(COPIES, format!("leasehold:{number}"), "1 l 0+0");
    }
    crashed.exec(&mut server.connection()).unwrap();

    let deadline = Instant::now() + LIMIT;
    while server.query::<u32>(&["HLEN", COPIES]) > 1 {
        assert!(Instant::now() < deadline);
        let guard = acquire(client.mutex("a").unwrap()).await;
        guard.release().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_notices_a_new_policy() {
    let server = start("noeviction");
    let client = connect(&server).await;
    let cycle = async || {
        let guard = acquire(client.mutex("a").unwrap()).await;
        guard.release().await.unwrap();
    };
    cycle().await;
    assert_eq!(count(&call_counts(&server), "rpush"), 0);

    server.query::<()>(&["CONFIG", "SET", "maxmemory-policy", "volatile-lru"]);

    let deadline = Instant::now() + LIMIT;
    while server.query::<u32>(&["EXISTS", COPIES]) == 0 {
        assert!(Instant::now() < deadline);
        sleep(Duration::from_millis(500)).await;
        cycle().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_keeps_a_copy_in_each_slot() {
    let cluster = RedisCluster::start(0);
    for node in &cluster.nodes {
        node.query::<()>(&["CONFIG", "SET", "maxmemory", "100mb"]);
        node.query::<()>(&["CONFIG", "SET", "maxmemory-policy", "volatile-lru"]);
    }
    let holder = Client::connect(&cluster.plain_url()).await.unwrap();
    let rival = Client::connect(&cluster.plain_url()).await.unwrap();
    let guards = join_all(every_kind(&holder).map(acquire)).await;

    cluster.nodes.iter().for_each(evict_all);

    for guard in guards {
        let lock = rival.mutex(guard.resource().as_str()).unwrap();
        assert!(lock.try_acquire().await.unwrap().is_none());
        guard.release().await.unwrap();
        drop(acquire(lock).await);
    }
}
