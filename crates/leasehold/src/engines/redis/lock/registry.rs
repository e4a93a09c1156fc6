//! A client's registry, which shows its holders and waiters to other clients.
//!
//! A lock's key names only a claim. So each client keeps a hash in Redis, its *registry*, with its
//! own description and the lock, state and token of each claim; `list` and `inspect` read it. One
//! background task writes it, at most once per second. The description also carries the client's
//! usage *counts*, for monitors.

use super::claim_table::RegistryDelta;
use super::locks::Locks;
use crate::engines::redis::transport::connection::Connection;
use crate::engines::redis::transport::errors::CommandError;
use crate::engines::redis::transport::node::IO_TIMEOUT;
use crate::error::Error;
use futures_util::future::select;
use leasehold_core::{ClaimId, Instant};
use leasehold_wire::{Change, ClientRegistry, forget, registry};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const WRITE_INTERVAL: Duration = Duration::from_secs(1);

/// The minimum TTL of a registry with new counts. It exceeds a monitor's poll interval.
const MIN_USAGE_TTL: Duration = Duration::from_secs(6);

/// The most entries that one script call writes. The server serves no other client meanwhile.
const MAX_BATCH_SIZE: usize = 500;

/// Keeps the registry up to date until the engine closes, and periodically extends its TTL. After a
/// reconnect, or if the server has lost entries, rewrites all entries.
pub(crate) async fn run_writer(locks: Arc<Locks>) {
    let runtime = locks.runtime.clone();
    // When the registry must be written even without a change, to extend its TTL or to retry.
    let mut refresh_at = Instant::FAR;
    let mut last_write = None;
    let usage = &locks.events.monitoring().usage;

    loop {
        let woken = pin!(locks.registry_wake.notified());
        let counts = pin!(usage.changed.notified());
        runtime
            .timeout_at(refresh_at.min(usage.report_due()), select(woken, counts))
            .await;

        // The changes of one interval share a write, and most short holds are never written at all.
        if let Some(last) = last_write {
            runtime.sleep_until(last + WRITE_INTERVAL).await;
        }
        if locks.is_closing() {
            return;
        }

        let now = runtime.now();
        let has_counts = usage.update_report(now);
        let Ok(conn) = locks.servers.main_conn() else {
            // A reconnect wakes this task.
            refresh_at = Instant::FAR;
            continue;
        };

        let write_all = locks.registry_stale.swap(false, Ordering::AcqRel);
        let delta = locks.claims().take_delta(now, write_all);
        let is_due = now >= refresh_at && delta.lifetime.is_some();
        let is_unchanged = delta.removed.is_empty() && delta.changes.is_empty();
        if is_unchanged && !is_due && !has_counts {
            refresh_at = delta.lifetime.map_or(Instant::FAR, |_| refresh_at);
            continue;
        }

        last_write = Some(now);
        // `lifetime` is that of the client's longest lease, or `None` if it has nothing to show.
        // Like a lease, the registry is refreshed after a third of it.
        refresh_at = delta.lifetime.map_or(Instant::FAR, |life| now + life / 3);
        let max_ttl = delta.lifetime.max(has_counts.then_some(MIN_USAGE_TTL));

        match write_delta(&locks, &conn, &delta, max_ttl).await {
            // A complete registry has one field per entry, and one for the client info. With fewer
            // fields, the server has lost entries.
            Ok(Some(fields)) if fields <= delta.entry_count => {
                locks.registry_stale.store(true, Ordering::Release);
                refresh_at = now + WRITE_INTERVAL;
            }
            Ok(_) => {}
            Err(_) => {
                locks.claims().restore_delta(delta);
                refresh_at = now + WRITE_INTERVAL;
            }
        }
    }
}

/// Returns the new number of fields in the registry, or `None` if the registry was removed.
async fn write_delta(
    locks: &Locks,
    conn: &Arc<Connection>,
    delta: &RegistryDelta,
    max_ttl: Option<Duration>,
) -> Result<Option<usize>, CommandError> {
    let space = &locks.space;

    // There is no holder, waiter or count left to show.
    let Some(max_ttl) = max_ttl else {
        let call = forget(space, locks.client, None);
        return locks
            .eval(conn, &call, locks.runtime.now() + IO_TIMEOUT)
            .await
            .map(|_| None);
    };

    let info = locks.client_info();
    let mut removed = delta.removed.as_slice();
    let mut changes = delta.changes.as_slice();

    loop {
        // A closing engine removes the registry, and a later write would create it again.
        if locks.is_closing() {
            return Ok(None);
        }

        let to_remove = take_batch(&mut removed);
        let to_write = take_batch(&mut changes);
        let header = ClientRegistry {
            client: locks.client,
            life: registry_ttl(max_ttl),
            client_info: &info,
        };
        let call = registry(space, header, to_remove, to_write);
        let reply = locks
            .eval(conn, &call, locks.runtime.now() + IO_TIMEOUT)
            .await?;

        if removed.is_empty() && changes.is_empty() {
            return Ok(Some(
                leasehold_wire::counter(reply)?
                    .try_into()
                    .unwrap_or(usize::MAX),
            ));
        }
    }
}

fn take_batch<'a, T>(rest: &mut &'a [T]) -> &'a [T] {
    let (batch, later) = rest.split_at(rest.len().min(MAX_BATCH_SIZE));
    *rest = later;
    batch
}

/// Writes one entry at once, without waiting for the background task.
pub(crate) async fn write_entry(locks: &Locks, change: Change, deadline: Instant) {
    let life = registry_ttl(locks.claims().max_lifetime().unwrap_or_default());
    let header = ClientRegistry {
        client: locks.client,
        life,
        client_info: &locks.client_info(),
    };
    let call = registry(&locks.space, header, &[], &[change]);

    let written = match locks.servers.main_conn() {
        Ok(conn) => locks.eval(&conn, &call, deadline).await.is_ok(),
        Err(_) => false,
    };

    // The claim table already counts the entry as written, so only a full rewrite repairs it.
    if !written {
        locks.registry_stale.store(true, Ordering::Release);
        locks.registry_wake.notify_one();
    }
}

/// Removes entries immediately. Returns false on failure.
pub(crate) async fn remove(locks: &Locks, claims: &[ClaimId]) -> bool {
    let (Ok(conn), false) = (locks.servers.main_conn(), locks.is_closing()) else {
        return false;
    };

    // Any short `life` will do, since the script never shortens a registry's TTL.
    let header = ClientRegistry {
        client: locks.client,
        life: WRITE_INTERVAL,
        client_info: &locks.client_info(),
    };
    let call = registry(&locks.space, header, claims, &[]);

    locks
        .eval(&conn, &call, locks.runtime.now() + IO_TIMEOUT)
        .await
        .is_ok()
}

/// The longest lease, plus the time until the next write: a third of that lease, and one interval.
fn registry_ttl(max_ttl: Duration) -> Duration {
    max_ttl / 3 * 4 + WRITE_INTERVAL
}

/// Removes this client from the store, except for the holds that outlive it.
pub(crate) async fn deregister(locks: &Locks) -> Result<(), Error> {
    if locks.events.is_read_only() {
        return Ok(());
    }
    let Ok(conn) = locks.servers.main_conn() else {
        return Ok(());
    };

    let call = forget(&locks.space, locks.client, None);
    let reply = locks
        .eval(&conn, &call, locks.runtime.now() + IO_TIMEOUT)
        .await;
    reply
        .map(|_| ())
        .map_err(|error| error.into_error(&locks.space))
}
