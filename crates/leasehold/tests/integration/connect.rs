//! Errors for URLs that do not lead to a store.
#![cfg(feature = "redis")]

use leasehold::{Client, Error, ErrorKind};
use std::error::Error as _;
use std::io::{Read, Write};
use std::net::TcpListener;

async fn refused(url: &str) -> Error {
    Client::connect(url).await.expect_err("there is no store")
}

/// Starts a server that sends `reply` to each client, on connect or after the client's first bytes.
fn server(says: &'static str, at_once: bool) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("redis://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.unwrap();
            if !at_once {
                let _ = stream.read(&mut [0; 1024]);
            }
            let _ = stream.write_all(says.as_bytes());
            // Wait for the client to close the connection.
            let _ = stream.read_to_end(&mut Vec::new());
        }
    });
    url
}

#[tokio::test]
async fn a_refused_port_is_named_with_its_cause() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    drop(listener);

    let error = refused(&format!("redis://{address}")).await;

    assert_eq!(
        error.to_string(),
        format!("redis: no connection to {address}: no server listens there")
    );
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    let cause = error.source().and_then(|cause| cause.downcast_ref::<std::io::Error>());
    assert_eq!(cause.unwrap().kind(), std::io::ErrorKind::ConnectionRefused, "{error:?}");
}

#[tokio::test]
async fn an_unknown_host_is_named_with_its_cause() {
    // The resolver itself rejects two dots in a row, so it sends no DNS query.
    let error = refused("redis://no..host").await;

    assert_eq!(
        error.to_string(),
        "redis: no connection to no..host:6379: the host name cannot be resolved"
    );
    assert!(error.source().is_some());
}

#[tokio::test]
async fn a_missing_socket_is_named() {
    let error = refused("redis+unix:///no/such/redis.sock").await;

    assert_eq!(
        error.to_string(),
        "redis: no connection to /no/such/redis.sock: the socket does not exist"
    );
}

#[tokio::test]
async fn a_server_that_is_no_redis_is_told_from_one_that_is_down() {
    for url in
        [server("SSH-2.0-OpenSSH_9.2\r\n", true), server("HTTP/1.1 400 Bad Request\r\n\r\n", false)]
    {
        let error = refused(&url).await;

        assert_eq!(error.kind(), ErrorKind::Config, "{error:?}");
        assert!(error.to_string().contains("does not speak the protocol of Redis"), "{error:?}");
    }
}

/// Faked, since Redis in protected mode only sends this to clients on other hosts.
#[tokio::test]
async fn protected_mode_is_named_with_its_remedy() {
    let url = server("-DENIED Redis is running in protected mode because ...\r\n", false);

    let error = refused(&url).await;

    let place = url.strip_prefix("redis://").unwrap();
    let told = "is in protected mode and takes only clients on its own host: set requirepass there, and the password in the URL";
    assert_eq!(error.to_string(), format!("redis: {place} {told}"));
    assert_eq!(error.kind(), ErrorKind::Permission);
    let by_sentinel = refused(&format!("redis+sentinel://{place}/main")).await.to_string();
    assert!(by_sentinel.contains(told) && !by_sentinel.contains("asks for"), "{by_sentinel}");
}

#[tokio::test]
async fn a_server_without_tls_is_suspected_where_a_handshake_gets_no_answer() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = silent.local_addr().unwrap();

    let error = refused(&format!("rediss://{address}")).await;

    assert_eq!(
        error.to_string(),
        format!(
            "redis: {address} (tls) did not answer in time; if it does not use TLS, write redis://"
        )
    );
}

#[tokio::test]
async fn a_password_that_needs_escapes_gets_them_named_and_is_not_repeated() {
    let error = refused("redis://:se?cret@host").await.to_string();

    assert!(error.contains("%23") && !error.contains("cret"), "{error}");
}
