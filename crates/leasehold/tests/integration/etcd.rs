//! etcd with wrong passwords, broken connections, lost leaders and expiring leases.
#![cfg(feature = "etcd")]

use crate::support::scenarios::{self, TTL, acquire, acquire_short, open_error};
use leasehold::internal::ErrorCause;
use leasehold::{Client, Detached, ErrorKind, GuardState};
use leasehold_testkit::clock;
use leasehold_testkit::etcd::EtcdServer;
use leasehold_testkit::process::{Process, TempFolder, free_port, wait_until};
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::tool::Tool;
use std::io::Write;
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, Instant};

async fn connect(server: &EtcdServer) -> Client {
    Client::connect(&server.url()).await.unwrap()
}

/// Acquires a lock that is then neither renewed nor released.
async fn abandon(server: &EtcdServer, name: &str) -> Detached {
    let client = connect(server).await;
    // The same client has also used a much longer TTL.
    let long_lock = client.mutex("long").unwrap().ttl(Duration::from_hours(1));
    long_lock.acquire().await.unwrap().release().await.unwrap();
    acquire_short(&client, name).await.detach().await.unwrap()
}

fn url_with_user(server: &EtcdServer, user: &str) -> String {
    server.url().replace("//", &format!("//{user}@"))
}

#[tokio::test]
async fn connect_errors_name_the_remedy() {
    let server = EtcdServer::start();
    server.enable_auth("leasehold/");

    let error = |text: &str| {
        (
            ErrorKind::Permission,
            format!("etcd: 127.0.0.1:{} {text}", server.port()),
        )
    };
    let wrong_password = open_error(&url_with_user(&server, "app:wrong")).await;
    assert_eq!(wrong_password, error("refuses this user or password"));
    let no_user = open_error(&server.url()).await;
    assert_eq!(no_user, error("asks for a user, and the URL has none"));
    let client = Client::connect(&url_with_user(&server, "app:right"))
        .await
        .unwrap();
    acquire(&client, "a").await.release().await.unwrap();
    let (kind, message) = open_error(&format!(
        "{}?prefix=other/",
        url_with_user(&server, "app:right")
    ))
    .await;
    assert!(
        kind == ErrorKind::Permission && message.contains("permission to read and write the keys"),
        "{message}"
    );

    let other_prefix = format!("{}?prefix=other/", url_with_user(&server, "app:right"));
    for (url, cause) in [
        (server.url(), ErrorCause::PasswordMissing),
        (other_prefix, ErrorCause::NoPermission),
    ] {
        let error = Client::connect(&url).await.unwrap_err();
        assert!(error.has_cause(cause), "{error:?}");
    }
}

#[tokio::test]
async fn wrong_port_error_names_address_without_debug_output() {
    let closed_port = open_error("etcd://127.0.0.1:1").await;
    let expected = "etcd: no connection to 127.0.0.1:1: no server listens there";
    assert_eq!(closed_port, (ErrorKind::Unavailable, expected.to_owned()));

    // What Redis replies to the first bytes of an etcd client.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for client in listener.incoming() {
            let _ = client.unwrap().write_all(b"-ERR unknown command 'PRI'\r\n");
        }
    });
    let (kind, message) = open_error(&format!("etcd://{address}")).await;
    assert_eq!(kind, ErrorKind::Unavailable);
    assert!(
        message.contains(&address) && !message.contains(['{', '(']),
        "{message}"
    );
}

/// An etcd lease lasts as long as the longest lock that its client ever had.
#[tokio::test]
async fn shutdown_leaves_no_etcd_lease_behind() {
    let server = EtcdServer::start();
    let client = connect(&server).await;
    let lock = client.mutex("a").unwrap().ttl(Duration::from_hours(24));
    lock.acquire().await.unwrap().release().await.unwrap();
    assert_ne!(server.ctl(&["lease", "list"]), ["found 0 leases"]);

    client.shutdown().await;

    assert_eq!(server.ctl(&["lease", "list"]), ["found 0 leases"]);
}

