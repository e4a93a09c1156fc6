//! Lets the deadlock detector see where an acquire waits.

use super::queue::LockQueue;
use crate::runtime::Unpoisoned;
use leasehold_core::ClaimId;
use std::sync::{Arc, Mutex};

/// The local queue that an acquire has joined.
#[derive(Default)]
pub(crate) struct QueuePosition {
    queue: Mutex<Option<Arc<LockQueue>>>,
}

impl QueuePosition {
    pub(super) fn set(&self, queue: &Arc<LockQueue>) {
        *self.queue.locked() = Some(Arc::clone(queue));
    }

    /// Returns the claim through which the acquire waits in the store.
    pub(crate) fn claim(&self) -> Option<ClaimId> {
        self.queue()?.newest_claim()
    }

    /// True if the store has last shown the lock in use as a semaphore or a read-write lock.
    pub(crate) fn lock_has_permits(&self) -> bool {
        self.queue().is_some_and(|queue| queue.lock_has_permits())
    }

    fn queue(&self) -> Option<Arc<LockQueue>> {
        self.queue.locked().clone()
    }
}
