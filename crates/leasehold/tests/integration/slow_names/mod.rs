//! A slow name or a dead host does not keep a client from a live host, and costs no holder its lock.

mod failovers;
mod stores;

use crate::support::cluster::RedisCluster;
use crate::support::scenarios::until;
use crate::support::stopwatch::Stopwatch;
use leasehold::runtime::test_resolver;
use leasehold::{Client, ErrorKind};
use leasehold_testkit::etcd::EtcdServer;
use leasehold_testkit::postgres::PostgresServer;
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::redis::RedisServer;
use leasehold_testkit::sentinel::Sentinel;
use std::io;
use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// The system resolver's timeout for a name server that is down.
const SLOW: Duration = Duration::from_secs(5);

/// Longer than a client waits for a lookup.
const STUCK: Duration = Duration::from_mins(1);

/// Half of the time after which a client gives up on a lookup.
const WITHOUT_LOOKUP_LIMIT: Duration = Duration::from_secs(12);

/// A host name of this machine that no other test uses.
#[derive(Clone)]
struct Name(String);

impl Name {
    fn new() -> Name {
        static COUNT: AtomicUsize = AtomicUsize::new(0);
        let name = Name(format!("h{}.test", COUNT.fetch_add(1, Ordering::Relaxed)));
        name.resolve_after(Duration::ZERO);
        name
    }

    fn at(&self, port: u16) -> String {
        format!("{}:{port}", self.0)
    }

    fn resolve_after(&self, delay: Duration) {
        test_resolver::replace(&self.0, move || {
            thread::sleep(delay);
            Ok(Ipv4Addr::LOCALHOST)
        });
    }

    fn time_out(&self) {
        test_resolver::replace(&self.0, || {
            thread::sleep(STUCK);
            Err(io::ErrorKind::TimedOut.into())
        });
    }

    fn stall_next_lookup(&self) {
        let is_first = AtomicBool::new(true);
        test_resolver::replace(&self.0, move || {
            if is_first.swap(false, Ordering::Relaxed) {
                thread::sleep(STUCK);
            }
            Ok(Ipv4Addr::LOCALHOST)
        });
    }
}

fn postgres_url(hosts: &[String]) -> String {
    format!("postgres://postgres@{}/postgres", hosts.join(","))
}

/// Returns a client whose database has closed its idle connections.
async fn idle_client(server: &PostgresServer) -> (Client, Name, Proxy) {
    let name = Name::new();
    let proxy = Proxy::for_port(server.port());
    let url = postgres_url(&[name.at(proxy.port())]);
    let client = Client::connect(&url).await.unwrap();

    sleep(Duration::from_secs(6)).await;
    proxy.reset_connections();
    sleep(Duration::from_secs(1)).await;
    (client, name, proxy)
}

#[tokio::test]
async fn idle_client_waits_for_a_name_only_so_long() {
    let server = PostgresServer::start();
    let brief = Duration::from_millis(200);
    let call_with_stuck_name = async |call: usize| {
        let (client, name, _proxy) = idle_client(&server).await;
        name.time_out();
        let lock = client.mutex("a").unwrap();
        let stopwatch = Stopwatch::start();

        let error = match call {
            0 => lock.acquire_timeout(brief).await.unwrap_err(),
            1 => lock.try_acquire().await.unwrap_err(),
            _ => client.inspect("a").await.unwrap_err(),
        };

        assert!(stopwatch.elapsed() < WITHOUT_LOOKUP_LIMIT);
        assert_eq!(error.kind(), ErrorKind::Unavailable);
        assert!(error.to_string().contains(&name.0), "{error}");
    };
    let acquire_with_slow_name = async |delay: Duration, timeout: Duration| {
        let (client, name, _proxy) = idle_client(&server).await;
        name.resolve_after(delay);
        let lock = client.mutex(&*name.0).unwrap();

        assert!(lock.acquire_timeout(timeout).await.unwrap().is_some());
    };
    let next_call_uses_the_attempt = async {
        let (client, name, _proxy) = idle_client(&server).await;
        name.resolve_after(2 * SLOW);
        let lock = client.mutex(&*name.0).unwrap();

        lock.acquire_timeout(brief).await.unwrap_err();

        assert!(lock.acquire_timeout(brief).await.unwrap().is_some());
    };

    tokio::join!(
        call_with_stuck_name(0),
        call_with_stuck_name(1),
        call_with_stuck_name(2),
        acquire_with_slow_name(SLOW, brief),
        acquire_with_slow_name(2 * SLOW, STUCK),
        next_call_uses_the_attempt,
    );
}

