//! Revocations by an operator, and their effect on holders and waiters.

use super::Store;
use super::actor::{Actor, BRIEF, brief, claims, fresh_name, no_residue, not_before};
use crate::engine::ClaimState;
use leasehold_core::{ClaimReply, LeaseTerms, ReleaseMode, ReleaseReply};

/// A revoked holder is notified and cannot renew. The next claim waits for its release.
pub async fn a_revoked_hold_ends_with_its_release(store: &dyn Store) {
    let (mut first, mut second) = (Actor::join(store).await, Actor::join(store).await);
    let operator = Actor::join(store).await;
    let resource = fresh_name(store);
    let mut holder = first.holder(&resource).await;
    let seen = holder.seen_by(&operator);
    assert_eq!(seen.release(ReleaseMode::Revoke).await, ReleaseReply::Released);
    if first.capabilities().push {
        first.hear_revoked(holder.claim).await;
    }
    assert_eq!(
        seen.release(ReleaseMode::Revoke).await,
        ReleaseReply::Released,
        "a repeat gets the same reply"
    );
    holder.lost().await;
    assert_eq!(holder.ask(true).await, ClaimReply::Stale, "a revoked claim must be stale");
    let shown = operator.inspect(&resource).await;
    assert_eq!(claims(&shown.holders), [(Some(holder.claim), ClaimState::Revoked)]);
    let mut next = second.attempt(&resource);
    next.busy().await;
    if !first.capabilities().queue {
        holder.released().await;
        next.granted().await;
    } else {
        next.queued().await;
        holder.released().await;
        second.handed(&mut next).await;
    }
    next.released().await;
    no_residue(store, &first, &resource).await;
}

/// If a revoked holder never releases, the lock is free when its lease expires, and not sooner.
pub async fn a_revoked_hold_ends_with_its_old_lease(store: &dyn Store) {
    let (first, operator) = (Actor::join(store).await, Actor::join(store).await);
    let resource = fresh_name(store);
    let ttl = BRIEF * 3;
    let mut holder = first.attempt(&resource).with(LeaseTerms { ttl, ..brief() });
    let sent = store.world().now();
    holder.granted().await;
    holder.seen_by(&operator).release(ReleaseMode::Revoke).await;
    let mut next = operator.attempt(&resource);
    next.until_granted().await;
    not_before(store, sent, ttl);
    holder.lost().await;
    next.released().await;
    no_residue(store, &first, &resource).await;
}

/// `RevokeNow` grants the next claim at once, and the old holder's requests do not affect it.
pub async fn revoking_now_lets_the_next_in_at_once(store: &dyn Store) {
    let (mut first, mut second) = (Actor::join(store).await, Actor::join(store).await);
    let operator = Actor::join(store).await;
    let resource = fresh_name(store);
    let mut holder = first.attempt(&resource);
    let token = holder.granted().await;
    let mut next = second.attempt(&resource);
    let later = if first.capabilities().queue {
        next.queued().await;
        holder.revoked_by(&operator, ReleaseMode::RevokeNow).await;
        second.handed(&mut next).await.token
    } else {
        holder.revoked_by(&operator, ReleaseMode::RevokeNow).await;
        next.granted().await
    };
    assert!(later > token, "the next grant must have a larger token");
    if first.capabilities().push {
        first.hear_revoked(holder.claim).await;
    }
    holder.lost().await;
    holder.taken().await;
    next.renewed().await;
    next.released().await;
    no_residue(store, &first, &resource).await;
}

/// Revoking a waiter withdraws it in either mode. The others keep their order.
pub async fn a_revoked_waiter_is_withdrawn(store: &dyn Store) {
    let Some(first) = Actor::join_if(store, |can| can.queue).await else { return };
    let mut second = Actor::join(store).await;
    let operator = Actor::join(store).await;
    let resource = fresh_name(store);
    let holder = first.holder(&resource).await;
    let mut line =
        [second.attempt(&resource), second.attempt(&resource), second.attempt(&resource)];
    for waiter in &mut line {
        waiter.queued().await;
    }
    line[0].revoked_by(&operator, ReleaseMode::Revoke).await;
    line[1].revoked_by(&operator, ReleaseMode::RevokeNow).await;
    let shown = operator.inspect(&resource).await;
    assert_eq!(claims(&shown.waiters), [(Some(line[2].claim), ClaimState::Live)]);
    holder.renewed().await;
    holder.released().await;
    second.handed(&mut line[2]).await;
    line[2].released().await;
    no_residue(store, &first, &resource).await;
}

/// Revoking an unknown claim changes nothing. The reply is `Absent`, or `Taken` if another holds.
pub async fn revoking_a_stranger_takes_nothing(store: &dyn Store) {
    let actor = Actor::join(store).await;
    let resource = fresh_name(store);
    let stranger = actor.attempt(&resource);
    let mut holder = actor.attempt(&resource);
    for manner in [ReleaseMode::Revoke, ReleaseMode::RevokeNow] {
        assert_eq!(stranger.release(manner).await, ReleaseReply::Absent, "the lock is free");
    }
    holder.granted().await;
    for manner in [ReleaseMode::Revoke, ReleaseMode::RevokeNow] {
        let reply = stranger.release(manner).await;
        assert!(matches!(reply, ReleaseReply::Taken(_)), "another claim holds the lock: {reply:?}");
    }
    holder.renewed().await;
    holder.released().await;
    no_residue(store, &actor, &resource).await;
}
