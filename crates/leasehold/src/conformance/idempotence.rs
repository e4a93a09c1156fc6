//! Requests that reach the store twice.

use super::Store;
use super::actor::{Actor, BRIEF, brief, claims, fresh_name, lasting, no_residue};
use crate::engine::ClaimState;
use leasehold_core::{ReleaseMode, ReleaseReply};
use std::time::Duration;

/// An owner that asks again is granted again, with a larger token.
pub async fn an_owners_repeat_is_granted_again_with_a_new_token(store: &dyn Store) {
    let actor = Actor::join(store).await;
    let resource = fresh_name(store);
    let mut attempt = actor.attempt(&resource);
    let mut last = attempt.granted().await;
    for _ in 0..3 {
        let token = attempt.granted().await;
        assert!(token > last, "a repeat takes a new token: {token} after {last}");
        last = token;
    }
    let shown = actor.inspect(&resource).await;
    assert_eq!(claims(&shown.holders), [(Some(attempt.claim), ClaimState::Live)]);
    assert_eq!(claims(&shown.waiters), [], "an owner that repeats does not wait behind itself");
    attempt.released().await;
    no_residue(store, &actor, &resource).await;
}

/// An owner that asks again is granted again also while others wait: the reply to its last request
/// may have been lost.
pub async fn an_owners_repeat_is_granted_while_others_wait(store: &dyn Store) {
    let Some(first) = Actor::join_if(store, |can| can.queue).await else { return };
    let mut second = Actor::join(store).await;
    let resource = fresh_name(store);
    let (mut owner, mut waiter) = (first.attempt(&resource), second.attempt(&resource));
    let token = owner.granted().await;
    waiter.queued().await;
    assert!(owner.granted().await > token, "a repeat takes a new token");
    owner.released().await;
    second.handed(&mut waiter).await;
    waiter.released().await;
    no_residue(store, &first, &resource).await;
}

/// The repeat begins a full TTL from the repeat.
pub async fn an_owners_repeat_gets_the_full_ttl(store: &dyn Store) {
    let actor = Actor::join(store).await;
    let mut attempt = actor.attempt(&fresh_name(store)).with(brief()).holding().await;
    attempt.terms = lasting();
    attempt.granted().await;
    store.world().sleep(BRIEF * 2).await;
    attempt.renewed().await;
    attempt.released().await;
}

/// A repeat with a shorter TTL leaves the longer lease in force.
pub async fn an_owners_repeat_never_shortens_the_lease(store: &dyn Store) {
    let actor = Actor::join(store).await;
    let mut attempt = actor.holder(&fresh_name(store)).await;
    attempt.terms = brief();
    attempt.granted().await;
    store.world().sleep(BRIEF * 2).await;
    attempt.terms = lasting();
    attempt.renewed().await;
    attempt.released().await;
}

/// A waiter that asks again keeps its rank, and has one place only.
pub async fn a_waiters_repeat_keeps_its_place(store: &dyn Store) {
    let Some(mut actor) = Actor::join_if(store, |can| can.queue).await else { return };
    let resource = fresh_name(store);
    let mut holder = actor.attempt(&resource);
    let (mut first, mut second) = (actor.attempt(&resource), actor.attempt(&resource));
    holder.granted().await;
    first.queued().await;
    second.queued().await;
    first.queued().await;
    let shown = actor.inspect(&resource).await;
    let live = |claim| (Some(claim), ClaimState::Live);
    assert_eq!(claims(&shown.waiters), [live(first.claim), live(second.claim)]);
    holder.released().await;
    actor.handed(&mut first).await;
    second.queued().await;
    first.released().await;
    actor.handed(&mut second).await;
    second.released().await;
    no_residue(store, &actor, &resource).await;
}

/// A repeat with a shorter life leaves the longer place in force.
pub async fn a_waiters_repeat_never_shortens_its_place(store: &dyn Store) {
    let Some(mut actor) = Actor::join_if(store, |can| can.queue).await else { return };
    let resource = fresh_name(store);
    let (mut holder, mut waiter) = (actor.attempt(&resource), actor.attempt(&resource));
    holder.granted().await;
    waiter.queued().await;
    waiter.terms = brief();
    waiter.queued().await;
    store.world().sleep(BRIEF * 2).await;
    holder.released().await;
    actor.handed(&mut waiter).await;
    waiter.released().await;
}

/// A second release changes nothing, although another client may hold by then.
pub async fn a_second_release_changes_nothing(store: &dyn Store) {
    let actor = Actor::join(store).await;
    let resource = fresh_name(store);
    let first = actor.holder(&resource).await;
    first.released().await;
    let own = ReleaseMode::Own { keep: Duration::ZERO };
    let again = first.release(own).await;
    assert!(
        matches!(again, ReleaseReply::Absent | ReleaseReply::Released),
        "nobody holds: {again:?}"
    );
    let second = actor.holder(&resource).await;
    match first.release(own).await {
        ReleaseReply::Released => {}
        ReleaseReply::Taken(by) => {
            assert!(by.by.is_none_or(|by| by == second.claim), "taken by the holder: {by:?}")
        }
        ReleaseReply::Absent => panic!("another holds, so the claim is not just absent"),
    }
    second.renewed().await;
    second.released().await;
}

/// A release of a claim that the store never saw takes the lock from no client.
pub async fn a_strangers_release_takes_nothing(store: &dyn Store) {
    let actor = Actor::join(store).await;
    let resource = fresh_name(store);
    let stranger = actor.attempt(&resource);
    let own = ReleaseMode::Own { keep: Duration::ZERO };
    assert_eq!(stranger.release(own).await, ReleaseReply::Absent, "nobody holds");
    let holder = actor.holder(&resource).await;
    let reply = stranger.release(own).await;
    assert!(matches!(reply, ReleaseReply::Taken(_)), "another holds: {reply:?}");
    holder.renewed().await;
    holder.released().await;
    no_residue(store, &actor, &resource).await;
}
