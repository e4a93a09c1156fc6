//! Counts the writes to a store.

/// The writes that a store has received.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Writes {
    /// The number of writes.
    pub total: u64,
    /// The number of writes whose condition failed.
    pub conflicts: u64,
}

impl Writes {
    /// Counts a write. Returns `is_match`, which says whether its condition was met.
    pub(crate) fn count(&mut self, is_match: bool) -> bool {
        self.total += 1;
        self.conflicts += u64::from(!is_match);
        is_match
    }
}
