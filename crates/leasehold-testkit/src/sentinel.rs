//! A Redis primary with replicas, and three sentinels that fail over to one of them.

use crate::process::free_port;
use crate::redis::RedisServer;
use crate::tool::Tool;
use std::fs;
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// The name under which the sentinels monitor the primary.
pub const PRIMARY_NAME: &str = "orders";

/// Redis servers and the sentinels that watch them.
pub struct Deployment {
    /// The Redis servers. The first one is the initial primary.
    pub servers: Vec<RedisServer>,
    /// The sentinels.
    pub sentinels: Vec<Sentinel>,
}

impl Deployment {
    /// Starts a primary with its replicas and sentinels. A server counts as down after 500 ms.
    pub fn start(replicas: usize) -> Deployment {
        let no_sync_delay = ["--repl-diskless-sync-delay", "0"];
        let mut servers = vec![RedisServer::start_with(&no_sync_delay)];
        for _ in 0..replicas {
            let primary = servers[0].port().to_string();
            let options = [&no_sync_delay[..], &["--replicaof", "127.0.0.1", &primary]].concat();
            servers.push(RedisServer::start_with(&options));
        }
        servers[1..].iter().for_each(wait_until_linked);
        let sentinels = (0..3)
            .map(|_| Sentinel::start(servers[0].port()))
            .collect::<Vec<_>>();
        let deployment = Deployment { servers, sentinels };
        deployment.wait_until_ready();
        deployment
    }

    /// The URL for tests that are not about a loss of data, which need no pause on a new server.
    pub fn url(&self) -> String {
        self.plain_url() + "?recovery=off"
    }

    /// The URL without options.
    pub fn plain_url(&self) -> String {
        let hosts: Vec<String> = self
            .sentinels
            .iter()
            .map(|sentinel| format!("127.0.0.1:{}", sentinel.port))
            .collect();
        format!("redis+sentinel://{}/{PRIMARY_NAME}", hosts.join(","))
    }

    /// Waits until the sentinels know each other and the replicas, so that they can fail over.
    fn wait_until_ready(&self) {
        let deadline = Instant::now() + Duration::from_mins(1);
        for sentinel in &self.sentinels {
            let is_ready = || {
                let state: Vec<String> = sentinel
                    .query(&["SENTINEL", "MASTER", PRIMARY_NAME])
                    .unwrap_or_default();
                let field = |name: &str| {
                    state
                        .chunks(2)
                        .find(|pair| pair[0] == name)
                        .and_then(|pair| pair[1].parse().ok())
                };
                field("num-other-sentinels") == Some(self.sentinels.len() - 1)
                    && field("num-slaves") == Some(self.servers.len() - 1)
            };
            while !is_ready() {
                assert!(
                    Instant::now() < deadline,
                    "the sentinels did not find each other"
                );
                sleep(Duration::from_millis(20));
            }
        }
    }

    /// The port of the primary, according to a majority of the sentinels.
    pub fn primary(&self) -> Option<u16> {
        let mut ports: Vec<u16> = self
            .sentinels
            .iter()
            .filter_map(|sentinel| {
                let address: Vec<String> = sentinel
                    .query(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", PRIMARY_NAME])
                    .ok()?;
                address.get(1)?.parse().ok()
            })
            .collect();
        ports.sort_unstable();
        // If a majority names one port, that is the median.
        let median = ports.get(ports.len() / 2).copied()?;
        (ports.iter().filter(|port| **port == median).count() > self.sentinels.len() / 2)
            .then_some(median)
    }

    /// Waits until a majority of the sentinels reports a primary other than `old`.
    pub fn wait_for_switch(&self, old: u16) {
        let deadline = Instant::now() + Duration::from_mins(1);
        while self.primary().is_none_or(|port| port == old) {
            assert!(Instant::now() < deadline, "the sentinels did not fail over");
            sleep(Duration::from_millis(5));
        }
    }

    /// The server on this port.
    pub fn server(&mut self, port: u16) -> &mut RedisServer {
        self.servers
            .iter_mut()
            .find(|server| server.port() == port)
            .unwrap()
    }
}

/// Waits until a replica has the data of its primary.
pub fn wait_until_linked(replica: &RedisServer) {
    while !replica
        .query::<String>(&["INFO", "replication"])
        .contains("master_link_status:up")
    {
        sleep(Duration::from_millis(10));
    }
}

/// A sentinel that is killed on drop.
pub struct Sentinel {
    process: Child,
    /// The port for clients.
    pub port: u16,
    _directory: TempDir,
}

impl Sentinel {
    /// Starts a sentinel for the primary on this port.
    pub fn start(primary: u16) -> Sentinel {
        Tool::Redis.require();
        // Another process may take the free port before the sentinel does.
        for _ in 0..5 {
            let port = free_port();
            let directory = tempfile::tempdir().unwrap();
            let file = directory.path().join("sentinel.conf");
            let text = format!(
                "port {port}\nbind 127.0.0.1\ndir {}\n\
                sentinel monitor {PRIMARY_NAME} 127.0.0.1 {primary} 2\n\
                sentinel down-after-milliseconds {PRIMARY_NAME} 500\n\
                sentinel failover-timeout {PRIMARY_NAME} 3000\n",
                directory.path().display()
            );
            fs::write(&file, text).unwrap();
            let process = Command::new("redis-server")
                .arg(&file)
                .arg("--sentinel")
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .spawn()
                .expect("redis-server is installed");
            let mut sentinel = Sentinel {
                process,
                port,
                _directory: directory,
            };
            let deadline = Instant::now() + Duration::from_secs(20);
            while sentinel.process.try_wait().unwrap().is_none() && Instant::now() < deadline {
                if sentinel
                    .query::<Vec<String>>(&["SENTINEL", "MASTER", PRIMARY_NAME])
                    .is_ok()
                {
                    return sentinel;
                }
                sleep(Duration::from_millis(5));
            }
        }
        panic!("server did not start: a sentinel");
    }

    /// Sends one command.
    ///
    /// # Errors
    /// Fails on an error reply, or if there is no reply within a second.
    pub fn query<T: redis::FromRedisValue>(&self, args: &[&str]) -> redis::RedisResult<T> {
        let client = redis::Client::open(format!("redis://127.0.0.1:{}", self.port))?;
        let mut connection = client.get_connection_with_timeout(Duration::from_secs(1))?;
        connection.set_read_timeout(Some(Duration::from_secs(1)))?;
        redis::cmd(args[0]).arg(&args[1..]).query(&mut connection)
    }

    /// Pauses the sentinel without closing its connections.
    pub fn freeze(&self) {
        let pid = rustix::process::Pid::from_child(&self.process);
        rustix::process::kill_process(pid, rustix::process::Signal::STOP).unwrap();
    }
}

impl Drop for Sentinel {
    fn drop(&mut self) {
        // The process may have exited.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
