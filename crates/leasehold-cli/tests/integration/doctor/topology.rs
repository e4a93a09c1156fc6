//! Sentinels, replicas and cluster nodes at the URL of a single Redis server.

use super::{HEALTHY_CONFIG, Report, TestEnv, doctor_at};
use crate::support::server::Server;
use crate::support::{TestDir, wait_for};
use leasehold_testkit::redis::RedisServer;
use leasehold_testkit::sentinel::Sentinel;

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn sentinel_at_redis_url_is_reported() {
    let dir = TestDir::new();
    let primary = RedisServer::start();
    let sentinel = Sentinel::start(primary.port());
    let port = sentinel.port;

    let report = Report::parse(&doctor_at(
        &dir,
        &format!("redis://127.0.0.1:{port}"),
        &["--json"],
    ));

    assert_eq!(
        (report.code, report.severity("redis.role")),
        (2, "danger"),
        "{}",
        report.json
    );
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn replica_and_failover_risks_are_reported() {
    let env = TestEnv::new(&HEALTHY_CONFIG);
    let replica_dir = TestDir::new();
    let replica = Server::start(
        &replica_dir,
        &["--replicaof", "127.0.0.1", &env.server.port().to_string()],
    );
    wait_for("the replica", || {
        env.server
            .query("INFO replication")
            .contains("state=online")
            .then_some(())
    });

    let report = Report::parse(&doctor_at(&replica_dir, &replica.plain_url(), &["--json"]));
    assert_eq!(
        (
            report.code,
            report.severity("redis.role"),
            report.severity("redis.writes")
        ),
        (2, "danger", "danger")
    );
    assert_eq!(
        report.remedy("redis.role"),
        format!("leasehold doctor --url {}", env.server.plain_url())
    );

    let with_prefix = Report::parse(&doctor_at(
        &replica_dir,
        &format!("{}/3?prefix=x", replica.plain_url()),
        &["--json"],
    ));
    let expected = format!(
        "leasehold doctor --url '{}/3?prefix=x'",
        env.server.plain_url()
    );
    assert_eq!(with_prefix.remedy("redis.role"), expected);

    let primary = env.report();
    assert_eq!(
        (primary.severity("redis.replicas"), primary.problems()),
        ("note", vec!["redis.min_replicas"])
    );
    // Requiring the only replica would block all locks whenever it restarts.
    assert!(
        primary
            .remedy("redis.min_replicas")
            .starts_with("# add a second replica")
    );

    env.server.query("CONFIG SET min-replicas-to-write 1");
    assert_eq!(env.report().problems(), [""; 0]);

    for (query, severity, remedy) in [
        ("", "note", "replicas=auto"),
        ("?replicas=1", "note", "or add a replica"),
        ("?replicas=auto", "ok", ""),
    ] {
        let url = env.server.plain_url() + query;
        let report = Report::parse(&doctor_at(&replica_dir, &url, &["--json"]));

        let id = "redis.replicas.wait";
        assert_eq!((report.code, report.severity(id)), (0, severity), "{url}");
        assert!(
            remedy.is_empty() || report.remedy(id).contains(remedy),
            "{url}"
        );
    }

    // The option would stop all locks of this user.
    env.server.query("ACL SETUSER default -wait");
    assert!(!env.report().json.to_string().contains("replicas=auto"));

    replica.freeze();
    env.server.query("CONFIG SET min-replicas-max-lag 1");
    wait_for("the replica warning", || {
        (env.report().severity("redis.replicas") == "warning").then_some(())
    });
    wait_for("the replica to lag", || {
        (env.report().severity("redis.writes") == "danger").then_some(())
    });
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn cluster_node_at_redis_url_is_reported() {
    let env = TestEnv::new(&["--cluster-enabled", "yes", "--appendonly", "yes"]);
    let report = env.report();
    assert_eq!(
        (report.code, report.severity("redis.cluster")),
        (2, "danger")
    );
}
