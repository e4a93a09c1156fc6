//! The servers that a client rejects, or warns about, when it connects.

use crate::support::redis::RedisServer;
use crate::support::redis_client::Client;
use leasehold::ErrorKind;
use leasehold_core::ReleaseReply;
use leasehold_testkit::process::free_port;
use std::io::{Read, Write};
use std::net::TcpListener;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scripts_are_required_but_resp3_and_subscribe_are_not() {
    let server = RedisServer::start_with(&["--rename-command", "EVALSHA", ""]);
    let error = Client::try_open(&server.url()).await.err().unwrap();
    assert_eq!(error.kind(), ErrorKind::Unsupported);
    assert!(
        error
            .to_string()
            .ends_with(", or a proxy before it, does not know EVALSHA"),
        "{error}"
    );

    for command in ["HELLO", "SUBSCRIBE"] {
        let server = RedisServer::start_with(&["--rename-command", command, ""]);
        let client = Client::open(&server.url()).await;
        assert!(!client.engine.capabilities().push, "{command}");
        let (claim, _) = client.hold("r").await;
        assert_eq!(
            client.release("r", claim).await.unwrap(),
            ReleaseReply::Released
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_server_is_rejected_with_its_version() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("redis://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        let (mut socket, _) = listener.accept().unwrap();
        let mut buffer = [0; 65536];
        let hello = "%2\r\n$6\r\nserver\r\n$5\r\nredis\r\n$7\r\nversion\r\n$5\r\n5.0.9\r\n";
        // Send this reply to every request.
        while let Ok(len @ 1..) = socket.read(&mut buffer) {
            let requests = buffer[..len]
                .windows(2)
                .filter(|pair| pair == b"\n*")
                .count()
                + 1;
            socket.write_all(hello.repeat(requests).as_bytes()).unwrap();
        }
    });

    let error = Client::try_open(&url).await.err().expect("it is too old");

    assert_eq!(error.kind(), ErrorKind::Unsupported);
    assert_eq!(
        error.to_string(),
        "redis: redis 6.0 or newer is needed, this server is 5.0.9"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_node_is_rejected_at_connect() {
    let server = RedisServer::start_with(&["--cluster-enabled", "yes"]);
    let error = Client::try_open(&server.url())
        .await
        .err()
        .expect("its scripts would fail");
    assert_eq!(error.kind(), ErrorKind::Unsupported);
    let expected = "is a node of a cluster: write redis+cluster://";
    assert_eq!(
        error.to_string(),
        format!("redis: 127.0.0.1:{} {expected}", server.port())
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn closed_port_and_wrong_database_fail_at_connect() {
    let port = free_port();
    let error = Client::try_open(&format!("redis://127.0.0.1:{port}"))
        .await
        .err()
        .unwrap();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert_eq!(
        error.to_string(),
        format!("redis: no connection to 127.0.0.1:{port}: no server listens there")
    );

    let server = RedisServer::start();
    let error = Client::try_open(&format!("{}/99", server.plain_url()))
        .await
        .err()
        .unwrap();
    assert_eq!(
        (error.kind(), error.to_string()),
        (
            ErrorKind::Config,
            format!("redis: 127.0.0.1:{} has no database 99", server.port())
        )
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unsafe_eviction_policy_causes_warning() {
    let server =
        RedisServer::start_with(&["--maxmemory", "100mb", "--maxmemory-policy", "allkeys-lru"]);
    let client = Client::open(&server.url()).await;
    assert!(client.engine.warnings()[0].contains("allkeys-lru"));
    let server = RedisServer::start();
    assert!(
        Client::open(&server.url())
            .await
            .engine
            .warnings()
            .is_empty()
    );
}
