//! Measures how long a request to the store takes.

use crate::runtime::Unpoisoned;
use std::sync::Mutex;
use std::time::Duration;

/// Estimates the round-trip time (RTT) to the store. Holds the estimate and the number of samples.
#[derive(Debug, Default)]
pub(super) struct RttEstimator(Mutex<(Duration, u32)>);

impl RttEstimator {
    /// The estimate falls at once but rises slowly, since one slow request means little.
    pub(super) fn add_sample(&self, sample: Duration) {
        let (estimate, samples) = &mut *self.0.locked();
        *estimate = if *samples == 0 {
            sample
        } else {
            sample.min(*estimate + *estimate / 16)
        };
        *samples = samples.saturating_add(1);
    }

    /// Lowers the estimate to the duration of a call that may have taken several round trips.
    pub(super) fn add_upper_bound(&self, bound: Duration) {
        let (estimate, _) = &mut *self.0.locked();
        *estimate = bound.min(*estimate);
    }

    pub(super) fn samples(&self) -> u32 {
        self.0.locked().1
    }

    pub(super) fn estimate(&self) -> Duration {
        self.0.locked().0
    }
}
