//! Notices that a semaphore's grants reach waiters that have left, and moves new ones to a pool.
//!
//! Otherwise each acquire has its own claim, which keeps the exact arrival order between clients.

use super::Driver;
use super::acquire::LockSpec;
use super::queue::{AcquireResult, LockQueue};
use crate::engine::Reach;
use crate::runtime::Unpoisoned;
use leasehold_core::{ClaimId, Failed, Instant};
use std::sync::Arc;
use std::time::Duration;

/// An overload starts when so many grants in a row have come too late for their tasks.
const MAX_WASTED_GRANTS: u32 = 6;

/// It ends when no waiter has timed out for so long.
const RECOVERY_DELAY: Duration = Duration::from_secs(1);

/// Old clients count as gone when the engine has not reported them for so long.
const OLD_CLIENT_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(super) struct Overload {
    wasted_grants: u32,
    ends_at: Option<Instant>,
    /// The timeout of the last waiter that reached it during an overload.
    timeout: Duration,
    has_old_client_until: Option<Instant>,
}

impl Overload {
    fn is_active(&self, now: Instant) -> bool {
        self.ends_at > Some(now)
    }

    fn on_timeout(&mut self, now: Instant, timeout: Duration) {
        if self.wasted_grants >= MAX_WASTED_GRANTS || self.is_active(now) {
            *self = Overload {
                wasted_grants: 0,
                ends_at: Some(now + RECOVERY_DELAY),
                timeout,
                ..*self
            };
        }
    }
}

impl Driver {
    /// True if a new waiter joins the pool, and false if it makes its own claim.
    pub(super) fn should_pool(
        self: &Arc<Driver>,
        pool: &Arc<LockQueue>,
        timeout: Duration,
    ) -> bool {
        // Without a network, a wasted grant costs too little to give up the arrival order.
        if self.engine.capabilities().reach != Reach::Network {
            return false;
        }

        self.step(pool, |step| {
            let overload = &step.state.overload;

            // An old client swaps the record for each of its waiters. A pool's few writes would
            // rarely get through in between, so its client would lose its share of the permits.
            if overload.has_old_client_until > Some(step.now) {
                return false;
            }
            // A more patient waiter outlasts those ahead of it, so it needs no pool.
            if timeout > overload.timeout * 3 / 2 {
                return false;
            }
            // With a claim of its own, this task would overtake those that have none yet.
            overload.is_active(step.now) || step.state.machine.has_surplus()
        })
    }

    /// Records how a wait for a semaphore has ended, inside or outside its pool.
    pub(super) fn record_wait(
        self: &Arc<Driver>,
        pool: &Arc<LockQueue>,
        timeout: Duration,
        result: &AcquireResult,
    ) {
        self.step(pool, |step| match result {
            Ok(_) => step.state.overload.wasted_grants = 0,
            Err(Failed::Held(_)) => step.state.overload.on_timeout(step.now, timeout),
            Err(_) => {}
        });
    }

    /// In a store without notifications, only a waiter's withdrawal reveals its late grant.
    pub(super) fn on_missed_grant(self: &Arc<Driver>, claim: ClaimId) {
        if let Some(queue) = self.queue_of(claim) {
            self.step(&queue, |step| step.mark_granted(claim));
        }
    }

    pub(super) fn on_old_client(self: &Arc<Driver>, claim: ClaimId) {
        let Some(queue) = self.queue_of(claim) else {
            return;
        };

        let pool = self.queues.locked().get(&queue.spec);
        if let Some(pool) = pool {
            self.step(&pool, |step| {
                step.state.overload.has_old_client_until = Some(step.now + OLD_CLIENT_TIMEOUT);
            });
        }
    }

    pub(super) fn record_wasted_grant(self: &Arc<Driver>, semaphore: &LockSpec) {
        let pool = self.queues.locked().get(semaphore);
        if let Some(pool) = pool {
            self.step(&pool, |step| {
                let overload = &mut step.state.overload;
                overload.wasted_grants = overload.wasted_grants.saturating_add(1);
            });
        }
    }
}
