//! Hand-offs: which waiter comes next, and how it learns of its grant.

use super::Store;
use super::actor::{Actor, BRIEF, brief, claims, fresh_name, lasting, no_residue};
use crate::engine::ClaimState;
use leasehold_core::{ClaimReply, LeaseTerms};
use std::time::Duration;

/// A release itself grants the lock to the waiter. The push names the waiter's last request.
pub async fn a_release_grants_the_waiter_and_names_its_last_ask(store: &dyn Store) {
    let Some(first) = Actor::join_if(store, |can| can.hand_off).await else { return };
    let mut second = Actor::join(store).await;
    let resource = fresh_name(store);
    let mut holder = first.attempt(&resource);
    let held = holder.granted().await;
    let mut waiter = second.attempt(&resource);
    for _ in 0..3 {
        waiter.queued().await;
    }
    holder.released().await;
    let shown = first.inspect(&resource).await;
    assert_eq!(
        claims(&shown.holders),
        [(Some(waiter.claim), ClaimState::Live)],
        "the release itself must grant the lock"
    );
    let grant = second.handed(&mut waiter).await;
    assert!(grant.token > held, "a later grant must have a larger token");
    waiter.renewed().await;
    waiter.released().await;
    no_residue(store, &first, &resource).await;
}

/// Eight waiters are served in order of arrival, even if they repeat their claims in another order.
pub async fn waiters_are_served_in_order_of_arrival(store: &dyn Store) {
    let Some(first) = Actor::join_if(store, |can| can.queue).await else { return };
    let resource = fresh_name(store);
    let mut holder = first.attempt(&resource);
    let mut last = holder.granted().await;
    let mut line = Vec::new();
    for _ in 0..8 {
        let actor = Actor::join(store).await;
        let (mut waiter, asked_at) = (actor.attempt(&resource), store.world().now());
        let reply = waiter.ask(true).await;
        // A slow store keeps its queue short, so that the holder can renew.
        let is_slow = store.world().now().since(asked_at) > Duration::from_millis(100);
        if matches!(reply, ClaimReply::Busy(_)) && is_slow && line.len() >= 2 {
            break;
        }
        assert!(matches!(reply, ClaimReply::Queued(_)), "a waiter must be queued, got {reply:?}");
        line.push((actor, waiter));
    }
    for (_, waiter) in line.iter_mut().rev() {
        waiter.queued().await;
    }
    for (mut actor, mut waiter) in line {
        holder.released().await;
        let grant = actor.handed(&mut waiter).await;
        assert!(grant.token > last, "tokens must increase with each grant");
        last = grant.token;
        holder = waiter;
    }
    holder.released().await;
    no_residue(store, &first, &resource).await;
}

/// An unrenewed hand-off expires when the queue entry would have, however long the waiter's TTL is.
pub async fn a_hand_off_ends_with_the_place(store: &dyn Store) {
    let Some(actor) = Actor::join_if(store, |can| can.queue).await else { return };
    let resource = fresh_name(store);
    let holder = actor.holder(&resource).await;
    let mut absent = actor.attempt(&resource).with(LeaseTerms { ttl: lasting().ttl, ..brief() });
    let mut next = actor.attempt(&resource);
    absent.queued().await;
    next.queued().await;
    holder.released().await;
    next.until_granted().await;
    absent.lost().await;
    next.released().await;
    no_residue(store, &actor, &resource).await;
}

/// Once renewed, a hand-off is a hold like any other: it lasts the full TTL from the renewal.
pub async fn a_hand_off_lasts_the_full_ttl_once_renewed(store: &dyn Store) {
    let Some(mut actor) = Actor::join_if(store, |can| can.queue).await else { return };
    let resource = fresh_name(store);
    let (mut holder, mut waiter) = (actor.attempt(&resource), actor.attempt(&resource));
    holder.granted().await;
    // Long enough for a slow machine, but the entry would expire before the second renewal below.
    waiter.terms.place_life = BRIEF * 5;
    waiter.queued().await;
    holder.released().await;
    actor.handed(&mut waiter).await;
    waiter.renewed().await;
    store.world().sleep(BRIEF * 6).await;
    waiter.renewed().await;
    waiter.released().await;
}

