//! Lets the claim that is next in line for a hot mutex extend its queue entry.
//!
//! An engine names the waiter behind the new holder. If the release has left no waiter, it names the
//! released claim instead: that client's next claim will be first in the queue. Two clients that take
//! turns would otherwise never extend an entry.

use super::queue::{QueueMode, QueueStep};
use super::waits::WaitStage;
use crate::runtime::Unpoisoned;
use leasehold_core::{ClaimId, Instant, ResourceName};
use std::collections::VecDeque;
use std::sync::Mutex;

/// A forgotten release only costs the next grant a renewal.
const MAX_HOT_RELEASES: usize = 16;

/// The hot mutexes whose release has left no waiter, each with the time of that, oldest first.
#[derive(Default)]
pub(super) struct HotReleases(Mutex<VecDeque<(ResourceName, Instant)>>);

impl HotReleases {
    fn insert(&self, name: &ResourceName, now: Instant) {
        let mut releases = self.0.locked();
        if releases.len() == MAX_HOT_RELEASES {
            releases.pop_front();
        }
        releases.push_back((name.clone(), now));
    }

    fn take(&self, name: &ResourceName) -> Option<Instant> {
        let mut releases = self.0.locked();
        let index = releases.iter().position(|(other, _)| other == name)?;
        let (_, released_at) = releases.remove(index)?;
        Some(released_at)
    }
}

impl QueueStep<'_> {
    pub(super) fn on_next_in_line(&mut self, claim: ClaimId) {
        let mut claims = self.state.claims.iter();
        let has_had_turn = claims.any(|entry| entry.id == claim && entry.wait == WaitStage::Used);
        if !has_had_turn {
            return self.state.machine.extend_entry(self.now, claim);
        }

        // If other tasks wait here, their claim has started with the release.
        match self.state.last_claim {
            Some(successor) if successor != claim => {
                self.state.machine.extend_entry(self.now, successor);
            }
            _ => {
                let name = &self.queue.spec.resource;
                self.driver.hot_releases.insert(name, self.now);
            }
        }
    }

    /// Makes the first request of a new claim its extension, if the claim follows a hot release.
    pub(super) fn extend_after_hot_release(&mut self, claim: ClaimId) {
        let spec = &self.queue.spec;
        if self.queue.mode != QueueMode::Wait || spec.permits.capacity() != 1 {
            return;
        }
        let Some(released_at) = self.driver.hot_releases.take(&spec.resource) else {
            return;
        };

        let max_age = super::lease_terms(&spec.policy).max_extension_age();
        if self.now.since(released_at) <= max_age {
            self.state.machine.extend_entry(self.now, claim);
        }
    }
}
