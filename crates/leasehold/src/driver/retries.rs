//! After a reconnect, repeats the failed renewals in the order in which their leases expire.
//!
//! A busy store works through them one by one, and in any other order, a lease that is about to
//! expire could wait behind all the others.

use super::Driver;
use super::timers::CLAIMS_PER_TURN;
use crate::runtime::{Runtime, Unpoisoned};
use leasehold_core::{ClaimId, Input, Instant};
use std::sync::{Arc, Mutex};
use tokio::sync::Notify;

/// The holds whose engine has asked for a retry, with their deadlines.
#[derive(Default)]
pub(super) struct Retries {
    holds: Mutex<Vec<(Instant, ClaimId)>>,
    added: Notify,
}

impl Driver {
    /// Makes a claim repeat its request. A hold does so once the engine has named all of them.
    pub(super) fn retry(self: &Arc<Driver>, claim: ClaimId) {
        let queue = self.queue_of(claim);
        let Some(deadline) = queue.and_then(|queue| queue.deadline_of(claim)) else {
            return self.handle_input(claim, Input::AskAgain);
        };

        self.retries.holds.locked().push((deadline, claim));
        self.retries.added.notify_one();
    }

    pub(super) async fn run_retries(self: Arc<Driver>) {
        loop {
            self.retries.added.notified().await;
            let mut holds = std::mem::take(&mut *self.retries.holds.locked());
            holds.sort_unstable();

            for (index, (_, claim)) in holds.into_iter().enumerate() {
                if index > 0 && index % CLAIMS_PER_TURN == 0 {
                    Runtime::yield_to_tasks().await;
                }
                self.handle_input(claim, Input::AskAgain);
            }
        }
    }
}
