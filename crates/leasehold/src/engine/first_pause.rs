//! The pause of a store that a client waits for while it connects.

use crate::runtime::Unpoisoned;
use leasehold_core::Instant;
use std::sync::{Arc, Mutex};

/// Tells a caller with a timeout that connecting is slow because a healthy store has paused its
/// grants, as a new Redis server does. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct FirstPause(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    end: Option<Instant>,
    is_skipped: bool,
}

impl FirstPause {
    /// When the pause has ended, or ends at the latest. `None` if there was none.
    pub fn end(&self) -> Option<Instant> {
        self.0.locked().end
    }

    /// Lets a client that needs no grant connect without waiting, so that its renewal is in time.
    pub fn skip(&self) {
        self.0.locked().is_skipped = true;
    }

    pub(crate) fn is_skipped(&self) -> bool {
        self.0.locked().is_skipped
    }

    pub(crate) fn set_end(&self, end: Instant) {
        self.0.locked().end = Some(end);
    }
}
