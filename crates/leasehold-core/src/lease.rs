//! Lease deadlines: until when a holder may assume that it holds the lock.

use crate::time::Instant;
use core::time::Duration;

/// How much the clocks of holder and store may differ in *rate*, plus a fixed safety margin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// The maximum difference in rate, in parts per million; default 10 000 (1 %).
    pub drift_ppm: u32,
    /// Subtracted from every deadline, for clocks that count in milliseconds; default 2 ms.
    pub margin: Duration,
}

impl Default for Timing {
    fn default() -> Timing {
        Timing {
            drift_ppm: 10_000,
            margin: Duration::from_millis(2),
        }
    }
}

impl Timing {
    /// The holder's deadline for a lease of `ttl`, granted to a request sent at `sent_at`.
    // Safe: the store started to count `ttl` after `sent_at`, and its clock is at most `drift_ppm`
    // faster than the local one.
    pub fn deadline(self, sent_at: Instant, ttl: Duration) -> Instant {
        let nanos = ttl
            .as_nanos()
            .saturating_mul(u128::from(1_000_000u32.saturating_sub(self.drift_ppm)))
            / 1_000_000;
        let usable = Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX));
        sent_at + usable.saturating_sub(self.margin)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deadline_precedes_store_expiry_under_drift() {
        let sent_at = Instant::from_nanos(5_000_000_000);
        let deadline = Timing::default().deadline(sent_at, Duration::from_secs(10));
        assert_eq!(deadline.since(sent_at), Duration::from_millis(9_898));
    }

    #[test]
    fn lease_shorter_than_margin_expires_at_once() {
        let sent_at = Instant::from_nanos(7);
        assert_eq!(
            Timing::default().deadline(sent_at, Duration::from_millis(1)),
            sent_at
        );
    }
}
