//! The rounds of one acquire over the members of its pool.
//!
//! A *round* tries members one at a time and without waiting, until it has enough of them or has
//! found too many busy. It then gives back what it got.

use super::GuardSet;
use super::lock_set::PartialLockSet;
use crate::lock::guard::Guard;

pub(super) struct Rounds {
    size: usize,
    count: usize,
    /// The index of the first member to try.
    start: usize,
    /// The offsets from `start` that a round tries first, since the previous one has found them
    /// busy. So a round that will fail usually takes nothing. Sorted, and empty if `count` is 1.
    previously_busy: Vec<usize>,
    /// The next offset to try after those.
    next_offset: usize,
    busy: Vec<usize>,
    taken: PartialLockSet,
    /// How many rounds have failed.
    pub(super) failed: usize,
}

impl Rounds {
    pub(super) fn new(size: usize, count: usize, start: usize) -> Rounds {
        Rounds {
            size,
            count,
            start,
            previously_busy: Vec::new(),
            next_offset: 0,
            busy: Vec::new(),
            taken: PartialLockSet::default(),
            failed: 0,
        }
    }

    /// Returns the index of the member to try now.
    pub(super) fn current(&self) -> usize {
        (self.start + self.offset()) % self.size
    }

    fn offset(&self) -> usize {
        let tried = self.busy.len() + self.taken.guards.len();
        let is_new = |offset: &usize| self.previously_busy.binary_search(offset).is_err();

        let known = self.previously_busy.get(tried).copied();
        known.unwrap_or_else(|| {
            (self.next_offset..)
                .find(is_new)
                .expect("the range is endless")
        })
    }

    /// Records the result for the current member. Returns the members once there are enough.
    pub(super) fn record(&mut self, guard: Option<Guard>) -> Option<GuardSet> {
        let offset = self.offset();
        if self.busy.len() + self.taken.guards.len() >= self.previously_busy.len() {
            self.next_offset = offset + 1;
        }
        match guard {
            Some(guard) => self.taken.guards.push(guard),
            None => self.busy.push(offset),
        }

        let is_complete = self.taken.guards.len() == self.count;
        // An earlier member may have been lost meanwhile.
        let is_lost = |guard: &Guard| self.count > 1 && guard.remaining().is_zero();
        if is_complete && !self.taken.guards.iter().any(is_lost) {
            return Some(self.taken.complete());
        }
        if is_complete || self.busy.len() > self.size - self.count {
            self.fail();
        }
        None
    }

    fn fail(&mut self) {
        self.taken = PartialLockSet::default();
        self.failed += 1;
        self.next_offset = 0;

        self.busy.sort_unstable();
        if self.count > 1 {
            std::mem::swap(&mut self.previously_busy, &mut self.busy);
        }
        self.busy.clear();
    }

    /// True between two rounds.
    pub(super) fn is_at_start(&self) -> bool {
        self.busy.is_empty() && !self.holds_members()
    }

    pub(super) fn holds_members(&self) -> bool {
        !self.taken.guards.is_empty()
    }
}
