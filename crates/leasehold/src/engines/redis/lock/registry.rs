//! A client's registry, which shows its holders and waiters to other clients.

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

const PACE: Duration = Duration::from_secs(1);

/// The minimum TTL of a registry with new counts. It exceeds a monitor's poll interval.
const MIN_USAGE_TTL: Duration = Duration::from_secs(6);

/// The most entries that one script call writes. The server serves no other client meanwhile.
const MOST_AT_ONCE: usize = 500;

/// Keeps the registry up to date until the engine closes, and periodically extends its TTL. After a
/// reconnect, or if the server has lost entries, rewrites all entries.
pub(crate) async fn keep(locks: Arc<Locks>) {
    let world = locks.world.clone();
    let (mut refresh_at, mut last_write) = (Instant::FAR, None);
    let usage = &locks.events.monitoring().usage;
    loop {
        let (claims, holds) = (pin!(locks.registry.notified()), pin!(usage.changed.notified()));
        world.until(refresh_at.min(usage.report_due()), select(claims, holds)).await;
        if let Some(last) = last_write {
            world.sleep_until(last + PACE).await;
        }
        if locks.is_closing() {
            return;
        }
        let now = world.now();
        let has_counts = usage.update_report(now);
        let Ok(by) = locks.servers.shared() else {
            // A reconnect wakes this task.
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
            // One field is the client info, so entries are missing.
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

/// Returns the new number of fields in the registry, or `None` if the registry was removed.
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

fn first<'a, T>(rest: &mut &'a [T]) -> &'a [T] {
    let (now, later) = rest.split_at(rest.len().min(MOST_AT_ONCE));
    *rest = later;
    now
}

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

/// Removes entries immediately. Returns false on failure.
pub(crate) async fn remove(locks: &Locks, claims: &[ClaimId]) -> bool {
    let (Ok(by), false) = (locks.servers.shared(), locks.is_closing()) else { return false };
    // The script never shortens a registry's TTL.
    let own = ClientRegistry { client: locks.client, life: PACE, about: &locks.about() };
    let call = registry(&locks.space, own, claims, &[]);
    locks.ask(&by, &call, locks.world.now() + CONNECT).await.is_ok()
}

/// The longest lease, plus the time until the next write.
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
