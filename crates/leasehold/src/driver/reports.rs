//! Turns what happens in a queue or a pool into events for the observers.

use super::Driver;
use super::acquire::PoolRole;
use super::hold::ActiveHold;
use super::queue::{QueueMode, QueueStep};
use crate::error::Error;
use crate::observers::observer::{EventKind, LockEvent};
use crate::outcome::Failure;
use leasehold_core::{ClaimId, Instant, ResourceName};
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

        // Notices and a pool's queue are hidden. But an outage must show, so the queue's failed
        // requests are the pool's.
        let (resource, kind) = match (&self.queue.spec.pool_role, kind) {
            (Some(PoolRole::Queue(pool)), EventKind::RequestFailed(error)) => {
                (pool, EventKind::RequestFailed(error.with_resource(pool)))
            }
            _ if self.queue.spec.resource.is_notice() => return,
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

/// Reports an acquire of a pool. If it succeeds, its members report the attempt and the grant. If
/// not, the pool does, also when this is dropped.
pub(crate) struct PoolWait<'a> {
    driver: &'a Driver,
    pool: &'a ResourceName,
    began_at: Instant,
    is_waiting: bool,
    failure: Option<Failure>,
}

impl<'a> PoolWait<'a> {
    pub(crate) fn start(driver: &'a Driver, pool: &'a ResourceName, is_waiting: bool) -> Self {
        let wait = PoolWait {
            driver,
            pool,
            began_at: driver.runtime.now(),
            is_waiting,
            failure: Some(Failure::Cancelled),
        };
        wait.report(Duration::ZERO, EventKind::PoolWaitStarted);
        wait
    }

    pub(crate) fn finish<T>(mut self, result: &Result<Option<T>, Error>) {
        self.failure = match result {
            Ok(Some(_)) => None,
            Ok(None) if self.is_waiting => Some(Failure::TimedOut),
            Ok(None) => Some(Failure::Held),
            Err(_) if self.driver.is_shut_down() => Some(Failure::Cancelled),
            Err(error) => Some(Failure::Error(error.clone())),
        };
    }

    fn report(&self, elapsed: Duration, kind: EventKind) {
        if self.driver.observers.is_empty() {
            return;
        }

        self.driver.observers.report(LockEvent {
            resource: self.pool.clone(),
            // No single claim stands for the wait.
            claim: ClaimId::new(self.driver.client_id, 0),
            elapsed,
            release_latency: None,
            kind,
        });
    }
}

impl Drop for PoolWait<'_> {
    fn drop(&mut self) {
        let waited = self.driver.runtime.now().since(self.began_at);
        self.report(waited, EventKind::PoolWaitEnded);

        if let Some(failure) = self.failure.take() {
            self.report(Duration::ZERO, EventKind::Attempt);
            self.report(waited, EventKind::Failed(failure));
        }
    }
}
