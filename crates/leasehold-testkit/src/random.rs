//! Seeded choices for random records.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

/// All times in random records are whole hours, so that the time that a test takes changes no result.
pub(crate) const HOUR: Duration = Duration::from_hours(1);

pub(crate) struct Random {
    pub(crate) seed: u64,
    pub(crate) draws: u64,
}

impl Random {
    /// Takes its seed from `LEASEHOLD_SEED`.
    pub(crate) fn from_env() -> Random {
        let seed = std::env::var("LEASEHOLD_SEED")
            .ok()
            .and_then(|seed| seed.parse().ok())
            .unwrap_or(1);
        Random { seed, draws: 0 }
    }

    pub(crate) fn below(&mut self, bound: usize) -> usize {
        self.draws += 1;
        let mut hasher = DefaultHasher::new();
        (self.seed, self.draws).hash(&mut hasher);
        hasher.finish() as usize % bound
    }

    pub(crate) fn pick<T: Copy>(&mut self, values: &[T]) -> T {
        values[self.below(values.len())]
    }

    pub(crate) fn is_rare(&mut self) -> bool {
        self.below(25) == 0
    }

    /// Returns `usual`, or rarely one of the `others`.
    pub(crate) fn usually<T: Copy>(&mut self, usual: T, others: &[T]) -> T {
        if self.is_rare() {
            return self.pick(others);
        }
        usual
    }

    pub(crate) fn micros(&mut self, hours: &[u32]) -> u128 {
        (HOUR * self.pick(hours)).as_micros()
    }
}
