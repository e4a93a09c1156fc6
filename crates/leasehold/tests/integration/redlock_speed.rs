//! Redlock's speed with high latency, and its fairness compared with the published algorithm.
#![cfg(feature = "redis")]

use crate::support::redis::RedisServer;
use crate::support::redlock::Servers;
use leasehold::Client;
use leasehold_testkit::crowd::{self, Cycle, contend, textbook_redlock};
use leasehold_testkit::proxy::Proxy;
use std::time::{Duration, Instant};

/// Much longer than the delays that other load on the machine causes.
const AWAY: Duration = Duration::from_millis(25);

/// Servers behind proxies that add latency.
struct Distant {
    servers: Servers,
    client: Client,
    _proxies: Vec<Proxy>,
}

impl Distant {
    async fn start(count: usize) -> Distant {
        let servers = Servers::start(count);
        let proxies: Vec<Proxy> =
            servers.0.iter().map(|server| Proxy::for_port(server.port())).collect();
        let hosts =
            proxies.iter().map(|proxy| format!("127.0.0.1:{}", proxy.port())).collect::<Vec<_>>();
        let scheme = if count == 1 { "redis" } else { "redlock" };
        let client = Client::connect(&format!("{scheme}://{}", hosts.join(","))).await.unwrap();
        proxies.iter().for_each(|proxy| proxy.set_delay(AWAY));
        Distant { servers, client, _proxies: proxies }
    }

    /// Returns the second fastest of 11 cycles, to exclude other load on the machine.
    async fn cycle(&self) -> Duration {
        let mut times = Vec::new();
        for _ in 0..11 {
            let begun = Instant::now();
            self.client.mutex("a").unwrap().acquire().await.unwrap().release().await.unwrap();
            times.push(begun.elapsed());
        }
        times.sort();
        times[1]
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn five_distant_servers_take_hardly_longer_than_one() {
    let one = Distant::start(1).await.cycle().await;
    let five = Distant::start(5).await.cycle().await;
    println!("one server: {one:?}, five: {five:?}");
    assert!(five < one * 12 / 10, "one server: {one:?}, five: {five:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_that_is_frozen_or_killed_slows_nothing_down() {
    let mut distant = Distant::start(3).await;
    let whole = distant.cycle().await;
    distant.servers.0[0].freeze();
    let frozen = distant.cycle().await;
    distant.servers.0[0].thaw();
    distant.servers.0[0].kill();
    let killed = distant.cycle().await;
    let times = format!("healthy: {whole:?}, one frozen: {frozen:?}, killed: {killed:?}");
    println!("{times}");
    assert!(frozen.max(killed) < whole * 12 / 10, "{times}");
}

const MEASURED: Duration = Duration::from_secs(4);

/// `cargo xtask bench` measures the wait times.
#[test]
fn a_client_that_waits_is_overtaken_less_often_than_with_textbook_rounds() {
    let clients =
        std::env::var("LEASEHOLD_CLIENTS").ok().and_then(|text| text.parse().ok()).unwrap_or(8);
    let servers = Servers::start(3);
    let ports: Vec<u16> = servers.0.iter().map(RedisServer::port).collect();
    let url = servers.url("");
    // On a busy machine, a round may have too few grants to compare.
    let holds = (0..4).any(|_| {
        let theirs = contend((clients, MEASURED), |number| textbook_redlock(&ports, number));
        let ours = contend((clients, MEASURED), |_| ours(&url));
        println!("{clients} clients: ours {ours:?}, textbook {theirs:?}");
        ours.p99_overtaken <= theirs.p99_overtaken / 2
    });
    assert!(holds, "see the figures above");
}

fn ours(url: &str) -> Cycle {
    let client = leasehold::blocking::Client::connect(url).unwrap();
    let lock = client.mutex("ours").unwrap();
    crowd::client(
        move || lock.acquire().unwrap(),
        |guard| {
            guard.release().unwrap();
        },
    )
}