#[tokio::test]
async fn timeout_does_not_blame_the_name_of_another_store() {
    let server = RedisServer::start();
    let client = Client::connect(&server.url()).await.unwrap();
    let other = Name::new();
    other.time_out();
    let other_url = format!("redis://{}", other.at(server.port()));
    let _connecting = tokio::spawn(async move { Client::connect(&other_url).await });
    server.freeze();

    let lock = client.mutex("a").unwrap();
    let timed_out = lock.acquire_timeout(Duration::from_secs(1)).await;
    let unanswered = client.inspect("a").await;
    let disconnected = client.inspect("a").await;

    for error in [timed_out.err(), unanswered.err(), disconnected.err()] {
        let message = error.unwrap().to_string();
        assert!(!message.contains("lookup"), "{message}");
    }
}

fn has_tables(server: &PostgresServer) -> bool {
    server.query("SELECT count(*) FROM pg_namespace WHERE nspname = 'leasehold'") == ["1"]
}

#[tokio::test]
async fn old_primary_that_returns_does_not_beat_a_slow_name() {
    let old = PostgresServer::start();
    let new = old.start_standby("new");
    assert_eq!(new.query("SELECT pg_promote()"), ["t"]);
    let [old_name, new_name] = [Name::new(), Name::new()];
    let is_first = AtomicBool::new(true);
    test_resolver::replace(&old_name.0, move || {
        if is_first.swap(false, Ordering::Relaxed) {
            return Err(io::ErrorKind::NotFound.into());
        }
        Ok(Ipv4Addr::LOCALHOST)
    });
    new_name.resolve_after(Duration::from_secs(2));

    let url = postgres_url(&[old_name.at(old.port()), new_name.at(new.port())]);
    Client::connect(&url).await.unwrap();

    assert!(has_tables(&new) && !has_tables(&old));
}

#[tokio::test]
async fn rejected_login_is_not_repeated_beside_a_slow_name() {
    let server = PostgresServer::start();
    server.query("CREATE ROLE app LOGIN PASSWORD 'right'");
    server.require_password("app");
    let proxy = Proxy::for_port(server.port());
    let slow = Name::new();
    slow.resolve_after(Duration::from_secs(2));
    let hosts = format!("127.0.0.1:{},{}", proxy.port(), slow.at(server.port()));

    let connected = Client::connect(&format!("postgres://app:wrong@{hosts}/postgres")).await;

    assert_eq!(connected.unwrap_err().kind(), ErrorKind::Permission);
    assert_eq!(proxy.connection_count(), 1);
}

