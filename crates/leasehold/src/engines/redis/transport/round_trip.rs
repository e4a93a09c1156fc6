//! Estimates the round-trip time of a connection.

use leasehold_core::Instant;
use std::time::Duration;

/// For so long, a short round trip outweighs the longer ones after it.
const SAMPLE_TTL: Duration = Duration::from_secs(1);

/// The shortest recent round trip. Longer ones include the time for which this process was busy, and
/// older ones would hide that the store has become slower.
#[derive(Debug)]
pub(super) struct MinRoundTrip {
    value: Duration,
    measured_at: Instant,
}

impl MinRoundTrip {
    pub(super) fn new(now: Instant) -> MinRoundTrip {
        MinRoundTrip {
            value: Duration::MAX,
            measured_at: now,
        }
    }

    pub(super) fn value(&self) -> Duration {
        self.value
    }

    pub(super) fn add(&mut self, sample: Duration, now: Instant) {
        if sample <= self.value || now.since(self.measured_at) > SAMPLE_TTL {
            self.value = sample;
            self.measured_at = now;
        }
    }
}
