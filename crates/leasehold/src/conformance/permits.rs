//! Several permits of one resource, for engines that have them.

use super::Store;
use super::actor::{Actor, claims, eventually, fresh_name, no_residue, permits_and_queue};
use crate::engine::ClaimState;
use leasehold_core::{LeaseSpan, RenewReply, Want};

/// Claims are granted while their permits fit, and the next one is busy.
pub async fn as_many_hold_as_fit(store: &dyn Store) {
    let Some(actor) = Actor::join_if(store, |can| can.permits).await else { return };
    let resource = fresh_name(store);
    let (mut two, mut one) =
        (actor.attempt(&resource).wanting(2, 3), actor.attempt(&resource).wanting(1, 3));
    two.granted().await;
    one.granted().await;
    actor.attempt(&resource).wanting(1, 3).busy().await;
    two.renewed().await;
    one.renewed().await;
    two.released().await;
    actor.attempt(&resource).wanting(3, 3).busy().await;
    let again = actor.attempt(&resource).wanting(2, 3).holding().await;
    let shown = actor.inspect(&resource).await;
    assert_eq!(shown.holders.len(), 2, "both holders must be shown: {shown:?}");
    again.released().await;
    one.released().await;
    no_residue(store, &actor, &resource).await;
}

/// Readers queue behind a waiting writer, so it cannot starve. Its release grants them all.
pub async fn readers_wait_behind_a_waiting_writer(store: &dyn Store) {
    let Some(mut actor) = Actor::join_if(store, permits_and_queue).await else { return };
    let resource = fresh_name(store);
    let reader = |actor: &Actor| actor.attempt(&resource).wanting(1, 8);
    let mut early = [reader(&actor), reader(&actor)];
    for reader in &mut early {
        reader.granted().await;
    }
    let mut writer = actor.attempt(&resource).wanting(8, 8);
    writer.queued().await;
    reader(&actor).busy().await;
    let mut late = [reader(&actor), reader(&actor), reader(&actor)];
    for reader in &mut late {
        reader.queued().await;
    }
    early[0].released().await;
    writer.lost().await;
    early[1].released().await;
    actor.handed(&mut writer).await;
    late[0].queued().await;
    writer.released().await;
    let mut tokens = Vec::new();
    for reader in &mut late {
        tokens.push(actor.handed(reader).await.token);
    }
    assert!(
        tokens.is_sorted_by(|a, b| a < b),
        "one release must grant in order of arrival: {tokens:?}"
    );
    for reader in &late {
        reader.renewed().await;
        reader.released().await;
    }
    no_residue(store, &actor, &resource).await;
}

/// When a waiting writer withdraws, the readers behind it are granted.
pub async fn a_withdrawn_writer_lets_readers_in(store: &dyn Store) {
    let Some(mut actor) = Actor::join_if(store, permits_and_queue).await else { return };
    let resource = fresh_name(store);
    let mut early = actor.attempt(&resource).wanting(1, 8);
    let mut writer = actor.attempt(&resource).wanting(8, 8);
    let mut late = actor.attempt(&resource).wanting(1, 8);
    early.granted().await;
    writer.queued().await;
    late.queued().await;
    writer.released().await;
    actor.handed(&mut late).await;
    early.released().await;
    late.released().await;
    no_residue(store, &actor, &resource).await;
}

/// A renewal for fewer permits passes the rest to the waiters. One for more permits gains none.
pub async fn a_renewal_for_fewer_permits_is_a_downgrade(store: &dyn Store) {
    let Some(mut actor) = Actor::join_if(store, permits_and_queue).await else { return };
    let resource = fresh_name(store);
    let mut writer = actor.attempt(&resource).wanting(8, 8);
    let mut reader = actor.attempt(&resource).wanting(1, 8);
    writer.granted().await;
    reader.queued().await;
    writer.want = Want::new(1, 8).expect("one of eight");
    assert_eq!(writer.renew().await.bound(), Some(LeaseSpan::FromSend(writer.terms.ttl)));
    actor.handed(&mut reader).await;
    let shown = actor.inspect(&resource).await;
    let live = |claim| (Some(claim), ClaimState::Live);
    let mut holders = claims(&shown.holders);
    holders.sort_by_key(|(claim, _)| *claim != Some(writer.claim));
    assert_eq!(holders, [live(writer.claim), live(reader.claim)]);
    writer.released().await;
    reader.released().await;
    no_residue(store, &actor, &resource).await;
}

