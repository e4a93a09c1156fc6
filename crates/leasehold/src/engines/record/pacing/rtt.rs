//! Measures how long a write to the store takes.

use crate::runtime::Unpoisoned;
use leasehold_core::Instant;
use std::sync::Mutex;
use std::time::Duration;

/// Fewer samples mean little, since a client's first requests may also connect or prepare statements.
pub(super) const MIN_SAMPLES: u32 = 3;

/// An estimate falls at once, but one slow request raises it only by this share.
const GROWTH_PER_SAMPLE: f64 = 1.0 / 16.0;

/// A waiter writes rarely, and must still notice slow commits soon. So a write after this long can
/// double the estimate.
const DOUBLING_INTERVAL: Duration = Duration::from_secs(2);

/// The estimate of a commit grows from at least this much.
const MIN_COMMIT_TIME: Duration = Duration::from_millis(2);

/// Estimates the round-trip time (RTT) of a write, including its commit.
#[derive(Debug, Default)]
pub(crate) struct RttEstimator(Mutex<Estimates>);

#[derive(Debug, Default)]
struct Estimates {
    writes: Estimate,
    last_write_at: Option<Instant>,
    /// Includes the reads, and stands in until there are enough writes.
    requests: Estimate,
    reads: Estimate,
    /// Grows at its own pace, or one slow write to a distant store would multiply it.
    commits: Estimate,
}

#[derive(Debug, Default)]
struct Estimate {
    value: Duration,
    samples: u32,
}

impl RttEstimator {
    /// Records a request that has written nothing.
    pub(crate) fn add_read(&self, sample: Duration) {
        let mut estimates = self.0.locked();
        estimates.forget_writes_if_faster(sample);
        estimates.reads.add(sample, GROWTH_PER_SAMPLE);
        estimates.requests.add(sample, GROWTH_PER_SAMPLE);
    }

    pub(crate) fn add_write(&self, sent_at: Instant, now: Instant) {
        let mut estimates = self.0.locked();
        let previous = estimates.last_write_at.replace(now).unwrap_or(now);
        let growth = now.since(previous).div_duration_f64(DOUBLING_INTERVAL);
        let growth = growth.clamp(GROWTH_PER_SAMPLE, 1.0);

        let sample = now.since(sent_at);
        let commit = sample.saturating_sub(estimates.reads.value);
        estimates.commits.add(commit.max(MIN_COMMIT_TIME), growth);
        estimates.writes.add(sample, growth);
        estimates.requests.add(sample, GROWTH_PER_SAMPLE);
    }

    /// Records a call that has written nothing, and may have taken several round trips.
    pub(crate) fn add_upper_bound(&self, bound: Duration) {
        let mut estimates = self.0.locked();
        estimates.forget_writes_if_faster(bound);
        estimates.reads.value = bound.min(estimates.reads.value);
        estimates.requests.value = bound.min(estimates.requests.value);
    }

    /// How much longer a write takes than a read.
    pub(crate) fn commit_time(&self) -> Duration {
        let write = self.estimate();
        let estimates = self.0.locked();
        let difference = write.saturating_sub(estimates.reads.value);
        difference.min(estimates.commits.value)
    }

    pub(crate) fn samples(&self) -> u32 {
        self.0.locked().requests.samples
    }

    pub(crate) fn estimate(&self) -> Duration {
        let estimates = self.0.locked();
        if estimates.writes.samples < MIN_SAMPLES {
            return estimates.requests.value;
        }
        estimates.writes.value
    }
}

impl Estimates {
    /// A waiter outside the queue does not write, so only its reads show that a slow period is over.
    fn forget_writes_if_faster(&mut self, read: Duration) {
        let gain = self.reads.value.saturating_sub(read);
        if gain > read && gain > self.writes.value / 4 {
            self.writes = Estimate::default();
        }
    }
}

impl Estimate {
    fn add(&mut self, sample: Duration, max_growth: f64) {
        self.value = if self.samples == 0 {
            sample
        } else {
            sample.min(self.value.mul_f64(1.0 + max_growth))
        };
        self.samples = self.samples.saturating_add(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fast_reads_do_not_hide_slow_commits() {
        let millis = Duration::from_millis;
        let rtt = RttEstimator::default();

        for (heartbeat, write_ms) in (0..).zip([1, 20, 20, 20, 20, 20]) {
            let sent_at = Instant::from_nanos(0) + millis(2000) * heartbeat;
            rtt.add_write(sent_at, sent_at + millis(write_ms));
            rtt.add_read(millis(1));
        }

        assert_eq!(rtt.estimate(), millis(20));
        assert_eq!(rtt.commit_time(), millis(19));
    }

    #[test]
    fn one_slow_write_to_a_distant_store_is_no_slow_commit() {
        let millis = Duration::from_millis;
        let rtt = RttEstimator::default();
        rtt.add_read(millis(20));

        for (heartbeat, write_ms) in (0..).zip([21, 21, 21, 100]) {
            let sent_at = Instant::from_nanos(0) + millis(2000) * heartbeat;
            rtt.add_write(sent_at, sent_at + millis(write_ms));
        }

        assert_eq!(rtt.commit_time(), millis(4));
    }
}
