//! The load that a client puts on a database: its connections, and the requests of idle waiters.

use leasehold::{Client, Guard};
use leasehold_testkit::clock;
use leasehold_testkit::etcd::EtcdServer;
use leasehold_testkit::mysql::MysqlServer;
use leasehold_testkit::postgres::PostgresServer;
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::zookeeper::ZookeeperServer;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// Starts `count` claims for a lock, and returns once they are queued.
async fn spawn_waiters(client: &Client, name: &str, count: usize) -> JoinSet<Guard> {
    let mut waiting = JoinSet::new();
    for _ in 0..count {
        let lock = client.mutex(name).unwrap().local_queue(false);
        waiting.spawn(async move { lock.acquire().await.unwrap() });
    }
    // On a slow machine the queue is shorter, and the other claims wait outside it.
    let start = Instant::now();
    let min_waiters = || {
        if start.elapsed() < Duration::from_secs(20) {
            count
        } else {
            2
        }
    };
    while !client
        .inspect(name)
        .await
        .is_ok_and(|seen| seen.waiters.len() >= min_waiters())
    {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    waiting
}

/// Checks that 1000 held locks and 128 waiters share three connections.
async fn check_connection_limit(url: &str, proxy: &Proxy) {
    let client = Client::connect(url).await.unwrap();
    let mut guards = Vec::new();
    for batch in 0..20 {
        let mut holding = JoinSet::new();
        for number in batch * 50..(batch + 1) * 50 {
            let lock = client.mutex(format!("held:{number}")).unwrap();
            let lock = lock.ttl(Duration::from_mins(10));
            holding.spawn(async move { lock.acquire().await.unwrap() });
        }
        guards.extend(holding.join_all().await);
    }
    let waiting = spawn_waiters(&client, "held:7", 128).await;

    // On a slow machine, the client replaces connections whose requests time out.
    assert!(
        proxy.open_connections() <= 3,
        "{} connections",
        proxy.open_connections()
    );

    drop((guards, waiting));
    client.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn postgres_client_uses_at_most_three_connections() {
    let server = PostgresServer::start();
    let proxy = Proxy::for_port(server.port());
    let url = format!("postgres://postgres@127.0.0.1:{}/postgres", proxy.port());
    check_connection_limit(&url, &proxy).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mysql_client_uses_at_most_three_connections() {
    let server = MysqlServer::start();
    server.query("CREATE DATABASE app");
    let proxy = Proxy::for_port(server.port());
    let url = format!("mysql://root@127.0.0.1:{}/app", proxy.port());
    check_connection_limit(&url, &proxy).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn etcd_client_uses_at_most_three_connections() {
    let server = EtcdServer::start();
    let proxy = Proxy::for_port(server.port());
    check_connection_limit(&format!("etcd://127.0.0.1:{}", proxy.port()), &proxy).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn zookeeper_client_uses_at_most_three_connections() {
    let server = ZookeeperServer::start();
    let proxy = Proxy::for_port(server.port());
    check_connection_limit(&format!("zookeeper://127.0.0.1:{}", proxy.port()), &proxy).await;
}

/// Checks that an uncontended acquire and its release take one round trip each.
async fn check_round_trips(url: &str, trip_count: impl Fn() -> u64) {
    let lock = Client::connect(url).await.unwrap().mutex("a").unwrap();
    lock.acquire().await.unwrap().release().await.unwrap();
    let before = trip_count();
    let cycles = 100;
    for _ in 0..cycles {
        lock.acquire().await.unwrap().release().await.unwrap();
    }
    let trips = trip_count() - before;
    // The client occasionally sweeps old records too.
    assert!(trips <= cycles * 5 / 2, "{trips} round trips");
}

/// Returns the round trips per second while 32 claims wait for a held lock.
async fn idle_request_rate(url: &str, proxy_url: &str, trip_count: impl Fn() -> u64) -> f64 {
    let holder = Client::connect(url).await.unwrap();
    let client = Client::connect(proxy_url).await.unwrap();
    let _guard = holder
        .mutex("a")
        .unwrap()
        .ttl(Duration::from_mins(1))
        .acquire()
        .await
        .unwrap();
    let _waiting = spawn_waiters(&client, "a", 32).await;
    let start = clock::now();
    let before = trip_count();
    tokio::time::sleep(Duration::from_secs(6)).await;
    (trip_count() - before) as f64 * 1e9 / (clock::now() - start) as f64
}

async fn check_request_load(url: &str, port: u16, max_rate: f64) {
    let proxy = Proxy::for_port(port);
    let proxy_url = url.replace(&format!(":{port}"), &format!(":{}", proxy.port()));
    check_round_trips(&proxy_url, || proxy.round_trips()).await;
    let rate = idle_request_rate(url, &proxy_url, || proxy.round_trips()).await;
    assert!(rate <= max_rate, "{rate} round trips per second");
}

/// One request per two seconds for each of 32 waiters, plus 50 % for other traffic such as pings.
const MAX_IDLE_RATE: f64 = 32.0 / 2.0 * 1.5;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn postgres_client_sends_few_requests() {
    let server = PostgresServer::start();
    check_request_load(&server.url(), server.port(), MAX_IDLE_RATE).await;
}

/// The first waiter polls 100 times per second.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mysql_client_sends_few_requests() {
    let server = MysqlServer::start();
    server.query("CREATE DATABASE app");
    check_request_load(
        &server.url("app"),
        server.port(),
        100.0 + 2.0 * MAX_IDLE_RATE,
    )
    .await;
}

/// The server does the counting, since a proxy cannot distinguish requests from HTTP/2 pings.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn etcd_client_sends_few_requests() {
    let server = EtcdServer::start();
    let url = server.url();
    let trip_count = || server.request_count();

    check_round_trips(&url, trip_count).await;
    let rate = idle_request_rate(&url, &url, trip_count).await;

    assert!(
        rate > 0.0 && rate <= MAX_IDLE_RATE,
        "{rate} requests per second"
    );
}

/// The client reads before it writes, since ZooKeeper cannot append.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn zookeeper_client_sends_few_requests() {
    let server = ZookeeperServer::start();
    check_request_load(&server.url(), server.port(), 2.0 * MAX_IDLE_RATE).await;
}

/// Four clients take turns at one mutex. Returns whether a waiter's entry was seen to outlast three
/// heartbeats, within this many turns of each client.
async fn hot_waiter_extends_its_entry(url: &str, turns: u32) -> bool {
    let observer = Client::connect(url).await.unwrap();
    let mut buyers = JoinSet::new();
    for _ in 0..4 {
        let lock = Client::connect(url).await.unwrap().mutex("hot").unwrap();
        buyers.spawn(async move {
            for _ in 0..turns {
                let guard = lock.acquire().await.unwrap();
                tokio::time::sleep(Duration::from_millis(10)).await;
                guard.release().await.unwrap();
            }
        });
    }

    while buyers.try_join_next().transpose().unwrap().is_none() {
        let waiters = observer.inspect("hot").await.unwrap().waiters;
        let longest = waiters.iter().filter_map(|waiter| waiter.lease_left).max();
        if longest > Some(Duration::from_secs(10)) {
            return true;
        }
    }
    false
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn postgres_waiter_extends_its_entry_on_a_hot_mutex() {
    let server = PostgresServer::start();

    assert!(hot_waiter_extends_its_entry(&server.url(), 1000).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn etcd_waiter_extends_its_entry_on_a_hot_mutex() {
    let server = EtcdServer::start();

    assert!(hot_waiter_extends_its_entry(&server.url(), 1000).await);
}

/// Without WAL senders, a commit does not wait, so the test needs no second server.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn postgres_waiter_renews_with_a_synchronous_standby() {
    let server =
        PostgresServer::start_with(&["synchronous_standby_names=absent", "max_wal_senders=0"]);

    assert!(!hot_waiter_extends_its_entry(&server.url(), 15).await);
}
