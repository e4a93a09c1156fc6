//! Chooses from a seed which locks a task acquires next, how it waits, and how long it holds them.
//!
//! Each task of `leasehold verify` has its own sequence. Locks are identified by number, and the
//! *pool* is the range of numbers that is in use at the moment.

use super::history::HoldKind;
use super::plan::{NameKind, Plan, SEMAPHORE_PERMITS};
use crate::output::view::RW_LOCK_PERMITS;
use std::ops::Range;
use std::time::Duration;

/// The job of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Makes attempts of every kind, and holds briefly.
    Contender,
    /// Tries once and holds briefly. Many of these at once make a client send its requests for
    /// different locks in batches, which the run is meant to test. Waiters would use up the time
    /// without adding grants.
    Sprinter,
    /// Holds each lock for longer than its TTL, so it depends on renewals.
    LongHolder,
    /// Never waits, so it notices an outage even while all other tasks are waiting.
    Probe,
}

/// One acquire, and the hold that follows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attempt {
    /// The numbers of the locks. Only a set has several.
    pub locks: Vec<u64>,
    pub kind: HoldKind,
    pub permits: u32,
    pub capacity: u32,
    /// True if the lock may be handed off between tasks of one client, without the store.
    pub uses_local_queue: bool,
    pub patience: Patience,
    pub hold_for: Duration,
}

/// What a task does if the lock is taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Patience {
    TryOnce,
    Wait,
    TimeOut(Duration),
    /// It drops the future of its acquire after this time.
    Cancel(Duration),
}

/// A reproducible sequence of random numbers (SplitMix64).
#[derive(Clone, Debug)]
pub struct Choices(u64);

impl Choices {
    /// Returns one of the independent sequences of a seed.
    pub fn new(seed: u64, sequence: u64) -> Choices {
        Choices(Choices(seed).next() ^ Choices(!sequence).next())
    }

    /// Returns the next attempt of a task, on the locks in `pool`.
    pub fn attempt(&mut self, plan: &Plan, role: Role, pool: Range<u64>) -> Attempt {
        let first = self.within(pool.clone());
        let (kind, permits, capacity) = self.share(plan.kind(first));
        let mut attempt = Attempt {
            locks: vec![first],
            kind,
            permits,
            capacity,
            uses_local_queue: false,
            patience: Patience::TryOnce,
            hold_for: Duration::ZERO,
        };

        match role {
            Role::Probe => {}
            Role::Sprinter => attempt.hold_for = Duration::from_millis(self.within(0..5)),
            Role::LongHolder => attempt.hold_for = plan.load.ttl * 5 / 4,
            Role::Contender => self.vary(&mut attempt, plan, pool),
        }
        attempt
    }

    /// Returns a number in the range, which must not be empty.
    pub fn within(&mut self, range: Range<u64>) -> u64 {
        range.start + self.next() % (range.end - range.start)
    }

    /// Returns a way to hold a lock, its permits, and those of the whole lock.
    fn share(&mut self, kind: NameKind) -> (HoldKind, u32, u32) {
        const ALL: u32 = RW_LOCK_PERMITS as u32;

        // One in four holds takes two permits of a semaphore, or is the writer of a read-write
        // lock.
        match (kind, self.within(0..4)) {
            (NameKind::Mutex, _) => (HoldKind::Mutex, 1, 1),
            (NameKind::Semaphore, 0) => (HoldKind::Semaphore, 2, SEMAPHORE_PERMITS),
            (NameKind::Semaphore, _) => (HoldKind::Semaphore, 1, SEMAPHORE_PERMITS),
            (NameKind::RwLock, 0) => (HoldKind::Write, ALL, ALL),
            (NameKind::RwLock, _) => (HoldKind::Read, 1, ALL),
        }
    }

    /// Turns a plain attempt into a random one, which may wait, be cancelled, campaign or take a
    /// set.
    fn vary(&mut self, attempt: &mut Attempt, plan: &Plan, pool: Range<u64>) {
        attempt.uses_local_queue = self.within(0..3) == 0;
        attempt.hold_for = Duration::from_millis(self.within(0..20));
        attempt.patience = match self.within(0..10) {
            0 => Patience::Wait,
            1 | 2 => Patience::TimeOut(Duration::from_millis(self.within(10..400))),
            3 | 4 => Patience::Cancel(Duration::from_millis(self.within(0..50))),
            _ => Patience::TryOnce,
        };
        if attempt.kind != HoldKind::Mutex {
            return;
        }

        // A campaign has neither a timeout nor a non-blocking form.
        let may_campaign = matches!(attempt.patience, Patience::Wait | Patience::Cancel(_));
        match self.within(0..8) {
            0 if may_campaign => attempt.kind = HoldKind::Election,
            1 => self.extend_to_set(attempt, plan, pool),
            _ => {}
        }
    }

    fn extend_to_set(&mut self, attempt: &mut Attempt, plan: &Plan, pool: Range<u64>) {
        attempt.kind = HoldKind::Set;
        for _ in 0..2 {
            let number = self.within(pool.clone());
            if plan.kind(number) == NameKind::Mutex && !attempt.locks.contains(&number) {
                attempt.locks.push(number);
            }
        }
    }

    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seed_and_sequence_decide_the_choices() {
        let draw = |seed, sequence| {
            let mut choices = Choices::new(seed, sequence);
            [(); 8].map(|()| choices.within(0..1_000))
        };

        assert_eq!(draw(1, 2), draw(1, 2));
        assert_ne!(draw(1, 2), draw(1, 3));
        assert_ne!(draw(1, 2), draw(2, 2));
    }
}
