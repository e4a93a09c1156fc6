//! A client's connections, including those that the caller supplies.

use crate::support::redis::RedisServer;
use crate::support::redis_client::{Client, eventually, long_terms};
use leasehold::engines::redis::RedisOptions;
use leasehold_core::LeaseSpan;
use std::collections::HashSet;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::{Id, try_id};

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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn caller_can_supply_connections() {
    let server = RedisServer::start();
    let port = server.port();
    let options = RedisOptions::new()
        .prefix("app:")
        .existing_connections(move || tokio::net::TcpStream::connect(("127.0.0.1", port)));
    let client = Client::open_with("redis://ignored", options).await.unwrap();
    client.hold("r").await;
    assert_eq!(server.query::<u32>(&["EXISTS", "app:r"]), 1);
}

/// A stream that records which tasks write to it.
struct WriteSpy(tokio::net::TcpStream, Arc<Mutex<HashSet<Option<Id>>>>);

impl AsyncRead for WriteSpy {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl AsyncWrite for WriteSpy {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.1.lock().unwrap().insert(try_id());
        Pin::new(&mut self.0).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn supplied_connection_is_not_written_by_caller_tasks() {
    let server = RedisServer::start();
    let port = server.port();
    let [tasks, writers]: [Arc<Mutex<HashSet<Option<Id>>>>; 2] = Default::default();
    let ids = Arc::clone(&writers);
    let connect = move || {
        let ids = Arc::clone(&ids);
        async move {
            Ok(WriteSpy(
                tokio::net::TcpStream::connect(("127.0.0.1", port)).await?,
                ids,
            ))
        }
    };
    let options = RedisOptions::new().existing_connections(connect);
    let client = Arc::new(Client::open_with("redis://ignored", options).await.unwrap());
    let callers = (1..=20).map(|serial| {
        let client = Arc::clone(&client);
        let tasks = Arc::clone(&tasks);
        tokio::spawn(async move {
            client.hold(&format!("r{serial}")).await;
            tasks.lock().unwrap().insert(try_id());
        })
    });
    for caller in callers {
        caller.await.unwrap();
    }
    let tasks = tasks.lock().unwrap();

    let writers = writers.lock().unwrap();

    assert!(
        !writers.is_empty() && tasks.is_disjoint(&writers),
        "{tasks:?} {writers:?}"
    );
}
