//! Races between a blocked or stopping runtime, the driver thread and the server.
#![cfg(feature = "redis")]

use crate::support::redis::{RedisServer, residue};
use futures_util::FutureExt;
use futures_util::future::join_all;
use leasehold::Client;
use leasehold_testkit::child;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};
use tokio::runtime::{Builder, Runtime};

/// Longer than any test, so that only a release frees these locks.
const LONG_TTL: Duration = Duration::from_secs(600);

const URL: &str = "LEASEHOLD_TEST_URL";

fn one_thread() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

/// Waits until the server has no lock keys.
fn nothing_left_within(server: &RedisServer, patience: Duration) {
    let until = Instant::now() + patience;
    while !residue(server).is_empty() {
        assert!(Instant::now() < until, "after {patience:?} there is still {:?}", residue(server));
        thread::sleep(Duration::from_millis(10));
    }
}

/// Runs only in the process that the next test starts.
#[test]
#[ignore = "the entry point of a child process"]
fn a_process_that_drops_everything_at_its_end() {
    let Ok(url) = std::env::var(URL) else { return };
    one_thread().block_on(async {
        let client = Client::connect(&url).await.unwrap();
        let guard = client.mutex("held").unwrap().ttl(LONG_TTL).acquire().await.unwrap();
        let waits = client.mutex("wanted").unwrap().ttl(LONG_TTL);
        let _ = tokio::time::timeout(Duration::ZERO, waits.acquire()).await;
        drop(guard);
        drop(client);
    });
    std::process::exit(0);
}

#[test]
fn a_guard_dropped_as_the_last_act_of_a_process_frees_its_lock() {
    let server = RedisServer::start();
    for _ in 0..5 {
        let mut process = Command::new(std::env::current_exe().unwrap());
        process
            .args(child::arguments(module_path!(), "a_process_that_drops_everything_at_its_end"))
            .env(URL, server.url());
        assert!(process.output().unwrap().status.success());
        nothing_left_within(&server, Duration::from_secs(1));
    }
}

#[test]
fn a_waiter_on_another_runtime_keeps_its_place_while_the_first_is_blocked() {
    let server = RedisServer::start();
    let (home, other) = (one_thread(), one_thread());
    let client = home.block_on(Client::connect(&server.url())).unwrap();
    let rival = other.block_on(Client::connect(&server.url())).unwrap();
    let beat = Duration::from_millis(500);
    let lock = |client: &Client| client.mutex("a").unwrap().ttl(beat * 4);
    let held = other.block_on(lock(&rival).acquire()).unwrap();
    let waits = lock(&client);
    // The runtime that connected does not run from here on.
    let order = other.block_on(async {
        let first = tokio::spawn(async move { waits.acquire().await.unwrap() });
        tokio::time::sleep(beat / 2).await;
        let behind = lock(&rival).local_queue(false);
        let second = tokio::spawn(async move { behind.acquire().await.unwrap() });
        tokio::time::sleep(beat * 4).await;
        let waiters = rival.inspect("a").await.unwrap().waiters;
        held.release().await.unwrap();
        let first = first.await.unwrap();
        assert!(!second.is_finished(), "the second waiter queued later");
        let order = (waiters.first().and_then(|waiter| waiter.claim), first.claim());
        first.release().await.unwrap();
        second.await.unwrap().release().await.unwrap();
        order
    });
    assert_eq!(order.0, Some(order.1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropped_acquires_leave_no_lock_while_the_server_forgets_its_scripts() {
    let server = RedisServer::start();
    let client = Client::connect(&server.url()).await.unwrap();
    let (stop, stopped) = std::sync::mpsc::channel::<()>();
    let url = server.url();
    let flushes = thread::spawn(move || {
        let mut connection = redis::Client::open(url).unwrap().get_connection().unwrap();
        while stopped.try_recv().is_err() {
            redis::cmd("SCRIPT").arg("FLUSH").exec(&mut connection).unwrap();
        }
    });
    let acquires = (0..200_u64).map(|at| {
        // Some tasks have their own claim, and others wait in the local queue.
        let lock =
            client.mutex(format!("r{}", at % 70)).unwrap().ttl(LONG_TTL).local_queue(at % 3 == 0);
        let patience = Duration::from_micros(at.wrapping_mul(0x9e37_79b9) % 4_000);
        async move { drop(tokio::time::timeout(patience, lock.acquire()).await) }
    });
    join_all(acquires).await;
    let began = Instant::now();
    tokio::task::spawn_blocking(move || {
        nothing_left_within(&server, Duration::from_secs(2).saturating_sub(began.elapsed()));
        stop.send(()).unwrap();
        flushes.join().unwrap();
    })
    .await
    .unwrap();
}

#[test]
fn no_claim_of_a_runtime_that_was_blocked_is_left_after_it_wakes_up() {
    let server = RedisServer::start();
    // Shorter and longer than the request timeout of these locks.
    for blocked in [Duration::from_millis(700), Duration::from_millis(2_600)] {
        one_thread().block_on(async {
            let client = Client::connect(&server.url()).await.unwrap();
            let acquires = (0..20).map(|at| {
                let lock = client.mutex(format!("r{at}")).unwrap().ttl(LONG_TTL);
                async move { drop(lock.acquire_timeout(Duration::from_millis(100)).await) }
            });
            // Only the first request is sent immediately. The rest wait for the connection's task.
            let mut acquires = Box::pin(join_all(acquires));
            assert!((&mut acquires).now_or_never().is_none());
            thread::sleep(blocked);
            acquires.await;
            nothing_left_within(&server, Duration::from_secs(2));
        });
    }
}
