//! Requests that reach the store twice.

// A client repeats a request whose reply was lost, and a waiter repeats its claim as a heartbeat.
// Here, each call of `expect_granted` or `expect_queued` sends the claim again, with the same id. A
// waiter's *place* is its queue entry.

use super::Store;
use super::test_client::{
    SHORT_TTL, TestClient, assert_clean, long_terms, short_terms, states, unique_name,
};
use crate::engine::ClaimState;
use leasehold_core::{ReleaseMode, ReleaseReply};
use std::assert_matches;
use std::time::Duration;

/// A holder that repeats its claim is granted again, with a larger token.
pub async fn an_owners_repeat_is_granted_again_with_a_new_token(store: &dyn Store) {
    let client = TestClient::new(store).await;
    let resource = unique_name(store);
    let mut attempt = client.attempt(&resource);
    let mut last = attempt.expect_granted().await;

    for _ in 0..3 {
        let token = attempt.expect_granted().await;
        assert!(
            token > last,
            "a repeat must get a larger token: {token} after {last}"
        );
        last = token;
    }

    let inspection = client.inspect(&resource).await;
    assert_eq!(
        states(&inspection.holders),
        [(Some(attempt.claim), ClaimState::Live)]
    );
    assert_eq!(
        states(&inspection.waiters),
        [],
        "a holder must not queue behind itself"
    );

    attempt.expect_released().await;
    assert_clean(store, &client, &resource).await;
}

/// A holder's repeated claim is granted even while others wait, since a reply may have been lost.
pub async fn an_owners_repeat_is_granted_while_others_wait(store: &dyn Store) {
    let Some(first) = TestClient::new_if(store, |caps| caps.queue).await else {
        return;
    };

    let mut second = TestClient::new(store).await;
    let resource = unique_name(store);
    let mut owner = first.attempt(&resource);
    let mut waiter = second.attempt(&resource);
    let token = owner.expect_granted().await;
    waiter.expect_queued().await;

    assert!(
        owner.expect_granted().await > token,
        "a repeat must get a larger token"
    );

    owner.expect_released().await;
    second.await_hand_off(&mut waiter).await;
    waiter.expect_released().await;
    assert_clean(store, &first, &resource).await;
}

/// A holder's repeated claim starts a full TTL.
pub async fn an_owners_repeat_gets_the_full_ttl(store: &dyn Store) {
    let client = TestClient::new(store).await;
    let mut attempt = client
        .attempt(&unique_name(store))
        .with(short_terms())
        .acquire()
        .await;

    attempt.terms = long_terms();
    attempt.expect_granted().await;
    store.runtime().sleep(SHORT_TTL * 2).await;
    attempt.expect_renewed().await;
    attempt.expect_released().await;
}

/// A repeat with a shorter TTL leaves the longer lease in force.
pub async fn an_owners_repeat_never_shortens_the_lease(store: &dyn Store) {
    let client = TestClient::new(store).await;
    let mut attempt = client.acquire(&unique_name(store)).await;

    attempt.terms = short_terms();
    attempt.expect_granted().await;
    store.runtime().sleep(SHORT_TTL * 2).await;
    attempt.terms = long_terms();
    attempt.expect_renewed().await;
    attempt.expect_released().await;
}

/// A waiter that repeats its claim keeps its position, and has only one queue entry.
pub async fn a_waiters_repeat_keeps_its_place(store: &dyn Store) {
    let Some(mut client) = TestClient::new_if(store, |caps| caps.queue).await else {
        return;
    };

    let resource = unique_name(store);
    let mut holder = client.attempt(&resource);
    let mut first = client.attempt(&resource);
    let mut second = client.attempt(&resource);

    holder.expect_granted().await;
    first.expect_queued().await;
    second.expect_queued().await;
    first.expect_queued().await;

    let inspection = client.inspect(&resource).await;
    let live = |claim| (Some(claim), ClaimState::Live);
    assert_eq!(
        states(&inspection.waiters),
        [live(first.claim), live(second.claim)]
    );

    holder.expect_released().await;
    client.await_hand_off(&mut first).await;
    second.expect_queued().await;
    first.expect_released().await;
    client.await_hand_off(&mut second).await;
    second.expect_released().await;
    assert_clean(store, &client, &resource).await;
}

/// A repeat with a shorter lifetime does not shorten the queue entry of a request that overtook it.
pub async fn a_waiters_repeat_never_shortens_its_place(store: &dyn Store) {
    let Some(mut client) = TestClient::new_if(store, |caps| caps.queue).await else {
        return;
    };

    let resource = unique_name(store);
    let mut holder = client.attempt(&resource);
    let mut waiter = client.attempt(&resource);
    holder.expect_granted().await;
    waiter.expect_queued().await;

    let mut overtaken = waiter.delay_next_request().with(short_terms());
    waiter.expect_queued().await;
    overtaken.expect_queued().await;
    store.runtime().sleep(SHORT_TTL * 2).await;

    holder.expect_released().await;
    client.await_hand_off(&mut waiter).await;
    waiter.expect_released().await;
}

/// A second release changes nothing, even if another claim holds the lock by then.
pub async fn a_second_release_changes_nothing(store: &dyn Store) {
    let client = TestClient::new(store).await;
    let resource = unique_name(store);
    let first = client.acquire(&resource).await;
    first.expect_released().await;

    let mode = ReleaseMode::Own {
        keep: Duration::ZERO,
    };
    let reply = first.release(mode).await;
    assert_matches!(
        reply,
        ReleaseReply::Absent | ReleaseReply::Released,
        "the lock is free, got {reply:?}"
    );

    let second = client.acquire(&resource).await;
    match first.release(mode).await {
        ReleaseReply::Released => {}
        ReleaseReply::Taken(blocker) => {
            assert!(
                blocker.by.is_none_or(|id| id == second.claim),
                "wrong blocker: {blocker:?}"
            )
        }
        ReleaseReply::Absent => panic!("another claim holds the lock, got Absent"),
    }

    second.expect_renewed().await;
    second.expect_released().await;
}

/// A release of a claim that the store never saw does not affect the holder.
pub async fn a_strangers_release_takes_nothing(store: &dyn Store) {
    let client = TestClient::new(store).await;
    let resource = unique_name(store);
    let unknown = client.attempt(&resource);
    let mode = ReleaseMode::Own {
        keep: Duration::ZERO,
    };

    assert_eq!(
        unknown.release(mode).await,
        ReleaseReply::Absent,
        "the lock is free"
    );

    let holder = client.acquire(&resource).await;
    let reply = unknown.release(mode).await;
    assert_matches!(
        reply,
        ReleaseReply::Taken(_),
        "another claim holds the lock: {reply:?}"
    );

    holder.expect_renewed().await;
    holder.expect_released().await;
    assert_clean(store, &client, &resource).await;
}
