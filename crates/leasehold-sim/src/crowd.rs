//! Statistics of a run in which many clients wait for one mutex.

use crate::history::History;
use std::time::Duration;

/// How a lock performed under contention.
#[derive(Clone, Copy, Debug)]
pub struct CrowdFigures {
    /// How many jobs acquired the lock.
    pub granted: usize,
    /// How many jobs lost the lock.
    pub lost: usize,
    /// The fraction of conditional writes that failed, from 0 to 1.
    pub conflicts: f64,
    /// The longest time from a release to the next grant.
    pub longest_hand_off: Duration,
    /// The number of requests, divided by the total waiting time of all jobs.
    pub requests_per_waiter_second: f64,
}

impl CrowdFigures {
    /// Computes the statistics of a finished run.
    pub fn from_history(history: &History) -> CrowdFigures {
        let attempts = history.attempts.iter();
        let hold_times = |attempt: &crate::Attempt| {
            Some((attempt.started?, attempt.granted()?, attempt.released?))
        };
        let mut holds: Vec<_> = attempts.clone().filter_map(hold_times).collect();
        holds.sort_by_key(|(_, granted, _)| *granted);
        let hand_offs = holds
            .windows(2)
            .map(|pair| pair[1].1.saturating_sub(pair[0].2));
        let total_wait: Duration = holds
            .iter()
            .map(|(start, granted, _)| *granted - *start)
            .sum();
        let requests: u64 = history.requests.iter().sum();
        CrowdFigures {
            granted: holds.len(),
            lost: attempts.filter(|attempt| attempt.loss.is_some()).count(),
            conflicts: history.writes.conflicts as f64 / history.writes.total as f64,
            longest_hand_off: hand_offs.max().unwrap_or_default(),
            requests_per_waiter_second: requests as f64 / total_wait.as_secs_f64(),
        }
    }
}
