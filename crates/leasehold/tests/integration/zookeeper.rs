//! ZooKeeper with wrong passwords, broken connections, lost leaders and expired sessions.
#![cfg(feature = "zookeeper")]

use crate::support::scenarios::{self, TTL, acquire, acquire_short, open_error};
use leasehold::{Client, ErrorKind, GuardState};
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::zookeeper::ZookeeperServer;
use rustix::process::Signal;
use std::net::TcpListener;
use std::time::Duration;

async fn connect(server: &ZookeeperServer) -> Client {
    Client::connect(&server.url()).await.unwrap()
}

#[tokio::test]
async fn connect_errors_name_the_remedy() {
    let server = ZookeeperServer::start();
    let as_user = |user: &str| server.url().replace("//", &format!("//{user}@"));
    // The first user owns the nodes.
    let client = Client::connect(&as_user("app:right")).await.unwrap();
    acquire(&client, "a").await.release().await.unwrap();

    for url in [as_user("app:wrong"), server.url()] {
        let (kind, message) = open_error(&url).await;
        assert!(
            kind == ErrorKind::Permission && message.contains("lacks the permissions cdrw"),
            "{message}"
        );
    }
    let no_server = open_error("zookeeper://127.0.0.1:1").await;
    let expected = "zookeeper: no connection to 127.0.0.1:1: no server listens there";
    assert_eq!(no_server, (ErrorKind::Unavailable, expected.to_owned()));
    for (options, reason) in [
        ("tls=preferred", "expected on or off"),
        ("ca=/nowhere", "ca needs TLS: write zookeeper+tls://"),
    ] {
        let (kind, message) = open_error(&format!("{}?{options}", as_user("app:hunter2"))).await;
        assert!(
            kind == ErrorKind::Config && message.contains(reason) && !message.contains("hunter2"),
            "{message}"
        );
    }
}

/// A non-blocking acquire can take over, since leases expire by the servers' clock.
#[tokio::test]
async fn dead_holder_expires_after_ttl_for_non_blocking_acquire() {
    let server = ZookeeperServer::start();
    let dead = acquire_short(&connect(&server).await, "a")
        .await
        .detach()
        .await
        .unwrap();
    assert!(
        connect(&server)
            .await
            .mutex("a")
            .unwrap()
            .try_acquire()
            .await
            .unwrap()
            .is_none()
    );

    tokio::time::sleep(TTL + Duration::from_millis(100)).await;
    let next = connect(&server)
        .await
        .mutex("a")
        .unwrap()
        .try_acquire()
        .await
        .unwrap();
    assert!(next.unwrap().token() > dead.token);
}

/// The sweep deletes idle nodes. Their versions restart at 0, and a client may cache an old one.
#[tokio::test]
async fn deleted_node_never_admits_second_holder() {
    let server = ZookeeperServer::start();
    let first = connect(&server).await;
    let second = connect(&server).await;

    for renewals in 0..3 {
        acquire(&first, "a").await.release().await.unwrap();
        server.delete("/leasehold/a");
        let guard = acquire_short(&second, "a").await;

        tokio::time::sleep(TTL / 3 * renewals + TTL / 10).await;
        assert!(
            first
                .mutex("a")
                .unwrap()
                .try_acquire()
                .await
                .unwrap()
                .is_none(),
            "two holders after {renewals} renewals"
        );

        guard.release().await.unwrap();
    }
}

#[tokio::test]
async fn record_of_newer_version_is_not_modified() {
    let server = ZookeeperServer::start();
    let node = "/leasehold/a";
    scenarios::keep_newer_record(
        &server.url(),
        |text| server.write(node, text),
        || server.data(node),
    )
    .await;
}

#[test]
fn cut_connections_keep_exclusion_and_leak_no_lock() {
    let server = ZookeeperServer::start();
    let proxy = Proxy::for_port(server.port());
    scenarios::take_turns(&format!("zookeeper://127.0.0.1:{}", proxy.port()), || {
        proxy.reset_connections()
    });
}

