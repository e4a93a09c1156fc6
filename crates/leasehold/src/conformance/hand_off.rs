//! Hand-offs: which waiter comes next, and how it learns of its grant.

// Each `expect_` method sends one request and checks its reply. `expect_lost` sends a renewal, to
// check that a claim does not hold the lock. A waiter's *place* is its queue entry, which lasts
// `entry_ttl` after each of its requests, or *asks*. A release grants the lock only to a waiter
// whose entry has at least `heartbeat_interval` left.

use super::Store;
use super::test_client::{
    SHORT_TTL, TestClient, assert_clean, long_terms, short_terms, states, unique_name,
};
use crate::engine::ClaimState;
use leasehold_core::{ClaimReply, LeaseTerms};
use std::assert_matches;
use std::time::Duration;

/// A release itself grants the lock to the waiter. The push names the waiter's last request.
pub async fn a_release_grants_the_waiter_and_names_its_last_ask(store: &dyn Store) {
    let Some(first) = TestClient::new_if(store, |caps| caps.hand_off).await else {
        return;
    };

    let mut second = TestClient::new(store).await;
    let resource = unique_name(store);
    let mut holder = first.attempt(&resource);
    let token = holder.expect_granted().await;

    let mut waiter = second.attempt(&resource);
    for _ in 0..3 {
        waiter.expect_queued().await;
    }

    holder.expect_released().await;
    let inspection = first.inspect(&resource).await;
    assert_eq!(
        states(&inspection.holders),
        [(Some(waiter.claim), ClaimState::Live)],
        "the release itself must grant the lock"
    );

    let grant = second.await_hand_off(&mut waiter).await;
    assert!(
        grant.token > token,
        "a later grant must have a larger token"
    );

    waiter.expect_renewed().await;
    waiter.expect_released().await;
    assert_clean(store, &first, &resource).await;
}

/// Eight waiters are served in order of arrival, even if they repeat their claims in another order.
pub async fn waiters_are_served_in_order_of_arrival(store: &dyn Store) {
    let Some(first) = TestClient::new_if(store, |caps| caps.queue).await else {
        return;
    };

    let resource = unique_name(store);
    let mut holder = first.attempt(&resource);
    let mut last = holder.expect_granted().await;

    let mut queue = Vec::new();
    for _ in 0..8 {
        let client = TestClient::new(store).await;
        let mut waiter = client.attempt(&resource);
        let sent = store.runtime().now();
        let reply = waiter.send_claim(true).await;

        // A slow store keeps its queue short, so that the holder can renew.
        let is_slow = store.runtime().now().since(sent) > Duration::from_millis(100);
        if matches!(reply, ClaimReply::Busy(_)) && is_slow && queue.len() >= 2 {
            break;
        }
        assert_matches!(
            reply,
            ClaimReply::Queued(_),
            "a waiter must be queued, got {reply:?}"
        );
        queue.push((client, waiter));
    }

    for (_, waiter) in queue.iter_mut().rev() {
        waiter.expect_queued().await;
    }

    for (mut client, mut waiter) in queue {
        holder.expect_released().await;
        let grant = client.await_hand_off(&mut waiter).await;
        assert!(grant.token > last, "tokens must increase with each grant");
        last = grant.token;
        holder = waiter;
    }

    holder.expect_released().await;
    assert_clean(store, &first, &resource).await;
}

/// An unrenewed hand-off expires when the queue entry would have, however long the waiter's TTL is.
pub async fn a_hand_off_ends_with_the_place(store: &dyn Store) {
    let Some(client) = TestClient::new_if(store, |caps| caps.queue).await else {
        return;
    };

    let resource = unique_name(store);
    let holder = client.acquire(&resource).await;
    let mut absent = client.attempt(&resource).with(LeaseTerms {
        ttl: long_terms().ttl,
        ..short_terms()
    });
    let mut next = client.attempt(&resource);

    absent.expect_queued().await;
    next.expect_queued().await;

    holder.expect_released().await;
    next.poll_until_granted().await;
    absent.expect_lost().await;
    next.expect_released().await;
    assert_clean(store, &client, &resource).await;
}

/// Once renewed, a hand-off is a hold like any other: it lasts the full TTL from the renewal.
pub async fn a_hand_off_lasts_the_full_ttl_once_renewed(store: &dyn Store) {
    let Some(mut client) = TestClient::new_if(store, |caps| caps.queue).await else {
        return;
    };

    let resource = unique_name(store);
    let mut holder = client.attempt(&resource);
    let mut waiter = client.attempt(&resource);
    holder.expect_granted().await;

    // Long enough for a slow machine, but the entry would expire before the second renewal below.
    waiter.terms.entry_ttl = SHORT_TTL * 5;
    waiter.expect_queued().await;
    holder.expect_released().await;
    client.await_hand_off(&mut waiter).await;

    waiter.expect_renewed().await;
    store.runtime().sleep(SHORT_TTL * 6).await;
    waiter.expect_renewed().await;
    waiter.expect_released().await;
}

