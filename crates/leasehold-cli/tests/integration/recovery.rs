//! Clients ride out a store's maintenance, or say what keeps them from it.

use crate::support::agent::Agent;
use crate::support::{TestDir, code, err, out, wait_for};
use leasehold_testkit::redis::RedisServer;
use leasehold_testkit::zookeeper::ZookeeperServer;
use serde_json::json;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

#[test]
fn redlock_keeps_locks_if_next_restart_waits_for_doctor() {
    let dir = TestDir::new();
    let mut servers = [(); 3].map(|()| RedisServer::start());
    let hosts = servers
        .each_ref()
        .map(|server| format!("127.0.0.1:{}", server.port()));
    let url = format!("redlock://{}?max_ttl=6s", hosts.join(","));
    let doctor = || out(&dir.output(&["doctor", "--url", &url]));
    let mut holder = Agent::start(&dir, &url);
    let grants = ["a", "b", "c"].map(|name| holder.acquire(json!({"name": name, "ttl_ms": 6000})));
    assert!(!doctor().contains("redlock.vote"));

    servers[0].kill();
    servers[0].restart();
    wait_for("the end of the quarantine", || {
        doctor().contains("is still catching up").then_some(())
    });
    wait_for("all votes", || {
        (!doctor().contains("redlock.vote")).then_some(())
    });
    servers[1].kill();
    servers[1].restart();
    thread::sleep(Duration::from_secs(6));

    for grant in grants {
        assert!(holder.release(&grant), "{grant}");
    }
}

#[test]
fn client_of_a_replaced_zookeeper_names_cause_and_remedy() {
    let dir = TestDir::new();
    let mut server = ZookeeperServer::start();
    let mut agent = Agent::start(&dir, &server.url());
    agent.acquire(json!({"name": "a"}));
    server.restart();
    agent.acquire(json!({"name": "b", "wait_ms": 20_000}));

    server.restart_empty();

    // Until its next attempt to connect, the client reports that the server is down.
    let error = wait_for("the cause", || {
        let response = agent.request("acquire", json!({"name": "c", "wait_ms": 0}));
        Some(response.to_string()).filter(|text| text.contains("has older data"))
    });
    assert!(error.contains("restart this process"), "{error}");
}

const HANDSHAKE_FAILURE: u8 = 40;
const INTERNAL_ERROR: u8 = 80;

#[test]
fn only_the_tls_alert_internal_error_is_temporary() {
    let dir = TestDir::new();

    for template in [
        "rediss://HOST?ssl_cert_reqs=none",
        "postgres://HOST/app?sslmode=no-verify",
        "mysql://app@HOST/app?tls=skip-verify",
        "etcd+tls://HOST?ssl_cert_reqs=none",
        "zookeeper+tls://HOST?ssl_cert_reqs=none",
    ] {
        for (alert, exit_code, cause) in [
            (INTERNAL_ERROR, 69, "internal error"),
            (HANDSHAKE_FAILURE, 64, "refuses this client"),
        ] {
            let url = template.replace("HOST", &serve_alert(template, alert).to_string());

            let output = dir.output(&["list", "--url", &url]);

            assert_eq!(code(&output), exit_code, "{url}: {output:?}");
            assert!(err(&output).contains(cause), "{url}: {output:?}");
        }
    }
}

/// Starts a server for this kind of URL, which answers each TLS handshake with a fatal alert.
fn serve_alert(url: &'static str, alert: u8) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            thread::spawn(move || send_alert(client, url, alert));
        }
    });
    address
}

fn send_alert(mut client: TcpStream, url: &str, alert: u8) -> io::Result<u64> {
    if url.starts_with("postgres") {
        client.read_exact(&mut [0; 8])?;
        client.write_all(b"S")?;
    }
    if url.starts_with("mysql") {
        client.write_all(&mysql_greeting())?;
        client.read_exact(&mut [0; 36])?;
    }

    // The alert follows the first byte of the client's hello.
    client.read_exact(&mut [0])?;
    client.write_all(&[21, 3, 3, 0, 2, 2, alert])?;
    io::copy(&mut client, &mut io::sink())
}

fn mysql_greeting() -> Vec<u8> {
    let payload = [
        &b"\x0a8.0.0\0"[..],   // The versions of the protocol and of the server.
        &[1; 12],              // The connection's ID, and the first part of the nonce.
        &[0, 0x01, 0x8a],      // The capabilities, which include TLS.
        &[45, 2, 0, 0, 0, 21], // The collation, the status, and the nonce's length.
        &[0; 23],              // Reserved bytes, and the rest of the nonce.
    ]
    .concat();
    [vec![u8::try_from(payload.len()).unwrap(), 0, 0, 0], payload].concat()
}
