//! Notices that a shared lock's grants reach waiters that have left, and moves new ones to a pool.
//!
//! Otherwise each acquire has its own claim, which keeps the exact arrival order between clients.

use super::Driver;
use super::acquire::{LockSpec, WaitLimit};
use super::queue::{AcquireResult, LockQueue};
use crate::engine::Reach;
use crate::runtime::Unpoisoned;
use leasehold_core::{ClaimId, Failed, Instant};
use std::sync::Arc;
use std::time::Duration;

/// An overload starts when so many grants in a row have come too late for their tasks.
const MAX_WASTED_GRANTS: u32 = 6;

/// It ends when no waiter has given up for so long.
const RECOVERY_DELAY: Duration = Duration::from_secs(1);

/// A wait that is cancelled after so long counts as a timeout, which callers often enforce that way.
const MIN_CANCELLED_WAIT: Duration = Duration::from_millis(100);

/// Old clients count as gone when the engine has not reported them for so long.
const OLD_CLIENT_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(super) struct Overload {
    wasted_grants: u32,
    ends_at: Option<Instant>,
    /// The timeout of the last waiter that gave up during an overload.
    timeout: Duration,
    /// How long that waiter waited, or a later one that waited longer for its grant. It stands in
    /// for the timeout of tasks that cancel.
    longest_wait: Duration,
    has_old_client_until: Option<Instant>,
}

impl Overload {
    fn is_active(&self, now: Instant) -> bool {
        self.ends_at > Some(now)
    }

    fn on_grant(&mut self, waited: Duration) {
        self.wasted_grants = 0;
        self.longest_wait = self.longest_wait.max(waited);
    }

    fn on_timeout(&mut self, now: Instant, timeout: Duration, waited: Duration) {
        if self.wasted_grants >= MAX_WASTED_GRANTS || self.is_active(now) {
            *self = Overload {
                wasted_grants: 0,
                ends_at: Some(now + RECOVERY_DELAY),
                timeout,
                longest_wait: waited,
                ..*self
            };
        }
    }
}

/// A task's wait for a shared lock, inside or outside its pool. Dropping it records how it ended.
pub(super) struct TrackedWait<'a> {
    driver: &'a Arc<Driver>,
    pool: &'a Arc<LockQueue>,
    started_at: Instant,
    timeout: Duration,
    outcome: WaitOutcome,
}

enum WaitOutcome {
    Cancelled,
    Granted,
    TimedOut,
    Failed,
}

impl<'a> TrackedWait<'a> {
    pub(super) fn start(
        driver: &'a Arc<Driver>,
        pool: &'a Arc<LockQueue>,
        limit: WaitLimit,
    ) -> TrackedWait<'a> {
        let timeout = match limit {
            WaitLimit::For(timeout) => timeout,
            _ => Duration::MAX,
        };
        TrackedWait {
            driver,
            pool,
            started_at: driver.runtime.now(),
            timeout,
            outcome: WaitOutcome::Cancelled,
        }
    }

    /// True if the task joins the pool, and false if it makes its own claim.
    pub(super) fn should_pool(&self) -> bool {
        self.driver.step(self.pool, |step| {
            let overload = &step.state.overload;

            // An old client swaps the record for each of its waiters. A pool's few writes would
            // rarely get through in between, so its client would lose its share of the permits.
            if overload.has_old_client_until > Some(step.now) {
                return false;
            }
            // A more patient waiter outlasts those ahead of it, so it needs no pool.
            if self.timeout.saturating_sub(overload.timeout) > overload.timeout / 2 {
                return false;
            }
            // With a claim of its own, this task would overtake those that have none yet.
            overload.is_active(step.now) || step.state.machine.has_surplus()
        })
    }

    pub(super) fn finish(mut self, result: &AcquireResult) {
        self.outcome = match result {
            Ok(_) => WaitOutcome::Granted,
            Err(Failed::Held(_)) => WaitOutcome::TimedOut,
            Err(_) => WaitOutcome::Failed,
        };
    }
}

impl Drop for TrackedWait<'_> {
    fn drop(&mut self) {
        self.driver.step(self.pool, |step| {
            let waited = step.now.since(self.started_at);
            let state = &mut *step.state;

            match self.outcome {
                WaitOutcome::Granted => state.overload.on_grant(waited),
                WaitOutcome::Cancelled if waited < MIN_CANCELLED_WAIT => {}
                WaitOutcome::Cancelled | WaitOutcome::TimedOut => {
                    state.overload.on_timeout(step.now, self.timeout, waited);
                }
                WaitOutcome::Failed => {}
            }
            state.machine.set_longest_wait(state.overload.longest_wait);
        });
    }
}

impl Driver {
    /// Without a network, a wasted grant costs too little to give up the arrival order.
    pub(super) fn can_pool(&self, lock: &LockSpec) -> bool {
        !lock.is_mutex() && self.engine.capabilities().reach == Reach::Network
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

    pub(super) fn record_wasted_grant(self: &Arc<Driver>, lock: &LockSpec) {
        let pool = self.queues.locked().get(lock);
        if let Some(pool) = pool {
            self.step(&pool, |step| {
                let overload = &mut step.state.overload;
                overload.wasted_grants = overload.wasted_grants.saturating_add(1);
            });
        }
    }
}
