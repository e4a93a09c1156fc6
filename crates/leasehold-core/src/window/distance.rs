//! Estimates how long a reply takes if it waits behind no other request.

use crate::time::Instant;
use core::time::Duration;

/// A sample is recent for one or two of these. A single reply would not do: the clients of a full
/// store would take each other's backlog for its distance, and add to it until requests time out.
const SAMPLING_INTERVAL: Duration = Duration::from_secs(2);

/// The latencies of the fastest replies.
#[derive(Debug)]
pub(super) struct Distance {
    fastest: Option<Duration>,
    /// The fastest of the previous and of the current interval.
    recent: [Option<Duration>; 2],
    interval_end: Instant,
}

impl Distance {
    pub(super) fn new(now: Instant) -> Distance {
        Distance {
            fastest: None,
            recent: [None; 2],
            interval_end: now + SAMPLING_INTERVAL,
        }
    }

    /// Zero before the first sample.
    pub(super) fn estimate(&self) -> Duration {
        self.fastest.unwrap_or_default()
    }

    pub(super) fn add_sample(&mut self, now: Instant, latency: Duration) {
        let [previous, current] = &mut self.recent;
        if now >= self.interval_end {
            *previous = current.take();
            self.interval_end = now + SAMPLING_INTERVAL;
        }

        for fastest in [current, &mut self.fastest] {
            *fastest = Some(fastest.unwrap_or(latency).min(latency));
        }
    }

    /// Raises the estimate to the fastest recent reply, for a store that has become slower.
    pub(super) fn forget_old_samples(&mut self) {
        self.fastest = self.recent.into_iter().flatten().min();
    }
}
