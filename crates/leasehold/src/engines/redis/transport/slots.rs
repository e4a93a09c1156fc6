//! The owner of each slot of a Cluster, stored as ranges.

use leasehold_wire::SLOTS;
use std::collections::BTreeMap;

/// Maps each slot to its owner, if it has one.
pub(super) struct SlotOwners<T> {
    /// Keyed by the first slot of each range. The last range begins after all slots.
    ranges: BTreeMap<usize, Option<T>>,
}

impl<T: Clone> SlotOwners<T> {
    pub(super) fn new() -> SlotOwners<T> {
        SlotOwners {
            ranges: BTreeMap::from([(0, None), (SLOTS, None)]),
        }
    }

    pub(super) fn get(&self, slot: u16) -> Option<&T> {
        self.owner_at(slot.into())
    }

    /// Replaces the owner of the slots from `first` to `last`. Ignores slots that do not exist.
    pub(super) fn assign(&mut self, (first, last): (u16, u16), owner: T) {
        let first = usize::from(first);
        let end = SLOTS.min(usize::from(last) + 1);
        if first >= end {
            return;
        }

        // The slots after the range keep their owner, even if its old range began inside this one.
        self.ranges.insert(end, self.owner_at(end).cloned());

        while let Some((&start, _)) = self.ranges.range(first..end).next() {
            self.ranges.remove(&start);
        }
        self.ranges.insert(first, Some(owner));
    }

    /// The owner of each range, in the order of the slots.
    pub(super) fn iter(&self) -> impl Iterator<Item = &T> {
        self.ranges.values().flatten()
    }

    pub(super) fn count_unowned(&self) -> usize {
        let ranges = self.ranges.iter().zip(self.ranges.keys().skip(1));
        ranges
            .filter(|((_, owner), _)| owner.is_none())
            .map(|((first, _), end)| end - first)
            .sum()
    }

    fn owner_at(&self, slot: usize) -> Option<&T> {
        self.ranges.range(..=slot).next_back()?.1.as_ref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_range_replaces_overlapped_slots() {
        let mut owners = SlotOwners::new();
        let mut expected = vec![None; SLOTS];
        let ranges = [
            (10, 99),
            (200, 16_383),
            (50, 50),
            (0, 10),
            (40, 300),
            (16_383, 16_383),
        ];
        for (owner, (first, last)) in ranges.into_iter().enumerate() {
            owners.assign((first, last), owner);
            owners.assign((16_384, 16_384), 9);

            expected[first.into()..=last.into()].fill(Some(owner));
            assert!(
                (0..16_384)
                    .map(|slot| owners.get(slot))
                    .eq(expected.iter().map(Option::as_ref))
            );
            assert_eq!(
                owners.count_unowned(),
                expected.iter().filter(|owner| owner.is_none()).count()
            );
        }
        assert_eq!(owners.iter().copied().collect::<Vec<_>>(), [3, 0, 4, 1, 5]);
    }
}
