//! Races between a blocked or stopping runtime, the driver thread and the server.

use crate::support::redis::{RedisServer, residue};
use crate::support::scenarios::until;
use crate::support::stopwatch::Stopwatch;
use futures_util::FutureExt;
use futures_util::future::join_all;
use leasehold::Client;
use leasehold_testkit::child;
use std::process::Command;
use std::thread;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};

/// Longer than any test, so that only a release frees these locks.
const LONG_TTL: Duration = Duration::from_mins(10);

const URL_VAR: &str = "LEASEHOLD_TEST_URL";

fn new_runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

/// Waits until the server has no lock keys.
fn assert_clean_within(server: &RedisServer, limit: Duration) {
    let start = Stopwatch::start();
    while !residue(server).is_empty() {
        assert!(
            start.elapsed() < limit,
            "after {limit:?} there is still {:?}",
            residue(server)
        );
        thread::sleep(Duration::from_millis(10));
    }
}

/// Runs only in the process that the next test starts.
#[test]
#[ignore = "the entry point of a child process"]
fn child_drops_everything_and_exits() {
    let Ok(url) = std::env::var(URL_VAR) else {
        return;
    };

    new_runtime().block_on(async {
        let client = Client::connect(&url).await.unwrap();
        let guard = client
            .mutex("held")
            .unwrap()
            .ttl(LONG_TTL)
            .acquire()
            .await
            .unwrap();
        let waiter_lock = client.mutex("wanted").unwrap().ttl(LONG_TTL);
        let _ = tokio::time::timeout(Duration::ZERO, waiter_lock.acquire()).await;

        drop(guard);
        drop(client);
    });
    std::process::exit(0);
}

#[test]
fn guard_dropped_just_before_exit_frees_lock() {
    let server = RedisServer::start();
    for _ in 0..5 {
        let mut process = Command::new(std::env::current_exe().unwrap());
        process
            .args(child::arguments(
                module_path!(),
                "child_drops_everything_and_exits",
            ))
            .env(URL_VAR, server.url());
        let output = process.output().unwrap();
        let has_run = String::from_utf8_lossy(&output.stdout).contains("running 1 test");
        assert!(has_run && output.status.success(), "{output:?}");
        assert_clean_within(&server, LONG_TTL / 20);
    }
}

#[test]
fn waiter_keeps_position_while_connecting_runtime_is_idle() {
    let server = RedisServer::start();
    let idle = new_runtime();
    let active = new_runtime();
    let client = idle.block_on(Client::connect(&server.url())).unwrap();
    let contender = active.block_on(Client::connect(&server.url())).unwrap();
    let heartbeat = Duration::from_secs(1);
    let lock = |client: &Client| client.mutex("a").unwrap().ttl(heartbeat * 4);
    let held = active.block_on(lock(&contender).acquire()).unwrap();
    let waiter_lock = lock(&client);

    // The runtime that connected does not run from here on.
    let order = active.block_on(async {
        let first = tokio::spawn(async move { waiter_lock.acquire().await.unwrap() });
        until("no waiter", async || {
            !contender.inspect("a").await.unwrap().waiters.is_empty()
        })
        .await;
        let later_lock = lock(&contender).local_queue(false);
        let second = tokio::spawn(async move { later_lock.acquire().await.unwrap() });
        tokio::time::sleep(heartbeat * 4).await;
        let waiters = contender.inspect("a").await.unwrap().waiters;
        held.release().await.unwrap();
        let first = first.await.unwrap();
        assert!(!second.is_finished(), "the second waiter queued later");
        let order = (
            waiters.first().and_then(|waiter| waiter.claim),
            first.claim(),
        );
        first.release().await.unwrap();
        second.await.unwrap().release().await.unwrap();
        order
    });

    assert_eq!(order.0, Some(order.1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropped_acquires_leak_no_lock_during_script_flushes() {
    let server = RedisServer::start();
    let client = Client::connect(&server.url()).await.unwrap();
    let (stop, stopped) = std::sync::mpsc::channel::<()>();
    let url = server.url();
    let flusher = thread::spawn(move || {
        let mut connection = redis::Client::open(url).unwrap().get_connection().unwrap();
        while stopped.try_recv().is_err() {
            redis::cmd("SCRIPT")
                .arg("FLUSH")
                .exec(&mut connection)
                .unwrap();
        }
    });
    let acquires = (0..200_u64).map(|i| {
        // Some tasks have their own claim, and others wait in the local queue.
        let lock = client
            .mutex(format!("r{}", i % 70))
            .unwrap()
            .ttl(LONG_TTL)
            .local_queue(i % 3 == 0);
        let limit = Duration::from_micros(i.wrapping_mul(0x9e37_79b9) % 4_000);
        async move { drop(tokio::time::timeout(limit, lock.acquire()).await) }
    });
    join_all(acquires).await;

    tokio::task::spawn_blocking(move || {
        // A leaked queue entry would last 6 s.
        assert_clean_within(&server, Duration::from_secs(3));
        stop.send(()).unwrap();
        flusher.join().unwrap();
    })
    .await
    .unwrap();
}

#[test]
fn blocked_runtime_leaks_no_claim_after_resuming() {
    let server = RedisServer::start();

    // Shorter and longer than the request timeout of these locks.
    for block_time in [Duration::from_millis(700), Duration::from_millis(2_600)] {
        new_runtime().block_on(async {
            let client = Client::connect(&server.url()).await.unwrap();
            let acquires = (0..20).map(|i| {
                let lock = client.mutex(format!("r{i}")).unwrap().ttl(LONG_TTL);
                async move { drop(lock.acquire_timeout(Duration::from_millis(100)).await) }
            });
            // Only the first request is sent immediately. The rest wait for the connection's task.
            let mut acquires = Box::pin(join_all(acquires));
            assert!((&mut acquires).now_or_never().is_none());
            thread::sleep(block_time);
            acquires.await;
            assert_clean_within(&server, LONG_TTL / 20);
        });
    }
}
