//! Redis loses a lock: the holder finds out at its next renewal, and tokens keep rising.

use crate::support::redis::RedisServer;
use leasehold::{Client, Guard, LossReason};
use std::time::Duration;
use tokio::time::timeout;

/// A renewal is due every two seconds, long before the lease expires.
const TTL: Duration = Duration::from_secs(6);

const MAX_WAIT: Duration = Duration::from_mins(1);

#[tokio::test]
async fn flush_is_reported_as_loss_and_tokens_rise() {
    let server = RedisServer::start();
    let guard = acquire(&server).await;

    server.query::<()>(&["FLUSHALL"]);

    assert_lost_and_reacquired(&server, &guard, LossReason::Store).await;
}

#[tokio::test]
async fn eviction_is_reported_as_loss_at_next_renewal() {
    let server = RedisServer::start();
    let guard = acquire(&server).await;

    // Like an eviction, this removes the key silently.
    server.query::<()>(&["DEL", "leasehold:a"]);

    assert_lost_and_reacquired(&server, &guard, LossReason::Store).await;
}

#[tokio::test]
async fn restart_without_data_is_reported_as_loss_and_tokens_rise() {
    let mut server = RedisServer::start();
    let guard = acquire(&server).await;

    server.kill();
    server.restart();

    assert_lost_and_reacquired(&server, &guard, LossReason::Store).await;
}

#[tokio::test]
async fn lock_survives_restart_with_persistence() {
    let mut server = RedisServer::start_with(&["--appendonly", "yes", "--appendfsync", "always"]);
    let guard = acquire(&server).await;

    server.kill();
    server.restart();
    server.wait_until_loaded();

    let contender = Client::connect(&server.url()).await.unwrap();
    let acquired = contender
        .mutex("a")
        .unwrap()
        .ttl(TTL)
        .acquire_timeout(TTL * 7 / 6)
        .await
        .unwrap();
    assert!(acquired.is_none(), "the lock must still be held");
    assert!(guard.check(Duration::ZERO).is_ok());
}

async fn acquire(server: &RedisServer) -> Guard {
    let client = Client::connect(&server.url()).await.unwrap();
    client.mutex("a").unwrap().ttl(TTL).acquire().await.unwrap()
}

async fn assert_lost_and_reacquired(server: &RedisServer, guard: &Guard, reason: LossReason) {
    assert_eq!(
        timeout(MAX_WAIT, guard.lost())
            .await
            .expect("the loss is reported"),
        reason
    );
    let contender = Client::connect(&server.url()).await.unwrap();
    let lock = contender.mutex("a").unwrap().ttl(TTL);
    let next = timeout(MAX_WAIT, lock.acquire())
        .await
        .expect("the lock is free")
        .unwrap();
    assert!(next.token() > guard.token());
}
