//! Cooldowns, in which a lock has no holder but cannot be acquired: `min_hold` and `lock_delay`.

// Each `expect_` method sends one request and checks its reply. `expect_lost` sends a renewal, to
// check that a claim does not hold the lock. Nothing renews in the background, so a claim named
// `dead` acts as a crashed client. `keep` is the length of the cooldown that a release starts.

use super::Store;
use super::test_client::{
    SHORT_TTL, TestClient, assert_clean, assert_elapsed, eventually, long_terms, short_terms,
    states, unique_name,
};
use crate::engine::ClaimState;
use leasehold_core::{ClaimReply, LeaseTerms, ReleaseMode, ReleaseReply};
use std::assert_matches;
use std::time::Duration;

const LONG_DELAY: Duration = Duration::from_mins(1);

/// After a release with `keep`, no claim is granted, not even the owner's. The release is final.
pub async fn a_release_that_keeps_others_out_is_final_for_its_owner(store: &dyn Store) {
    let first = TestClient::new(store).await;
    let second = TestClient::new(store).await;
    let resource = unique_name(store);
    let mut job = first.acquire(&resource).await;

    let keep = ReleaseMode::Own { keep: LONG_DELAY };
    assert_eq!(job.release(keep).await, ReleaseReply::Released);
    assert_eq!(
        job.release(keep).await,
        ReleaseReply::Released,
        "a repeat gets the same reply"
    );

    job.expect_lost().await;
    assert_eq!(
        job.send_claim(true).await,
        ClaimReply::Stale,
        "a released claim must be stale"
    );

    second.attempt(&resource).expect_busy().await;
    first.attempt(&resource).expect_busy().await;
    let inspection = second.inspect(&resource).await;
    assert_eq!(
        states(&inspection.holders),
        [(Some(job.claim), ClaimState::Cooldown)]
    );

    assert_eq!(
        job.via(&second).release(ReleaseMode::RevokeNow).await,
        ReleaseReply::Released,
        "an operator can end a cooldown"
    );
    assert_clean(store, &first, &resource).await;
}

/// The waiter is granted the lock once the cooldown expires.
pub async fn a_cooldown_ends_by_itself(store: &dyn Store) {
    let client = TestClient::new(store).await;
    let resource = unique_name(store);
    let job = client.acquire(&resource).await;

    let sent = store.runtime().now();
    assert_eq!(
        job.release(ReleaseMode::Own { keep: SHORT_TTL }).await,
        ReleaseReply::Released
    );

    let mut next = client.attempt(&resource);
    next.poll_until_granted().await;
    assert_elapsed(store, sent, SHORT_TTL);

    next.expect_released().await;
    assert_clean(store, &client, &resource).await;
}

/// A release that starts a cooldown does not hand the lock off.
pub async fn a_cooldown_is_not_handed_off(store: &dyn Store) {
    let Some(client) = TestClient::new_if(store, |caps| caps.queue).await else {
        return;
    };

    let resource = unique_name(store);
    let mut job = client.attempt(&resource);
    let mut waiter = client.attempt(&resource);
    job.expect_granted().await;
    waiter.expect_queued().await;

    assert_eq!(
        job.release(ReleaseMode::Own { keep: LONG_DELAY }).await,
        ReleaseReply::Released
    );
    waiter.expect_lost().await;
    waiter.expect_queued().await;

    job.revoke_by(&client, ReleaseMode::RevokeNow).await;
    waiter.poll_until_granted().await;
    waiter.expect_released().await;
    assert_clean(store, &client, &resource).await;
}

