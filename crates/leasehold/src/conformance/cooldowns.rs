//! Cooldowns, in which a lock has no holder but cannot be acquired: `min_hold` and `lock_delay`.

use super::Store;
use super::actor::{
    Actor, BRIEF, brief, claims, eventually, fresh_name, lasting, no_residue, not_before,
};
use crate::engine::ClaimState;
use leasehold_core::{ClaimReply, LeaseTerms, ReleaseMode, ReleaseReply};
use std::time::Duration;

const LONG: Duration = Duration::from_secs(60);

/// After a release with `keep`, no claim is granted, not even the owner's. The release is final.
pub async fn a_release_that_keeps_others_out_is_final_for_its_owner(store: &dyn Store) {
    let (first, second) = (Actor::join(store).await, Actor::join(store).await);
    let resource = fresh_name(store);
    let mut job = first.holder(&resource).await;
    let keep = ReleaseMode::Own { keep: LONG };
    assert_eq!(job.release(keep).await, ReleaseReply::Released);
    assert_eq!(job.release(keep).await, ReleaseReply::Released, "a repeat gets the same reply");
    job.lost().await;
    assert_eq!(job.ask(true).await, ClaimReply::Stale, "a released claim must be stale");
    second.attempt(&resource).busy().await;
    first.attempt(&resource).busy().await;
    let shown = second.inspect(&resource).await;
    assert_eq!(claims(&shown.holders), [(Some(job.claim), ClaimState::Cooldown)]);
    assert_eq!(
        job.seen_by(&second).release(ReleaseMode::RevokeNow).await,
        ReleaseReply::Released,
        "an operator can end a cooldown"
    );
    no_residue(store, &first, &resource).await;
}

/// The waiter is granted the lock once the cooldown expires.
pub async fn a_cooldown_ends_by_itself(store: &dyn Store) {
    let actor = Actor::join(store).await;
    let resource = fresh_name(store);
    let job = actor.holder(&resource).await;
    let sent = store.world().now();
    assert_eq!(job.release(ReleaseMode::Own { keep: BRIEF }).await, ReleaseReply::Released);
    let mut next = actor.attempt(&resource);
    next.until_granted().await;
    not_before(store, sent, BRIEF);
    next.released().await;
    no_residue(store, &actor, &resource).await;
}

/// A release that starts a cooldown does not hand the lock off.
pub async fn a_cooldown_is_not_handed_off(store: &dyn Store) {
    let Some(actor) = Actor::join_if(store, |can| can.queue).await else { return };
    let resource = fresh_name(store);
    let (mut job, mut waiter) = (actor.attempt(&resource), actor.attempt(&resource));
    job.granted().await;
    waiter.queued().await;
    assert_eq!(job.release(ReleaseMode::Own { keep: LONG }).await, ReleaseReply::Released);
    waiter.lost().await;
    waiter.queued().await;
    job.revoked_by(&actor, ReleaseMode::RevokeNow).await;
    waiter.until_granted().await;
    waiter.released().await;
    no_residue(store, &actor, &resource).await;
}

/// After a loss, all claims wait for the lock delay, including the previous holder's.
pub async fn a_lost_hold_keeps_others_out_for_its_lock_delay(store: &dyn Store) {
    let (first, second) = (Actor::join(store).await, Actor::join(store).await);
    let resource = fresh_name(store);
    let terms = LeaseTerms { lock_delay: LONG, ..brief() };
    let mut dies = first.attempt(&resource).with(terms).holding().await;
    store.world().sleep(BRIEF * 2).await;
    dies.lost().await;
    second.attempt(&resource).busy().await;
    let reply = dies.ask(false).await;
    assert!(matches!(reply, ClaimReply::Busy(_)), "the delay must apply to the owner: {reply:?}");
    dies.lost().await;
    dies.released().await;
    second.holder(&resource).await.released().await;
    no_residue(store, &first, &resource).await;
}

/// The lock delay expires on its own, and not early.
pub async fn a_lock_delay_ends_by_itself(store: &dyn Store) {
    let actor = Actor::join(store).await;
    let resource = fresh_name(store);
    let terms = LeaseTerms { lock_delay: BRIEF * 2, ..brief() };
    let mut dies = actor.attempt(&resource).with(terms);
    let sent = store.world().now();
    dies.granted().await;
    let mut next = actor.attempt(&resource);
    next.until_granted().await;
    not_before(store, sent, BRIEF * 3);
    next.released().await;
    no_residue(store, &actor, &resource).await;
}

/// The lock delay applies only after a loss: a release frees the lock at once.
pub async fn a_release_has_no_lock_delay(store: &dyn Store) {
    let actor = Actor::join(store).await;
    let resource = fresh_name(store);
    let terms = LeaseTerms { lock_delay: LONG, ..lasting() };
    let holder = actor.attempt(&resource).with(terms).holding().await;
    holder.renewed().await;
    holder.released().await;
    no_residue(store, &actor, &resource).await;
    actor.holder(&resource).await.released().await;
}

/// A hold that was granted by hand-off has the waiter's lock delay.
pub async fn a_hand_off_carries_the_waiters_lock_delay(store: &dyn Store) {
    let Some(actor) = Actor::join_if(store, |can| can.hand_off).await else { return };
    let resource = fresh_name(store);
    let mut dies = actor.attempt(&resource).with(LeaseTerms { lock_delay: LONG, ..brief() });
    // Retry if a slow machine lets the queue entry expire before the release hands it the lock.
    for _ in 0..20 {
        let mut holder = actor.attempt(&resource);
        holder.until_granted().await;
        dies.queued_or_granted().await;
        holder.released().await;
        if claims(&actor.inspect(&resource).await.holders)
            .iter()
            .any(|(claim, _)| *claim == Some(dies.claim))
        {
            break;
        }
    }
    let cooldown = async || {
        claims(&actor.inspect(&resource).await.holders)
            == [(Some(dies.claim), ClaimState::Cooldown)]
    };
    eventually(store, "an unrenewed hand-off becomes a cooldown", cooldown).await;
    actor.attempt(&resource).busy().await;
    dies.released().await;
    no_residue(store, &actor, &resource).await;
}

/// `min_hold` ends with a lost lease: a release after the expiry starts no cooldown.
pub async fn a_late_release_keeps_nobody_out(store: &dyn Store) {
    let actor = Actor::join(store).await;
    let resource = fresh_name(store);
    for lock_delay in [Duration::ZERO, LONG] {
        let terms = LeaseTerms { lock_delay, ..brief() };
        let dies = actor.attempt(&resource).with(terms).holding().await;
        store.world().sleep(BRIEF * 2).await;
        dies.release(ReleaseMode::Own { keep: LONG }).await;
        actor.holder(&resource).await.released().await;
    }
    no_residue(store, &actor, &resource).await;
}
