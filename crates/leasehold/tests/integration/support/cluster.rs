//! A Redis Cluster with three shards and optional replicas.

use super::redis::RedisServer;
use leasehold_testkit::process::free_port;
use leasehold_wire::{SLOTS, slot};
use std::thread::sleep;
use std::time::{Duration, Instant};

pub struct RedisCluster {
    /// The first three are the initial primaries.
    pub nodes: Vec<RedisServer>,
}

pub const SHARDS: usize = 3;

impl RedisCluster {
    /// Starts three primaries with `replicas` replicas each.
    ///
    /// The nodes do not detect failures: on a busy host, a short pause would take the cluster down.
    pub fn start(replicas: usize) -> RedisCluster {
        let nodes: Vec<RedisServer> = (0..SHARDS * (1 + replicas))
            .map(|_| RedisCluster::start_node())
            .collect();
        let cluster = RedisCluster { nodes };
        for (shard, node) in cluster.nodes[..SHARDS].iter().enumerate() {
            let first = shard * SLOTS / SHARDS;
            let last = (shard + 1) * SLOTS / SHARDS - 1;
            node.query::<()>(&[
                "CLUSTER",
                "ADDSLOTSRANGE",
                &first.to_string(),
                &last.to_string(),
            ]);
            node.query::<()>(&["CLUSTER", "SET-CONFIG-EPOCH", &(shard + 1).to_string()]);
        }
        for node in &cluster.nodes[1..] {
            let port = cluster.nodes[0].port().to_string();
            let bus = bus_port(&cluster.nodes[0]);
            node.query::<()>(&["CLUSTER", "MEET", "127.0.0.1", &port, &bus]);
        }
        cluster.wait_until(|node| {
            let info: String = node.query(&["CLUSTER", "INFO"]);
            info.contains(&format!("cluster_known_nodes:{}\r", cluster.nodes.len()))
                && info.contains("cluster_state:ok")
        });
        for (index, node) in cluster.nodes[SHARDS..].iter().enumerate() {
            let id: String = cluster.nodes[index % SHARDS].query(&["CLUSTER", "MYID"]);
            // The node may not know its primary's slots yet.
            cluster.wait_until_node(node, |node| {
                redis::cmd("CLUSTER")
                    .arg("REPLICATE")
                    .arg(&id)
                    .exec(&mut node.connection())
                    .is_ok()
            });
        }
        for node in &cluster.nodes[SHARDS..] {
            cluster.wait_until_node(node, |node| {
                node.query::<String>(&["INFO", "replication"])
                    .contains("master_link_status:up")
            });
        }
        cluster.wait_until(|node| {
            node.query::<Vec<redis::Value>>(&["CLUSTER", "SLOTS"]).iter().all(|range| {
                matches!(range, redis::Value::Array(fields) if fields.len() == 3 + replicas)
            })
        });

        // A new node has a short timeout, which speeds up the gossip that forms the cluster.
        cluster.set_node_timeout(Duration::from_mins(10));
        cluster
    }

    /// Sets how long a node may be silent before the others consider it dead.
    pub fn set_node_timeout(&self, timeout: Duration) {
        RedisCluster::set_node_timeout_of(&self.nodes, timeout);
    }

    /// Like [`RedisCluster::set_node_timeout`], for some of the nodes.
    pub fn set_node_timeout_of(nodes: &[RedisServer], timeout: Duration) {
        let millis = timeout.as_millis().to_string();
        for node in nodes {
            node.query::<()>(&["CONFIG", "SET", "cluster-node-timeout", &millis]);
        }
    }

    /// Starts a node that has not joined a cluster.
    pub fn start_node() -> RedisServer {
        let bus = free_port().to_string();
        RedisServer::start_with(&[
            "--cluster-enabled",
            "yes",
            "--cluster-port",
            &bus,
            "--cluster-node-timeout",
            "1000",
            "--repl-diskless-sync-delay",
            "0",
        ])
    }

    fn wait_until(&self, ready: impl Fn(&RedisServer) -> bool) {
        self.nodes
            .iter()
            .for_each(|node| self.wait_until_node(node, &ready));
    }

    fn wait_until_node(&self, node: &RedisServer, ready: impl Fn(&RedisServer) -> bool) {
        let deadline = Instant::now() + Duration::from_mins(1);
        while !ready(node) {
            assert!(Instant::now() < deadline, "the cluster did not form");
            sleep(Duration::from_millis(20));
        }
    }

