//! Counts the writes to a store.

/// The writes that a store has received.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Writes {
    /// All of them.
    pub total: u64,
    /// Those whose condition did not hold.
    pub conflicts: u64,
}

impl Writes {
    /// Counts a write, and passes on whether its condition holds.
    pub(crate) fn count(&mut self, holds: bool) -> bool {
        self.total += 1;
        self.conflicts += u64::from(!holds);
        holds
    }
}
