//! Starts the private server of a comparison.

use crate::Error;
use crate::delay::DelayProxy;
use crate::server::Server;
use crate::system::stdout_of;
use leasehold_testkit::etcd::EtcdServer;
use leasehold_testkit::mysql::MysqlServer;
use leasehold_testkit::postgres::PostgresServer;
use leasehold_testkit::redis::RedisServer;
use leasehold_testkit::sentinel::wait_until_linked;
use serde::{Deserialize, Serialize};
use std::any::Any;
use std::time::Duration;

/// The usual settings of a managed Redis.
const EVICTION_OPTIONS: [&str; 4] = ["--maxmemory", "1gb", "--maxmemory-policy", "volatile-lru"];

/// The round trip from a Redis primary to its replica.
const REPLICA_DELAY: Duration = Duration::from_millis(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Store {
    Redis,
    Postgres,
    Mariadb,
    Etcd,
}

/// What a commit waits for. Redis always runs without persistence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Commits {
    Buffered,
    Flushed,
    /// Flushed after another 2 ms, as with a network disk. Only on PostgreSQL.
    Slow,
    /// Acknowledged by one replica. Only on Redis.
    Replicated,
    /// Like `Buffered`, on a server that may evict keys. Only on Redis.
    Evictable,
}

/// A server, which is killed on drop.
pub struct RunningStore {
    pub url: String,
    pub port: u16,
    pub replica_url: Option<String>,
    pub version: String,
    _server: Box<dyn Any>,
}

impl Store {
    pub fn label(self) -> &'static str {
        match self {
            Store::Redis => "Redis",
            Store::Postgres => "PostgreSQL",
            Store::Mariadb => "MariaDB",
            Store::Etcd => "etcd",
        }
    }

    /// Starts a server. An SQL database gets a lock table with a row for each of `names`.
    pub fn start(self, commits: Commits, names: &[String]) -> Result<RunningStore, Error> {
        let lock_table = format!(
            "\n{}; INSERT INTO lock_table (name) VALUES ('{}')",
            include_str!("../sql/create_table.sql"),
            names.join("'), ('")
        );
        match self {
            Store::Redis if commits == Commits::Replicated => start_redis_with_replica(),
            Store::Redis if commits == Commits::Evictable => start_redis(&EVICTION_OPTIONS),
            Store::Redis => start_redis(&[]),
            Store::Postgres => Ok(start_postgres(commits, &lock_table)),
            Store::Mariadb => Ok(start_mariadb(commits, &lock_table)),
            Store::Etcd => Ok(start_etcd(commits)),
        }
    }
}

fn start_redis(options: &[&str]) -> Result<RunningStore, Error> {
    let mut server = Server::start_with(options)?;
    Ok(RunningStore {
        url: server.url(),
        port: server.port(),
        replica_url: None,
        version: server.info("server", "redis_version")?,
        _server: Box::new(server),
    })
}

fn start_redis_with_replica() -> Result<RunningStore, Error> {
    let primary = start_redis(&[])?;
    let link = DelayProxy::start(primary.port, REPLICA_DELAY)?;
    let link_port = link.port().to_string();
    let replica = RedisServer::start_with(&["--replicaof", "127.0.0.1", &link_port]);
    wait_until_linked(&replica);

    Ok(RunningStore {
        url: format!("{}?replicas=auto", primary.url),
        port: primary.port,
        replica_url: Some(replica.url()),
        version: primary.version.clone(),
        _server: Box::new((replica, link, primary)),
    })
}

fn start_postgres(commits: Commits, setup: &str) -> RunningStore {
    let mut settings = vec!["max_connections=400"];
    if commits != Commits::Buffered {
        settings.extend(["fsync=on", "synchronous_commit=on", "full_page_writes=on"]);
    }
    if commits == Commits::Slow {
        settings.extend(["commit_delay=2000", "commit_siblings=0"]);
    }

    let server = PostgresServer::start_with(&settings);
    server.query(setup);
    RunningStore {
        url: server.url(),
        port: server.port(),
        replica_url: None,
        version: version_in(&server.query("SHOW server_version").concat()),
        _server: Box::new(server),
    }
}

fn start_mariadb(commits: Commits, setup: &str) -> RunningStore {
    let mut options = vec!["--max-connections=400"];
    if commits != Commits::Buffered {
        options.push("--innodb-flush-log-at-trx-commit=1");
    }

    let server = MysqlServer::start_with(&options);
    server.query(&format!("CREATE DATABASE app; USE app; {setup}"));
    RunningStore {
        url: server.url("app"),
        port: server.port(),
        replica_url: None,
        version: version_in(&server.query("SELECT VERSION()").concat()),
        _server: Box::new(server),
    }
}

fn start_etcd(commits: Commits) -> RunningStore {
    let no_fsync = format!("--unsafe-no-fsync={}", commits == Commits::Buffered);
    let server = EtcdServer::start_with(&[&no_fsync]);
    RunningStore {
        url: server.url(),
        port: server.port(),
        replica_url: None,
        version: version_in(&stdout_of("etcd", &["--version"])),
        _server: Box::new(server),
    }
}

fn version_in(text: &str) -> String {
    let mut numbers = text.split(|c: char| !c.is_ascii_digit() && c != '.');
    numbers
        .find(|number| !number.is_empty())
        .unwrap_or_default()
        .to_owned()
}
