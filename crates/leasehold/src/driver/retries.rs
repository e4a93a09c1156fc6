//! Orders and paces the retries of a client with many locks.
//!
//! After a reconnect, failed renewals are repeated in the order in which their leases expire. A busy
//! store works through them one by one, and in any other order, a lease that is about to expire
//! could wait behind all the others.

use super::Driver;
use super::timers::CLAIMS_PER_TURN;
use crate::runtime::{Runtime, Unpoisoned};
use leasehold_core::{ClaimId, Input, Instant};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;

/// In a long outage, a client repeats about one of its releases in this time.
const RELEASE_RETRY_INTERVAL: Duration = Duration::from_millis(1);

/// Which request an engine has asked a claim to repeat.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Retry {
    /// A waiter's claim, or a renewal or release that has failed.
    Failed,
    /// A holder's renewal, even if the last one has succeeded.
    Renewal,
}

impl Retry {
    fn input<E>(self) -> Input<E> {
        match self {
            Retry::Failed => Input::AskAgain,
            Retry::Renewal => Input::MayBeLost,
        }
    }
}

/// The holds whose engine has asked for a retry, with their deadlines.
#[derive(Default)]
pub(super) struct Retries {
    holds: Mutex<Vec<(Instant, ClaimId, Retry)>>,
    added: Notify,
    /// Each release outside a state machine holds a clone while it retries.
    pending_releases: Arc<()>,
}

impl Driver {
    /// Counts a release that no state machine retries, until the result is dropped.
    pub(crate) fn count_pending_release(&self) -> Arc<()> {
        Arc::clone(&self.retries.pending_releases)
    }

    /// How far the backoff of each release must grow, so that all together take little CPU time.
    pub(crate) fn release_retry_interval(&self) -> Duration {
        let pending = Arc::strong_count(&self.retries.pending_releases)
            + self.ending_claims.load(Ordering::Relaxed);
        RELEASE_RETRY_INTERVAL.mul_f64(pending as f64)
    }

    /// Makes a claim repeat its request. A hold does so once the engine has named all of them.
    pub(super) fn retry(self: &Arc<Driver>, claim: ClaimId, retry: Retry) {
        let queue = self.queue_of(claim);
        let Some(deadline) = queue.and_then(|queue| queue.deadline_of(claim)) else {
            return self.handle_input(claim, retry.input());
        };

        self.retries.holds.locked().push((deadline, claim, retry));
        self.retries.added.notify_one();
    }

    pub(super) async fn run_retries(self: Arc<Driver>) {
        loop {
            self.retries.added.notified().await;
            let mut holds = std::mem::take(&mut *self.retries.holds.locked());
            holds.sort_unstable();

            for (index, (_, claim, retry)) in holds.into_iter().enumerate() {
                if index > 0 && index % CLAIMS_PER_TURN == 0 {
                    Runtime::yield_to_tasks().await;
                }
                self.handle_input(claim, retry.input());
            }
        }
    }
}
