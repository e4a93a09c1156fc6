//! Which edits a store executes, and so which records are open to them.

use super::Stored;
use super::text::ClientLines;
use leasehold_core::Instant;
use leasehold_core::table::{EditState, Record};

/// The lines of a record that a store can edit in place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EditSupport {
    None,
    /// Only while no claim waits.
    Holders,
    HoldersAndWaiters,
}

impl EditSupport {
    /// True if other clients may edit this record, and this one can too.
    pub(crate) fn is_open(self, stored: &Stored) -> bool {
        self != EditSupport::None && matches!(stored.edit_state(), EditState::Open { .. })
    }

    /// True if this record, whose clients `text` describes, may be opened to edits.
    pub(crate) fn may_open(self, record: &Record, now: Instant, text: &str) -> bool {
        let is_supported = match self {
            EditSupport::None => false,
            EditSupport::Holders => record.queue.is_empty(),
            EditSupport::HoldersAndWaiters => true,
        };
        is_supported && record.is_editable(now) && ClientLines::new(text, "").all_edit(record)
    }
}