/// After a loss, all claims wait for the lock delay, including the previous holder's.
pub async fn a_lost_hold_keeps_others_out_for_its_lock_delay(store: &dyn Store) {
    let first = TestClient::new(store).await;
    let second = TestClient::new(store).await;
    let resource = unique_name(store);
    let terms = LeaseTerms {
        lock_delay: LONG_DELAY,
        ..short_terms()
    };

    let mut dead = first.attempt(&resource).with(terms).acquire().await;
    store.runtime().sleep(SHORT_TTL * 2).await;
    dead.expect_lost().await;
    second.attempt(&resource).expect_busy().await;

    let reply = dead.send_claim(false).await;
    assert_matches!(
        reply,
        ClaimReply::Busy(_),
        "the delay must apply to the owner: {reply:?}"
    );
    dead.expect_lost().await;

    dead.expect_released().await;
    second.acquire(&resource).await.expect_released().await;
    assert_clean(store, &first, &resource).await;
}

/// The lock delay expires on its own, and not early.
pub async fn a_lock_delay_ends_by_itself(store: &dyn Store) {
    let client = TestClient::new(store).await;
    let resource = unique_name(store);
    let terms = LeaseTerms {
        lock_delay: SHORT_TTL * 2,
        ..short_terms()
    };
    let mut dead = client.attempt(&resource).with(terms);

    let sent = store.runtime().now();
    dead.expect_granted().await;

    let mut next = client.attempt(&resource);
    next.poll_until_granted().await;
    assert_elapsed(store, sent, SHORT_TTL * 3);

    next.expect_released().await;
    assert_clean(store, &client, &resource).await;
}

/// The lock delay applies only after a loss: a release frees the lock at once.
pub async fn a_release_has_no_lock_delay(store: &dyn Store) {
    let client = TestClient::new(store).await;
    let resource = unique_name(store);
    let terms = LeaseTerms {
        lock_delay: LONG_DELAY,
        ..long_terms()
    };

    let holder = client.attempt(&resource).with(terms).acquire().await;
    holder.expect_renewed().await;
    holder.expect_released().await;
    assert_clean(store, &client, &resource).await;
    client.acquire(&resource).await.expect_released().await;
}

/// A hold that was granted by hand-off has the waiter's lock delay.
pub async fn a_hand_off_carries_the_waiters_lock_delay(store: &dyn Store) {
    let Some(client) = TestClient::new_if(store, |caps| caps.hand_off).await else {
        return;
    };

    let resource = unique_name(store);
    let mut dead = client.attempt(&resource).with(LeaseTerms {
        lock_delay: LONG_DELAY,
        ..short_terms()
    });

    // Retry if a slow machine lets the queue entry expire before the release hands it the lock.
    for _ in 0..20 {
        let mut holder = client.attempt(&resource);
        holder.poll_until_granted().await;
        dead.expect_queued_or_granted().await;
        holder.expect_released().await;
        if states(&client.inspect(&resource).await.holders)
            .iter()
            .any(|(claim, _)| *claim == Some(dead.claim))
        {
            break;
        }
    }

    let in_cooldown = async || {
        states(&client.inspect(&resource).await.holders)
            == [(Some(dead.claim), ClaimState::Cooldown)]
    };
    eventually(
        store,
        "an unrenewed hand-off becomes a cooldown",
        in_cooldown,
    )
    .await;
    client.attempt(&resource).expect_busy().await;

    dead.expect_released().await;
    assert_clean(store, &client, &resource).await;
}

/// `min_hold` ends with a lost lease: a release after the expiry starts no cooldown.
pub async fn a_late_release_keeps_nobody_out(store: &dyn Store) {
    let client = TestClient::new(store).await;
    let resource = unique_name(store);

    for lock_delay in [Duration::ZERO, LONG_DELAY] {
        let terms = LeaseTerms {
            lock_delay,
            ..short_terms()
        };
        let dead = client.attempt(&resource).with(terms).acquire().await;
        store.runtime().sleep(SHORT_TTL * 2).await;
        dead.release(ReleaseMode::Own { keep: LONG_DELAY }).await;
        client.acquire(&resource).await.expect_released().await;
    }

    assert_clean(store, &client, &resource).await;
}
