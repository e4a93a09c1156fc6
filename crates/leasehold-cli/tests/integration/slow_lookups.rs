//! Clients connect and keep their locks while each lookup of the store's name takes seconds.

use crate::support::{TestDir, code, err, wait_for, wait_for_file};
use leasehold_testkit::etcd::EtcdServer;
use leasehold_testkit::mysql::MysqlServer;
use leasehold_testkit::postgres::PostgresServer;
use leasehold_testkit::process::free_port;
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::redis::RedisServer;
use leasehold_testkit::zookeeper::ZookeeperServer;
use std::fs;
use std::process::Command;
use std::time::Duration;

/// The system resolver's timeout for a name server that is down.
const SLOW: Duration = Duration::from_secs(5);

/// Longer than any test.
const ENDLESS: Duration = Duration::from_mins(10);

/// A directory whose commands resolve the names that end in `.test` without a name server.
struct Resolver(TestDir);

impl Resolver {
    fn new() -> Resolver {
        let dir = TestDir::new();
        fs::write(
            dir.path("resolver.c"),
            include_str!("support/slow_resolver.c"),
        )
        .unwrap();
        let args = [
            "-shared",
            "-fPIC",
            "-o",
            "resolver.so",
            "resolver.c",
            "-ldl",
        ];
        let compiled = dir.command("cc", &args).output().unwrap();
        assert!(compiled.status.success(), "{}", err(&compiled));
        Resolver(dir)
    }

    fn set(&self, host: &str, delay: Duration) {
        let entry = delay.as_millis().to_string();
        fs::write(self.0.path("entry"), entry).unwrap();
        fs::rename(self.0.path("entry"), self.0.path(host)).unwrap();
    }

    fn leasehold(&self, url: &str, args: &[&str]) -> Command {
        let mut command = self.0.leasehold(args);
        command
            .env("LEASEHOLD_URL", url)
            .env("LD_PRELOAD", self.0.path("resolver.so"))
            .env("RESOLVER_DIR", self.0.path(""))
            .env("NO_PROXY", "*")
            .env("no_proxy", "*");
        command
    }

    fn finished_lookups(&self) -> usize {
        self.0.read("lookups").matches("end").count()
    }

    /// A slow lookup has one rival.
    fn assert_two_threads_at_most(&self) {
        let log = self.0.read("lookups");
        let mut running = 0;
        for line in log.lines() {
            running += if line == "start" { 1 } else { -1 };
            assert!(running <= 2, "lookups piled up: {log}");
        }
    }
}

/// Acquires a lock at `url`, which names `store.test` and the proxy's port, and reconnects.
fn check_holder(url: &str, proxy: &Proxy) {
    let resolver = Resolver::new();
    let dir = &resolver.0;
    resolver.set("store.test", SLOW);
    let script = "touch up; until test -e go; do sleep 0.05; done";
    let run = resolver.leasehold(url, &["run", "a", "--", "sh", "-c", script]);
    let mut holder = dir.start_command("holder", run);
    wait_for_file(&dir.path("up"));

    let lookups = resolver.finished_lookups();
    proxy.reset_connections();
    wait_for("a new lookup and connection", || {
        (resolver.finished_lookups() > lookups && proxy.connection_count() > 0).then_some(())
    });
    fs::write(dir.path("go"), "").unwrap();

    assert_eq!(holder.wait().code(), Some(0), "{}", dir.read("holder.err"));
    resolver.assert_two_threads_at_most();
}

fn url_via(proxy: &Proxy, head: &str, path: &str) -> String {
    format!("{head}store.test:{}{path}", proxy.port())
}

#[test]
fn holder_on_redis_survives_a_reconnect() {
    let server = RedisServer::start();
    let proxy = Proxy::for_port(server.port());

    check_holder(&url_via(&proxy, "redis://", ""), &proxy);
}

#[test]
fn holder_on_postgres_survives_a_reconnect() {
    let server = PostgresServer::start();
    let proxy = Proxy::for_port(server.port());

    check_holder(
        &url_via(&proxy, "postgres://postgres@", "/postgres"),
        &proxy,
    );
}

#[test]
fn holder_on_mysql_survives_a_reconnect() {
    let server = MysqlServer::start();
    server.query("CREATE DATABASE app");
    let proxy = Proxy::for_port(server.port());

    check_holder(&url_via(&proxy, "mysql://root@", "/app"), &proxy);
}

