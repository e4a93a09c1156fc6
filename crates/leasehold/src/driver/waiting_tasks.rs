//! Keeps the [count](crate::engine::task_counts) of the tasks behind a queue's claim up to date.

use super::queue::{QueueState, QueueStep};
use leasehold_core::{ClaimId, Instant};
use std::time::Duration;

/// Tasks are counted only while the first of them has waited so long. A lock that they pass around
/// quickly thus writes nothing more, and shows no count that would be outdated at once.
const MIN_COUNTED_WAIT: Duration = Duration::from_secs(1);

/// What a queue has last told the engine.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct PublishedCount {
    claim: ClaimId,
    tasks: u32,
}

impl QueueState {
    /// When the tasks behind the claim will be counted; `None` if there are none, or if they are.
    pub(super) fn count_due_at(&self) -> Option<Instant> {
        if self.published_count.is_some_and(|count| count.tasks > 0) {
            return None;
        }
        self.counted_from()
    }

    fn counted_from(&self) -> Option<Instant> {
        if self.machine.tasks_behind_claim() == 0 {
            return None;
        }
        Some(self.machine.first_task()?.joined_at + MIN_COUNTED_WAIT)
    }
}

impl QueueStep<'_> {
    /// Must precede each request, which may carry the count.
    pub(super) fn publish_task_count(&mut self) {
        let state = &mut *self.state;
        let is_counted = state.counted_from().is_some_and(|at| at <= self.now);
        if !is_counted && state.published_count.is_none() {
            return;
        }

        let counts = &self.driver.monitoring.task_counts;
        let resource = &self.queue.spec.resource;
        let claim = state.machine.shared_claim();
        let earlier = state
            .published_count
            .take_if(|count| Some(count.claim) != claim);
        if let Some(earlier) = earlier {
            counts.remove(resource, earlier.claim);
        }

        let tasks = if is_counted {
            u32::try_from(state.machine.tasks_behind_claim()).unwrap_or(u32::MAX)
        } else {
            0
        };
        if let Some(claim) = claim
            && tasks != state.published_count.map_or(0, |count| count.tasks)
        {
            counts.set(resource, claim, tasks);
            state.published_count = Some(PublishedCount { claim, tasks });
        }
    }
}
