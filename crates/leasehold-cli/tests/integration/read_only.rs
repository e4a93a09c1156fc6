//! The monitoring commands create nothing in any store, and need only read permissions.

use crate::support::metrics::ServeProcess;
use crate::support::server::Server;
use crate::support::{TestDir, code, out, wait_for};
use leasehold_testkit::etcd::EtcdServer;
use leasehold_testkit::mysql::MysqlServer;
use leasehold_testkit::postgres::PostgresServer;
use leasehold_testkit::zookeeper::ZookeeperServer;
use std::fmt::Debug;
use std::process::Command;

fn leasehold(dir: &TestDir, url: &str, args: &[&str]) -> Command {
    let mut command = dir.leasehold(args);
    command.env("LEASEHOLD_URL", url);
    command
}

/// Checks that monitoring an unused store does not change its `snapshot`, and then that `reader`
/// sees a holder and a waiter. `grant_access` runs once `writer` has set up the store.
fn check_read_only<T: PartialEq + Debug>(
    writer: &str,
    reader: &str,
    snapshot: impl Fn() -> T,
    grant_access: impl FnOnce(),
) {
    let dir = TestDir::new();
    let stdout_of = |url: &str, args: &[&str]| {
        let output = leasehold(&dir, url, args).output().unwrap();
        assert_eq!(code(&output), 0, "{args:?}: {output:?}");
        out(&output)
    };
    let before = snapshot();

    let _watch = dir.start_command("watch", leasehold(&dir, writer, &["watch", "a"]));
    let mut serve = ServeProcess::start(&dir, leasehold(&dir, writer, &["serve"]));
    assert_eq!(
        stdout_of(writer, &["list"]),
        "no lock is held or waited for\n"
    );
    assert_eq!(stdout_of(writer, &["inspect", "a"]), "a: free\n");
    wait_for("the first line", || {
        dir.read("watch.out").contains("none").then_some(())
    });
    wait_for("the store", || {
        (serve.metrics().get("leasehold_store_up") == 1.0).then_some(())
    });
    let checks = serve.send("GET", "/doctor", &["Host: localhost"]).body;
    assert!(checks.contains("\"error\": null"), "{checks}");
    assert_eq!(snapshot(), before);

    stdout_of(writer, &["acquire", "a", "--ttl", "4m", "--label", "first"]);
    let _waiter = dir.start_command("waiter", leasehold(&dir, writer, &["acquire", "a"]));
    wait_for("the watched holder", || {
        dir.read("watch.out").contains("first").then_some(())
    });
    wait_for("the lock's metrics", || {
        serve.metrics().for_lock("leasehold_resource_held", "a")
    });
    serve.stop("TERM");
    grant_access();
    assert!(stdout_of(reader, &["list"]).contains("first"));
    wait_for("the waiter", || {
        let lock: serde_json::Value =
            serde_json::from_str(&stdout_of(reader, &["inspect", "a", "--json"])).unwrap();
        assert!(lock["location"].is_string(), "{lock}");
        (lock["waiters"].as_array()?.len() == 1).then_some(())
    });
}

#[test]
fn monitoring_only_reads_sqlite() {
    let dir = TestDir::new();
    let files = || {
        let names = std::fs::read_dir(dir.path(""))
            .unwrap()
            .map(|file| file.unwrap().file_name());
        names.collect::<std::collections::BTreeSet<_>>()
    };
    check_read_only(&dir.url(), &dir.url(), files, || {});

    // A database that no process has open has no write-ahead log, and reading creates none.
    let url = format!("sqlite:{}", dir.path("idle.db").display());
    leasehold(&dir, &url, &["acquire", "b", "--ttl", "4m"])
        .output()
        .unwrap();
    let before = files();
    assert!(out(&leasehold(&dir, &url, &["list"]).output().unwrap()).contains("\nb "));
    assert_eq!(files(), before);
}

fn redis_with_reader(dir: &TestDir) -> Server {
    let server = Server::start(dir, &[]);
    server.query("ACL SETUSER reader on >secret ~* +@read");
    server
}

