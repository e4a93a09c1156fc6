//! Tracks when a connection must raise a token counter to the server's clock.
//!
//! A raise keeps tokens increasing after data loss. The handshake does the first, except on a
//! Cluster, where each slot has its own counter.

use crate::runtime::Unpoisoned;
use leasehold_core::Instant;
use rustc_hash::FxHashSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// What a client knows about one token counter.
#[derive(Debug, Default)]
pub(crate) struct CounterBounds {
    /// The smallest valid token. A smaller one comes from a store that has lost the counter. Zero
    /// until the counter has been raised.
    pub(crate) floor: AtomicU64,
    /// The largest token that the client has received.
    pub(crate) seen: AtomicU64,
    /// The largest value that the client has read without receiving a token.
    pub(crate) read: AtomicU64,
}

impl CounterBounds {
    /// The largest value that the counter is known to have reached.
    pub(crate) fn reached(&self) -> u64 {
        let values = [&self.floor, &self.seen, &self.read].map(|one| one.load(Ordering::Acquire));
        values.into_iter().fold(0, u64::max)
    }
}

pub(crate) struct CounterRaises {
    used_slots: Mutex<FxHashSet<Option<u16>>>,
    raised_at: Mutex<Instant>,
}

impl CounterRaises {
    pub(super) fn new(connected_at: Instant) -> CounterRaises {
        CounterRaises {
            used_slots: Mutex::default(),
            raised_at: Mutex::new(connected_at),
        }
    }

    /// Returns true on the first call for a slot. The caller must then raise the slot's token
    /// counter.
    pub(crate) fn mark_slot_used(&self, slot: Option<u16>) -> bool {
        self.used_slots.locked().insert(slot)
    }

    pub(crate) fn forget_slot(&self, slot: Option<u16>) {
        self.used_slots.locked().remove(&slot);
    }

    /// Returns true at most once per `interval`. The caller must then raise the token counter.
    pub(crate) fn start_raise(&self, now: Instant, interval: Duration) -> bool {
        let mut raised_at = self.raised_at.locked();
        let is_due = now.since(*raised_at) >= interval;
        if is_due {
            *raised_at = now;
        }
        is_due
    }
}
