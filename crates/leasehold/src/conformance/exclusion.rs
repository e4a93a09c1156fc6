//! Exclusion: one holder at a time, and the other claims are busy or queued.

// An attempt is one claim. Each `expect_` method sends one request and checks its reply.
// `expect_lost` sends a renewal, to check that a claim does not hold the lock. `store.runtime()` is
// the runtime, with the clock and timers.

use super::Store;
use super::test_client::{TestClient, assert_clean, unique_name};
use futures_util::future::join_all;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// A claim for a free resource is granted at once, and leaves nothing behind after its release.
pub async fn a_free_resource_is_granted(store: &dyn Store) {
    let client = TestClient::new(store).await;
    let resource = unique_name(store);
    let attempt = client.acquire(&resource).await;
    attempt.expect_renewed().await;
    attempt.expect_released().await;
    assert_clean(store, &client, &resource).await;
}

/// A claim with `wait: false` on a held resource is busy and is not queued. It may name the holder.
pub async fn a_held_resource_is_busy_to_those_who_do_not_wait(store: &dyn Store) {
    let first = TestClient::new(store).await;
    let second = TestClient::new(store).await;
    let resource = unique_name(store);
    let holder = first.acquire(&resource).await;

    let mut contender = second.attempt(&resource);
    for _ in 0..2 {
        let blocker = contender.expect_busy().await;
        assert!(
            blocker.by.is_none_or(|by| by == holder.claim),
            "the blocker must be the holder, got {:?}",
            blocker.by
        );
        let lease = blocker.lease_left.unwrap_or_default();
        assert!(
            lease <= holder.terms.ttl,
            "the lease must not exceed its TTL: {lease:?}"
        );
    }

    let inspection = first.inspect(&resource).await;
    assert!(
        inspection.waiters.is_empty(),
        "a busy claim must not be queued: {inspection:?}"
    );

    holder.expect_released().await;
    assert_clean(store, &first, &resource).await;
    contender.expect_granted().await;
    contender.expect_released().await;
}

/// A claim with `wait: true` on a held resource is queued, and granted after the release.
pub async fn a_held_resource_queues_those_who_wait(store: &dyn Store) {
    let Some(first) = TestClient::new_if(store, |caps| caps.queue).await else {
        return;
    };

    let second = TestClient::new(store).await;
    let resource = unique_name(store);
    let holder = first.acquire(&resource).await;

    let mut waiter = second.attempt(&resource);
    let blocker = waiter.expect_queued().await;
    assert!(
        blocker.by.is_none_or(|by| by == holder.claim),
        "the blocker must be the holder, got {:?}",
        blocker.by
    );
    holder.expect_renewed().await;
    waiter.expect_lost().await;

    holder.expect_released().await;
    waiter.poll_until_granted().await;
    holder.expect_lost().await;
    waiter.expect_released().await;
    assert_clean(store, &first, &resource).await;
}

/// Two claims of one client exclude each other, like those of two clients.
pub async fn claims_of_one_client_exclude_each_other(store: &dyn Store) {
    let client = TestClient::new(store).await;
    let resource = unique_name(store);
    let mut one = client.attempt(&resource);
    let mut other = client.attempt(&resource);

    one.expect_granted().await;
    other.expect_busy().await;
    other.expect_lost().await;

    one.expect_released().await;
    other.expect_granted().await;
    one.expect_lost().await;
    other.expect_released().await;
}

/// Holding one resource does not affect another.
pub async fn resources_do_not_touch_each_other(store: &dyn Store) {
    let first = TestClient::new(store).await;
    let second = TestClient::new(store).await;
    let mut held = first.attempt(&unique_name(store));
    let mut free = second.attempt(&unique_name(store));

    held.expect_granted().await;
    free.expect_granted().await;
    held.expect_released().await;
    free.expect_renewed().await;
    free.expect_released().await;
}

/// Six clients acquire one lock forty times each, and never hold it at the same time.
pub async fn never_two_hold_at_once_under_contention(store: &dyn Store) {
    let resource = &unique_name(store);
    let is_held = &AtomicBool::new(false);

    let tasks = (0..6).map(|_| async move {
        let client = TestClient::new(store).await;
        let mut tokens = Vec::new();
        for _ in 0..40 {
            let mut attempt = client.attempt(resource);
            let grant = attempt.poll_until_granted().await;
            assert!(
                !is_held.swap(true, Ordering::SeqCst),
                "two claims hold at once"
            );
            store.runtime().sleep(Duration::from_millis(1)).await;
            is_held.store(false, Ordering::SeqCst);
            attempt.expect_released().await;
            tokens.push(grant.token);
        }
        tokens
    });

    let mut tokens = join_all(tasks).await.concat();
    let grants = tokens.len();
    tokens.sort();
    tokens.dedup();
    assert_eq!(tokens.len(), grants, "every grant must have a unique token");
    assert_clean(store, &TestClient::new(store).await, resource).await;
}
