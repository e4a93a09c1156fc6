//! The pause of a store that a client waits for while it connects.

use crate::runtime::Unpoisoned;
use leasehold_core::Instant;
use std::sync::{Arc, Mutex};

/// Tells a caller with a timeout that connecting is slow because a healthy store has paused its
/// grants, as a new Redis server does. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct FirstPause(Arc<Mutex<Option<Instant>>>);

impl FirstPause {
    /// When the pause has ended, or ends at the latest. `None` if there was none.
    pub fn end(&self) -> Option<Instant> {
        *self.0.locked()
    }

    pub(crate) fn set_end(&self, end: Instant) {
        *self.0.locked() = Some(end);
    }
}