#[tokio::test]
async fn options_that_would_expose_password_are_rejected() {
    for (options, reason) in [
        ("tls=preferred", "expected on or off"),
        ("ca=/nowhere", "ca needs TLS: write etcd+tls://"),
    ] {
        let (kind, message) = open_error(&format!("etcd://u:hunter2@127.0.0.1:1?{options}")).await;
        assert!(
            kind == ErrorKind::Config && message.contains(reason) && !message.contains("hunter2"),
            "{message}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expired_auth_token_is_renewed_silently() {
    let server = EtcdServer::start_with(&["--auth-token-ttl", "1"]);
    server.enable_auth("leasehold/");
    let client = Client::connect(&url_with_user(&server, "app:right"))
        .await
        .unwrap();
    tokio::time::sleep(Duration::from_secs(3)).await;
    acquire(&client, "a").await.release().await.unwrap();
}

/// A waiter keeps writing to the record, and its own measure of the lease must follow each renewal.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiter_never_expires_lease_of_renewing_holder() {
    let server = EtcdServer::start();
    let holder = connect(&server).await;
    let waiter = connect(&server).await;
    let guard = acquire_short(&holder, "a").await;
    let waiting = tokio::spawn(async move { acquire_short(&waiter, "a").await.token() });
    let start = Instant::now();

    while start.elapsed() < TTL * 2 {
        assert_eq!(guard.state(), GuardState::Held);
        assert!(
            !waiting.is_finished(),
            "two holders after {:?}",
            start.elapsed()
        );
        tokio::time::sleep(Duration::from_millis(20)).await;
    }

    let token = guard.token();
    guard.release().await.unwrap();
    assert!(waiting.await.unwrap() > token);
}

/// Each of these clients is new, so none can measure the lease.
#[tokio::test]
async fn dead_holder_expires_for_short_lived_waiters() {
    let server = EtcdServer::start();
    let dead = abandon(&server, "a").await;
    let start = Instant::now();
    let next = loop {
        let lock = connect(&server).await.mutex("a").unwrap().ttl(TTL);
        match lock.acquire_timeout(Duration::from_millis(700)).await {
            Ok(Some(next)) => break next,
            Ok(None) => {}
            // On a busy machine, the first reply may come after so short a timeout.
            Err(error) => assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}"),
        }
        assert!(start.elapsed() < TTL * 10, "the lock is still held");
    };
    assert!(clock::now() >= dead.deadline.as_nanos());
    assert!(next.token() > dead.token);
}

#[tokio::test]
async fn cooldown_expires_in_time_for_non_blocking_acquires() {
    let server = EtcdServer::start();
    let min_hold = Duration::from_secs(9);
    let lock = connect(&server)
        .await
        .mutex("nightly")
        .unwrap()
        .ttl(TTL)
        .min_hold(min_hold);
    let start = Instant::now();
    lock.acquire().await.unwrap().release().await.unwrap();
    // A client that reads the record for the first time still gets the remaining time.
    scenarios::until("the time left does not shrink", async || {
        let inspection = connect(&server).await.inspect("nightly").await.unwrap();
        inspection.holders[0].lease_left.unwrap() < min_hold / 2
    })
    .await;
    assert!(start.elapsed() >= min_hold / 2);

    while connect(&server)
        .await
        .mutex("nightly")
        .unwrap()
        .try_acquire()
        .await
        .unwrap()
        .is_none()
    {
        tokio::time::sleep(Duration::from_millis(200)).await;
        assert!(
            start.elapsed() < min_hold + Duration::from_secs(5),
            "the cooldown is too long"
        );
    }
    assert!(
        start.elapsed() >= min_hold,
        "the cooldown lasted only {:?}",
        start.elapsed()
    );
}

#[tokio::test]
async fn dead_reader_expires_while_short_lived_clients_write() {
    let server = EtcdServer::start();
    scenarios::expire_dead_reader(&server.url()).await;
}

#[tokio::test]
async fn abandoned_record_is_deleted() {
    let server = EtcdServer::start();
    let client = connect(&server).await;
    let guard = acquire_short(&client, "kept").await;
    abandon(&server, "left").await;
    let keys = || server.ctl(&["get", "--prefix", "--keys-only", "leasehold/r/"]);

    scenarios::until("the record stays", async || {
        tokio::time::sleep(Duration::from_millis(500)).await;
        !keys().iter().any(|key| key == "leasehold/r/left")
    })
    .await;

    assert_eq!(guard.state(), GuardState::Held);
    assert_eq!(keys(), ["leasehold/r/kept"]);
}

#[tokio::test]
async fn revoked_etcd_lease_is_replaced() {
    let server = EtcdServer::start();
    let client = connect(&server).await;
    acquire(&client, "a").await.release().await.unwrap();
    for lease in &server.ctl(&["lease", "list"])[1..] {
        server.ctl(&["lease", "revoke", lease]);
    }
    acquire(&client, "a").await.release().await.unwrap();
}

#[tokio::test]
async fn full_server_is_reported_and_still_releases() {
    let server = EtcdServer::start_with(&["--quota-backend-bytes", "2000000"]);
    let client = connect(&server).await;
    let guard = acquire(&client, "a").await;
    let padding = "x".repeat(100_000);
    while server.try_ctl(&["put", "filling", &padding]).is_ok() {}

    let error = client.mutex("b").unwrap().try_acquire().await.unwrap_err();
    assert!(error.to_string().contains("no space left"), "{error}");
    guard.release().await.unwrap();
    assert!(client.inspect("a").await.unwrap().holders.is_empty());
}

#[tokio::test]
async fn record_of_newer_version_is_not_modified() {
    let server = EtcdServer::start();
    let key = "leasehold/r/a\n";
    let read = || server.ctl(&["get", "--print-value-only", key]).join("\n");
    scenarios::keep_newer_record(
        &server.url(),
        |text| drop(server.ctl(&["put", key, text])),
        read,
    )
    .await;
}

