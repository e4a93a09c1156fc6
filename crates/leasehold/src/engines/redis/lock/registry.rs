//! The registry of a client, which shows its holds and places to other clients.
//!
//! It is written in the background, at most once a second.

use super::claims::Delta;
use super::locks::Locks;
use crate::engines::redis::transport::connection::Connection;
use crate::engines::redis::transport::errors::CommandError;
use crate::engines::redis::transport::node::CONNECT;
use crate::error::Error;
use futures_util::future::select;
use leasehold_core::{ClaimId, Instant};
use leasehold_wire::{Change, ClientRegistry, forget, registry};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The shortest time between two writes.
const PACE: Duration = Duration::from_secs(1);

/// The least life of a registry with new counts: longer than a monitor pauses between two lists.
const MIN_USAGE_TTL: Duration = Duration::from_secs(6);

/// How many entries one script call writes: while it runs, the server serves no other client.
const MOST_AT_ONCE: usize = 500;

/// Keeps the registry up to date until the engine closes. It writes changes at most once a second,
/// and extends the life of the registry from time to time. After a reconnect, or if the server has
/// lost entries, it writes all entries again.
pub(crate) async fn keep(locks: Arc<Locks>) {
    let world = locks.world.clone();
    let (mut refresh_at, mut last_write) = (Instant::FAR, None);
    let usage = &locks.events.monitoring().usage;
    loop {
        let (claims, holds) = (pin!(locks.registry.notified()), pin!(usage.changed.notified()));
        world.until(refresh_at.min(usage.due()), select(claims, holds)).await;
        if let Some(last) = last_write {
            world.sleep_until(last + PACE).await;
        }
        if locks.is_closing() {
            return;
        }
        let now = world.now();
        let has_counts = usage.advance(now);
        let Ok(by) = locks.servers.shared() else {
            // The next connection wakes us.
            refresh_at = Instant::FAR;
            continue;
        };
        let all = locks.rewrite.swap(false, Ordering::AcqRel);
        let delta = locks.claims().delta(now, all);
        let due = now >= refresh_at && delta.life.is_some();
        if delta.gone.is_empty() && delta.changes.is_empty() && !due && !has_counts {
            refresh_at = delta.life.map_or(Instant::FAR, |_| refresh_at);
            continue;
        }
        last_write = Some(now);
        refresh_at = delta.life.map_or(Instant::FAR, |life| now + life / 3);
        let longest = delta.life.max(has_counts.then_some(MIN_USAGE_TTL));
        match write(&locks, &by, &delta, longest).await {
            // One field does not belong to a claim.
            Ok(Some(fields)) if fields <= delta.entries => {
                locks.rewrite.store(true, Ordering::Release);
                refresh_at = now + PACE;
            }
            Ok(_) => {}
            Err(_) => {
                locks.claims().put_back(delta);
                refresh_at = now + PACE;
            }
        }
    }
}

/// Writes the changes. Returns the new number of fields in the registry; `None` if the registry is
/// gone.
async fn write(
    locks: &Locks,
    by: &Arc<Connection>,
    delta: &Delta,
    longest: Option<Duration>,
) -> Result<Option<usize>, CommandError> {
    let space = &locks.space;
    let Some(longest) = longest else {
        let call = forget(space, locks.client, None);
        return locks.ask(by, &call, locks.world.now() + CONNECT).await.map(|_| None);
    };
    let about = locks.about();
    let (mut gone, mut changes) = (delta.gone.as_slice(), delta.changes.as_slice());
    loop {
        // Write nothing after the registry was removed.
        if locks.is_closing() {
            return Ok(None);
        }
        let (gone_now, changed_now) = (first(&mut gone), first(&mut changes));
        let own = ClientRegistry { client: locks.client, life: life(longest), about: &about };
        let call = registry(space, own, gone_now, changed_now);
        let answer = locks.ask(by, &call, locks.world.now() + CONNECT).await?;
        if gone.is_empty() && changes.is_empty() {
            return Ok(Some(leasehold_wire::counter(answer)?.try_into().unwrap_or(usize::MAX)));
        }
    }
}

/// Takes as many as go into one call.
fn first<'a, T>(rest: &mut &'a [T]) -> &'a [T] {
    let (now, later) = rest.split_at(rest.len().min(MOST_AT_ONCE));
    *rest = later;
    now
}

/// Writes one entry at once.
pub(crate) async fn correct(locks: &Locks, change: Change, deadline: Instant) {
    let life = life(locks.claims().longest_life().unwrap_or_default());
    let own = ClientRegistry { client: locks.client, life, about: &locks.about() };
    let call = registry(&locks.space, own, &[], &[change]);
    let written = match locks.servers.shared() {
        Ok(by) => locks.ask(&by, &call, deadline).await.is_ok(),
        Err(_) => false,
    };
    if !written {
        locks.rewrite.store(true, Ordering::Release);
        locks.registry.notify_one();
    }
}

/// Removes entries at once. Returns false if that has failed.
pub(crate) async fn remove(locks: &Locks, claims: &[ClaimId]) -> bool {
    let (Ok(by), false) = (locks.servers.shared(), locks.is_closing()) else { return false };
    // The script never shortens the life of a registry.
    let own = ClientRegistry { client: locks.client, life: PACE, about: &locks.about() };
    let call = registry(&locks.space, own, claims, &[]);
    locks.ask(&by, &call, locks.world.now() + CONNECT).await.is_ok()
}

/// Returns the life of the registry: the longest lease, plus the time until the next write.
fn life(longest: Duration) -> Duration {
    longest / 3 * 4 + PACE
}

/// Removes this client from the store, except for the holds that outlive it.
pub(crate) async fn say_goodbye(locks: &Locks) -> Result<(), Error> {
    if locks.events.is_read_only() {
        return Ok(());
    }
    let Ok(by) = locks.servers.shared() else { return Ok(()) };
    let call = forget(&locks.space, locks.client, None);
    let answer = locks.ask(&by, &call, locks.world.now() + CONNECT).await;
    answer.map(|_| ()).map_err(|error| error.into_error(&locks.space))
}
