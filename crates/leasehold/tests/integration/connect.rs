//! Errors for URLs that do not lead to a store.
#![cfg(feature = "redis")]

use leasehold::internal::ErrorCause;
use leasehold::{Client, Error, ErrorKind};
use leasehold_testkit::process::free_port;
use std::error::Error as _;
use std::io::{Read, Write};
use std::net::TcpListener;

async fn connect_error(url: &str) -> Error {
    Client::connect(url).await.expect_err("there is no store")
}

/// Starts a server that sends `reply` to each client, on connect or after the client's first bytes.
fn fake_server(reply: &'static str, speaks_first: bool) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("redis://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.unwrap();
            if !speaks_first {
                let _ = stream.read(&mut [0; 1024]);
            }
            let _ = stream.write_all(reply.as_bytes());
            // Wait for the client to close the connection.
            let _ = stream.read_to_end(&mut Vec::new());
        }
    });
    url
}

#[tokio::test]
async fn refused_connection_names_address_and_cause() {
    let address = format!("127.0.0.1:{}", free_port());

    let error = connect_error(&format!("redis://{address}")).await;

    assert_eq!(
        error.to_string(),
        format!("redis: no connection to {address}: no server listens there")
    );
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    let cause = error
        .source()
        .and_then(|cause| cause.downcast_ref::<std::io::Error>());
    assert_eq!(
        cause.unwrap().kind(),
        std::io::ErrorKind::ConnectionRefused,
        "{error:?}"
    );
}

#[tokio::test]
async fn unknown_host_error_names_host_and_cause() {
    // The resolver itself rejects two dots in a row, so it sends no DNS query.
    let error = connect_error("redis://no..host").await;

    assert_eq!(
        error.to_string(),
        "redis: no connection to no..host:6379: the host name cannot be resolved"
    );
    assert!(error.source().is_some());
}

#[tokio::test]
async fn missing_socket_error_names_path() {
    let error = connect_error("redis+unix:///no/such/redis.sock").await;

    assert_eq!(
        error.to_string(),
        "redis: no connection to /no/such/redis.sock: the socket does not exist"
    );
}

#[tokio::test]
async fn non_redis_server_is_config_error() {
    for url in [
        fake_server("SSH-2.0-OpenSSH_9.2\r\n", true),
        fake_server("HTTP/1.1 400 Bad Request\r\n\r\n", false),
    ] {
        let error = connect_error(&url).await;

        assert_eq!(error.kind(), ErrorKind::Config, "{error:?}");
        assert!(
            error
                .to_string()
                .contains("does not speak the protocol of Redis"),
            "{error:?}"
        );
    }
}

#[tokio::test]
async fn error_of_several_servers_keeps_the_cause_of_each() {
    let full = fake_server("-ERR max number of clients reached\r\n", false);
    let full = full.strip_prefix("redis://").unwrap();
    let closed = format!("127.0.0.1:{},127.0.0.1:{}", free_port(), free_port());

    for url in [
        format!("redlock://{full},{closed}"),
        format!("redis+cluster://{full},{closed}"),
        format!("redis+sentinel://{full},{closed}/main"),
    ] {
        let error = connect_error(&url).await;

        assert!(error.has_cause(ErrorCause::ConnectionLimit), "{error:?}");
        assert!(error.has_cause(ErrorCause::Disconnected), "{error:?}");
    }
}

/// Faked, since Redis in protected mode only sends this to clients on other hosts.
#[tokio::test]
async fn protected_mode_error_names_the_remedy() {
    let url = fake_server(
        "-DENIED Redis is running in protected mode because ...\r\n",
        false,
    );

    let error = connect_error(&url).await;

    let address = url.strip_prefix("redis://").unwrap();
    let hint = "is in protected mode and takes only clients on its own host: set requirepass there, and the password in the URL";
    assert_eq!(error.to_string(), format!("redis: {address} {hint}"));
    assert_eq!(error.kind(), ErrorKind::Permission);
    let via_sentinel = connect_error(&format!("redis+sentinel://{address}/main"))
        .await
        .to_string();
    assert!(
        via_sentinel.contains(hint) && !via_sentinel.contains("asks for"),
        "{via_sentinel}"
    );
}

#[tokio::test]
async fn tls_handshake_timeout_suggests_plain_scheme() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = silent.local_addr().unwrap();

    let error = connect_error(&format!("rediss://{address}")).await;

    assert_eq!(
        error.to_string(),
        format!(
            "redis: {address} (tls) did not answer in time; if it does not use TLS, write redis://"
        )
    );
    assert!(error.has_cause(ErrorCause::ServerTimeout));
}

#[tokio::test]
async fn unescaped_password_gets_hint_and_is_not_echoed() {
    let error = connect_error("redis://:se?cret@host").await.to_string();

    assert!(error.contains("%23") && !error.contains("cret"), "{error}");
}
