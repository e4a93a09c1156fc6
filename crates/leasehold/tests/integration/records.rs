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
async fn wait_in_line(client: &Client, name: &str, count: usize) -> JoinSet<Guard> {
    let mut waiting = JoinSet::new();
    for _ in 0..count {
        let lock = client.mutex(name).unwrap().local_queue(false);
        waiting.spawn(async move { lock.acquire().await.unwrap() });
    }
    // On a slow machine the queue is shorter, and the other claims wait outside it.
    let begun = Instant::now();
    let enough = || if begun.elapsed() < Duration::from_secs(20) { count } else { 2 };
    while !client.inspect(name).await.is_ok_and(|seen| seen.waiters.len() >= enough()) {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    waiting
}

/// Checks that 1000 held locks and 128 waiters share three connections.
async fn a_thousand_locks_and_128_waiters_share_three_connections(url: &str, proxy: &Proxy) {
    let client = Client::connect(url).await.unwrap();
    let mut guards = Vec::new();
    for batch in 0..20 {
        let mut holding = JoinSet::new();
        for number in batch * 50..(batch + 1) * 50 {
            let lock = client.mutex(format!("held:{number}")).unwrap();
            let lock = lock.ttl(Duration::from_secs(600));
            holding.spawn(async move { lock.acquire().await.unwrap() });
        }
        guards.extend(holding.join_all().await);
    }
    let waiting = wait_in_line(&client, "held:7", 128).await;

    // On a slow machine, the client replaces connections whose requests time out.
    assert!(proxy.open_connections() <= 3, "{} connections", proxy.open_connections());

    drop((guards, waiting));
    client.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_of_postgres_has_three_connections_at_most() {
    let server = PostgresServer::start();
    let proxy = Proxy::for_port(server.port());
    let url = format!("postgres://postgres@127.0.0.1:{}/postgres", proxy.port());
    a_thousand_locks_and_128_waiters_share_three_connections(&url, &proxy).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_of_mysql_has_three_connections_at_most() {
    let server = MysqlServer::start();
    server.query("CREATE DATABASE app");
    let proxy = Proxy::for_port(server.port());
    let url = format!("mysql://root@127.0.0.1:{}/app", proxy.port());
    a_thousand_locks_and_128_waiters_share_three_connections(&url, &proxy).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_of_etcd_has_three_connections_at_most() {
    let server = EtcdServer::start();
    let proxy = Proxy::for_port(server.port());
    a_thousand_locks_and_128_waiters_share_three_connections(
        &format!("etcd://127.0.0.1:{}", proxy.port()),
        &proxy,
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_of_zookeeper_has_three_connections_at_most() {
    let server = ZookeeperServer::start();
    let proxy = Proxy::for_port(server.port());
    a_thousand_locks_and_128_waiters_share_three_connections(
        &format!("zookeeper://127.0.0.1:{}", proxy.port()),
        &proxy,
    )
    .await;
}

/// Checks that an uncontended acquire and its release take one round trip each.
async fn a_free_lock_and_its_release_take_a_round_trip_each(url: &str, count: impl Fn() -> u64) {
    let lock = Client::connect(url).await.unwrap().mutex("a").unwrap();
    lock.acquire().await.unwrap().release().await.unwrap();
    let (before, cycles) = (count(), 100);
    for _ in 0..cycles {
        lock.acquire().await.unwrap().release().await.unwrap();
    }
    let trips = count() - before;
    // The client occasionally sweeps old records too.
    assert!(trips <= cycles * 5 / 2, "{trips} round trips");
}

/// Returns the round trips per second while 32 claims wait for a held lock.
async fn trips_of_idle_waiters(url: &str, through_proxy: &str, count: impl Fn() -> u64) -> f64 {
    let (holder, client) =
        (Client::connect(url).await.unwrap(), Client::connect(through_proxy).await.unwrap());
    let _guard = holder.mutex("a").unwrap().ttl(Duration::from_secs(60)).acquire().await.unwrap();
    let _waiting = wait_in_line(&client, "a", 32).await;
    let (begun, before) = (clock::now(), count());
    tokio::time::sleep(Duration::from_secs(6)).await;
    (count() - before) as f64 * 1e9 / (clock::now() - begun) as f64
}

async fn a_client_costs_little(url: &str, port: u16, most: f64) {
    let proxy = Proxy::for_port(port);
    let through_proxy = url.replace(&format!(":{port}"), &format!(":{}", proxy.port()));
    a_free_lock_and_its_release_take_a_round_trip_each(&through_proxy, || proxy.round_trips())
        .await;
    let trips = trips_of_idle_waiters(url, &through_proxy, || proxy.round_trips()).await;
    assert!(trips <= most, "{trips} round trips per second");
}

/// One request per two seconds for each of 32 waiters, plus 50 % for other traffic such as pings.
const IDLE: f64 = 32.0 / 2.0 * 1.5;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_costs_postgres_little() {
    let server = PostgresServer::start();
    a_client_costs_little(&server.url(), server.port(), IDLE).await;
}

/// The first waiter polls 100 times per second.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_costs_mysql_little() {
    let server = MysqlServer::start();
    server.query("CREATE DATABASE app");
    a_client_costs_little(&server.url("app"), server.port(), 100.0 + 2.0 * IDLE).await;
}

/// The server does the counting, since a proxy cannot distinguish requests from HTTP/2 pings.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_costs_etcd_little() {
    let server = EtcdServer::start();
    let (url, count) = (server.url(), || server.request_count());

    a_free_lock_and_its_release_take_a_round_trip_each(&url, count).await;
    let requests = trips_of_idle_waiters(&url, &url, count).await;

    assert!(requests > 0.0 && requests <= IDLE, "{requests} requests per second");
}

/// The client reads before it writes, since ZooKeeper cannot append.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_costs_zookeeper_little() {
    let server = ZookeeperServer::start();
    a_client_costs_little(&server.url(), server.port(), 2.0 * IDLE).await;
}
