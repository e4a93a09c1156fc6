//! Which edits a store executes, and so which records are open to them.

use super::Stored;
use super::text::{ClientLines, EDITS_MARK};
use leasehold_core::Instant;
use leasehold_core::table::{EditState, Record, TAKES_MARK};

/// How a store edits a record in place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EditSupport {
    None,
    /// An edit grants only to its own claims, so each waiter takes its permit.
    Takes,
    /// An edit grants to the waiters that fit.
    Grants,
}

impl EditSupport {
    /// Starts the JSON of this client's line in a record.
    pub(crate) fn mark(self) -> &'static str {
        match self {
            EditSupport::None => "{",
            EditSupport::Takes => TAKES_MARK,
            EditSupport::Grants => EDITS_MARK,
        }
    }

    /// True if other clients may edit this record, and this one can too.
    pub(crate) fn is_open(self, stored: &Stored) -> bool {
        self != EditSupport::None && matches!(stored.edit_state(), EditState::Open { .. })
    }

    /// True if this record, whose clients `text` describes, may be opened to edits.
    pub(crate) fn may_open(self, record: &Record, now: Instant, text: &str) -> bool {
        self.may_open_to_takes(record, now, text) || self.may_open_without_takes(record, now, text)
    }

    /// Opens the text of a record if it may. Its times count from `now`.
    pub(crate) fn open(self, record: &Record, now: Instant, text: &mut String) {
        if self.may_open_to_takes(record, now, text) {
            record.open_to_takes(now, text);
        } else if self.may_open_without_takes(record, now, text) {
            record.open_to_edits(now, text);
        }
    }

    fn may_open_to_takes(self, record: &Record, now: Instant, text: &str) -> bool {
        self == EditSupport::Takes
            && record.allows_takes(now)
            && ClientLines::new(text, "").all_have_mark(record, TAKES_MARK)
    }

    fn may_open_without_takes(self, record: &Record, now: Instant, text: &str) -> bool {
        let is_supported = match self {
            EditSupport::None => false,
            EditSupport::Takes => record.queue.is_empty(),
            EditSupport::Grants => true,
        };
        is_supported
            && record.is_editable(now)
            && ClientLines::new(text, "").all_have_mark(record, EDITS_MARK)
    }
}
