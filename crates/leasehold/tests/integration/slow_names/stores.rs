//! The stores that accept several hosts, each with names for them and a way to fail over.

use super::Name;
use crate::support::cluster::{RedisCluster, SHARDS};
use leasehold_testkit::etcd::EtcdServer;
use leasehold_testkit::postgres::PostgresServer;
use leasehold_testkit::process::{free_port, wait_until};
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::redis::RedisServer;
use leasehold_testkit::sentinel::{Deployment, PRIMARY_NAME};
use leasehold_testkit::zookeeper::ZookeeperServer;
use rustix::process::Signal;
use std::time::Duration;

pub trait Store {
    /// Gives the hosts their names.
    fn hosts(&self) -> Hosts;

    /// Waits until both clients have all the connections that the outage takes for granted.
    fn wait_for_clients(&self) {}

    /// Starts an outage, in which the live hosts fail too. Returns the ports of the dead host.
    fn fail(&mut self) -> Vec<u16>;

    /// Ends the outage. The dead host stays dead.
    fn recover(&mut self);

    /// What the store's recovery adds to the outage.
    fn pause(&self) -> Duration {
        Duration::ZERO
    }
}

pub struct Hosts {
    pub url: String,
    /// The name of the host that dies in the outage.
    pub dead: Name,
    pub live: Vec<Name>,
    /// A lock that the outage affects.
    pub lock: String,
}

impl Hosts {
    /// The URL has `head`, the hosts with these ports, and `tail`. The first host dies.
    fn new(head: &str, ports: &[u16], tail: &str) -> Hosts {
        let mut names: Vec<Name> = ports.iter().map(|_| Name::new()).collect();
        let hosts = names.iter().zip(ports).map(|(name, port)| name.at(*port));
        Hosts {
            url: format!("{head}{}{tail}", hosts.collect::<Vec<_>>().join(",")),
            dead: names.remove(0),
            live: names,
            lock: "job".into(),
        }
    }
}

/// The primary crashes, and its standby is promoted.
pub struct Postgres {
    primary: PostgresServer,
    standby: PostgresServer,
}

impl Postgres {
    pub fn start() -> Postgres {
        let primary = PostgresServer::start();
        let standby = primary.start_standby("standby");
        Postgres { primary, standby }
    }
}

impl Store for Postgres {
    fn hosts(&self) -> Hosts {
        let ports = [self.primary.port(), self.standby.port()];
        Hosts::new("postgres://postgres@", &ports, "/postgres")
    }

    fn fail(&mut self) -> Vec<u16> {
        let position = &self.primary.query("SELECT pg_current_wal_lsn()")[0];
        let has_lock = format!("SELECT pg_last_wal_replay_lsn() >= '{position}'");
        wait_until("the standby lags", || {
            self.standby.query(&has_lock) == ["t"]
        });

        self.primary.crash();
        vec![self.primary.port()]
    }

    fn recover(&mut self) {
        assert_eq!(self.standby.query("SELECT pg_promote()"), ["t"]);
    }

    fn pause(&self) -> Duration {
        Duration::from_secs(5)
    }
}

/// The URL names a former server, and the live one restarts.
pub struct Etcd {
    former_port: u16,
    server: EtcdServer,
}

impl Etcd {
    pub fn start() -> Etcd {
        Etcd {
            former_port: free_port(),
            server: EtcdServer::start(),
        }
    }
}

impl Store for Etcd {
    fn hosts(&self) -> Hosts {
        Hosts::new("etcd://", &[self.former_port, self.server.port()], "")
    }

    fn fail(&mut self) -> Vec<u16> {
        self.server.signal(Signal::KILL);
        vec![self.former_port]
    }

    fn recover(&mut self) {
        self.server.restart();
    }
}

/// Like [`Etcd`].
pub struct Zookeeper {
    former_port: u16,
    server: ZookeeperServer,
}

impl Zookeeper {
    pub fn start() -> Zookeeper {
        Zookeeper {
            former_port: free_port(),
            server: ZookeeperServer::start(),
        }
    }
}

impl Store for Zookeeper {
    fn hosts(&self) -> Hosts {
        Hosts::new("zookeeper://", &[self.former_port, self.server.port()], "")
    }

    fn fail(&mut self) -> Vec<u16> {
        self.server.signal(Signal::KILL);
        vec![self.former_port]
    }

    fn recover(&mut self) {
        self.server.restart();
    }
}

/// The host of the primary and of one sentinel dies. Clients reach another sentinel only after the
/// failover, so their first attempt finds no majority.
pub struct Sentinel {
    deployment: Deployment,
    late_sentinel: Proxy,
}

impl Sentinel {
    pub fn start() -> Sentinel {
        let deployment = Deployment::start(1);
        let late_sentinel = Proxy::for_port(deployment.sentinels[1].port);
        Sentinel {
            deployment,
            late_sentinel,
        }
    }
}

