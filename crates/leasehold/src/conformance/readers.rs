//! Readers, writers and mutexes of one resource, for engines with permits.
//!
//! A mutex excludes readers, and acts as their writer. If the mutex came first, the engine may
//! grant them in any order.

use super::Store;
use super::actor::{Actor, Attempt, fresh_name, no_residue, permits_and_queue};
use leasehold_core::{RenewReply, ResourceName, Want};

/// More permits than readers hold at once in these suites.
const PERMITS: u32 = 64;

fn reader(actor: &Actor, resource: &ResourceName) -> Attempt {
    actor.attempt(resource).wanting(1, PERMITS)
}

/// A mutex waits for all current readers, and later readers wait for it, also after its renewals.
pub async fn a_mutex_among_readers_is_the_writer(store: &dyn Store) {
    let Some(mut actor) = Actor::join_if(store, permits_and_queue).await else { return };
    let resource = fresh_name(store);
    let mut early = [reader(&actor, &resource), reader(&actor, &resource)];
    for reader in &mut early {
        reader.granted().await;
    }
    let mut mutex = actor.attempt(&resource);
    mutex.busy().await;
    mutex.queued().await;
    let mut late = reader(&actor, &resource);
    late.queued().await;
    early[0].released().await;
    mutex.lost().await;
    early[1].released().await;
    actor.handed(&mut mutex).await;
    mutex.renewed().await;
    reader(&actor, &resource).busy().await;
    mutex.released().await;
    actor.handed(&mut late).await;
    late.released().await;
    no_residue(store, &actor, &resource).await;
}

/// Readers wait until a mutex is released, and then share the lock.
pub async fn readers_share_the_lock_after_a_mutex(store: &dyn Store) {
    let Some(actor) = Actor::join_if(store, |can| can.permits).await else { return };
    let resource = fresh_name(store);
    let mutex = actor.holder(&resource).await;
    let mut readers = [reader(&actor, &resource), reader(&actor, &resource)];
    for reader in &mut readers {
        reader.busy().await;
    }
    mutex.renewed().await;
    mutex.released().await;
    for reader in &mut readers {
        reader.until_granted().await;
    }
    actor.attempt(&resource).busy().await;
    for reader in &readers {
        reader.renewed().await;
        reader.released().await;
    }
    no_residue(store, &actor, &resource).await;
}

/// In any order of readers, writers and mutexes, a writer or a mutex is always the only holder.
pub async fn nobody_holds_beside_a_writer_or_a_mutex(store: &dyn Store) {
    let actors = [Actor::join(store).await, Actor::join(store).await];
    if !actors[0].capabilities().permits {
        return;
    }
    let (resource, mut held) = (fresh_name(store), Vec::<Attempt>::new());
    for _ in 0..60 {
        let random = store.world().random();
        let actor = &actors[(random % 2) as usize];
        if (random / 2).is_multiple_of(3) && !held.is_empty() {
            let at = (random / 8) as usize % held.len();
            held.swap_remove(at).released().await;
            continue;
        }
        let mut next = match random / 8 % 4 {
            0 => actor.attempt(&resource),
            1 => actor.attempt(&resource).wanting(PERMITS, PERMITS),
            _ => reader(actor, &resource),
        };
        let is_alone = next.want.is_exclusive() || held.iter().any(|held| held.want.is_exclusive());
        if is_alone && !held.is_empty() {
            next.busy().await;
        } else {
            next.until_granted().await;
            held.push(next);
        }
    }
    for holder in &held {
        holder.renewed().await;
        holder.released().await;
    }
    no_residue(store, &actors[0], &resource).await;
}

/// Whichever kind holds first, three readers behind it hold together, and then exactly two of three
/// waiters for a semaphore of two.
pub async fn each_kind_keeps_its_limit_after_any_other(store: &dyn Store) {
    let Some(actor) = Actor::join_if(store, permits_and_queue).await else { return };
    let (reader, writer) = ((1, Want::READERS), (Want::READERS, Want::READERS));
    for (first, readers) in [(reader, 0), (writer, 0), (writer, 3), ((1, 1), 3), ((2, 2), 0)] {
        let resource = fresh_name(store);
        let attempt = |(permits, capacity)| actor.attempt(&resource).wanting(permits, capacity);
        let mut holder = attempt(first);
        holder.granted().await;
        let mut readers: Vec<Attempt> = (0..readers).map(|_| attempt(reader)).collect();
        let mut limited = [(1, 2); 3].map(attempt);
        for waiter in readers.iter_mut().chain(&mut limited) {
            waiter.queued().await;
        }

        holder.released().await;
        for reader in &mut readers {
            reader.until_granted().await;
        }
        for reader in &readers {
            for waiter in &mut limited {
                waiter.queued().await;
            }
            reader.released().await;
        }

        for member in &mut limited[..2] {
            member.until_granted().await;
            member.renewed().await;
        }
        limited[2].queued().await;
        limited[0].released().await;
        limited[2].until_granted().await;
        for member in &limited[1..] {
            member.released().await;
        }
        no_residue(store, &actor, &resource).await;
    }
}

/// A client can renew a detached writer by its claim id without knowing that it is a writer.
pub async fn a_detached_writer_stays_one(store: &dyn Store) {
    let (first, second) = (Actor::join(store).await, Actor::join(store).await);
    if !(first.capabilities().permits && first.capabilities().detached_holds) {
        return;
    }
    let resource = fresh_name(store);
    let writer = first.attempt(&resource).wanting(PERMITS, PERMITS).holding().await;
    assert_ne!(writer.renew_as(true).await, RenewReply::Lost);
    let mut by_claim = writer.seen_by(&second);
    first.engine.close().await.expect("the engine must close");
    drop((writer, first));
    by_claim.want = Want::AS_HELD;
    by_claim.renewed().await;
    let mut next = reader(&second, &resource);
    next.busy().await;
    by_claim.released().await;
    next.granted().await;
    next.released().await;
    no_residue(store, &second, &resource).await;
}
