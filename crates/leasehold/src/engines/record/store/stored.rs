//! A record with the version and the times that its store has assigned.

use leasehold_core::table::EditState;
use leasehold_core::{Blocker, Instant};

/// A record as read from the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Stored {
    /// Increases with each write. 0 if the store has no such record.
    pub(crate) version: u64,
    /// The version that the text's tokens count from: that of the last write of the whole text.
    pub(crate) token_base: u64,
    /// The store's time that the times in the text count from.
    pub(crate) time_base: Instant,
    /// The store's time when the record was read.
    pub(crate) now: Instant,
    /// The record, or the store's name for a holder that uses another engine.
    pub(crate) text: String,
    /// The holder, if it uses another engine. Then there is no record, and none can be written.
    pub(crate) blocker: Option<Blocker>,
}

/// The time base of a record before the store has assigned one. It is about 36 years after the
/// clock's origin, so that earlier instants can be represented too.
pub(crate) const TIME_ZERO: Instant = Instant::from_nanos(1 << 60);

impl Stored {
    /// The version while a client of another engine holds the lock.
    pub(crate) const FOREIGN_VERSION: u64 = u64::MAX;

    pub(crate) fn edit_state(&self) -> EditState {
        EditState::of(&self.text, self.time_base, self.now)
    }

    pub(crate) fn absent() -> Stored {
        let version = 0;
        let token_base = 0;
        let text = String::new();
        Stored {
            version,
            token_base,
            time_base: TIME_ZERO,
            now: TIME_ZERO,
            text,
            blocker: None,
        }
    }
}
