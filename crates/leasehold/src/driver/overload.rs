//! Notices that a semaphore is overloaded, so that its waiters move to a pool of claims.
//!
//! Otherwise each acquire has its own claim, which keeps the exact arrival order between clients.

use super::Driver;
use super::queue::LockQueue;
use leasehold_core::Instant;
use std::sync::Arc;
use std::time::Duration;

/// A semaphore is overloaded if its waiters in this client give up more often than this.
const GIVE_UP_INTERVAL: Duration = Duration::from_millis(500);

/// So many may give up at once.
const MAX_BURST: u32 = 4;

/// A leaky bucket of the waiters that have timed out or were cancelled.
#[derive(Default)]
pub(super) struct OverloadDetector {
    waiters: usize,
    drained_at: Option<Instant>,
}

impl OverloadDetector {
    fn is_overloaded(&self, now: Instant) -> bool {
        self.drained_at > Some(now + GIVE_UP_INTERVAL * MAX_BURST)
    }

    fn remove_waiter(&mut self, now: Instant, has_given_up: bool) {
        self.waiters -= 1;

        if self.waiters == 0 {
            self.drained_at = None;
        } else if has_given_up {
            let drained_at = self.drained_at.unwrap_or(now).max(now) + GIVE_UP_INTERVAL;
            self.drained_at = Some(drained_at.min(now + GIVE_UP_INTERVAL * MAX_BURST * 2));
        }
    }
}

/// One task's wait for a semaphore, which counts as given up unless it is marked as granted.
pub(super) struct SemaphoreWait<'a> {
    driver: &'a Arc<Driver>,
    pool: &'a Arc<LockQueue>,
    is_pooled: bool,
    is_granted: bool,
}

impl<'a> SemaphoreWait<'a> {
    pub(super) fn begin(driver: &'a Arc<Driver>, pool: &'a Arc<LockQueue>) -> SemaphoreWait<'a> {
        let is_pooled = driver.step(pool, |step| {
            step.state.overload.waiters += 1;
            // With a claim of its own, this task would overtake those that have none yet.
            step.state.overload.is_overloaded(step.now) || step.state.machine.has_surplus()
        });

        SemaphoreWait {
            driver,
            pool,
            is_pooled,
            is_granted: false,
        }
    }

    /// False if the task makes its own claim.
    pub(super) fn is_pooled(&self) -> bool {
        self.is_pooled
    }

    pub(super) fn end(mut self, is_granted: bool) {
        self.is_granted = is_granted;
    }
}

impl Drop for SemaphoreWait<'_> {
    fn drop(&mut self) {
        self.driver.step(self.pool, |step| {
            step.state
                .overload
                .remove_waiter(step.now, !self.is_granted);
            if self.is_granted && !self.is_pooled {
                step.state.machine.grow_pool();
            }
        });
    }
}