#[tokio::test]
async fn retry_beside_a_slow_name_avoids_the_old_primary() {
    let old = PostgresServer::start();
    let new = old.start_standby("new");
    assert_eq!(new.query("SELECT pg_promote()"), ["t"]);
    let dead = Name::new();
    dead.time_out();
    let live = Name::new();
    let [old_proxy, new_proxy] = [&old, &new].map(|server| Proxy::for_port(server.port()));
    let url = postgres_url(&[
        dead.at(old.port()),
        live.at(old_proxy.port()),
        live.at(new_proxy.port()),
    ]);

    // The old primary answers first, but so late that the new one has seconds to follow.
    old_proxy.set_delay(Duration::from_millis(500));
    new_proxy.set_delay(Duration::from_millis(600));

    // Both servers share a name, so that they become reachable at the same moment.
    let is_first = AtomicBool::new(true);
    test_resolver::replace(&live.0, move || {
        thread::sleep(Duration::from_millis(200));
        if is_first.swap(false, Ordering::Relaxed) {
            return Err(io::ErrorKind::NotFound.into());
        }
        Ok(Ipv4Addr::LOCALHOST)
    });

    let connecting = tokio::spawn(async move { Client::connect(&url).await });
    until("no server was chosen", async || {
        has_tables(&old) || has_tables(&new)
    })
    .await;

    assert!(!has_tables(&old));
    connecting.abort();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_cluster_client_does_not_wait_for_a_dead_name() {
    let mut cluster = RedisCluster::start(0);
    let names = stores::announce_names(&cluster);
    cluster.nodes[2].kill();
    names[2].time_out();
    let started = Instant::now();

    let client = Client::connect(&cluster.url()).await.unwrap();

    assert!(started.elapsed() < WITHOUT_LOOKUP_LIMIT);
    let lock = client.mutex(&*cluster.name_on_shard(1, 1)).unwrap();
    assert!(lock.try_acquire().await.unwrap().is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_waits_for_the_slow_name_of_its_cluster_node() {
    let cluster = RedisCluster::start(0);
    let names = stores::announce_names(&cluster);
    names[2].resolve_after(SLOW);
    let client = Client::connect(&cluster.url()).await.unwrap();
    let lock = client.mutex(&*cluster.name_on_shard(2, 1)).unwrap();

    let (acquired, inspected) =
        tokio::join!(lock.try_acquire(), client.inspect(lock.resource().as_str()));

    assert!(acquired.unwrap().is_some());
    inspected.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_name_of_a_cluster_node_does_not_outlast_a_timeout() {
    let cluster = RedisCluster::start(0);
    let names = stores::announce_names(&cluster);
    names[2].time_out();
    let client = Client::connect(&cluster.url()).await.unwrap();
    let lock = client.mutex(&*cluster.name_on_shard(2, 1)).unwrap();
    let stopwatch = Stopwatch::start();

    let result = lock.acquire_timeout(Duration::from_millis(200)).await;

    assert_eq!(result.unwrap_err().kind(), ErrorKind::Unavailable);
    assert!(stopwatch.elapsed() < SLOW);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn silent_server_is_not_retried_before_the_last_name() {
    let server = EtcdServer::start();
    let silent = Proxy::for_port(server.port());
    silent.black_hole(true);
    let last = Name::new();
    last.resolve_after(Duration::from_millis(80));
    let hosts = [Name::new().at(silent.port()), last.at(server.port())];

    let connected = Client::connect(&format!("etcd://{}", hosts.join(","))).await;

    connected.unwrap();
    assert_eq!(silent.connection_count(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_sentinel_client_leaves_a_dead_primarys_name() {
    let server = RedisServer::start();
    let sentinel = Sentinel::start(server.port());
    let monitor = |host: &str| {
        let port = server.port().to_string();
        let command = ["SENTINEL", "MONITOR", "main", host, &port, "1"];
        sentinel.query::<()>(&command).unwrap();
    };
    for option in ["resolve-hostnames", "announce-hostnames"] {
        let command = ["SENTINEL", "CONFIG", "SET", option, "yes"];
        sentinel.query::<()>(&command).unwrap();
    }
    // The sentinel must resolve the name too. No other test spells it in this way.
    let dead = Name("LocalHOST".into());
    dead.time_out();
    monitor(&dead.0);
    let url = format!("redis+sentinel://127.0.0.1:{}/main", sentinel.port);
    let connecting = tokio::spawn(async move { Client::connect(&url).await });
    sleep(Duration::from_secs(1)).await;
    assert!(!connecting.is_finished());

    sentinel
        .query::<()>(&["SENTINEL", "REMOVE", "main"])
        .unwrap();
    monitor("127.0.0.1");

    let client = tokio::time::timeout(WITHOUT_LOOKUP_LIMIT, connecting).await;
    let client = client.unwrap().unwrap().unwrap();
    assert!(
        client
            .mutex("a")
            .unwrap()
            .try_acquire()
            .await
            .unwrap()
            .is_some()
    );
}
