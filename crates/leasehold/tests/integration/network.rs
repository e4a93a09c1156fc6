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

const ROUND_TRIP_DELAY: Duration = Duration::from_millis(300);

const RECOVERY_DELAY: Duration = Duration::from_secs(15);

/// Longer than any step takes on a busy machine.
const MAX_WAIT: Duration = Duration::from_secs(90);

/// Checks a store whose `url` points to the proxies.
async fn check_store(url: &str, proxies: &[Proxy]) {
    proxies
        .iter()
        .for_each(|proxy| proxy.set_delay(ROUND_TRIP_DELAY / 2));
    let client = connect(url).await;
    check_two_locks(&client).await;
    #[cfg(target_os = "linux")]
    assert_tcp_user_timeout(proxies);
    proxies
        .iter()
        .for_each(|proxy| proxy.set_delay(Duration::ZERO));

    let guard = acquire_as_waiter(&client, &connect(url).await).await;
    proxies.iter().for_each(|proxy| proxy.black_hole(true));
    sleep(RECOVERY_DELAY).await;
    proxies.iter().for_each(|proxy| proxy.black_hole(false));
    wait_for_renewal(guard).await;
}

/// On a busy machine, a server that has just started may need a second attempt.
async fn connect(url: &str) -> Client {
    let attempts = async {
        loop {
            match Client::connect(url).await {
                Ok(client) => return client,
                Err(error) => println!("{error}"),
            }
            sleep(ROUND_TRIP_DELAY).await;
        }
    };
    timeout(MAX_WAIT, attempts)
        .await
        .expect("the client connects")
}

/// On a database, the second lock opens another connection.
async fn check_two_locks(client: &Client) {
    let locks = client.lock_all(["a", "b"]).unwrap();
    let guards = locks
        .acquire_timeout(MAX_WAIT)
        .await
        .unwrap()
        .expect("they are free");
    drop(guards);
}

/// Checks that this process's sockets to the proxies limit their retransmissions.
#[cfg(target_os = "linux")]
fn assert_tcp_user_timeout(proxies: &[Proxy]) {
    use rustix::net::{getpeername, sockopt};
    let timeouts = std::fs::read_dir("/proc/self/fd")
        .unwrap()
        .filter_map(|entry| {
            let fd = entry.ok()?.file_name().to_str()?.parse().ok()?;
            // SAFETY: another test may close the descriptor, but it is only queried.
            let socket = unsafe { std::os::fd::BorrowedFd::borrow_raw(fd) };
            let peer = || std::net::SocketAddr::try_from(getpeername(socket).ok()??).ok();
            let address = peer()?;
            let timeout = sockopt::tcp_user_timeout(socket).ok()?;
            let is_to_proxy = proxies.iter().any(|proxy| proxy.port() == address.port());
            (is_to_proxy && peer() == Some(address)).then_some(timeout)
        });
    // A connection that is still in its handshake may lack the option.
    assert_eq!(timeouts.max(), Some(3000));
}

async fn acquire_as_waiter(client: &Client, holder: &Client) -> Guard {
    let held = holder.mutex("waited").unwrap().acquire().await.unwrap();
    let lock = client.mutex("waited").unwrap();
    let waiter = tokio::spawn(async move { lock.acquire().await.unwrap() });
    let is_queued = async || {
        holder
            .inspect("waited")
            .await
            .is_ok_and(|lock| !lock.waiters.is_empty())
    };
    until("the waiter is not queued", is_queued).await;
    drop(held);
    waiter.await.unwrap()
}

async fn wait_for_renewal(guard: Guard) {
    while guard.remaining() < RECOVERY_DELAY + Duration::from_secs(1) {
        assert_ne!(guard.state(), GuardState::Lost);
        sleep(Duration::from_millis(50)).await;
    }
}

/// Returns two proxies for one server, and their host list for a URL.
fn two_proxies(port: u16) -> ([Proxy; 2], String) {
    let proxies = [Proxy::for_port(port), Proxy::for_port(port)];
    let hosts = hosts(&proxies);
    (proxies, hosts)
}

fn hosts(proxies: &[Proxy]) -> String {
    Vec::from_iter(
        proxies
            .iter()
            .map(|proxy| format!("localhost:{}", proxy.port())),
    )
    .join(",")
}

