//! Tells a store that is working through a backlog from one that has stopped responding.

use crate::runtime::Unpoisoned;
use leasehold_core::Instant;
use std::sync::Mutex;
use std::time::Duration;

#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// Until when the last slow success shows that the store is busy.
    busy_until: Mutex<Option<Instant>>,
}

impl Backlog {
    /// Records a request that the store has executed.
    ///
    /// Only a slow one shows a backlog. If requests are fast and one gets no reply, that one is
    /// stuck, for example on a dead connection, and must be repeated.
    pub(super) fn on_success(&self, now: Instant, took: Duration, timeout: Duration) {
        if took >= timeout / 2 {
            *self.busy_until.locked() = Some(now + timeout / 2);
        }
    }

    /// Until when to keep waiting for an overdue request. `None` unless the store has a backlog.
    pub(super) fn wait_until(&self, now: Instant) -> Option<Instant> {
        self.busy_until.locked().filter(|until| now < *until)
    }
}