#[test]
fn monitoring_only_reads_redis() {
    let dir = TestDir::new();
    let server = redis_with_reader(&dir);
    let reader = server.url().replace("//", "//reader:secret@");
    check_read_only(&server.url(), &reader, || server.keys(), || {});
}

#[test]
fn monitoring_only_reads_redlock() {
    let dir = TestDir::new();
    let servers = [(); 3].map(|()| redis_with_reader(&dir));
    let hosts = servers
        .each_ref()
        .map(|server| format!("127.0.0.1:{}", server.port()))
        .join(",");
    let urls = [
        format!("redlock://{hosts}"),
        format!("redlock://reader:secret@{hosts}"),
    ];

    check_read_only(
        &urls[0],
        &urls[1],
        || servers.each_ref().map(Server::keys),
        || {},
    );
}

#[test]
fn monitoring_only_reads_postgres_even_as_fallback() {
    let dir = TestDir::new();
    let server = PostgresServer::start();
    server.query(
        "CREATE ROLE reader LOGIN; ALTER ROLE reader SET default_transaction_read_only = on",
    );
    let reader = server.url().replace("postgres@", "reader@");
    let schemas = || server.query("SELECT nspname FROM pg_namespace ORDER BY 1");
    let redis = Server::start(&dir, &[]);
    let before = schemas();
    let list = dir.output(&["list", "--url", &redis.url(), "--fallback", &server.url()]);
    assert_eq!(
        (code(&list), schemas(), redis.keys()),
        (0, before, Vec::new()),
        "{list:?}"
    );

    check_read_only(&server.url(), &reader, schemas, || {
        let stderr = crate::support::err(&dir.output(&["list", "--url", &reader]));
        assert!(!stderr.contains("INSERT"), "{stderr}");
        server.query(stderr.lines().last().unwrap());
    });
}

#[test]
fn monitoring_only_reads_mysql() {
    let server = MysqlServer::start();
    server.query("CREATE DATABASE app; CREATE USER reader; GRANT SELECT ON app.* TO reader");
    let reader = server.url("app").replace("root@", "reader@");
    check_read_only(
        &server.url("app"),
        &reader,
        || server.query("SHOW TABLES IN app"),
        || {},
    );
}

#[test]
fn monitoring_only_reads_etcd() {
    let server = EtcdServer::start();
    let reader = server.url().replace("//", "//app:right@");
    let writer = server.url().replace("//", "//root:secret@");
    server.enable_auth("leasehold/");
    let as_root = |args: &str| {
        server.ctl(
            &format!("--user root:secret {args}")
                .split(' ')
                .collect::<Vec<_>>(),
        )
    };
    as_root("role grant-permission --prefix locks read leasehold/");

    check_read_only(
        &writer,
        &reader,
        || [as_root("get --prefix leasehold/"), as_root("lease list")],
        || {},
    );
}

#[test]
fn monitoring_only_reads_zookeeper() {
    let server = ZookeeperServer::start();
    let nodes = || {
        server
            .status()
            .lines()
            .find(|line| line.starts_with("Node count"))
            .unwrap()
            .to_owned()
    };
    check_read_only(&server.url(), &server.url(), nodes, || {});
}

#[cfg(feature = "objects")]
#[test]
fn monitoring_only_reads_objects() {
    let server = leasehold_testkit::minio::MinioServer::start();
    check_read_only(&server.url(), &server.url(), || server.get(""), || {});
}

#[cfg(feature = "kubernetes")]
#[test]
fn monitoring_only_reads_kubernetes() {
    let server = leasehold_testkit::kubernetes::KubeServer::start();
    let manifest = include_str!("../../../../docs/stores/kubernetes.yml")
        .replace(", create, patch, delete", "");
    server.apply("default", &manifest);
    let reader = server.url_at(server.port(), &server.token_of("default", "leasehold"));
    let leases = || {
        server
            .leases("default", "GET", "", "")
            .matches("\"name\"")
            .count()
    };
    check_read_only(&server.url(), &reader, leases, || {});
}