#[test]
fn holder_on_etcd_survives_a_reconnect() {
    let server = EtcdServer::start();
    let proxy = Proxy::for_port(server.port());
    let head = format!("etcd://store.test:{},", free_port());

    check_holder(&url_via(&proxy, &head, ""), &proxy);
}

#[test]
fn holder_on_zookeeper_survives_a_reconnect() {
    let server = ZookeeperServer::start();
    let proxy = Proxy::for_port(server.port());

    check_holder(&url_via(&proxy, "zookeeper://", ""), &proxy);
}

#[cfg(feature = "kubernetes")]
#[test]
fn holder_on_kubernetes_survives_a_reconnect() {
    let server = leasehold_testkit::kubernetes::KubeServer::start();
    let proxy = Proxy::for_port(server.port());
    let url = server.url_at(proxy.port(), "admin");
    let (_, file) = url.split_once("kubeconfig=").unwrap();
    let kubeconfig = fs::read_to_string(file).unwrap().replace(
        "server: 'https://127.0.0.1",
        "tls-server-name: kubernetes, server: 'https://store.test",
    );
    fs::write(file, kubeconfig).unwrap();

    check_holder(&url, &proxy);
}

#[cfg(feature = "objects")]
#[test]
fn holder_on_objects_survives_a_reconnect() {
    let server = leasehold_testkit::minio::MinioServer::start();
    let proxy = Proxy::for_port(server.port());
    let url = server.url_at(proxy.port(), "");

    check_holder(&url.replace("127.0.0.1", "store.test"), &proxy);
}

#[cfg(feature = "objects")]
#[test]
fn lookup_outlasts_the_connect_timeout_of_http() {
    let server = leasehold_testkit::minio::MinioServer::start();
    let resolver = Resolver::new();
    resolver.set("store.test", SLOW);
    let url = server.url().replace("127.0.0.1", "store.test");

    let output = resolver.leasehold(&url, &["list"]).output().unwrap();

    assert_eq!(code(&output), 0, "{}", err(&output));
}

#[test]
fn slow_name_does_not_hold_up_the_next_server() {
    let server = EtcdServer::start();
    let resolver = Resolver::new();
    resolver.set("first.test", ENDLESS);
    resolver.set("second.test", SLOW);
    let url = format!("etcd://first.test:{0},second.test:{0}", server.port());

    let args = ["run", "a", "--wait", "20s", "--", "true"];
    let output = resolver.leasehold(&url, &args).output().unwrap();

    assert_eq!(code(&output), 0, "{}", err(&output));
}

#[test]
fn timeout_names_the_lookup_and_not_the_store() {
    let resolver = Resolver::new();
    resolver.set("store.test", ENDLESS);
    let url = format!("postgres://store.test:{}/app", free_port());

    let args = ["run", "a", "--wait", "3s", "--", "true"];
    let message = err(&resolver.leasehold(&url, &args).output().unwrap());

    assert!(
        message.contains("the DNS lookup of store.test"),
        "{message}"
    );
    assert!(!message.contains("does not answer"), "{message}");
    resolver.assert_two_threads_at_most();
}

#[test]
fn reconnect_does_not_use_the_old_address() {
    let server = RedisServer::start();
    let proxy = Proxy::for_port(server.port());
    let resolver = Resolver::new();
    let dir = &resolver.0;
    resolver.set("store.test", Duration::ZERO);
    let args = ["run", "a", "--", "sh", "-c", "touch up; exec sleep 60"];
    let run = resolver.leasehold(&url_via(&proxy, "redis://", ""), &args);
    let mut holder = dir.start_command("holder", run);
    wait_for_file(&dir.path("up"));
    let lookups = resolver.finished_lookups();

    fs::remove_file(dir.path("store.test")).unwrap();
    proxy.reset_connections();
    std::thread::sleep(Duration::from_secs(1));
    assert_eq!(proxy.connection_count(), 0);
    resolver.set("store.test", Duration::ZERO);

    wait_for("a new lookup", || {
        (resolver.finished_lookups() > lookups).then_some(())
    });
    holder.signal("TERM");
    holder.wait();
}
