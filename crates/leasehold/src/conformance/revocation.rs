//! Revocations by an operator, and their effect on holders and waiters.

// After `Revoke`, the next grant waits until the holder releases or its lease expires. After
// `RevokeNow`, it does not wait. `via` sends a claim's requests through another client. Each
// `expect_` method sends one request and checks its reply: `expect_lost` a renewal that must fail,
// and `expect_taken` a release that must find another holder.

use super::Store;
use super::test_client::{
    SHORT_TTL, TestClient, assert_clean, assert_elapsed, short_terms, states, unique_name,
};
use crate::engine::ClaimState;
use leasehold_core::{ClaimReply, LeaseTerms, ReleaseMode, ReleaseReply};
use std::assert_matches;

/// A revoked holder is notified and cannot renew. The next claim waits for its release.
pub async fn a_revoked_hold_ends_with_its_release(store: &dyn Store) {
    let mut first = TestClient::new(store).await;
    let mut second = TestClient::new(store).await;
    let operator = TestClient::new(store).await;
    let resource = unique_name(store);
    let mut holder = first.acquire(&resource).await;

    let revoker = holder.via(&operator);
    assert_eq!(
        revoker.release(ReleaseMode::Revoke).await,
        ReleaseReply::Released
    );
    if first.capabilities().push {
        first.recv_revoked(holder.claim).await;
    }

    assert_eq!(
        revoker.release(ReleaseMode::Revoke).await,
        ReleaseReply::Released,
        "a repeat gets the same reply"
    );

    holder.expect_lost().await;
    assert_eq!(
        holder.send_claim(true).await,
        ClaimReply::Stale,
        "a revoked claim must be stale"
    );
    let inspection = operator.inspect(&resource).await;
    assert_eq!(
        states(&inspection.holders),
        [(Some(holder.claim), ClaimState::Revoked)]
    );

    let mut next = second.attempt(&resource);
    next.expect_busy().await;
    if !first.capabilities().queue {
        holder.expect_released().await;
        next.expect_granted().await;
    } else {
        next.expect_queued().await;
        holder.expect_released().await;
        second.await_hand_off(&mut next).await;
    }

    next.expect_released().await;
    assert_clean(store, &first, &resource).await;
}

/// If a revoked holder never releases, the lock is free when its lease expires, and not sooner.
pub async fn a_revoked_hold_ends_with_its_old_lease(store: &dyn Store) {
    let first = TestClient::new(store).await;
    let operator = TestClient::new(store).await;
    let resource = unique_name(store);
    let ttl = SHORT_TTL * 3;
    let mut holder = first.attempt(&resource).with(LeaseTerms {
        ttl,
        ..short_terms()
    });

    let sent = store.runtime().now();
    holder.expect_granted().await;
    holder.via(&operator).release(ReleaseMode::Revoke).await;

    let mut next = operator.attempt(&resource);
    next.poll_until_granted().await;
    assert_elapsed(store, sent, ttl);

    holder.expect_lost().await;
    next.expect_released().await;
    assert_clean(store, &first, &resource).await;
}

/// `RevokeNow` grants the next claim at once, and the old holder's requests do not affect it.
pub async fn revoking_now_lets_the_next_in_at_once(store: &dyn Store) {
    let mut first = TestClient::new(store).await;
    let mut second = TestClient::new(store).await;
    let operator = TestClient::new(store).await;
    let resource = unique_name(store);
    let mut holder = first.attempt(&resource);
    let token = holder.expect_granted().await;

    let mut next = second.attempt(&resource);
    let later = if first.capabilities().queue {
        next.expect_queued().await;
        holder.revoke_by(&operator, ReleaseMode::RevokeNow).await;
        second.await_hand_off(&mut next).await.token
    } else {
        holder.revoke_by(&operator, ReleaseMode::RevokeNow).await;
        next.expect_granted().await
    };
    assert!(later > token, "the next grant must have a larger token");

    if first.capabilities().push {
        first.recv_revoked(holder.claim).await;
    }
    holder.expect_lost().await;
    holder.expect_taken().await;

    next.expect_renewed().await;
    next.expect_released().await;
    assert_clean(store, &first, &resource).await;
}

/// Revoking a waiter withdraws it in either mode. The others keep their order.
pub async fn a_revoked_waiter_is_withdrawn(store: &dyn Store) {
    let Some(first) = TestClient::new_if(store, |caps| caps.queue).await else {
        return;
    };

    let mut second = TestClient::new(store).await;
    let operator = TestClient::new(store).await;
    let resource = unique_name(store);
    let holder = first.acquire(&resource).await;
    let mut queue = [
        second.attempt(&resource),
        second.attempt(&resource),
        second.attempt(&resource),
    ];
    for waiter in &mut queue {
        waiter.expect_queued().await;
    }

    queue[0].revoke_by(&operator, ReleaseMode::Revoke).await;
    queue[1].revoke_by(&operator, ReleaseMode::RevokeNow).await;
    let inspection = operator.inspect(&resource).await;
    assert_eq!(
        states(&inspection.waiters),
        [(Some(queue[2].claim), ClaimState::Live)]
    );

    holder.expect_renewed().await;
    holder.expect_released().await;
    second.await_hand_off(&mut queue[2]).await;
    queue[2].expect_released().await;
    assert_clean(store, &first, &resource).await;
}

/// Revoking an unknown claim changes nothing. The reply is `Absent`, or `Taken` if another holds.
pub async fn revoking_a_stranger_takes_nothing(store: &dyn Store) {
    let client = TestClient::new(store).await;
    let resource = unique_name(store);
    let unknown = client.attempt(&resource);
    let mut holder = client.attempt(&resource);

    for mode in [ReleaseMode::Revoke, ReleaseMode::RevokeNow] {
        assert_eq!(
            unknown.release(mode).await,
            ReleaseReply::Absent,
            "the lock is free"
        );
    }

    holder.expect_granted().await;
    for mode in [ReleaseMode::Revoke, ReleaseMode::RevokeNow] {
        let reply = unknown.release(mode).await;
        assert_matches!(
            reply,
            ReleaseReply::Taken(_),
            "another claim holds the lock: {reply:?}"
        );
    }

    holder.expect_renewed().await;
    holder.expect_released().await;
    assert_clean(store, &client, &resource).await;
}
