//! Callers that have no runtime, or that block their runtime.

use crate::support::redis::RedisServer;
use crate::support::redis_client::{Client, NO_COOLDOWN};
use leasehold::engine::{Operation, Request};
use leasehold_core::{ClaimReply, ReleaseReply};
use std::assert_matches;
use std::time::Duration;

#[test]
fn request_can_be_polled_without_runtime() {
    let server = RedisServer::start();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let client = runtime.block_on(Client::open(&server.url()));
    // The runtime that connected is not running, so the engine must not use its connection.
    let claim = client.new_id();

    let reply = block_on(client.engine.claim(client.claim_req("r", claim, 1, true))).unwrap();
    assert_matches!(reply, ClaimReply::Granted(_));

    let release = Request {
        awaited: true,
        ..client.request("r", claim, Operation::Release(NO_COOLDOWN))
    };
    assert_eq!(
        block_on(client.engine.release(release)).unwrap(),
        ReleaseReply::Released
    );

    drop(runtime);
    let reply = block_on(
        client
            .engine
            .claim(client.claim_req("r", client.new_id(), 1, true)),
    )
    .unwrap();
    assert_matches!(reply, ClaimReply::Granted(_));

    let connections = || {
        server
            .query::<String>(&["CLIENT", "LIST"])
            .lines()
            .filter(|line| line.contains("name=leasehold"))
            .count()
    };
    // The server takes a moment to notice a closed socket.
    leasehold_testkit::process::wait_until("a dead runtime keeps no connection open", || {
        connections() == 1
    });
}

/// Runs a future on this thread, without a runtime.
fn block_on<T>(future: impl Future<Output = T>) -> T {
    struct Unpark(std::thread::Thread);
    impl std::task::Wake for Unpark {
        fn wake(self: std::sync::Arc<Self>) {
            self.0.unpark();
        }
    }
    let waker = std::sync::Arc::new(Unpark(std::thread::current())).into();
    let mut context = std::task::Context::from_waker(&waker);
    let mut future = std::pin::pin!(future);
    loop {
        if let std::task::Poll::Ready(value) = future.as_mut().poll(&mut context) {
            return value;
        }
        std::thread::park();
    }
}

#[test]
fn blocking_api_works_inside_current_thread_runtime() {
    let server = RedisServer::start();
    let url = server.url();
    let (sender, receiver) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        runtime.block_on(async {
            let client = leasehold::blocking::Client::connect(&url).unwrap();
            let guard = client.mutex("r").unwrap().acquire().unwrap();
            let released = guard.release().unwrap();
            client.shutdown();
            sender.send(released).unwrap();
        });
    });

    let released = receiver
        .recv_timeout(Duration::from_secs(20))
        .expect("it must not wait for the thread that it blocks");

    assert_eq!(released, leasehold::Released::Released);
}
