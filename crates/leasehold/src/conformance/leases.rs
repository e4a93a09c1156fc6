//! Holds that expire, and requests that must not revive them.

// Each `expect_` method sends one request and checks its reply. `expect_lost` sends a renewal, to
// check that a claim does not hold the lock. Nothing renews in the background, so a claim named
// `dead` acts as a crashed client.

use super::Store;
use super::test_client::{
    SHORT_TTL, TestClient, assert_clean, assert_elapsed, long_terms, short_terms, unique_name,
};
use leasehold_core::{ClaimReply, RenewReply};
use std::assert_matches;

/// A lease that is not renewed expires, and the waiter is granted the lock.
pub async fn an_expired_hold_goes_to_the_waiter(store: &dyn Store) {
    let client = TestClient::new(store).await;
    let resource = unique_name(store);
    let mut dead = client.attempt(&resource).with(short_terms());
    let sent = store.runtime().now();
    let token = dead.expect_granted().await;

    let mut waiter = client.attempt(&resource);
    let grant = waiter.poll_until_granted().await;
    assert_elapsed(store, sent, SHORT_TTL);
    assert!(
        grant.token > token,
        "a later grant must have a larger token"
    );

    dead.expect_lost().await;
    waiter.expect_renewed().await;
    waiter.expect_released().await;
    assert_clean(store, &client, &resource).await;
}

/// A renewed lease does not expire at its old deadline: a polling contender is never granted.
pub async fn a_renewed_hold_outlives_its_ttl(store: &dyn Store) {
    let client = TestClient::new(store).await;
    let resource = unique_name(store);
    let mut holder = client
        .attempt(&resource)
        .with(short_terms())
        .acquire()
        .await;
    holder.terms = long_terms();

    // Retry if a slow machine lets the lease expire before the renewal.
    while holder.renew().await == RenewReply::Lost {
        holder = client.attempt(&resource).with(short_terms());
        holder.poll_until_granted().await;
        holder.terms = long_terms();
    }

    let mut contender = client.attempt(&resource);
    for _ in 0..8 {
        contender.expect_busy().await;
        store.runtime().sleep(SHORT_TTL / 4).await;
    }

    holder.expect_renewed().await;
    holder.expect_released().await;
    assert_clean(store, &client, &resource).await;
}

/// Every renewal after the expiry reports a loss, and does not affect later holders.
pub async fn a_late_renewal_is_lost_and_revives_nothing(store: &dyn Store) {
    let client = TestClient::new(store).await;
    let resource = unique_name(store);
    let mut dead = client
        .attempt(&resource)
        .with(short_terms())
        .acquire()
        .await;

    store.runtime().sleep(SHORT_TTL * 2).await;
    dead.terms = long_terms();
    dead.expect_lost().await;
    dead.expect_lost().await;
    assert_clean(store, &client, &resource).await;

    let next = client.acquire(&resource).await;
    dead.expect_lost().await;
    next.expect_renewed().await;
    next.expect_released().await;
}

/// A renewal with a shorter TTL leaves the longer lease in force.
pub async fn a_renewal_never_shortens_the_lease(store: &dyn Store) {
    let client = TestClient::new(store).await;
    let resource = unique_name(store);
    let mut holder = client.acquire(&resource).await;

    holder.terms = short_terms();
    holder.expect_renewed().await;
    store.runtime().sleep(SHORT_TTL * 2).await;
    client.attempt(&resource).expect_busy().await;
    holder.expect_renewed().await;
    holder.expect_released().await;
}

/// A renewal by a claim that never held the lock reports a loss.
pub async fn a_strangers_renewal_is_lost(store: &dyn Store) {
    let client = TestClient::new(store).await;
    let resource = unique_name(store);
    let unknown = client.attempt(&resource);
    unknown.expect_lost().await;
    assert_clean(store, &client, &resource).await;

    let holder = client.acquire(&resource).await;
    unknown.expect_lost().await;
    holder.expect_released().await;
    assert_clean(store, &client, &resource).await;
}

/// A claim repeated after its lease expired queues behind the waiters, and gets a larger token.
pub async fn a_claim_after_its_own_expiry_is_a_new_grant_in_queue_order(store: &dyn Store) {
    let client = TestClient::new(store).await;
    let resource = unique_name(store);
    let mut dead = client.attempt(&resource).with(short_terms());
    let first = dead.expect_granted().await;

    if !client.capabilities().queue {
        store.runtime().sleep(SHORT_TTL * 2).await;
        assert!(
            dead.expect_granted().await > first,
            "the new grant must have a larger token"
        );
        return;
    }

    let mut waiter = client.attempt(&resource);
    waiter.expect_queued_or_granted().await;
    store.runtime().sleep(SHORT_TTL * 2).await;

    dead.terms = long_terms();
    let reply = dead.send_claim(true).await;
    assert_matches!(
        reply,
        ClaimReply::Queued(_),
        "an expired claim must queue: {reply:?}"
    );

    let second = waiter.poll_until_granted().await.token;
    waiter.expect_released().await;
    let third = dead.poll_until_granted().await.token;
    assert!(
        first < second && second < third,
        "tokens must increase: {first}, {second}, {third}"
    );

    dead.expect_released().await;
    assert_clean(store, &client, &resource).await;
}

/// A release after the expiry finds the lock absent or taken, and does not affect the next holder.
pub async fn a_late_release_takes_nothing(store: &dyn Store) {
    let client = TestClient::new(store).await;
    let resource = unique_name(store);
    let dead = client
        .attempt(&resource)
        .with(short_terms())
        .acquire()
        .await;

    let mut next = client.attempt(&resource);
    next.poll_until_granted().await;
    // With several servers, the old lease may only just have expired on the slowest one.
    next.expect_renewed().await;
    dead.expect_taken().await;
    next.expect_renewed().await;

    next.expect_released().await;
    assert_clean(store, &client, &resource).await;
}
