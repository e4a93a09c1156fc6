//! The monitoring commands create nothing in any store, and need only read permissions.

use crate::support::metrics::Served;
use crate::support::server::Server;
use crate::support::{Place, code, out, until};
use leasehold_testkit::etcd::EtcdServer;
use leasehold_testkit::mysql::MysqlServer;
use leasehold_testkit::postgres::PostgresServer;
use leasehold_testkit::zookeeper::ZookeeperServer;
use std::fmt::Debug;
use std::process::Command;

fn leasehold(place: &Place, url: &str, words: &[&str]) -> Command {
    let mut command = place.leasehold(words);
    command.env("LEASEHOLD_URL", url);
    command
}

/// Checks that monitoring an unused store does not change its `snapshot`, and then that `reader`
/// sees a holder and a waiter. `grant_access` runs once `writer` has set up the store.
fn only_reads<T: PartialEq + Debug>(
    [writer, reader]: [&str; 2],
    content: impl Fn() -> T,
    grant: impl FnOnce(),
) {
    let place = Place::new();
    let print = |url: &str, words: &[&str]| {
        let output = leasehold(&place, url, words).output().unwrap();
        assert_eq!(code(&output), 0, "{words:?}: {output:?}");
        out(&output)
    };
    let before = content();

    let _watch = place.start_command("watch", leasehold(&place, writer, &["watch", "a"]));
    let mut served = Served::start(&place, leasehold(&place, writer, &["serve"]));
    assert_eq!(print(writer, &["list"]), "no lock is held or waited for\n");
    assert_eq!(print(writer, &["inspect", "a"]), "a: free\n");
    until("the first line", || place.read("watch.out").contains("none").then_some(()));
    until("the store", || (served.metrics().get("leasehold_store_up") == 1.0).then_some(()));
    let checks = served.send(("GET", "/doctor"), &["Host: localhost"]).body;
    assert!(checks.contains("\"error\": null"), "{checks}");
    assert_eq!(content(), before);

    print(writer, &["acquire", "a", "--ttl", "4m", "--label", "first"]);
    let _waiter = place.start_command("waiter", leasehold(&place, writer, &["acquire", "a"]));
    until("the watched holder", || place.read("watch.out").contains("first").then_some(()));
    until("the lock's metrics", || served.metrics().of("leasehold_resource_held", "a"));
    served.end("TERM");
    grant();
    assert!(print(reader, &["list"]).contains("first"));
    until("the waiter", || {
        let lock: serde_json::Value =
            serde_json::from_str(&print(reader, &["inspect", "a", "--json"])).unwrap();
        (lock["waiters"].as_array()?.len() == 1).then_some(())
    });
}

#[test]
fn sqlite() {
    let place = Place::new();
    let files = || {
        let names =
            std::fs::read_dir(place.path("")).unwrap().map(|file| file.unwrap().file_name());
        names.collect::<std::collections::BTreeSet<_>>()
    };
    only_reads([&place.url(), &place.url()], files, || {});

    // A database that no process has open has no write-ahead log, and reading creates none.
    let url = format!("sqlite:{}", place.path("idle.db").display());
    leasehold(&place, &url, &["acquire", "b", "--ttl", "4m"]).output().unwrap();
    let before = files();
    assert!(out(&leasehold(&place, &url, &["list"]).output().unwrap()).contains("\nb "));
    assert_eq!(files(), before);
}

fn redis_with_reader(place: &Place) -> Server {
    let server = Server::start(place, &[]);
    server.query("ACL SETUSER reader on >secret ~* +@read");
    server
}

#[test]
fn redis() {
    let place = Place::new();
    let server = redis_with_reader(&place);
    let reader = server.url().replace("//", "//reader:secret@");
    only_reads([&server.url(), &reader], || server.keys(), || {});
}

#[test]
fn redlock() {
    let place = Place::new();
    let servers = [(); 3].map(|()| redis_with_reader(&place));
    let hosts = servers.each_ref().map(|server| format!("127.0.0.1:{}", server.port())).join(",");
    let urls = [format!("redlock://{hosts}"), format!("redlock://reader:secret@{hosts}")];
    only_reads([&urls[0], &urls[1]], || servers.each_ref().map(Server::keys), || {});
}

#[test]
fn postgres_also_as_a_fallback() {
    let (place, server) = (Place::new(), PostgresServer::start());
    server.query(
        "CREATE ROLE reader LOGIN; ALTER ROLE reader SET default_transaction_read_only = on",
    );
    let reader = server.url().replace("postgres@", "reader@");
    let schemas = || server.query("SELECT nspname FROM pg_namespace ORDER BY 1");
    let (redis, before) = (Server::start(&place, &[]), schemas());
    let list = place.output(&["list", "--url", &redis.url(), "--fallback", &server.url()]);
    assert_eq!((code(&list), schemas(), redis.keys()), (0, before, Vec::new()), "{list:?}");

    only_reads([&server.url(), &reader], schemas, || {
        let refused = crate::support::err(&place.output(&["list", "--url", &reader]));
        assert!(!refused.contains("INSERT"), "{refused}");
        server.query(refused.lines().last().unwrap());
    });
}

#[test]
fn mysql() {
    let server = MysqlServer::start();
    server.query("CREATE DATABASE app; CREATE USER reader; GRANT SELECT ON app.* TO reader");
    let reader = server.url("app").replace("root@", "reader@");
    only_reads([&server.url("app"), &reader], || server.query("SHOW TABLES IN app"), || {});
}

#[test]
fn etcd() {
    let server = EtcdServer::start();
    let reader = server.url().replace("//", "//app:right@");
    let writer = server.url().replace("//", "//root:secret@");
    server.enable_auth("leasehold/");
    let as_root = |words: &str| {
        server.ctl(&format!("--user root:secret {words}").split(' ').collect::<Vec<_>>())
    };
    as_root("role grant-permission --prefix locks read leasehold/");
    only_reads(
        [&writer, &reader],
        || [as_root("get --prefix leasehold/"), as_root("lease list")],
        || {},
    );
}

#[test]
fn zookeeper() {
    let server = ZookeeperServer::start();
    let nodes =
        || server.status().lines().find(|line| line.starts_with("Node count")).unwrap().to_owned();
    only_reads([&server.url(), &server.url()], nodes, || {});
}

#[cfg(feature = "objects")]
#[test]
fn objects() {
    let server = leasehold_testkit::minio::MinioServer::start();
    only_reads([&server.url(), &server.url()], || server.get(""), || {});
}

#[cfg(feature = "kubernetes")]
#[test]
fn kubernetes() {
    let server = leasehold_testkit::kubernetes::KubeServer::start();
    let manifest = include_str!("../../../../docs/stores/kubernetes.yml")
        .replace(", create, patch, delete", "");
    server.apply("default", &manifest);
    let reader = server.url_at(server.port(), &server.token_of("default", "leasehold"));
    let leases = || server.leases("default", ["GET", "", ""]).matches("\"name\"").count();
    only_reads([&server.url(), &reader], leases, || {});
}
