//! Every store at the default TTL, with high latency and during an outage.
//!
//! Network stores use TLS and several hosts where they support them.
#![cfg(all(feature = "_simulation", feature = "tls"))]

use crate::support::scenarios::until;
use crate::tls::{self, Certificates};
use leasehold::{Client, Guard, GuardState};
use leasehold_testkit::etcd::EtcdServer;
use leasehold_testkit::kubernetes::KubeServer;
use leasehold_testkit::minio::MinioServer;
use leasehold_testkit::mysql::MysqlServer;
use leasehold_testkit::process::free_port;
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::zookeeper::ZookeeperServer;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const ROUND_TRIP: Duration = Duration::from_millis(300);

const OUTAGE: Duration = Duration::from_secs(15);

/// Longer than any step takes on a busy machine.
const LONG: Duration = Duration::from_secs(90);

/// Checks a store whose `url` points to the proxies.
async fn check(url: &str, proxies: &[Proxy]) {
    proxies.iter().for_each(|proxy| proxy.set_delay(ROUND_TRIP / 2));
    let client = connect(url).await;
    two_locks_work(&client).await;
    #[cfg(target_os = "linux")]
    retransmissions_are_limited(proxies);
    proxies.iter().for_each(|proxy| proxy.set_delay(Duration::ZERO));

    let guard = acquire_after_a_wait(&client, &connect(url).await).await;
    proxies.iter().for_each(|proxy| proxy.black_hole(true));
    sleep(OUTAGE).await;
    proxies.iter().for_each(|proxy| proxy.black_hole(false));
    is_renewed(guard).await;
}

/// On a busy machine, a server that has just started may need a second attempt.
async fn connect(url: &str) -> Client {
    let attempts = async {
        loop {
            match Client::connect(url).await {
                Ok(client) => return client,
                Err(error) => println!("{error}"),
            }
            sleep(ROUND_TRIP).await;
        }
    };
    timeout(LONG, attempts).await.expect("the client connects")
}

/// On a database, the second lock opens another connection.
async fn two_locks_work(client: &Client) {
    let locks = client.lock_all(["a", "b"]).unwrap();
    let guards = locks.acquire_timeout(LONG).await.unwrap().expect("they are free");
    drop(guards);
}

/// Checks that this process's sockets to the proxies limit their retransmissions.
#[cfg(target_os = "linux")]
fn retransmissions_are_limited(proxies: &[Proxy]) {
    use rustix::net::{getpeername, sockopt};
    let timeouts = std::fs::read_dir("/proc/self/fd").unwrap().filter_map(|entry| {
        let number = entry.ok()?.file_name().to_str()?.parse().ok()?;
        // SAFETY: another test may close the descriptor, but it is only queried.
        let socket = unsafe { std::os::fd::BorrowedFd::borrow_raw(number) };
        let peer = || std::net::SocketAddr::try_from(getpeername(socket).ok()??).ok();
        let (before, timeout) = (peer()?, sockopt::tcp_user_timeout(socket).ok()?);
        let is_ours = proxies.iter().any(|proxy| proxy.port() == before.port());
        (is_ours && peer() == Some(before)).then_some(timeout)
    });
    // A connection that is still in its handshake may lack the option.
    assert_eq!(timeouts.max(), Some(3000));
}

async fn acquire_after_a_wait(client: &Client, rival: &Client) -> Guard {
    let held = rival.mutex("waited").unwrap().acquire().await.unwrap();
    let lock = client.mutex("waited").unwrap();
    let waiter = tokio::spawn(async move { lock.acquire().await.unwrap() });
    let is_queued = async || rival.inspect("waited").await.is_ok_and(|it| !it.waiters.is_empty());
    until("the waiter is not queued", is_queued).await;
    drop(held);
    waiter.await.unwrap()
}

async fn is_renewed(guard: Guard) {
    while guard.remaining() < OUTAGE + Duration::from_secs(1) {
        assert_ne!(guard.state(), GuardState::Lost);
        sleep(Duration::from_millis(50)).await;
    }
}

/// Returns two proxies for one server, and their host list for a URL.
fn two_hosts(port: u16) -> ([Proxy; 2], String) {
    let proxies = [Proxy::for_port(port), Proxy::for_port(port)];
    let hosts = hosts(&proxies);
    (proxies, hosts)
}

