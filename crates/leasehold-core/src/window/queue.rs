//! The order in which waiting claims get their slots.
//!
//! Most slots go by the earliest deadline, so that urgent acquires pass a batch job. The others go
//! by age, so that an acquire without a timeout cannot starve. A fixed share is better than a
//! priority that grows with age, by which a large batch would soon be ahead of all urgent acquires.

use crate::claim::ClaimId;
use crate::time::Instant;
use alloc::collections::{BTreeMap, BTreeSet};

/// One of so many slots goes to the oldest claim.
const SLOTS_PER_ROUND: u32 = 4;

/// A position among the claims that wait for a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    began_at: Instant,
    /// Orders claims that began at the same instant.
    sequence: u64,
}

impl Position {
    const FIRST: Position = Position {
        began_at: Instant::from_nanos(0),
        sequence: 0,
    };
}

/// Decides which waiting claims a claim may pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Urgency {
    /// When it needs its reply.
    pub deadline: Instant,
    /// A hash of the lock's name. Claims for one lock keep their order.
    pub lock: u64,
}

#[derive(Debug, Default)]
pub(super) struct SlotQueue {
    by_age: BTreeMap<Position, (ClaimId, Option<Urgency>)>,
    by_deadline: BTreeSet<(Instant, Position)>,
    by_lock: BTreeSet<(u64, Position)>,
    last_sequence: u64,
    slot_in_round: u32,
}

impl SlotQueue {
    pub(super) fn len(&self) -> usize {
        self.by_age.len()
    }

    pub(super) fn push(&mut self, claim: ClaimId, began_at: Instant) -> Position {
        self.last_sequence += 1;
        let position = Position {
            began_at,
            sequence: self.last_sequence,
        };

        self.by_age.insert(position, (claim, None));
        position
    }

    pub(super) fn set_urgency(&mut self, position: Position, urgency: Urgency) {
        if let Some(claim) = self.remove(position) {
            self.by_age.insert(position, (claim, Some(urgency)));
            self.by_deadline.insert((urgency.deadline, position));
            self.by_lock.insert((urgency.lock, position));
        }
    }

    pub(super) fn remove(&mut self, position: Position) -> Option<ClaimId> {
        let (claim, urgency) = self.by_age.remove(&position)?;
        if let Some(Urgency { deadline, lock }) = urgency {
            self.by_deadline.remove(&(deadline, position));
            self.by_lock.remove(&(lock, position));
        }
        Some(claim)
    }

    pub(super) fn pop(&mut self) -> Option<ClaimId> {
        let oldest = *self.by_age.keys().next()?;

        self.slot_in_round = (self.slot_in_round + 1) % SLOTS_PER_ROUND;
        if self.slot_in_round == 0 {
            return self.remove(oldest);
        }
        self.remove(self.first_of_most_urgent_lock().unwrap_or(oldest))
    }

    fn first_of_most_urgent_lock(&self) -> Option<Position> {
        let (_, most_urgent) = self.by_deadline.first()?;
        let (_, urgency) = self.by_age[most_urgent];
        let (_, first) = self
            .by_lock
            .range((urgency?.lock, Position::FIRST)..)
            .next()?;
        Some(*first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;

    const SOON: Instant = Instant::from_nanos(1000);
    const NEVER: Instant = Instant::FAR;

    /// Returns the indexes of the claims, each a lock and a deadline, in the order of their slots.
    fn order_of(claims: &[(u64, Instant)]) -> Vec<u64> {
        let mut queue = SlotQueue::default();
        for (index, &(lock, deadline)) in (0..).zip(claims) {
            let position = queue.push(ClaimId::new(index, 1), Instant::from_nanos(index));
            queue.set_urgency(position, Urgency { deadline, lock });
        }
        core::iter::from_fn(|| queue.pop())
            .map(ClaimId::client)
            .collect()
    }

    #[test]
    fn urgent_claims_pass_but_starve_no_other() {
        let mut claims = Vec::from([(0, NEVER), (1, NEVER)]);
        claims.extend((2..9).map(|lock| (lock, SOON)));

        assert_eq!(order_of(&claims), [2, 3, 4, 0, 5, 6, 7, 1, 8]);
    }

    #[test]
    fn urgent_claim_takes_older_claims_for_its_lock_along() {
        let claims = [(1, NEVER), (2, NEVER), (2, SOON), (2, NEVER)];

        assert_eq!(order_of(&claims), [1, 2, 0, 3]);
    }
}