#[test]
fn cut_connections_keep_exclusion_and_leak_no_lock() {
    let server = EtcdServer::start();
    let proxy = Proxy::for_port(server.port());
    scenarios::take_turns(&format!("etcd://127.0.0.1:{}", proxy.port()), || {
        proxy.reset_connections()
    });
}

/// The proxy sends the same `GOAWAY` as a member that shuts down.
#[tokio::test]
async fn proxy_that_rotates_connections_ends_no_session() {
    Tool::Nginx.require();
    let server = EtcdServer::start();
    let folder = TempFolder::new();
    let port = free_port();
    let config = format!(
        "daemon off; master_process off; pid pid; error_log stderr; events {{}}
        http {{
            access_log off; keepalive_requests 5;
            client_body_temp_path t; fastcgi_temp_path t; proxy_temp_path t;
            scgi_temp_path t; uwsgi_temp_path t;
            server {{ listen 127.0.0.1:{port} http2; location / {{ grpc_pass 127.0.0.1:{}; }} }}
        }}",
        server.port()
    );
    std::fs::write(folder.join("nginx.conf"), config).unwrap();
    let prefix = folder.join("").display().to_string();
    let command = ["nginx", "-p", &prefix, "-c", "nginx.conf"];
    let _proxy = Process::start(&folder.join("log"), &command);
    wait_until("server did not start: nginx", || {
        TcpStream::connect(("127.0.0.1", port)).is_ok()
    });
    let url = format!("etcd://127.0.0.1:{port}");
    let client = Client::connect(&url).await.unwrap();

    for _ in 0..30 {
        // A release that meets the closing connection is retried in the background.
        let _ = acquire(&client, "a").await.release().await;
    }

    // Each session opens one watch. Only a stall may end one, and not each of the 12 rotations.
    assert!((1..4).contains(&server.watch_count()));
}

scenarios::connection_fault_tests!(EtcdServer::start, EtcdServer::url);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn holder_and_waiter_survive_server_restart() {
    let mut server = EtcdServer::start();
    // A restart takes a second or two.
    scenarios::survive_restart(&server.url(), async || server.restart()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frozen_server_loses_hold_in_time_and_recovers() {
    let server = EtcdServer::start();
    scenarios::freeze(&server.url(), |signal| server.signal(signal)).await;
}

#[tokio::test]
async fn unresponsive_server_is_skipped() {
    let server = EtcdServer::start();
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let silent = silent.local_addr().unwrap();
    let client = Client::connect(&server.url().replace("//", &format!("//{silent},")))
        .await
        .unwrap();
    acquire(&client, "a").await.release().await.unwrap();
}

#[test]
fn leader_change_keeps_exclusion_and_leaks_no_lock() {
    let servers = EtcdServer::cluster(
        3,
        &["--heartbeat-interval", "50", "--election-timeout", "500"],
    );
    let url = servers
        .iter()
        .map(EtcdServer::url)
        .collect::<Vec<_>>()
        .join(",")
        .replace(",etcd://", ",");

    // ENDPOINT, ID, VERSION, DB SIZE, IS LEADER, …
    let is_leader = |server: &EtcdServer| {
        server.ctl(&["endpoint", "status"])[0].split(", ").nth(4) == Some("true")
    };
    let leader = || servers.iter().position(is_leader).unwrap();

    scenarios::take_turns(
        &url,
        scenarios::freeze_leader(leader, |server, signal| servers[server].signal(signal)),
    );
}

#[tokio::test]
async fn waiter_requests_do_not_pile_up_under_long_lease() {
    let server = EtcdServer::start();
    let one = connect(&server).await;
    let two = connect(&server).await;
    let lock = |client: &Client| client.mutex("a").unwrap().ttl(Duration::from_hours(1));
    let held = lock(&one).acquire().await.unwrap();
    let waiter = lock(&two);
    let waiting = tokio::spawn(async move { waiter.acquire().await.unwrap() });
    // The waiter sends a heartbeat every two seconds.
    tokio::time::sleep(Duration::from_secs(7)).await;
    let keys = server.ctl(&["get", "leasehold/r/", "--prefix", "--keys-only"]);
    let requests = keys.iter().filter(|key| key.contains('.')).count();
    assert!(requests <= 1, "{keys:?}");
    held.release().await.unwrap();
    waiting.await.unwrap().release().await.unwrap();
}

#[tokio::test]
async fn client_with_password_logs_in_once_that_is_demanded() {
    let server = EtcdServer::start();
    let url = url_with_user(&server, "app:right");
    let holder = Client::connect(&url).await.unwrap();
    let follower = Client::connect(&url).await.unwrap();
    let guard = acquire(&holder, "a").await;
    let held = follower.inspect("a").await.unwrap();

    server.enable_auth("leasehold/");

    assert_eq!(
        guard.release().await.unwrap(),
        leasehold::Released::Released
    );
    let changed = follower.changed("a", &held).await.unwrap();
    assert!(changed.holders.is_empty());
    acquire(&holder, "b").await.release().await.unwrap();
}
