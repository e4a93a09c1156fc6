//! The locks for which this client has claims, and their cached records.

use super::known::Known;
use leasehold_core::{Instant, ResourceName};
use std::collections::HashMap;

#[derive(Debug, Default)]
pub(crate) struct OpenLocks(HashMap<ResourceName, OpenLock>);

#[derive(Debug, Default)]
struct OpenLock {
    claims: usize,
    known: Option<Known>,
}

impl OpenLocks {
    pub(super) fn begin(&mut self, name: &ResourceName) {
        self.0.entry(name.clone()).or_default().claims += 1;
    }

    pub(super) fn end(&mut self, name: &ResourceName) {
        let Some(lock) = self.0.get_mut(name) else { return };
        lock.claims -= 1;
        if lock.claims == 0 {
            self.0.remove(name);
        }
    }

    /// Caches the record of a lock, if this client has a claim for it.
    pub(super) fn note(&mut self, name: &ResourceName, known: Known) {
        if let Some(lock) = self.0.get_mut(name) {
            lock.known = Some(known);
        }
    }

    /// True if the next [`OpenLocks::take_fresh`] returns a record.
    pub(super) fn knows(&self, name: &ResourceName, now: Instant) -> bool {
        let known = self.0.get(name).and_then(|lock| lock.known.as_ref());
        known.is_some_and(|known| known.is_fresh(now))
    }

    /// Takes the cached record. If another client has written since, the next write conflicts.
    pub(super) fn recall(&mut self, name: &ResourceName, now: Instant) -> Option<Known> {
        self.0.get_mut(name)?.known.take()?.recall(now)
    }

    /// True if the client has claims for more than one name.
    pub(super) fn has_many(&self) -> bool {
        self.0.len() > 1
    }
}