impl Store for Sentinel {
    fn hosts(&self) -> Hosts {
        let sentinels = &self.deployment.sentinels;
        let ports = [
            sentinels[0].port,
            self.late_sentinel.port(),
            sentinels[2].port,
        ];
        Hosts::new("redis+sentinel://", &ports, &format!("/{PRIMARY_NAME}"))
    }

    fn fail(&mut self) -> Vec<u16> {
        let primary = &mut self.deployment.servers[0];
        wait_for_replica(primary);
        set_reachable(&self.late_sentinel, false);

        primary.kill();
        let sentinel_port = self.deployment.sentinels.remove(0).port;
        vec![primary.port(), sentinel_port]
    }

    fn recover(&mut self) {
        let old_primary = self.deployment.servers[0].port();
        self.deployment.wait_for_switch(old_primary);
        set_reachable(&self.late_sentinel, true);
    }
}

/// A primary dies, and its replica takes over. The nodes announce their names.
pub struct Cluster {
    cluster: RedisCluster,
    names: Vec<Name>,
}

impl Cluster {
    pub fn start() -> Cluster {
        let cluster = RedisCluster::start(1);
        let names = announce_names(&cluster);
        Cluster { cluster, names }
    }
}

impl Store for Cluster {
    fn hosts(&self) -> Hosts {
        let seed = |index: usize| self.names[index].at(self.cluster.nodes[index].port());
        Hosts {
            url: format!("redis+cluster://{},{}", seed(0), seed(1)),
            dead: self.names[0].clone(),
            live: self.names[1..].to_vec(),
            lock: self.cluster.name_on_shard(0, 1),
        }
    }

    fn fail(&mut self) -> Vec<u16> {
        let primary = &mut self.cluster.nodes[0];
        wait_for_replica(primary);
        primary.kill();
        vec![primary.port()]
    }

    fn recover(&mut self) {
        let replica = &self.cluster.nodes[SHARDS];
        replica.query::<()>(&["CLUSTER", "FAILOVER", "TAKEOVER"]);

        let address = format!("127.0.0.1:{}@", replica.port());
        for node in &self.cluster.nodes[1..] {
            wait_until("a node does not know the new primary", || {
                let nodes: String = node.query(&["CLUSTER", "NODES"]);
                let mut lines = nodes.lines();
                lines.any(|line| line.contains(&address) && line.contains("master"))
            });
        }
    }
}

/// Makes each node report the others by a host name. Returns the names.
pub fn announce_names(cluster: &RedisCluster) -> Vec<Name> {
    let names: Vec<Name> = cluster.nodes.iter().map(|_| Name::new()).collect();
    for (node, name) in cluster.nodes.iter().zip(&names) {
        let set = |option, value| node.query::<()>(&["CONFIG", "SET", option, value]);
        set("cluster-announce-hostname", &*name.0);
        set("cluster-preferred-endpoint-type", "hostname");
    }

    for node in &cluster.nodes {
        wait_until("a node does not know the others' names", || {
            let nodes: String = node.query(&["CLUSTER", "NODES"]);
            names.iter().all(|name| nodes.contains(&name.0))
        });
    }
    names
}

/// One server dies, and another is unreachable for a while, so that there is no majority.
pub struct Redlock {
    servers: [RedisServer; 3],
    interrupted: Proxy,
}

impl Redlock {
    pub fn start() -> Redlock {
        let servers = [(); 3].map(|()| RedisServer::start());
        let interrupted = Proxy::for_port(servers[1].port());
        Redlock {
            servers,
            interrupted,
        }
    }
}

impl Store for Redlock {
    fn hosts(&self) -> Hosts {
        let [dead, _, healthy] = self.servers.each_ref().map(RedisServer::port);
        let ports = [dead, self.interrupted.port(), healthy];
        Hosts::new("redlock://", &ports, "?max_ttl=2m")
    }

    /// A client is ready with a majority, but the lock must be on both servers that survive.
    fn wait_for_clients(&self) {
        for server in &self.servers {
            wait_until("a client has not connected", || {
                server.query::<Vec<String>>(&["PUBSUB", "CHANNELS"]).len() >= 2
            });
        }
    }

    fn fail(&mut self) -> Vec<u16> {
        set_reachable(&self.interrupted, false);
        self.servers[0].kill();
        vec![self.servers[0].port()]
    }

    fn recover(&mut self) {
        set_reachable(&self.interrupted, true);
    }
}

fn wait_for_replica(primary: &RedisServer) {
    let offset = |prefix: &str| {
        let info: String = primary.query(&["INFO", "replication"]);
        let (_, rest) = info.split_once(prefix)?;
        rest.split([',', '\r']).next()?.parse::<u64>().ok()
    };

    let written = offset("master_repl_offset:");
    wait_until("the replica lags", || offset(",offset=") >= written);
}

fn set_reachable(proxy: &Proxy, is_reachable: bool) {
    proxy.reject_connections(!is_reachable);
    if !is_reachable {
        proxy.reset_connections();
    }
}