    /// The URL for tests that are not about a loss of data, which need no pause on a new server.
    pub fn url(&self) -> String {
        self.plain_url() + "?recovery=off"
    }

    /// The URL without options.
    pub fn plain_url(&self) -> String {
        let hosts: Vec<String> = self.nodes[..2]
            .iter()
            .map(|node| format!("127.0.0.1:{}", node.port()))
            .collect();
        format!("redis+cluster://{}", hosts.join(","))
    }

    /// Returns a resource name that maps to `shard`, unless slots have moved.
    pub fn name_on_shard(&self, shard: usize, number: usize) -> String {
        let names = (0..).map(|suffix| format!("r{number}-{suffix}"));
        let shard_of =
            |name: &String| usize::from(slot(&format!("leasehold:{name}"))) * SHARDS / SLOTS;
        names
            .into_iter()
            .find(|name| shard_of(name) == shard)
            .unwrap()
    }

    /// Returns each slot range as `node` sees it: first slot, last slot and index of the primary.
    fn slot_ranges(&self, node: &RedisServer) -> Vec<(u16, u16, usize)> {
        let entries: Vec<(u16, u16, Vec<redis::Value>)> = node
            .query::<Vec<Vec<redis::Value>>>(&["CLUSTER", "SLOTS"])
            .into_iter()
            .map(|mut range| {
                let redis::Value::Array(primary) = range.swap_remove(2) else {
                    panic!("{range:?}")
                };
                let to_slot = |value: &redis::Value| redis::from_redis_value_ref(value).unwrap();
                (to_slot(&range[0]), to_slot(&range[1]), primary)
            })
            .collect();
        let index_of = |primary: &[redis::Value]| {
            let port: u16 = redis::from_redis_value_ref(&primary[1]).unwrap();
            self.nodes
                .iter()
                .position(|other| other.port() == port)
                .unwrap()
        };
        entries
            .iter()
            .map(|(first, last, primary)| (*first, *last, index_of(primary)))
            .collect()
    }

    pub fn primaries(&self) -> std::collections::BTreeSet<usize> {
        self.slot_ranges(&self.nodes[0])
            .into_iter()
            .map(|(.., node)| node)
            .collect()
    }

    /// Moves a slot with all its keys, one key at a time, as `redis-cli --cluster reshard` does.
    pub fn move_slot(&self, slot: u16, from: usize, to: usize) {
        self.start_migration(slot, from, to);
        self.finish_migration(slot, from, to);
    }

    /// Starts a migration, during which each key of the slot may be on either node.
    pub fn start_migration(&self, slot: u16, from: usize, to: usize) {
        let id = |index: usize| self.nodes[index].query::<String>(&["CLUSTER", "MYID"]);
        let slot = slot.to_string();
        let from_id = id(from);
        let to_id = id(to);
        let source = &self.nodes[from];
        let target = &self.nodes[to];
        target.query::<()>(&["CLUSTER", "SETSLOT", &slot, "IMPORTING", &from_id]);
        source.query::<()>(&["CLUSTER", "SETSLOT", &slot, "MIGRATING", &to_id]);
    }

    /// Moves the keys, then assigns the slot to the target node.
    pub fn finish_migration(&self, slot: u16, from: usize, to: usize) {
        let to_id: String = self.nodes[to].query(&["CLUSTER", "MYID"]);
        let slot = slot.to_string();
        let source = &self.nodes[from];
        let target = &self.nodes[to];
        let port = target.port().to_string();
        loop {
            let keys: Vec<String> = source.query(&["CLUSTER", "GETKEYSINSLOT", &slot, "10"]);
            if keys.is_empty() {
                break;
            }
            for key in keys {
                source.query::<String>(&["MIGRATE", "127.0.0.1", &port, &key, "0", "5000"]);
            }
        }
        // Update the new owner first. The other nodes would only learn of the move later.
        let others = self
            .primaries()
            .into_iter()
            .filter(|node| ![from, to].contains(node));
        for node in [to, from].into_iter().chain(others) {
            self.nodes[node].query::<()>(&["CLUSTER", "SETSLOT", &slot, "NODE", &to_id]);
        }
    }
}

fn bus_port(node: &RedisServer) -> String {
    let mut config: Vec<String> = node.query(&["CONFIG", "GET", "cluster-port"]);
    config.pop().unwrap()
}
