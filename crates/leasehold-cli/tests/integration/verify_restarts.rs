//! `leasehold verify` passes for a minute while connections are cut and the server is restarted.

use crate::support::TestDir;
use crate::support::verify::{OpenRun, start_cluster, start_redlock};
use leasehold_testkit::etcd::EtcdServer;
use leasehold_testkit::galera::GaleraCluster;
use leasehold_testkit::mysql::MysqlServer;
use leasehold_testkit::postgres::{Pooler, PostgresServer};
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::redis::RedisServer;
use leasehold_testkit::sentinel::{PRIMARY_NAME, Sentinel};
use leasehold_testkit::zookeeper::ZookeeperServer;
use std::thread::sleep;
use std::time::Duration;

const FAULT_INTERVAL: Duration = Duration::from_secs(3);

/// Redis keeps its locks through a restart only with these options.
const PERSISTENT: [&str; 4] = ["--appendonly", "yes", "--appendfsync", "always"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    CutConnections,
    /// The server is killed, and starts again with its data.
    Restart,
}

/// Runs the default load for a minute, with a restart in the middle.
fn verify_under_faults(store: &[&str], mut inject: impl FnMut(Fault)) {
    let run = OpenRun::start(store, &["--json"]);

    for step in 0..20 {
        inject(if step == 10 {
            Fault::Restart
        } else {
            Fault::CutConnections
        });
        sleep(FAULT_INTERVAL);
    }

    assert_eq!(run.stop_without_violation()["verdict"], "passed");
}

/// Cuts the connections at a proxy in front of the `port` in `url`.
fn verify_through_proxy(url: &str, port: u16, mut restart: impl FnMut()) {
    let proxy = Proxy::for_port(port);
    let url = url.replace(&format!(":{port}"), &format!(":{}", proxy.port()));

    verify_under_faults(&["--url", &url], |fault| match fault {
        Fault::CutConnections => proxy.reset_connections(),
        Fault::Restart => restart(),
    });
}

fn inject_into_redis(server: &mut RedisServer, fault: Fault) {
    if fault == Fault::Restart {
        server.kill();
        server.restart();
        return;
    }

    for kind in ["normal", "pubsub"] {
        let command = format!("CLIENT KILL TYPE {kind}");
        server.send_inline(&command).unwrap();
    }
}

#[test]
#[ignore = "takes a minute: cargo xtask test --long verify"]
fn sqlite_passes_for_a_minute() {
    let dir = TestDir::new();

    verify_under_faults(&["--url", &dir.url()], |_| {});
}

#[test]
#[ignore = "takes a minute: cargo xtask test --long verify"]
fn redis_passes() {
    let mut server = RedisServer::start_with(&PERSISTENT);

    verify_under_faults(&["--url", &server.plain_url()], |fault| {
        inject_into_redis(&mut server, fault);
    });
}

/// Without a replica, no failover can lose a lock.
#[test]
#[ignore = "takes a minute: cargo xtask test --long verify"]
fn sentinel_passes() {
    let mut primary = RedisServer::start_with(&PERSISTENT);
    let sentinel = Sentinel::start(primary.port());
    let url = format!(
        "redis+sentinel://127.0.0.1:{}/{PRIMARY_NAME}",
        sentinel.port
    );

    verify_under_faults(&["--url", &url], |fault| {
        inject_into_redis(&mut primary, fault);
    });
}

#[test]
#[ignore = "takes a minute: cargo xtask test --long verify"]
fn cluster_passes() {
    let (mut node, url) = start_cluster(&PERSISTENT);

    verify_under_faults(&["--url", &url], |fault| {
        inject_into_redis(&mut node, fault);
    });
}

#[test]
#[ignore = "takes a minute: cargo xtask test --long verify"]
fn redlock_passes() {
    let (mut servers, url) = start_redlock();
    let mut turn = 0;

    verify_under_faults(&["--url", &url], |fault| {
        turn += 1;
        inject_into_redis(&mut servers[turn % 3], fault);
    });
}

#[test]
#[ignore = "takes a minute: cargo xtask test --long verify"]
fn fallback_passes() {
    let mut redis = RedisServer::start_with(&PERSISTENT);
    let database = PostgresServer::start();
    let store = ["--url", &redis.plain_url(), "--fallback", &database.url()];

    verify_under_faults(&store, |fault| inject_into_redis(&mut redis, fault));
}

#[test]
#[ignore = "takes a minute: cargo xtask test --long verify"]
fn postgres_passes() {
    let mut server = PostgresServer::start_with(&["synchronous_commit=on"]);

    verify_through_proxy(&server.url(), server.port(), || server.restart());
}

#[test]
#[ignore = "takes a minute: cargo xtask test --long verify"]
fn pgbouncer_passes() {
    let mut server = PostgresServer::start_with(&["synchronous_commit=on"]);
    let pooler = Pooler::start(&server);
    let kill_sql = "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity \
                    WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()";

    verify_under_faults(&["--url", &pooler.url()], |fault| match fault {
        Fault::CutConnections => drop(server.query(kill_sql)),
        Fault::Restart => server.restart(),
    });
}

/// The group `verify_restarts/mysql-8` repeats this on Oracle's MySQL.
#[test]
#[ignore = "takes a minute: cargo xtask test --long verify"]
fn mysql_passes() {
    let mut server = MysqlServer::start_with(&["--innodb-flush-log-at-trx-commit=2"]);
    server.query("CREATE DATABASE app");

    verify_through_proxy(&server.url("app"), server.port(), || server.restart());
}

#[test]
#[ignore = "takes a minute: cargo xtask test --long verify"]
fn galera_with_one_writer_passes() {
    let mut cluster = GaleraCluster::start(3);
    let writer = cluster.node(1);
    writer.query("CREATE DATABASE app");

    verify_through_proxy(&writer.url("app"), writer.port(), || cluster.restart(1));
}

#[test]
#[ignore = "takes a minute: cargo xtask test --long verify"]
fn etcd_passes() {
    let mut server = EtcdServer::start();

    verify_through_proxy(&server.url(), server.port(), || server.restart());
}

#[test]
#[ignore = "takes a minute: cargo xtask test --long verify"]
fn zookeeper_passes() {
    let mut server = ZookeeperServer::start();

    verify_through_proxy(&server.url(), server.port(), || server.restart());
}

#[cfg(feature = "kubernetes")]
#[test]
#[ignore = "takes a minute: cargo xtask test --long verify"]
fn kubernetes_passes() {
    let mut server = leasehold_testkit::kubernetes::KubeServer::start();
    let proxy = Proxy::for_port(server.port());
    let url = server.url_at(proxy.port(), "admin");

    verify_under_faults(&["--url", &url], |fault| match fault {
        Fault::CutConnections => proxy.reset_connections(),
        Fault::Restart => server.restart(),
    });
}

#[cfg(feature = "objects")]
#[test]
#[ignore = "takes a minute: cargo xtask test --long verify"]
fn object_storage_passes() {
    let mut server = leasehold_testkit::minio::MinioServer::start();

    verify_through_proxy(&server.url(), server.port(), || server.restart());
}
