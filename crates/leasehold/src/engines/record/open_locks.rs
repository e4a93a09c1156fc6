//! The locks for which this client has claims, and their cached records.

use super::cached_record::CachedRecord;
use leasehold_core::{Instant, ResourceName};
use std::collections::HashMap;

#[derive(Debug, Default)]
pub(crate) struct OpenLocks(HashMap<ResourceName, OpenLock>);

#[derive(Debug, Default)]
struct OpenLock {
    claim_count: usize,
    cached: Option<CachedRecord>,
}

impl OpenLocks {
    pub(super) fn add_claim(&mut self, name: &ResourceName) {
        self.0.entry(name.clone()).or_default().claim_count += 1;
    }

    pub(super) fn remove_claim(&mut self, name: &ResourceName) {
        let Some(lock) = self.0.get_mut(name) else {
            return;
        };

        lock.claim_count -= 1;
        if lock.claim_count == 0 {
            self.0.remove(name);
        }
    }

    /// Caches the record of a lock, if this client has a claim for it.
    pub(super) fn cache(&mut self, name: &ResourceName, cached: CachedRecord) {
        if let Some(lock) = self.0.get_mut(name) {
            lock.cached = Some(cached);
        }
    }

    /// True if the next [`OpenLocks::take_fresh`] returns a record.
    pub(super) fn is_cached(&self, name: &ResourceName, now: Instant) -> bool {
        let cached = self.0.get(name).and_then(|lock| lock.cached.as_ref());
        cached.is_some_and(|cached| cached.is_fresh(now))
    }

    /// Takes the cached record. If another client has written since, the next write conflicts.
    pub(super) fn take_fresh(&mut self, name: &ResourceName, now: Instant) -> Option<CachedRecord> {
        self.0.get_mut(name)?.cached.take()?.extrapolate(now)
    }

    /// True if the client has claims for more than one name.
    pub(super) fn has_multiple(&self) -> bool {
        self.0.len() > 1
    }
}
