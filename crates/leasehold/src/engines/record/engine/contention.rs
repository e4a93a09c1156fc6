//! Remembers the shared locks on which a swap has recently failed.

use crate::runtime::Unpoisoned;
use leasehold_core::{Instant, ResourceName};
use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::Duration;

const MAX_LOCKS: usize = 16;

const CONFLICT_TTL: Duration = Duration::from_secs(5);

/// The last conflict of each lock, newest first.
#[derive(Debug, Default)]
pub(super) struct Contention(Mutex<VecDeque<(ResourceName, Instant)>>);

impl Contention {
    pub(super) fn on_conflict(&self, name: &ResourceName, now: Instant) {
        let mut conflicts = self.0.locked();
        conflicts.retain(|(other, _)| other != name);
        conflicts.push_front((name.clone(), now));
        conflicts.truncate(MAX_LOCKS);
    }

    pub(super) fn is_contended(&self, name: &ResourceName, now: Instant) -> bool {
        let conflicts = self.0.locked();
        conflicts
            .iter()
            .any(|(other, at)| other == name && now.since(*at) < CONFLICT_TTL)
    }
}
