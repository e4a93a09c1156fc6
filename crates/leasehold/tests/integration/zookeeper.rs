//! ZooKeeper with wrong passwords, broken connections, lost leaders and expired sessions.
#![cfg(feature = "zookeeper")]

use crate::support::scenarios::{self, TTL, acquire, open_error};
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
async fn a_refused_client_is_told_what_to_change() {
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
    let nobody = open_error("zookeeper://127.0.0.1:1").await;
    let told = "zookeeper: no connection to 127.0.0.1:1: no server listens there";
    assert_eq!(nobody, (ErrorKind::Unavailable, told.to_owned()));
    for (options, reason) in [
        ("tls=preferred", "tls is on or off"),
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
async fn a_dead_holders_lock_is_free_after_its_ttl_for_a_client_that_looks_once() {
    let server = ZookeeperServer::start();
    let dead = acquire(&connect(&server).await, "a").await.detach().await.unwrap();
    assert!(connect(&server).await.mutex("a").unwrap().try_acquire().await.unwrap().is_none());
    tokio::time::sleep(TTL + Duration::from_millis(100)).await;
    let next = connect(&server).await.mutex("a").unwrap().try_acquire().await.unwrap();
    assert!(next.unwrap().token() > dead.token);
}

/// The sweep deletes idle nodes. Their versions restart at 0, and a client may cache an old one.
#[tokio::test]
async fn a_removed_node_never_lets_a_second_holder_in() {
    let server = ZookeeperServer::start();
    let (early, late) = (connect(&server).await, connect(&server).await);
    for renewals in 0..3 {
        acquire(&early, "a").await.release().await.unwrap();
        server.delete("/leasehold/a");
        let guard = acquire(&late, "a").await;
        tokio::time::sleep(TTL / 3 * renewals + TTL / 10).await;
        assert!(
            early.mutex("a").unwrap().try_acquire().await.unwrap().is_none(),
            "two holders after {renewals} renewals"
        );
        guard.release().await.unwrap();
    }
}

#[tokio::test]
async fn a_record_of_a_newer_version_is_left_alone() {
    let (server, node) = (ZookeeperServer::start(), "/leasehold/a");
    scenarios::keep_newer_record(
        &server.url(),
        |text| server.write(node, text),
        || server.data(node),
    )
    .await;
}

#[test]
fn cut_connections_leave_no_lock_behind_and_no_two_holders() {
    let server = ZookeeperServer::start();
    let proxy = Proxy::for_port(server.port());
    scenarios::take_turns(&format!("zookeeper://127.0.0.1:{}", proxy.port()), || {
        proxy.reset_connections()
    });
}

#[test]
fn a_holder_that_is_cut_off_knows_it_before_a_rival_holds() {
    let server = ZookeeperServer::start();
    let proxy = Proxy::for_port(server.port());
    scenarios::isolate_holder(
        &server.url(),
        &format!("zookeeper://127.0.0.1:{}", proxy.port()),
        &proxy,
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_renewal_whose_reply_is_lost_keeps_the_lock() {
    let server = ZookeeperServer::start();
    let proxy = Proxy::for_port(server.port());
    scenarios::lose_reply(
        &server.url(),
        &format!("zookeeper://127.0.0.1:{}", proxy.port()),
        &proxy,
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hold_outlives_its_session_and_a_restart_of_the_server() {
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
async fn a_frozen_server_ends_the_hold_in_time_and_serves_again_after_the_thaw() {
    let server = ZookeeperServer::start();
    scenarios::freeze(&server.url(), |signal| server.signal(signal)).await;
}

#[tokio::test]
async fn a_server_that_never_answers_does_not_keep_a_client_from_the_others() {
    let (server, silent) = (ZookeeperServer::start(), TcpListener::bind("127.0.0.1:0").unwrap());
    let silent = silent.local_addr().unwrap();
    let client =
        Client::connect(&server.url().replace("//", &format!("//{silent},"))).await.unwrap();
    acquire(&client, "a").await.release().await.unwrap();
}

#[test]
fn a_change_of_leader_leaves_no_lock_behind_and_no_two_holders() {
    let servers = ZookeeperServer::ensemble(3, "");
    let url = servers
        .iter()
        .map(ZookeeperServer::url)
        .collect::<Vec<_>>()
        .join(",")
        .replace(",zookeeper://", ",");
    let leader =
        || servers.iter().position(|server| server.status().contains("Mode: leader")).unwrap();
    scenarios::take_turns(
        &url,
        scenarios::freeze_leader(leader, |server, signal| servers[server].signal(signal)),
    );
}

/// By default, a server accepts 60 connections per host.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_holder_gets_one_of_few_connections_back_before_others_do() {
    let server = ZookeeperServer::start_with("maxClientCnxns=3");
    let proxy = Proxy::for_port(server.port());
    let url = format!("zookeeper://127.0.0.1:{}", proxy.port());
    let holder = Client::connect(&url).await.unwrap();
    let guard = acquire(&holder, "a").await;
    let others = [Client::connect(&url).await.unwrap(), Client::connect(&url).await.unwrap()];
    let (kind, message) = open_error(&url).await;
    assert!(kind == ErrorKind::Unavailable && message.contains("maxClientCnxns"), "{message}");

    let newcomer = tokio::spawn(async move {
        while Client::connect(&url).await.is_err() {
            tokio::time::sleep(Duration::from_millis(300)).await;
        }
    });
    for _ in 0..3 {
        // Let the connections live for a while.
        tokio::time::sleep(TTL).await;
        proxy.reset_connections();
    }
    tokio::time::sleep(TTL).await;
    assert_eq!(guard.state(), GuardState::Held);
    newcomer.abort();
    drop(others);
}