/// If clients disagree about the capacity, the one in use applies. The engine reports it to claims
/// that request a part of a different capacity.
pub async fn claims_follow_the_number_in_use(store: &dyn Store) {
    let Some(actor) = Actor::join_if(store, |can| can.permits).await else { return };
    let resource = fresh_name(store);
    let mut first = actor.attempt(&resource).wanting(1, 3);
    let mut second = actor.attempt(&resource).wanting(2, 9);
    first.granted().await;
    second.granted().await;
    let reported = async || actor.engine.capacity_in_use(second.claim) == Some(3);
    eventually(store, "the capacity in use is reported", reported).await;
    actor.attempt(&resource).wanting(1, 9).busy().await;
    let mut all = actor.attempt(&resource).wanting(9, 9);
    second.released().await;
    all.busy().await;
    first.released().await;
    assert_eq!(actor.engine.capacity_in_use(all.claim), None, "it fits any capacity");
    no_residue(store, &actor, &resource).await;

    // The first claim for a free lock sets the capacity.
    let two = actor.attempt(&resource).wanting(2, 2).holding().await;
    actor.attempt(&resource).wanting(1, 9).busy().await;
    two.renewed().await;
    two.released().await;
    no_residue(store, &actor, &resource).await;
}

/// Adding permits grants waiters at once, and removing permits ends no hold.
pub async fn a_resize_lets_waiters_in_and_ends_no_hold(store: &dyn Store) {
    let Some(mut actor) = Actor::join_if(store, permits_and_queue).await else { return };
    let resource = fresh_name(store);
    let one = |actor: &Actor| actor.attempt(&resource).wanting(1, 2);
    let (mut first, mut second, mut third) = (one(&actor), one(&actor), one(&actor));
    first.granted().await;
    second.granted().await;
    third.queued().await;
    assert_eq!(actor.resized(&resource, 3).await, Some(2));
    actor.handed(&mut third).await;
    assert_eq!(actor.resized(&resource, 2).await, Some(3));
    for holder in [&first, &second, &third] {
        holder.renewed().await;
    }
    first.released().await;
    let mut next = one(&actor);
    next.busy().await;
    second.released().await;
    next.granted().await;
    next.released().await;
    third.released().await;
    no_residue(store, &actor, &resource).await;
}

/// A free lock has no capacity to resize, and a mutex always has one permit.
pub async fn only_permits_in_use_are_resized(store: &dyn Store) {
    let Some(actor) = Actor::join_if(store, |can| can.permits).await else { return };
    let resource = fresh_name(store);
    assert_eq!(actor.resized(&resource, 3).await, None);
    let mutex = actor.holder(&resource).await;
    assert_eq!(actor.resized(&resource, 3).await, None);
    actor.attempt(&resource).wanting(1, 3).busy().await;
    mutex.renewed().await;
    mutex.released().await;
    no_residue(store, &actor, &resource).await;
}

/// A detached hold keeps all its permits, even if another client renews it.
pub async fn detached_permits_outlive_their_client(store: &dyn Store) {
    let (first, second) = (Actor::join(store).await, Actor::join(store).await);
    if !(first.capabilities().permits && first.capabilities().detached_holds) {
        return;
    }
    let resource = fresh_name(store);
    let holder = first.attempt(&resource).wanting(2, 3).holding().await;
    assert_ne!(holder.renew_as(true).await, RenewReply::Lost);
    let mut by_claim = holder.seen_by(&second);
    first.engine.close().await.expect("the engine must close");
    drop((holder, first));
    by_claim.want = Want::AS_HELD;
    by_claim.renewed().await;
    let shown = second.inspect(&resource).await;
    assert_eq!(claims(&shown.holders), [(Some(by_claim.claim), ClaimState::Detached)]);
    assert_eq!(shown.holders[0].permits, Some(2));
    second.attempt(&resource).wanting(2, 3).busy().await;
    by_claim.released().await;
    no_residue(store, &second, &resource).await;
}
