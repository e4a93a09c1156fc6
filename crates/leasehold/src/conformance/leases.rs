//! Holds that expire, and requests that must not revive them.

use super::Store;
use super::actor::{Actor, BRIEF, brief, fresh_name, lasting, no_residue, not_before};
use leasehold_core::{ClaimReply, RenewReply};

/// A lease that is not renewed expires, and the waiter is granted the lock.
pub async fn an_expired_hold_goes_to_the_waiter(store: &dyn Store) {
    let actor = Actor::join(store).await;
    let resource = fresh_name(store);
    let mut dies = actor.attempt(&resource).with(brief());
    let sent = store.world().now();
    let token = dies.granted().await;
    let mut waiter = actor.attempt(&resource);
    let grant = waiter.until_granted().await;
    not_before(store, sent, BRIEF);
    assert!(grant.token > token, "a later grant must have a larger token");
    dies.lost().await;
    waiter.renewed().await;
    waiter.released().await;
    no_residue(store, &actor, &resource).await;
}

/// A renewed lease does not expire at its old deadline: a polling contender is never granted.
pub async fn a_renewed_hold_outlives_its_ttl(store: &dyn Store) {
    let actor = Actor::join(store).await;
    let resource = fresh_name(store);
    let mut holder = actor.attempt(&resource).with(brief()).holding().await;
    holder.terms = lasting();
    // Retry if a slow machine lets the lease expire before the renewal.
    while holder.renew().await == RenewReply::Lost {
        holder = actor.attempt(&resource).with(brief());
        holder.until_granted().await;
        holder.terms = lasting();
    }
    let mut rival = actor.attempt(&resource);
    for _ in 0..8 {
        rival.busy().await;
        store.world().sleep(BRIEF / 4).await;
    }
    holder.renewed().await;
    holder.released().await;
    no_residue(store, &actor, &resource).await;
}

/// Every renewal after the expiry reports a loss, and does not affect later holders.
pub async fn a_late_renewal_is_lost_and_revives_nothing(store: &dyn Store) {
    let actor = Actor::join(store).await;
    let resource = fresh_name(store);
    let mut dies = actor.attempt(&resource).with(brief()).holding().await;
    store.world().sleep(BRIEF * 2).await;
    dies.terms = lasting();
    dies.lost().await;
    dies.lost().await;
    no_residue(store, &actor, &resource).await;
    let next = actor.holder(&resource).await;
    dies.lost().await;
    next.renewed().await;
    next.released().await;
}

/// A renewal with a shorter TTL leaves the longer lease in force.
pub async fn a_renewal_never_shortens_the_lease(store: &dyn Store) {
    let actor = Actor::join(store).await;
    let resource = fresh_name(store);
    let mut holder = actor.holder(&resource).await;
    holder.terms = brief();
    holder.renewed().await;
    store.world().sleep(BRIEF * 2).await;
    actor.attempt(&resource).busy().await;
    holder.renewed().await;
    holder.released().await;
}

/// A renewal by a claim that never held the lock reports a loss.
pub async fn a_strangers_renewal_is_lost(store: &dyn Store) {
    let actor = Actor::join(store).await;
    let resource = fresh_name(store);
    let stranger = actor.attempt(&resource);
    stranger.lost().await;
    no_residue(store, &actor, &resource).await;
    let holder = actor.holder(&resource).await;
    stranger.lost().await;
    holder.released().await;
    no_residue(store, &actor, &resource).await;
}

/// A claim repeated after its lease expired queues behind the waiters, and gets a larger token.
pub async fn a_claim_after_its_own_expiry_is_a_new_grant_in_queue_order(store: &dyn Store) {
    let actor = Actor::join(store).await;
    let resource = fresh_name(store);
    let mut dies = actor.attempt(&resource).with(brief());
    let first = dies.granted().await;
    if !actor.capabilities().queue {
        store.world().sleep(BRIEF * 2).await;
        assert!(dies.granted().await > first, "the new grant must have a larger token");
        return;
    }
    let mut waiter = actor.attempt(&resource);
    waiter.queued_or_granted().await;
    store.world().sleep(BRIEF * 2).await;
    dies.terms = lasting();
    let reply = dies.ask(true).await;
    assert!(matches!(reply, ClaimReply::Queued(_)), "an expired claim must queue: {reply:?}");
    let second = waiter.until_granted().await.token;
    waiter.released().await;
    let third = dies.until_granted().await.token;
    assert!(first < second && second < third, "tokens must increase: {first}, {second}, {third}");
    dies.released().await;
    no_residue(store, &actor, &resource).await;
}

/// A release after the expiry finds the lock absent or taken, and does not affect the next holder.
pub async fn a_late_release_takes_nothing(store: &dyn Store) {
    let actor = Actor::join(store).await;
    let resource = fresh_name(store);
    let dies = actor.attempt(&resource).with(brief()).holding().await;
    let mut next = actor.attempt(&resource);
    next.until_granted().await;
    // With several servers, the old lease may only just have expired on the slowest one.
    next.renewed().await;
    dies.taken().await;
    next.renewed().await;
    next.released().await;
    no_residue(store, &actor, &resource).await;
}
