//! Remembers the semaphores and read-write locks on which this client's swaps keep failing.
//!
//! Their edits wait for a connection. Otherwise a client with several busy locks would rarely find
//! a free one, and keep sending swaps.

use crate::runtime::Unpoisoned;
use leasehold_core::{Instant, ResourceName};
use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::Duration;

/// A database executes the edits of one client in turn, so more locks are better off in batches.
const MAX_LOCKS: usize = 3;

/// For how many round trips the edit of a contended lock waits for a connection.
pub(super) const MAX_DELAY_ROUND_TRIPS: u32 = 3;

const CONFLICT_TTL: Duration = Duration::from_secs(5);

/// The locks whose swaps have failed several times in a row, with their last conflict, newest first.
#[derive(Debug, Default)]
pub(super) struct Contention(Mutex<VecDeque<(ResourceName, Instant)>>);

impl Contention {
    /// Replaces no lock that is still waiting for its edit, so that a failed batch is retried as one.
    pub(super) fn on_conflict(&self, name: &ResourceName, now: Instant, round_trip: Duration) {
        let mut conflicts = self.0.locked();
        conflicts.retain(|(other, _)| other != name);
        if let Some((_, oldest)) = conflicts.get(MAX_LOCKS - 1)
            && now.since(*oldest) < round_trip * MAX_DELAY_ROUND_TRIPS
        {
            return;
        }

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