scenarios::connection_fault_tests!(ZookeeperServer::start, ZookeeperServer::url);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hold_survives_session_expiry_and_server_restart() {
    let mut server = ZookeeperServer::start_with("maxSessionTimeout=1000");
    scenarios::survive_restart(&server.url(), async || {
        // All sessions expire during the pause and while the server is down.
        server.signal(Signal::STOP);
        tokio::time::sleep(Duration::from_secs(2)).await;
        server.signal(Signal::CONT);
        server.restart();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frozen_server_loses_hold_in_time_and_recovers() {
    let server = ZookeeperServer::start();
    scenarios::freeze(&server.url(), |signal| server.signal(signal)).await;
}

#[tokio::test]
async fn unresponsive_server_is_skipped() {
    let server = ZookeeperServer::start();
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let silent = silent.local_addr().unwrap();
    let client = Client::connect(&server.url().replace("//", &format!("//{silent},")))
        .await
        .unwrap();
    acquire(&client, "a").await.release().await.unwrap();
}

#[test]
fn leader_change_keeps_exclusion_and_leaks_no_lock() {
    let servers = ZookeeperServer::ensemble(3, "");
    let url = servers
        .iter()
        .map(ZookeeperServer::url)
        .collect::<Vec<_>>()
        .join(",")
        .replace(",zookeeper://", ",");
    let leader = || {
        servers
            .iter()
            .position(|server| server.status().contains("Mode: leader"))
            .unwrap()
    };

    scenarios::take_turns(
        &url,
        scenarios::freeze_leader(leader, |server, signal| servers[server].signal(signal)),
    );
}

/// By default, a server accepts 60 connections per host.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn holder_reconnects_first_if_connections_are_limited() {
    let server = ZookeeperServer::start_with("maxClientCnxns=3");
    let proxy = Proxy::for_port(server.port());
    let url = format!("zookeeper://127.0.0.1:{}", proxy.port());
    let holder = Client::connect(&url).await.unwrap();
    let guard = acquire_short(&holder, "a").await;
    let others = [
        Client::connect(&url).await.unwrap(),
        Client::connect(&url).await.unwrap(),
    ];
    let (kind, message) = open_error(&url).await;
    assert!(
        kind == ErrorKind::Unavailable && message.contains("maxClientCnxns"),
        "{message}"
    );

    let newcomer = tokio::spawn(async move {
        while Client::connect(&url).await.is_err() {
            tokio::time::sleep(Duration::from_millis(300)).await;
        }
    });
    for _ in 0..3 {
        // Let the connections live for a while.
        tokio::time::sleep(TTL / 2).await;
        proxy.reset_connections();
    }
    tokio::time::sleep(TTL).await;
    assert_eq!(guard.state(), GuardState::Held);
    newcomer.abort();
    drop(others);
}

#[tokio::test]
async fn required_login_is_a_permission_error() {
    let server =
        ZookeeperServer::start_with("enforce.auth.enabled=true\nenforce.auth.schemes=digest");

    // The server's reply and the end of its connection may arrive together.
    for _ in 0..10 {
        let (kind, message) = open_error(&server.url()).await;
        assert_eq!(kind, ErrorKind::Permission, "{message}");
        assert!(message.contains("requires a login"), "{message}");
    }
    let with_login = server.url().replace("//", "//app:right@");
    Client::connect(&with_login).await.unwrap();
}

#[tokio::test]
async fn record_above_the_servers_limit_is_named() {
    let server = ZookeeperServer::start();
    let client = Client::builder().label("padding".to_owned());
    let client = client.connect(&server.url()).await.unwrap();
    let read = |client: &Client| client.rw_lock("a").unwrap().read();
    let _guard = read(&client).ttl(TTL * 100).acquire().await.unwrap();

    // A long label stands in for thousands of readers. A second write keeps the version even.
    let record = server.data("/leasehold/a");
    let record = record.replace("padding", &"x".repeat(600_000));
    for _ in 0..2 {
        server.write("/leasehold/a", &record);
    }

    let error = read(&connect(&server).await)
        .try_acquire()
        .await
        .unwrap_err();

    assert!(error.to_string().contains("jute.maxbuffer"), "{error}");
}

#[tokio::test]
async fn lock_whose_version_has_wrapped_has_one_holder() {
    let mut server = ZookeeperServer::start_with("digest.enabled=false");
    let client = connect(&server).await;
    for name in ["wrapped", "wrapping"] {
        acquire(&client, name).await.release().await.unwrap();
    }
    server.set_versions_of_empty_nodes(&[("/leasehold/wrapped", -1), ("/leasehold/wrapping", -3)]);

    for name in ["wrapped", "wrapping"] {
        // This client remembers the free lock's version, and will write without another read.
        let late = connect(&server).await;
        late.inspect(name).await.unwrap();
        let early = connect(&server).await;
        let guard = acquire(&early, name).await;

        assert!(
            late.mutex(name)
                .unwrap()
                .try_acquire()
                .await
                .unwrap()
                .is_none()
        );
        guard.release().await.unwrap();
        acquire(&late, name).await.release().await.unwrap();
    }
}
