//! Limits how many locks the sets of one client try before their turn.
//!
//! A set that finds one of its locks busy gives the later ones back, so their *early probes* were
//! wasted. Without a limit, a few sets that retry behind a busy lock would flood the store, and
//! delay the renewals of other locks until those are lost.
//!
//! So the sets share a budget, which works like TCP's congestion window. Each wasted probe shrinks
//! it by one, and each lock that a set keeps grows it by one. Apart from the initial budget, a
//! client therefore never wastes more probes than its sets keep locks. Once the budget is used up,
//! a set starts with one lock at a time, and doubles that with each free batch.

use crate::runtime::Unpoisoned;
use std::sync::Mutex;

/// The most early probes in flight. With the probe whose turn it is, they fit into one commit of a
/// database, or two batches on Redis.
const MAX_EARLY_PROBES: usize = 127;

pub(crate) struct ProbeBudget(Mutex<Counts>);

struct Counts {
    limit: usize,
    /// The sum of all reservations, which never exceeds `limit`.
    reserved: usize,
}

/// The early probes of one set. Those that are left when this is dropped count as wasted.
pub(crate) struct EarlyProbes<'a> {
    budget: &'a ProbeBudget,
    count: usize,
}

impl ProbeBudget {
    pub(crate) fn new() -> ProbeBudget {
        ProbeBudget(Mutex::new(Counts {
            limit: MAX_EARLY_PROBES,
            reserved: 0,
        }))
    }

    /// Reserves up to `wanted` early probes. It never waits, so the set may get none.
    pub(crate) fn reserve(&self, wanted: usize) -> EarlyProbes<'_> {
        let mut counts = self.0.locked();
        let count = wanted.min(counts.limit - counts.reserved);
        counts.reserved += count;

        EarlyProbes {
            budget: self,
            count,
        }
    }
}

impl EarlyProbes<'_> {
    pub(crate) fn count(&self) -> usize {
        self.count
    }

    /// Records that the set keeps the lock whose turn it was. The next probe is then no longer
    /// early.
    pub(crate) fn on_lock_kept(&mut self) {
        let mut counts = self.budget.0.locked();
        counts.limit = MAX_EARLY_PROBES.min(counts.limit + 1);

        if self.count > 0 {
            self.count -= 1;
            counts.reserved -= 1;
        }
    }
}

impl Drop for EarlyProbes<'_> {
    fn drop(&mut self) {
        let mut counts = self.budget.0.locked();
        counts.reserved -= self.count;
        counts.limit -= self.count;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Probes `size` free locks as a set does, and returns how many batches that took.
    fn count_batches(budget: &ProbeBudget, mut size: usize) -> usize {
        let mut batches = 0;
        while size > 0 {
            let mut early = budget.reserve(size - 1);
            for _ in 0..=early.count() {
                early.on_lock_kept();
                size -= 1;
            }
            batches += 1;
        }
        batches
    }

    #[test]
    fn concurrent_sets_share_the_budget() {
        let budget = ProbeBudget::new();

        let reservations = [100, 100, 100].map(|wanted| budget.reserve(wanted));

        assert_eq!(reservations.map(|early| early.count()), [100, 27, 0]);
    }

    #[test]
    fn free_sets_restore_a_wasted_budget() {
        let budget = ProbeBudget::new();
        assert_eq!(count_batches(&budget, 100), 1);

        drop(budget.reserve(usize::MAX));

        assert_eq!(budget.reserve(usize::MAX).count(), 0);
        assert_eq!(count_batches(&budget, 100), 7);
        assert_eq!(count_batches(&budget, 100), 1);
    }
}
