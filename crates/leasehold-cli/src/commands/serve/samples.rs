//! The totals of the last hour, for the dashboard's chart.

use crate::output::view::millis;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::time::Duration;

const INTERVAL_MS: u64 = 5000;

const MAX_AGE_MS: u64 = 3_600_000;

/// The totals of one interval.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sample {
    /// The start, in Unix milliseconds.
    pub at: u64,
    /// The peak number of locks that were held or in cooldown.
    pub held: usize,
    /// The peak number of held locks. Older history files lack it.
    pub active: Option<usize>,
    /// The peak number of waiters.
    pub waiting: usize,
    /// The holds that were lost or revoked.
    pub lost: u64,
}

/// The samples of the last hour, the oldest first. There are none while the store is down.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Samples(VecDeque<Sample>);

impl Samples {
    /// Returns the sample that covers `now`, and drops expired ones.
    pub fn current(&mut self, now: Duration) -> &mut Sample {
        let at = millis(now) / INTERVAL_MS * INTERVAL_MS;
        if self.0.back().is_none_or(|last| last.at != at) {
            self.0
                .retain(|sample| sample.at < at && sample.at + MAX_AGE_MS > at);
            self.0.push_back(Sample {
                at,
                ..Sample::default()
            });
        }
        self.0.back_mut().expect("it was just added")
    }

    /// Returns the newest sample.
    pub fn last(&self) -> Option<Sample> {
        self.0.back().copied()
    }

    /// Returns how many holds were lost or revoked.
    pub fn total_lost(&self) -> u64 {
        self.0.iter().map(|sample| sample.lost).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loss_counts_for_one_hour() {
        let mut samples = Samples::default();
        for second in 0..7200 {
            samples.current(Duration::from_secs(second)).lost += 1;
        }

        assert_eq!((samples.total_lost(), samples.0.len()), (3600, 720));
    }
}
