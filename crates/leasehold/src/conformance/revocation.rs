//! Revocations by an operator, and their effect on holders and waiters.

use super::Store;
use super::actor::{Actor, BRIEF, brief, claims, fresh_name, no_residue, not_before};
use crate::engine::ClaimState;
use leasehold_core::{ClaimReply, LeaseTerms, ReleaseMode, ReleaseReply};

/// A revoked holder is told and renews no more; the next in line waits for its release.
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
        "a repeat is answered the same"
    );
    holder.lost().await;
    assert_eq!(holder.ask(true).await, ClaimReply::Stale, "a revoked claim is never granted again");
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

/// A revoked hold whose holder never answers ends with its old lease, not sooner.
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

/// `RevokeNow` lets the next in line in at once; nothing that the old holder does harms it.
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
    assert!(later > token, "the next grant has the larger token");
    if first.capabilities().push {
        first.hear_revoked(holder.claim).await;
    }
    holder.lost().await;
    holder.taken().await;
    next.renewed().await;
    next.released().await;
    no_residue(store, &first, &resource).await;
}

/// Revoking a waiter withdraws it, in either manner; the others keep their order.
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

/// Revoking a claim that does not hold changes nothing. The reply is that it is absent, or that
/// another claim holds.
pub async fn revoking_a_stranger_takes_nothing(store: &dyn Store) {
    let actor = Actor::join(store).await;
    let resource = fresh_name(store);
    let stranger = actor.attempt(&resource);
    let mut holder = actor.attempt(&resource);
    for manner in [ReleaseMode::Revoke, ReleaseMode::RevokeNow] {
        assert_eq!(stranger.release(manner).await, ReleaseReply::Absent, "nobody holds");
    }
    holder.granted().await;
    for manner in [ReleaseMode::Revoke, ReleaseMode::RevokeNow] {
        let reply = stranger.release(manner).await;
        assert!(matches!(reply, ReleaseReply::Taken(_)), "another holds: {reply:?}");
    }
    holder.renewed().await;
    holder.released().await;
    no_residue(store, &actor, &resource).await;
}
