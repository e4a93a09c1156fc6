//! Turns what happens in a queue into events for the observers.

use super::acquire::PoolRole;
use super::hold::ActiveHold;
use super::queue::{QueueMode, QueueStep};
use crate::observers::observer::{EventKind, LockEvent};
use leasehold_core::{ClaimId, Instant};
use std::time::Duration;

impl QueueStep<'_> {
    pub(super) fn report_claim(&self, id: ClaimId, kind: EventKind) {
        let Some(claim) = self.state.claims.iter().find(|claim| claim.id == id) else {
            return;
        };
        match &claim.hold {
            Some(hold) => self.report_hold(hold, kind),
            None => self.report(id, self.now.since(claim.started_at), None, kind),
        }
    }

    fn report_hold(&self, hold: &ActiveHold, kind: EventKind) {
        if self.driver.observers.is_empty() {
            return;
        }

        let prepared = hold.lock().prepare_report(kind, self.now);
        if let Some((held_for, release_latency, kind)) = prepared {
            self.report(hold.claim, held_for, release_latency, kind);
        }
    }

    pub(super) fn report_attempt(&self, joined_at: Instant, kind: EventKind) {
        if let Some(claim) = self.state.last_claim
            && self.queue.mode != QueueMode::Probe
        {
            self.report(claim, self.now.since(joined_at), None, kind);
        }
    }

    pub(super) fn report(
        &self,
        claim: ClaimId,
        elapsed: Duration,
        release_latency: Option<Duration>,
        kind: EventKind,
    ) {
        if self.driver.observers.is_empty() {
            return;
        }

        // A pool's queue is hidden. But an outage must show, so its failed requests are the pool's.
        let (resource, kind) = match (&self.queue.spec.pool_role, kind) {
            (Some(PoolRole::Queue(pool)), EventKind::RequestFailed(error)) => {
                (pool, EventKind::RequestFailed(error.with_resource(pool)))
            }
            (Some(PoolRole::Queue(_)), _) => return,
            (_, kind) => (&self.queue.spec.resource, kind),
        };

        self.driver.observers.report(LockEvent {
            resource: resource.clone(),
            claim,
            elapsed,
            release_latency,
            kind,
        });
    }
}