/// A withdrawn waiter is skipped at any position. Its renewal fails, since it never held the lock.
pub async fn a_withdrawn_waiter_is_passed_over(store: &dyn Store) {
    let Some(mut client) = TestClient::new_if(store, |caps| caps.queue).await else {
        return;
    };

    let resource = unique_name(store);
    let mut holder = client.acquire(&resource).await;
    let mut queue: Vec<_> = (0..5).map(|_| client.attempt(&resource)).collect();
    for waiter in &mut queue {
        waiter.expect_queued().await;
    }

    for index in [0, 2, 4] {
        queue[index].expect_released().await;
    }

    for next in [1, 3] {
        holder.expect_released().await;
        client.await_hand_off(&mut queue[next]).await;
        std::mem::swap(&mut holder, &mut queue[next]);
    }

    queue[0].expect_lost().await;
    holder.expect_released().await;
    assert_clean(store, &client, &resource).await;
}

/// A dead waiter is skipped once its queue entry has expired, and is queued last if it returns.
pub async fn a_dead_waiter_is_passed_over(store: &dyn Store) {
    let Some(mut client) = TestClient::new_if(store, |caps| caps.queue).await else {
        return;
    };

    let resource = unique_name(store);
    let holder = client.acquire(&resource).await;
    let mut dead = client.attempt(&resource).with(short_terms());
    let mut next = client.attempt(&resource);
    dead.expect_queued().await;
    next.expect_queued().await;

    store.runtime().sleep(SHORT_TTL * 2).await;
    holder.expect_released().await;
    client.await_hand_off(&mut next).await;

    dead.terms = long_terms();
    dead.expect_queued().await;
    let inspection = client.inspect(&resource).await;
    assert_eq!(
        states(&inspection.holders),
        [(Some(next.claim), ClaimState::Live)]
    );
    assert_eq!(
        states(&inspection.waiters),
        [(Some(dead.claim), ClaimState::Live)]
    );

    next.expect_released().await;
    client.await_hand_off(&mut dead).await;
    dead.expect_released().await;
    assert_clean(store, &client, &resource).await;
}

/// A waiter whose queue entry has less than its margin left is skipped, but keeps its position.
pub async fn a_waiter_short_of_its_margin_is_passed_over_and_keeps_its_rank(store: &dyn Store) {
    let Some(mut client) = TestClient::new_if(store, |caps| caps.hand_off).await else {
        return;
    };

    let resource = unique_name(store);
    let holder = client.acquire(&resource).await;
    let margin = long_terms().entry_ttl - Duration::from_millis(200);
    let mut late = client.attempt(&resource).with(LeaseTerms {
        heartbeat_interval: margin,
        ..long_terms()
    });
    let mut second = client.attempt(&resource);
    let mut third = client.attempt(&resource);

    late.expect_queued().await;
    second.expect_queued().await;

    store.runtime().sleep(Duration::from_millis(400)).await;
    holder.expect_released().await;
    client.await_hand_off(&mut second).await;

    third.expect_queued().await;
    late.terms = long_terms();
    late.expect_queued().await;
    let inspection = client.inspect(&resource).await;
    let live = |claim| (Some(claim), ClaimState::Live);
    assert_eq!(
        states(&inspection.waiters),
        [live(late.claim), live(third.claim)],
        "a skipped waiter must keep its position"
    );

    second.expect_released().await;
    client.await_hand_off(&mut late).await;
    late.expect_released().await;
    client.await_hand_off(&mut third).await;
    third.expect_released().await;
    assert_clean(store, &client, &resource).await;
}

/// A sole waiter that a release skipped for lack of margin is granted by its next request.
pub async fn a_waiter_that_was_passed_over_is_granted_by_its_next_ask(store: &dyn Store) {
    let Some(client) = TestClient::new_if(store, |caps| caps.queue).await else {
        return;
    };

    let resource = unique_name(store);
    let holder = client.acquire(&resource).await;
    let margin = long_terms().entry_ttl - Duration::from_millis(200);
    let mut late = client.attempt(&resource).with(LeaseTerms {
        heartbeat_interval: margin,
        ..long_terms()
    });
    late.expect_queued().await;

    store.runtime().sleep(Duration::from_millis(400)).await;
    holder.expect_released().await;
    late.expect_lost().await;

    late.expect_granted().await;
    late.expect_released().await;
    assert_clean(store, &client, &resource).await;
}

/// The reply to a renewal says whether another client waits. The holder's client uses this to
/// decide how long it keeps the lock for its own tasks.
pub async fn a_renewal_says_whether_others_wait(store: &dyn Store) {
    let clients = [TestClient::new(store).await, TestClient::new(store).await];
    if !clients[0].capabilities().queue {
        return;
    }

    let resource = unique_name(store);
    let holder = clients[0].acquire(&resource).await;
    assert!(
        !holder.renew_with_tokens(0).await.others_wait,
        "no claim waits"
    );

    let mut waiter = clients[1].attempt(&resource);
    waiter.expect_queued().await;
    assert!(
        holder.renew_with_tokens(16).await.others_wait,
        "a claim waits"
    );

    waiter.expect_released().await;
    assert!(
        !holder.renew_with_tokens(16).await.others_wait,
        "the waiter has withdrawn"
    );
    holder.expect_released().await;
}
