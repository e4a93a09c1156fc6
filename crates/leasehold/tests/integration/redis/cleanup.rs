//! The keys that remain after a shutdown or a cancelled acquire.

use crate::support::redis::{RedisServer, residue};
use crate::support::redis_client::{Client, name};
use crate::support::stopwatch::Stopwatch;
use futures_util::FutureExt;
use leasehold::engine::ClaimState;
use leasehold::{ErrorKind, ResourceName};
use leasehold_core::ReleaseReply;
use std::time::Duration;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_detached_holds_stay_listed_after_close() {
    let server = RedisServer::start();
    let first = Client::open(&server.url()).await;
    let second = Client::open(&server.url()).await;
    let names = async || {
        let locks = second
            .engine
            .list(second.deadline(Duration::from_secs(10)))
            .await
            .unwrap();
        locks
            .into_iter()
            .map(|lock| (lock.resource, lock.holders[0].state, lock.waiters.len()))
            .collect::<Vec<_>>()
    };
    let (detached, _) = first.hold("kept").await;
    first.hold("left").await;

    first.renew_with("kept", detached, true).await.unwrap();
    assert_eq!(
        names().await[0],
        (name("kept"), ClaimState::Detached, 0),
        "listed before the reply"
    );

    let deadline = tokio::time::Instant::now() + Duration::from_secs(20);

    while names().await.len() < 2 {
        assert!(tokio::time::Instant::now() < deadline);
        tokio::time::sleep(Duration::from_millis(20)).await;
    }

    first.engine.close().await.unwrap();
    let resources: Vec<ResourceName> = names()
        .await
        .into_iter()
        .map(|(resource, ..)| resource)
        .collect();
    assert_eq!(resources, [name("kept")]);
    assert_eq!(
        first
            .engine
            .claim(first.claim_req("x", first.new_id(), 1, true))
            .await
            .unwrap_err()
            .kind(),
        ErrorKind::Unavailable
    );
    assert_eq!(
        second.release("kept", detached).await.unwrap(),
        ReleaseReply::Released
    );
    assert!(names().await.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn min_hold_cooldown_stays_listed_after_shutdown() {
    let server = RedisServer::start();
    let connect = async || leasehold::Client::connect(&server.url()).await.unwrap();
    let first = connect().await;
    let second = connect().await;
    let guard = first
        .mutex("nightly")
        .unwrap()
        .min_hold(Duration::from_mins(5))
        .acquire()
        .await
        .unwrap();

    guard.release().await.unwrap();
    first.shutdown().await;

    let listed = second.list().await.unwrap();
    assert_eq!(listed.len(), 1, "{listed:?}");
    assert_eq!(
        (&listed[0].resource, listed[0].holders[0].state),
        (&name("nightly"), ClaimState::Cooldown)
    );
    assert!(
        listed[0].holders[0].lease_left.unwrap() > Duration::from_secs(200),
        "{listed:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropped_claims_leave_no_keys_after_release() {
    let server = RedisServer::start();
    let client = Client::open(&server.url()).await;
    let (holder, _) = client.hold("held").await;
    for index in 0..200u64 {
        for resource in ["held", "free"] {
            let claim = client.new_id();
            let req_no = 1 + u32::try_from(index % 2).unwrap();
            let reply = client.claim(resource, claim, req_no, true);
            // Dropped before its first poll, after it, or while in flight.
            let _ = tokio::time::timeout(Duration::from_micros(index * 3), reply).await;
            client
                .release_with(resource, claim, req_no == 1)
                .await
                .unwrap();
        }
    }

    client.release("held", holder).await.unwrap();

    assert_eq!(residue(&server), Vec::<String>::new());
}

#[tokio::test]
async fn shutdown_does_not_wait_for_dropped_claims() {
    let server = RedisServer::start();
    let holder = leasehold::Client::connect(&server.url()).await.unwrap();
    let guard = holder.mutex("held").unwrap().acquire().await.unwrap();

    // Dropped after the first poll, with the request in flight, or a mix of both.
    for delays in [[0, 0], [100, 300], [0, 200]] {
        for resource in ["free", "held"] {
            let client = leasehold::Client::connect(&server.url()).await.unwrap();
            drop_acquires(&client, resource, delays).await;
            let start = Stopwatch::start();
            client.shutdown().await;
            let elapsed = start.elapsed();
            assert!(
                elapsed < Duration::from_millis(1_500),
                "{resource} {delays:?}: {elapsed:?}"
            );
        }
    }

    guard.release().await.unwrap();
    assert_eq!(residue(&server), Vec::<String>::new());
}

/// Drops twenty acquires. The `delays` after the first poll alternate, and are in microseconds.
async fn drop_acquires(client: &leasehold::Client, resource: &str, delays: [u64; 2]) {
    for index in 0..20 {
        let lock = client.mutex(resource).unwrap();
        let mut acquire = Box::pin(lock.acquire());
        assert!((&mut acquire).now_or_never().is_none());
        let delay = Duration::from_micros(delays[index % 2]);
        if !delay.is_zero() {
            let _ = tokio::time::timeout(delay, acquire).await;
        }
    }
}