/// A withdrawn waiter is skipped at any position. Its renewal fails, since it never held the lock.
pub async fn a_withdrawn_waiter_is_passed_over(store: &dyn Store) {
    let Some(mut actor) = Actor::join_if(store, |can| can.queue).await else { return };
    let resource = fresh_name(store);
    let mut holder = actor.holder(&resource).await;
    let mut line: Vec<_> = (0..5).map(|_| actor.attempt(&resource)).collect();
    for waiter in &mut line {
        waiter.queued().await;
    }
    for gone in [0, 2, 4] {
        line[gone].released().await;
    }
    for next in [1, 3] {
        holder.released().await;
        actor.handed(&mut line[next]).await;
        std::mem::swap(&mut holder, &mut line[next]);
    }
    line[0].lost().await;
    holder.released().await;
    no_residue(store, &actor, &resource).await;
}

/// A dead waiter is skipped once its queue entry has expired, and is queued last if it returns.
pub async fn a_dead_waiter_is_passed_over(store: &dyn Store) {
    let Some(mut actor) = Actor::join_if(store, |can| can.queue).await else { return };
    let resource = fresh_name(store);
    let holder = actor.holder(&resource).await;
    let mut dead = actor.attempt(&resource).with(brief());
    let mut next = actor.attempt(&resource);
    dead.queued().await;
    next.queued().await;
    store.world().sleep(BRIEF * 2).await;
    holder.released().await;
    actor.handed(&mut next).await;
    dead.terms = lasting();
    dead.queued().await;
    let shown = actor.inspect(&resource).await;
    assert_eq!(claims(&shown.holders), [(Some(next.claim), ClaimState::Live)]);
    assert_eq!(claims(&shown.waiters), [(Some(dead.claim), ClaimState::Live)]);
    next.released().await;
    actor.handed(&mut dead).await;
    dead.released().await;
    no_residue(store, &actor, &resource).await;
}

/// A waiter whose queue entry has less than its margin left is skipped, but keeps its position.
pub async fn a_waiter_short_of_its_margin_is_passed_over_and_keeps_its_rank(store: &dyn Store) {
    let Some(mut actor) = Actor::join_if(store, |can| can.hand_off).await else { return };
    let resource = fresh_name(store);
    let holder = actor.holder(&resource).await;
    let margin = lasting().place_life - Duration::from_millis(200);
    let mut short = actor.attempt(&resource).with(LeaseTerms { place_margin: margin, ..lasting() });
    let (mut second, mut third) = (actor.attempt(&resource), actor.attempt(&resource));
    short.queued().await;
    second.queued().await;
    store.world().sleep(Duration::from_millis(400)).await;
    holder.released().await;
    actor.handed(&mut second).await;
    third.queued().await;
    short.terms = lasting();
    short.queued().await;
    let shown = actor.inspect(&resource).await;
    let live = |claim| (Some(claim), ClaimState::Live);
    assert_eq!(
        claims(&shown.waiters),
        [live(short.claim), live(third.claim)],
        "a skipped waiter must keep its position"
    );
    second.released().await;
    actor.handed(&mut short).await;
    short.released().await;
    actor.handed(&mut third).await;
    third.released().await;
    no_residue(store, &actor, &resource).await;
}

/// A sole waiter that a release skipped for lack of margin is granted by its next request.
pub async fn a_waiter_that_was_passed_over_is_granted_by_its_next_ask(store: &dyn Store) {
    let Some(actor) = Actor::join_if(store, |can| can.queue).await else { return };
    let resource = fresh_name(store);
    let holder = actor.holder(&resource).await;
    let margin = lasting().place_life - Duration::from_millis(200);
    let mut short = actor.attempt(&resource).with(LeaseTerms { place_margin: margin, ..lasting() });
    short.queued().await;
    store.world().sleep(Duration::from_millis(400)).await;
    holder.released().await;
    short.lost().await;
    short.granted().await;
    short.released().await;
    no_residue(store, &actor, &resource).await;
}

/// The reply to a renewal says whether another client waits. The holder's client uses this to
/// decide how long it keeps the lock for its own tasks.
pub async fn a_renewal_says_whether_others_wait(store: &dyn Store) {
    let actors = [Actor::join(store).await, Actor::join(store).await];
    if !actors[0].capabilities().queue {
        return;
    }
    let resource = fresh_name(store);
    let holder = actors[0].holder(&resource).await;
    assert!(!holder.renewed_with(0).await.others_wait, "no claim waits");
    let mut waiter = actors[1].attempt(&resource);
    waiter.queued().await;
    assert!(holder.renewed_with(16).await.others_wait, "a claim waits");
    waiter.released().await;
    assert!(!holder.renewed_with(16).await.others_wait, "the waiter has withdrawn");
    holder.released().await;
}