#[tokio::test]
async fn redis_survives_high_latency_and_outage() {
    let certificates = Certificates::new();
    let (_server, port) = tls::start_redis(&certificates);
    let proxies = [Proxy::for_port(port)];
    let ca = certificates.path("ca.crt");
    check_store(&format!("rediss://{}?ca={ca}", hosts(&proxies)), &proxies).await;
}

#[tokio::test]
async fn redlock_survives_high_latency_and_outage() {
    let certificates = Certificates::new();
    let servers = [(); 3].map(|()| tls::start_redis(&certificates));
    let proxies = servers.each_ref().map(|(_, port)| Proxy::for_port(*port));
    let ca = certificates.path("ca.crt");
    check_store(&format!("redlocks://{}?ca={ca}", hosts(&proxies)), &proxies).await;
}

#[tokio::test]
async fn postgres_survives_high_latency_and_outage() {
    let certificates = Certificates::new();
    let server = tls::start_postgres(&certificates);
    let ca = certificates.path("ca.crt");
    let (proxies, hosts) = two_proxies(server.port());
    check_store(
        &format!("postgres+tls://postgres@{hosts}/postgres?ca={ca}"),
        &proxies,
    )
    .await;
}

#[tokio::test]
async fn mysql_survives_high_latency_and_outage() {
    let certificates = Certificates::new();
    let [key, certificate, ca] =
        ["server.key", "server.crt", "ca.crt"].map(|file| certificates.path(file));
    let options = [
        format!("--ssl-key={key}"),
        format!("--ssl-cert={certificate}"),
    ];
    let server = MysqlServer::start_with(&options.each_ref().map(String::as_str));
    server.query("CREATE DATABASE app");
    let proxies = [Proxy::for_port(server.port())];
    check_store(
        &format!("mysql+tls://root@{}/app?ca={ca}", hosts(&proxies)),
        &proxies,
    )
    .await;
}

#[tokio::test]
async fn etcd_survives_high_latency_and_outage() {
    let certificates = Certificates::new();
    let mut server = EtcdServer::start();
    let port = server.serve_tls(
        &certificates.path("server.key"),
        &certificates.path("server.crt"),
    );
    let (proxies, hosts) = two_proxies(port);
    let ca = certificates.path("ca.crt");
    check_store(&format!("etcd+tls://{hosts}?ca={ca}"), &proxies).await;
}

#[tokio::test]
async fn zookeeper_survives_high_latency_and_outage() {
    let certificates = Certificates::new();
    let port = free_port();
    let [pem, ca] = ["both.pem", "ca.crt"].map(|file| certificates.path(file));
    let read = |file| std::fs::read(certificates.path(file)).unwrap();
    std::fs::write(&pem, [read("server.key"), read("server.crt")].concat()).unwrap();
    let _server = ZookeeperServer::start_with(&format!(
        "serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory\nsecureClientPort={port}\n\
         ssl.keyStore.location={pem}\nssl.trustStore.location={pem}\nssl.clientAuth=none"
    ));
    let (proxies, hosts) = two_proxies(port);
    check_store(&format!("zookeeper+tls://{hosts}?ca={ca}"), &proxies).await;
}

#[tokio::test]
async fn objects_survive_high_latency_and_outage() {
    let server = MinioServer::start();
    let proxies = [Proxy::for_port(server.port())];
    check_store(&server.url_at(proxies[0].port(), ""), &proxies).await;
}

#[tokio::test]
async fn kubernetes_survives_high_latency_and_outage() {
    let server = KubeServer::start();
    let proxies = [Proxy::for_port(server.port())];
    check_store(&server.url_at(proxies[0].port(), "admin"), &proxies).await;
}

#[tokio::test]
async fn sqlite_survives_outage() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("locks.db");
    let url = format!("sqlite:{}", file.display());
    let guard = acquire_as_waiter(&connect(&url).await, &connect(&url).await).await;

    let blocker = rusqlite::Connection::open(&file).unwrap();
    blocker.busy_timeout(MAX_WAIT).unwrap();
    blocker.execute_batch("BEGIN IMMEDIATE").unwrap();
    sleep(RECOVERY_DELAY).await;
    drop(blocker);

    wait_for_renewal(guard).await;
}
