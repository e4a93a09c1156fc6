//! The locks for which this client has claims, and their cached records.

use super::cached_record::CachedRecord;
use super::open_claim::OpenClaim;
use leasehold_core::{ClaimId, Instant, ResourceName};
use rustc_hash::FxHashSet;
use std::collections::{BTreeSet, HashMap};

#[derive(Debug, Default)]
pub(crate) struct OpenLocks(HashMap<ResourceName, OpenLock>);

#[derive(Debug, Default)]
struct OpenLock {
    claims: FxHashSet<ClaimId>,
    /// The claims whose renewals are queued or under way.
    renewing: FxHashSet<ClaimId>,
    /// An index of the claims whose state is `Outside`, by their arrival.
    outside: BTreeSet<(Instant, ClaimId)>,
    cached: Option<CachedRecord>,
}

impl OpenLocks {
    pub(crate) fn add_claim(&mut self, name: &ResourceName, claim: ClaimId) {
        self.0.entry(name.clone()).or_default().claims.insert(claim);
    }

    pub(crate) fn remove_claim(&mut self, name: &ResourceName, claim: ClaimId) {
        let Some(lock) = self.0.get_mut(name) else {
            return;
        };

        lock.claims.remove(&claim);
        lock.renewing.remove(&claim);
        if lock.claims.is_empty() {
            self.0.remove(name);
        }
    }

    pub(crate) fn claims_of(&self, name: &ResourceName) -> impl Iterator<Item = ClaimId> {
        let lock = self.0.get(name);
        lock.into_iter().flat_map(|lock| &lock.claims).copied()
    }

    pub(crate) fn set_renewing(&mut self, name: &ResourceName, claim: ClaimId, is_renewing: bool) {
        let Some(lock) = self.0.get_mut(name) else {
            return;
        };

        if is_renewing && lock.claims.contains(&claim) {
            lock.renewing.insert(claim);
        } else {
            lock.renewing.remove(&claim);
        }
    }

    pub(crate) fn is_renewing(&self, name: &ResourceName) -> bool {
        self.0
            .get(name)
            .is_some_and(|lock| !lock.renewing.is_empty())
    }

    pub(super) fn set_outside(&mut self, claim: ClaimId, open: &OpenClaim, is_outside: bool) {
        let Some(lock) = self.0.get_mut(&open.name) else {
            return;
        };

        if is_outside {
            lock.outside.insert((open.arrived_at, claim));
        } else {
            lock.outside.remove(&(open.arrived_at, claim));
        }
    }

    /// Returns the waiters outside the queue, oldest first.
    pub(crate) fn outside_waiters(&self, name: &ResourceName) -> impl Iterator<Item = ClaimId> {
        let lock = self.0.get(name);
        let waiters = lock.into_iter().flat_map(|lock| &lock.outside);
        waiters.map(|(_, claim)| *claim)
    }

    /// Caches the record of a lock, if this client has a claim for it and it is in use.
    pub(crate) fn cache(&mut self, name: &ResourceName, cached: CachedRecord) {
        if let Some(lock) = self.0.get_mut(name) {
            lock.cached = (!cached.stored.text.is_empty()).then_some(cached);
        }
    }

    pub(crate) fn forget_record(&mut self, name: &ResourceName) {
        if let Some(lock) = self.0.get_mut(name) {
            lock.cached = None;
        }
    }

    /// The record from which the next [`OpenLocks::take_fresh`] starts.
    pub(crate) fn cached(&self, name: &ResourceName, now: Instant) -> Option<&CachedRecord> {
        let cached = self.0.get(name)?.cached.as_ref();
        cached.filter(|cached| cached.is_fresh(now))
    }

    /// Takes the cached record. If another client has written since, the next write conflicts.
    pub(crate) fn take_fresh(&mut self, name: &ResourceName, now: Instant) -> Option<CachedRecord> {
        self.0.get_mut(name)?.cached.take()?.extrapolate(now)
    }

    /// True if the client has claims for more than one name.
    pub(crate) fn has_multiple(&self) -> bool {
        self.0.len() > 1
    }
}
