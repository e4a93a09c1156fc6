//! The Redlock fixture for the conformance suites, and a set of servers for other tests.

use super::redis::RedisServer;
use super::redis_client::eventually;
use leasehold::ResourceName;
use leasehold::conformance::{Pending, Store};
use leasehold::engine::{Context, Engine};
use leasehold::engines;
use leasehold::runtime::Runtime;
use leasehold_wire::Space;
use leasehold_wire::quorum::QuorumKeys;
use std::sync::Arc;
use std::time::Duration;

/// Opens an isolated store on three fresh servers.
pub fn open() -> impl Store {
    let servers = Servers::start(3);
    let ports = servers.ports();
    open_at(servers, &ports)
}

/// Opens a store whose clients reach `servers` at these ports, such as those of proxies.
pub fn open_at(servers: Servers, ports: &[u16]) -> impl Store + use<> {
    Fixture {
        servers,
        // The suites use leases of up to several hours.
        url: url_of(ports, "?max_ttl=24h"),
        runtime: Runtime::with_thread("redlock").unwrap(),
    }
}

fn url_of(ports: &[u16], options: &str) -> String {
    let hosts: Vec<String> = ports
        .iter()
        .map(|port| format!("127.0.0.1:{port}"))
        .collect();
    format!("redlock://{}{options}", hosts.join(","))
}

struct Fixture {
    servers: Servers,
    url: String,
    runtime: Runtime,
}

impl Store for Fixture {
    fn runtime(&self) -> &Runtime {
        &self.runtime
    }

    fn connect(&self, context: Context) -> Pending<'_, Arc<dyn Engine>> {
        Box::pin(async move {
            let channel = Space::new(Space::DEFAULT_PREFIX)
                .unwrap()
                .channel(context.client);
            let engine = engines::open(&self.url, context).await;
            let engine = engine.expect("the servers are reachable");
            // Connecting needs only a majority. A client that lacks the server with the queue would
            // wait on another one at first, and lose its position.
            let is_connected = |server: &RedisServer| {
                server
                    .query::<(String, u32)>(&["PUBSUB", "NUMSUB", &channel])
                    .1
                    > 0
            };
            eventually("every server is connected", || {
                self.servers.0.iter().all(is_connected)
            })
            .await;
            engine
        })
    }

    /// A release succeeds once a majority has replied, so the last server may get it later. If that
    /// server has the gate, it still shows the claim as a waiter.
    fn settle<'a>(&'a self, resource: &'a ResourceName) -> Pending<'a, ()> {
        Box::pin(async {
            for _ in 0..1_000 {
                if self.servers.residue(resource).is_empty() {
                    return;
                }
                self.runtime.sleep(Duration::from_millis(10)).await;
            }
        })
    }

    fn residue<'a>(&'a self, resource: &'a ResourceName) -> Pending<'a, Vec<String>> {
        Box::pin(async { self.servers.residue(resource) })
    }
}

/// Independent Redis servers that form one Redlock store.
pub struct Servers(pub Vec<RedisServer>);

impl Servers {
    pub fn start(count: usize) -> Servers {
        Servers((0..count).map(|_| RedisServer::start()).collect())
    }

    /// Returns the `redlock://` URL of the servers, followed by `options`.
    pub fn url(&self, options: &str) -> String {
        url_of(&self.ports(), options)
    }

    pub fn ports(&self) -> Vec<u16> {
        self.0.iter().map(RedisServer::port).collect()
    }

    pub fn residue(&self, resource: &ResourceName) -> Vec<String> {
        let QuorumKeys { lock, gate, .. } =
            QuorumKeys::new(&Space::new(Space::DEFAULT_PREFIX).unwrap(), resource);
        let keys = [lock, gate.lock, gate.queue, gate.places];
        let existing = self.0.iter().flat_map(|server| {
            keys.iter()
                .filter(|key| server.query::<u32>(&["EXISTS", key]) > 0)
        });
        existing.cloned().collect()
    }
}
