//! A client's connections.

use crate::support::redis::RedisServer;
use crate::support::redis_client::{Client, eventually, long_terms};
use leasehold_core::LeaseSpan;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_uses_at_most_two_connections() {
    let server = RedisServer::start();
    let mut client = Client::open(&server.url()).await;
    client.hold("r").await;

    let connections = || server.query::<String>(&["CLIENT", "LIST"]).lines().count() - 1;
    assert_eq!(connections(), 2);

    for index in 0..20 {
        server.query::<u32>(&["CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes"]);
        server.query::<u32>(&["CLIENT", "KILL", "TYPE", "pubsub", "SKIPME", "yes"]);
        client.recv_reconnect().await;
        assert!(connections() <= 2);
        let (claim, _) = client.hold(&format!("r{index}")).await;
        client.release(&format!("r{index}"), claim).await.unwrap();
        client.engine.forget(claim);
    }

    let is_bounded = || {
        server
            .query::<String>(&["CLIENT", "LIST"])
            .lines()
            .filter(|line| line.contains("name=leasehold"))
            .count()
            <= 2
    };
    eventually("no connection is leaked", is_bounded).await;
    drop(client);
    eventually("the last client closes its connections", || {
        connections() == 0
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_work_over_unix_socket() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("redis.sock").to_str().unwrap().to_owned();
    let _server = RedisServer::start_with(&["--unixsocket", &path]);
    let client = Client::open(&format!("redis+unix://{path}?db=3&prefix=app:")).await;
    let (claim, _) = client.hold("r").await;
    assert_eq!(
        client.renew("r", claim).await.unwrap().bound(),
        Some(LeaseSpan::FromSend(long_terms().ttl))
    );
}
