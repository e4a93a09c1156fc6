//! The locks for which this client has claims, and what it knows of their records.

use super::known::Known;
use leasehold_core::{Instant, ResourceName};
use std::collections::HashMap;

/// The names of the open claims.
#[derive(Debug, Default)]
pub(crate) struct OpenLocks(HashMap<ResourceName, OpenLock>);

#[derive(Debug, Default)]
struct OpenLock {
    claims: usize,
    /// Forgotten with the last claim.
    known: Option<Known>,
}

impl OpenLocks {
    /// A claim for `name` has begun.
    pub(super) fn begin(&mut self, name: &ResourceName) {
        self.0.entry(name.clone()).or_default().claims += 1;
    }

    /// A claim for `name` has ended.
    pub(super) fn end(&mut self, name: &ResourceName) {
        let Some(lock) = self.0.get_mut(name) else { return };
        lock.claims -= 1;
        if lock.claims == 0 {
            self.0.remove(name);
        }
    }

    /// Notes the record of a lock, if a claim for it is open.
    pub(super) fn note(&mut self, name: &ResourceName, known: Known) {
        if let Some(lock) = self.0.get_mut(name) {
            lock.known = Some(known);
        }
    }

    /// True if the next [`OpenLocks::recall`] brings a record.
    pub(super) fn knows(&self, name: &ResourceName, now: Instant) -> bool {
        let known = self.0.get(name).and_then(|lock| lock.known.as_ref());
        known.is_some_and(|known| known.is_fresh(now))
    }

    /// Takes the record that was noted. Another client may have written since: then a write fails.
    pub(super) fn recall(&mut self, name: &ResourceName, now: Instant) -> Option<Known> {
        self.0.get_mut(name)?.known.take()?.recall(now)
    }

    /// True if the client has claims for more than one name.
    pub(super) fn has_many(&self) -> bool {
        self.0.len() > 1
    }
}
