//! Requests that reach the store twice.

use super::Store;
use super::actor::{Actor, BRIEF, brief, claims, fresh_name, lasting, no_residue};
use crate::engine::ClaimState;
use leasehold_core::{ReleaseMode, ReleaseReply};
use std::time::Duration;

/// A holder that repeats its claim is granted again, with a larger token.
pub async fn an_owners_repeat_is_granted_again_with_a_new_token(store: &dyn Store) {
    let actor = Actor::join(store).await;
    let resource = fresh_name(store);
    let mut attempt = actor.attempt(&resource);
    let mut last = attempt.granted().await;
    for _ in 0..3 {
        let token = attempt.granted().await;
        assert!(token > last, "a repeat must get a larger token: {token} after {last}");
        last = token;
    }
    let shown = actor.inspect(&resource).await;
    assert_eq!(claims(&shown.holders), [(Some(attempt.claim), ClaimState::Live)]);
    assert_eq!(claims(&shown.waiters), [], "a holder must not queue behind itself");
    attempt.released().await;
    no_residue(store, &actor, &resource).await;
}

/// A holder's repeated claim is granted even while others wait, since a reply may have been lost.
pub async fn an_owners_repeat_is_granted_while_others_wait(store: &dyn Store) {
    let Some(first) = Actor::join_if(store, |can| can.queue).await else { return };
    let mut second = Actor::join(store).await;
    let resource = fresh_name(store);
    let (mut owner, mut waiter) = (first.attempt(&resource), second.attempt(&resource));
    let token = owner.granted().await;
    waiter.queued().await;
    assert!(owner.granted().await > token, "a repeat must get a larger token");
    owner.released().await;
    second.handed(&mut waiter).await;
    waiter.released().await;
    no_residue(store, &first, &resource).await;
}

/// A holder's repeated claim starts a full TTL.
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

/// A waiter that repeats its claim keeps its position, and has only one queue entry.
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

/// A repeat with a shorter lifetime does not shorten the queue entry's.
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

/// A second release changes nothing, even if another claim holds the lock by then.
pub async fn a_second_release_changes_nothing(store: &dyn Store) {
    let actor = Actor::join(store).await;
    let resource = fresh_name(store);
    let first = actor.holder(&resource).await;
    first.released().await;
    let own = ReleaseMode::Own { keep: Duration::ZERO };
    let again = first.release(own).await;
    assert!(
        matches!(again, ReleaseReply::Absent | ReleaseReply::Released),
        "the lock is free, got {again:?}"
    );
    let second = actor.holder(&resource).await;
    match first.release(own).await {
        ReleaseReply::Released => {}
        ReleaseReply::Taken(blocker) => {
            assert!(blocker.by.is_none_or(|id| id == second.claim), "wrong blocker: {blocker:?}")
        }
        ReleaseReply::Absent => panic!("another claim holds the lock, got Absent"),
    }
    second.renewed().await;
    second.released().await;
}

/// A release of a claim that the store never saw does not affect the holder.
pub async fn a_strangers_release_takes_nothing(store: &dyn Store) {
    let actor = Actor::join(store).await;
    let resource = fresh_name(store);
    let stranger = actor.attempt(&resource);
    let own = ReleaseMode::Own { keep: Duration::ZERO };
    assert_eq!(stranger.release(own).await, ReleaseReply::Absent, "the lock is free");
    let holder = actor.holder(&resource).await;
    let reply = stranger.release(own).await;
    assert!(matches!(reply, ReleaseReply::Taken(_)), "another claim holds the lock: {reply:?}");
    holder.renewed().await;
    holder.released().await;
    no_residue(store, &actor, &resource).await;
}
