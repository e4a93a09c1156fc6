//! Removes cooldowns and detached holds from this client's registry once they have ended.
//!
//! The *registry* is the hash in Redis that shows a client's claims to `list`. These two kinds of
//! entry outlive their claims and have no expiry of their own, and a busy client keeps its registry
//! alive forever. So a background task removes them.

use super::inspect::{LockSnapshot, MAX_CONCURRENCY};
use super::locks::Locks;
use super::{permits, registry};
use crate::engine::{Operation, Request};
use crate::engines::redis::transport::node::IO_TIMEOUT;
use crate::runtime::Unpoisoned;
use futures_util::future::join_all;
use leasehold_core::{ClaimId, Instant, ResourceName};
use leasehold_wire::Record;
use leasehold_wire::quorum::VotedFor;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// The longest interval between checks of a detached hold, which any process may renew or release.
const MAX_RECHECK_INTERVAL: Duration = Duration::from_mins(1);

/// The entries of this client's registry that no open claim removes.
#[derive(Debug, Default)]
pub(crate) struct Expiries {
    entries: BTreeMap<ClaimId, Expiry>,
    is_sweeping: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Expiry {
    due: Instant,
    /// The lock of a detached hold, and the interval between its checks; `None` for a cooldown.
    detached: Option<(ResourceName, Duration)>,
}

impl Locks {
    /// Schedules the removal of the registry entry that `request` creates for `lifetime`.
    pub(crate) fn unregister_after(self: &Arc<Locks>, request: &Request, lifetime: Duration) {
        if request.claim.client() != self.client {
            return;
        }

        // A renewal creates such an entry by detaching its hold, and a release by starting a
        // cooldown.
        let is_detached = matches!(request.operation, Operation::Renew { .. });
        let lifetime = if is_detached {
            lifetime.min(MAX_RECHECK_INTERVAL)
        } else {
            lifetime
        };
        let detached = is_detached.then(|| (request.resource.clone(), lifetime));
        let due = self.runtime.now() + lifetime + SWEEP_INTERVAL;

        let mut expiries = self.expiries.locked();
        expiries
            .entries
            .insert(request.claim, Expiry { due, detached });
        if !std::mem::replace(&mut expiries.is_sweeping, true) {
            self.runtime.spawn(sweep(Arc::clone(self)));
        }
    }
}

async fn sweep(locks: Arc<Locks>) {
    while !locks.is_closing() {
        locks.runtime.sleep(SWEEP_INTERVAL).await;

        let now = locks.runtime.now();
        let due: Vec<(ClaimId, Expiry)> = {
            let mut expiries = locks.expiries.locked();
            if expiries.entries.is_empty() {
                expiries.is_sweeping = false;
                return;
            }

            let due = expiries
                .entries
                .iter()
                .filter(|(_, expiry)| expiry.due <= now);
            due.map(|(claim, expiry)| (*claim, expiry.clone()))
                .collect()
        };

        for batch in due.chunks(MAX_CONCURRENCY) {
            remove_ended(&locks, batch).await;
        }
    }
}

async fn remove_ended(locks: &Locks, due: &[(ClaimId, Expiry)]) {
    let checks = join_all(
        due.iter()
            .map(|(claim, expiry)| has_ended(locks, *claim, expiry)),
    )
    .await;

    let mut ended = Vec::new();
    for ((claim, expiry), has_ended) in due.iter().zip(checks) {
        let mut expiries = locks.expiries.locked();
        // A later request may have registered the claim again.
        let Some(entry) = expiries
            .entries
            .get_mut(claim)
            .filter(|stored| *stored == expiry)
        else {
            continue;
        };

        match &expiry.detached {
            Some((_, interval)) if !has_ended => entry.due = locks.runtime.now() + *interval,
            _ => ended.push((*claim, expiry)),
        }
    }

    // If the removal fails, the entries stay due, and the next sweep retries it.
    let claims: Vec<ClaimId> = ended.iter().map(|(claim, _)| *claim).collect();
    if claims.is_empty() || !registry::remove(locks, &claims).await {
        return;
    }

    let entries = &mut locks.expiries.locked().entries;
    for (claim, expiry) in ended {
        // Keep an entry that a later request has replaced during the removal.
        if entries.get(&claim) == Some(expiry) {
            entries.remove(&claim);
            if let Some((resource, _)) = &expiry.detached {
                locks.labels.remove(resource, claim);
            }
        }
    }
}

/// Returns false if the lock's key still names a detached claim, or cannot be read. A cooldown
/// needs no read, since it has ended once it is due.
async fn has_ended(locks: &Locks, claim: ClaimId, expiry: &Expiry) -> bool {
    let Some((resource, _)) = &expiry.detached else {
        return true;
    };

    let Ok(node) = locks.servers.node_for(locks.slot(resource)) else {
        return false;
    };

    // Avoid the connection for renewals, which hundreds of reads would delay.
    let Ok(conn) = node.read_connection().await else {
        return false;
    };

    let read = locks.read_lock_or_copy(&conn, resource, locks.runtime.now() + IO_TIMEOUT);
    let Ok(LockSnapshot { view, .. }) = read.await else {
        return false;
    };

    let Record::Foreign(value) = &view.holder.record else {
        return view.holder.record.claim() != Some(claim);
    };

    // The value is not a mutex's, but it may be a record with permits, or a Redlock vote.
    let has_permits = permits::inspect(resource, value, view.now_us).is_some_and(|lock| {
        lock.holders
            .iter()
            .any(|holder| holder.claim == Some(claim))
    });
    !has_permits && VotedFor::read(value).is_none_or(|vote| vote.claim != claim)
}
