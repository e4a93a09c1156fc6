//! Redlock's speed with high latency, and its fairness compared with the published algorithm.
#![cfg(feature = "redis")]

use crate::support::redis::RedisServer;
use crate::support::redlock::Servers;
use leasehold::Client;
use leasehold_testkit::crowd::{self, Cycle, contend, textbook_redlock};
use leasehold_testkit::proxy::Proxy;
use std::time::{Duration, Instant};

/// Much longer than the delays that other load on the machine causes.
const ONE_WAY_DELAY: Duration = Duration::from_millis(25);

/// Servers behind proxies that add latency.
struct RemoteServers {
    servers: Servers,
    client: Client,
    _proxies: Vec<Proxy>,
}

impl RemoteServers {
    async fn start(count: usize) -> RemoteServers {
        let servers = Servers::start(count);
        let proxies: Vec<Proxy> = servers
            .0
            .iter()
            .map(|server| Proxy::for_port(server.port()))
            .collect();
        let hosts = proxies
            .iter()
            .map(|proxy| format!("127.0.0.1:{}", proxy.port()))
            .collect::<Vec<_>>();
        let scheme = if count == 1 { "redis" } else { "redlock" };
        let client = Client::connect(&format!("{scheme}://{}", hosts.join(",")))
            .await
            .unwrap();
        proxies
            .iter()
            .for_each(|proxy| proxy.set_delay(ONE_WAY_DELAY));
        RemoteServers {
            servers,
            client,
            _proxies: proxies,
        }
    }

    /// Returns the second fastest of 11 cycles, to exclude other load on the machine.
    async fn cycle_time(&self) -> Duration {
        let mut times = Vec::new();
        for _ in 0..11 {
            let start = Instant::now();
            self.client
                .mutex("a")
                .unwrap()
                .acquire()
                .await
                .unwrap()
                .release()
                .await
                .unwrap();
            times.push(start.elapsed());
        }
        times.sort();
        times[1]
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn five_remote_servers_are_nearly_as_fast_as_one() {
    let one = RemoteServers::start(1).await.cycle_time().await;
    let five = RemoteServers::start(5).await.cycle_time().await;
    println!("one server: {one:?}, five: {five:?}");
    assert!(five < one * 12 / 10, "one server: {one:?}, five: {five:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frozen_or_killed_server_adds_no_latency() {
    let mut remote = RemoteServers::start(3).await;
    let healthy = remote.cycle_time().await;
    remote.servers.0[0].freeze();
    let frozen = remote.cycle_time().await;
    remote.servers.0[0].thaw();
    remote.servers.0[0].kill();
    let killed = remote.cycle_time().await;
    let times = format!("healthy: {healthy:?}, one frozen: {frozen:?}, killed: {killed:?}");
    println!("{times}");
    assert!(frozen.max(killed) < healthy * 12 / 10, "{times}");
}

const MAX_RUN_TIME: Duration = Duration::from_secs(4);

#[test]
fn waiter_is_overtaken_less_than_in_textbook_redlock() {
    let clients = std::env::var("LEASEHOLD_CLIENTS")
        .ok()
        .and_then(|text| text.parse().ok())
        .unwrap_or(8);
    let servers = Servers::start(3);
    let ports: Vec<u16> = servers.0.iter().map(RedisServer::port).collect();
    let url = servers.url("");

    // On a busy machine, a round may have too few grants to compare.
    let is_fairer = (0..4).any(|_| {
        let baseline = contend(clients, MAX_RUN_TIME, |number| {
            textbook_redlock(&ports, number)
        });
        let stats = contend(clients, MAX_RUN_TIME, |_| leasehold_client(&url));
        println!("{clients} clients: ours {stats:?}, textbook {baseline:?}");
        stats.p99_overtaken <= baseline.p99_overtaken / 2
    });

    assert!(is_fairer, "see the figures above");
}

fn leasehold_client(url: &str) -> Cycle {
    let client = leasehold::blocking::Client::connect(url).unwrap();
    let lock = client.mutex("ours").unwrap();
    crowd::client(
        move || lock.acquire().unwrap(),
        |guard| {
            guard.release().unwrap();
        },
    )
}