fn hosts(proxies: &[Proxy]) -> String {
    Vec::from_iter(proxies.iter().map(|proxy| format!("localhost:{}", proxy.port()))).join(",")
}

#[tokio::test]
async fn redis_works_far_away_and_through_an_outage() {
    let certificates = Certificates::new();
    let (_server, port) = tls::redis(&certificates);
    let (proxies, ca) = ([Proxy::for_port(port)], certificates.path("ca.crt"));
    check(&format!("rediss://{}?ca={ca}", hosts(&proxies)), &proxies).await;
}

#[tokio::test]
async fn redlock_works_far_away_and_through_an_outage() {
    let certificates = Certificates::new();
    let servers = [(); 3].map(|()| tls::redis(&certificates));
    let proxies = servers.each_ref().map(|(_, port)| Proxy::for_port(*port));
    let ca = certificates.path("ca.crt");
    check(&format!("redlocks://{}?ca={ca}", hosts(&proxies)), &proxies).await;
}

#[tokio::test]
async fn postgres_works_far_away_and_through_an_outage() {
    let certificates = Certificates::new();
    let (server, ca) = (tls::postgres(&certificates), certificates.path("ca.crt"));
    let (proxies, hosts) = two_hosts(server.port());
    check(&format!("postgres+tls://postgres@{hosts}/postgres?ca={ca}"), &proxies).await;
}

#[tokio::test]
async fn mysql_works_far_away_and_through_an_outage() {
    let certificates = Certificates::new();
    let [key, certificate, ca] =
        ["server.key", "server.crt", "ca.crt"].map(|file| certificates.path(file));
    let options = [format!("--ssl-key={key}"), format!("--ssl-cert={certificate}")];
    let server = MysqlServer::start_with(&options.each_ref().map(String::as_str));
    server.query("CREATE DATABASE app");
    let proxies = [Proxy::for_port(server.port())];
    check(&format!("mysql+tls://root@{}/app?ca={ca}", hosts(&proxies)), &proxies).await;
}

#[tokio::test]
async fn etcd_works_far_away_and_through_an_outage() {
    let (certificates, mut server) = (Certificates::new(), EtcdServer::start());
    let port = server.serve_tls(&certificates.path("server.key"), &certificates.path("server.crt"));
    let ((proxies, hosts), ca) = (two_hosts(port), certificates.path("ca.crt"));
    check(&format!("etcd+tls://{hosts}?ca={ca}"), &proxies).await;
}

#[tokio::test]
async fn zookeeper_works_far_away_and_through_an_outage() {
    let (certificates, port) = (Certificates::new(), free_port());
    let [both, ca] = ["both.pem", "ca.crt"].map(|file| certificates.path(file));
    let read = |file| std::fs::read(certificates.path(file)).unwrap();
    std::fs::write(&both, [read("server.key"), read("server.crt")].concat()).unwrap();
    let _server = ZookeeperServer::start_with(&format!(
        "serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory\nsecureClientPort={port}\n\
         ssl.keyStore.location={both}\nssl.trustStore.location={both}\nssl.clientAuth=none"
    ));
    let (proxies, hosts) = two_hosts(port);
    check(&format!("zookeeper+tls://{hosts}?ca={ca}"), &proxies).await;
}

#[tokio::test]
async fn objects_work_far_away_and_through_an_outage() {
    let server = MinioServer::start();
    let proxies = [Proxy::for_port(server.port())];
    check(&server.url_at(proxies[0].port(), ""), &proxies).await;
}

#[tokio::test]
async fn kubernetes_works_far_away_and_through_an_outage() {
    let server = KubeServer::start();
    let proxies = [Proxy::for_port(server.port())];
    check(&server.url_at(proxies[0].port(), "admin"), &proxies).await;
}

#[tokio::test]
async fn sqlite_works_through_an_outage() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("locks.db");
    let url = format!("sqlite:{}", file.display());
    let guard = acquire_after_a_wait(&connect(&url).await, &connect(&url).await).await;

    let blocker = rusqlite::Connection::open(&file).unwrap();
    blocker.busy_timeout(LONG).unwrap();
    blocker.execute_batch("BEGIN IMMEDIATE").unwrap();
    sleep(OUTAGE).await;
    drop(blocker);

    is_renewed(guard).await;
}
