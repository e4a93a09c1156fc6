//! The common times at which a client's waiters for one lock repeat their requests.

use crate::time::Instant;
use core::time::Duration;

/// Aligns the requests of several claims, so that they share one read or write of the store.
#[derive(Clone, Copy, Debug)]
pub struct HeartbeatGrid {
    /// Shifts the grid. It should differ between clients and between locks, which spreads the load.
    pub phase: u64,
    /// How often the claim polls at least while it waits outside the store's queue.
    pub max_poll_interval: Duration,
}

impl HeartbeatGrid {
    /// Halves the heartbeat interval until it is short enough, so that polls stay on the grid.
    pub(super) fn poll_interval(self, heartbeat: Duration) -> Duration {
        const MIN_POLL_INTERVAL: Duration = Duration::from_millis(25);

        let mut interval = heartbeat;
        while interval > self.max_poll_interval && interval / 2 >= MIN_POLL_INTERVAL {
            interval /= 2;
        }
        interval
    }

    /// Returns 55 to 110 % of `interval`. The second request from now is on the grid at the latest.
    ///
    /// A shorter delay would cost brief waits a heartbeat, and an engine takes an early request
    /// for that of a waiter which expects its grant.
    pub(super) fn delay(self, sent_at: Instant, interval: Duration) -> Duration {
        let step = u64::try_from(interval.as_nanos())
            .unwrap_or(u64::MAX)
            .max(1);
        let longest = interval + interval / 10;

        let latest = (sent_at + longest).as_nanos();
        let past_grid = latest.saturating_add(self.phase % step) % step;
        (longest - Duration::from_nanos(past_grid)).max(longest / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_heartbeat_is_on_the_grid() {
        let interval = Duration::from_secs(2);
        let grid = HeartbeatGrid {
            phase: 300_000_000,
            max_poll_interval: Duration::MAX,
        };

        for start_ms in 0..2000 {
            let mut sent_at = Instant::from_nanos(start_ms * 1_000_000);
            for _ in 0..2 {
                let delay = grid.delay(sent_at, interval);
                assert!((1100..=2200).contains(&delay.as_millis()));
                sent_at = sent_at + delay;
            }

            assert_eq!(sent_at.as_nanos() % 2_000_000_000, 1_700_000_000);
        }
    }
}
