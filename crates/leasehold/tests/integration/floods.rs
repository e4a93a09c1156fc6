//! A flood of acquires on a real server of finite capacity costs no lock and no throughput.

use crate::support::databases::Database;
use crate::support::redis::RedisServer;
use leasehold::{Client, GuardState};
use leasehold_testkit::etcd::EtcdServer;
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::zookeeper::ZookeeperServer;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// In cycles per second. Even a busy machine could do far more.
const CAPACITY: u64 = 100;

const CALM_TASKS: usize = 32;
const CALM_TIME: Duration = Duration::from_secs(5);

const FLOOD_TASKS: usize = 4000;

/// Longer than the default TTL.
const FLOOD_TIME: Duration = Duration::from_secs(35);

const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(5);

/// Lets each task acquire and release one new lock after another. Returns the number of grants.
async fn run_tasks(client: &Client, tasks: usize, duration: Duration) -> u64 {
    static NEXT_ORDER: AtomicU64 = AtomicU64::new(1_000_000);

    let end = Instant::now() + duration;
    let mut running = JoinSet::new();
    for _ in 0..tasks {
        let client = client.clone();
        running.spawn(async move {
            let mut grants = 0;
            while Instant::now() < end {
                let order = NEXT_ORDER.fetch_add(1, Ordering::Relaxed);
                let lock = client.mutex(format!("order:{order}")).unwrap();
                if let Ok(guard) = lock.acquire_timeout(ACQUIRE_TIMEOUT).await {
                    grants += u64::from(Instant::now() < end);
                    // A release that times out is retried in the background.
                    let _ = guard.expect("the lock is free").release().await;
                }
            }
            grants
        });
    }
    running.join_all().await.into_iter().sum()
}

async fn assert_survives_flood(url: &str, proxies: &[Proxy]) {
    let client = Client::connect(url).await.unwrap();
    let cycles = run_tasks(&client, CALM_TASKS, CALM_TIME).await;
    for throttle in proxies.iter().map(Proxy::throttle) {
        throttle.set_rate(throttle.total_bytes() / cycles * CAPACITY);
    }
    let names = (0..20).map(|number| format!("held:{number}"));
    let held = client.lock_all(names).unwrap().acquire().await.unwrap();
    let rate = async |tasks, time: Duration| {
        run_tasks(&client, tasks, time).await as f64 / time.as_secs_f64()
    };

    let calm = rate(CALM_TASKS, CALM_TIME).await;
    let flooded = rate(FLOOD_TASKS, FLOOD_TIME).await;
    println!("{url}: {:.2} of the calm rate", flooded / calm);

    assert!(
        held.guards()
            .iter()
            .all(|guard| guard.state() == GuardState::Held)
    );
    assert!(
        flooded >= 0.7 * calm,
        "{flooded:.0} grants per second, against {calm:.0}"
    );
}

async fn assert_servers_survive_flood(scheme: &str, ports: &[u16]) {
    let proxies: Vec<Proxy> = ports.iter().copied().map(Proxy::for_port).collect();
    let hosts: Vec<String> = proxies
        .iter()
        .map(|proxy| format!("127.0.0.1:{}", proxy.port()))
        .collect();

    assert_survives_flood(&format!("{scheme}://{}", hosts.join(",")), &proxies).await;
}

#[tokio::test]
#[ignore = "run by `cargo xtask test --long`"]
async fn redis_survives_a_flood() {
    let server = RedisServer::start();
    assert_servers_survive_flood("redis", &[server.port()]).await;
}

#[tokio::test]
#[ignore = "run by `cargo xtask test --long`"]
async fn redlock_survives_a_flood() {
    let servers = [(); 3].map(|()| RedisServer::start());
    assert_servers_survive_flood("redlock", &servers.each_ref().map(RedisServer::port)).await;
}

#[tokio::test]
#[ignore = "run by `cargo xtask test --long`"]
async fn etcd_survives_a_flood() {
    let server = EtcdServer::start();
    assert_servers_survive_flood("etcd", &[server.port()]).await;
}

#[tokio::test]
#[ignore = "run by `cargo xtask test --long`"]
async fn zookeeper_survives_a_flood() {
    let server = ZookeeperServer::start();
    assert_servers_survive_flood("zookeeper", &[server.port()]).await;
}

#[tokio::test]
#[ignore = "run by `cargo xtask test --long`"]
async fn postgres_survives_a_flood() {
    let database = Database::postgres();
    let (proxy, url) = database.proxy();
    assert_survives_flood(&url, &[proxy]).await;
}

#[tokio::test]
#[ignore = "run by `cargo xtask test --long`"]
async fn mysql_survives_a_flood() {
    let database = Database::mysql();
    let (proxy, url) = database.proxy();
    assert_survives_flood(&url, &[proxy]).await;
}
