//! The client's cached copy of a record.
//!
//! While no other client writes, the next write needs no read.

use super::store::Stored;
use leasehold_core::Instant;
use std::time::Duration;

/// How long the client extrapolates the store's time with its own clock.
const LIFE: Duration = Duration::from_secs(1);

/// A record to apply requests to, with a lower and an upper bound on the store's time.
#[derive(Clone, Debug)]
pub(super) struct Known {
    pub(super) stored: Stored,
    /// How far the store's clock may be ahead of `stored.now`. Zero if the store has just reported
    /// its time: a lease counts from when its request was sent, which was earlier.
    pub(super) slack: Duration,
    /// The last time that the store reported.
    told: Instant,
    /// By the client's clock: that request was sent no earlier, and its reply arrived no later.
    span: (Instant, Instant),
}

impl Known {
    pub(super) fn told(stored: Stored, span: (Instant, Instant)) -> Known {
        Known { told: stored.now, slack: Duration::ZERO, span, stored }
    }

    /// Returns the record that this client has written to replace this one.
    pub(super) fn replaced(self, version: u64, text: String) -> Known {
        let (token_base, time_base, now) = (version, self.stored.now, self.stored.now);
        let stored = Stored { version, token_base, time_base, now, text, blocker: None };
        Known { stored, ..self }
    }

    /// True if the store's time can still be extrapolated.
    pub(super) fn is_fresh(&self, now: Instant) -> bool {
        now.since(self.span.1) < LIFE
    }

    /// Returns the record at a later time. `stored.now` is never later than the store's time, so
    /// that no other client's lease expires early.
    pub(super) fn recall(mut self, now: Instant) -> Option<Known> {
        if !self.is_fresh(now) {
            return None;
        }
        let (sent, answered) = self.span;
        // The rates of the two clocks differ by 1 % at most.
        let drift = whole_micros(now.since(sent) / 100 + Duration::from_micros(1));
        self.stored.now = (self.told + whole_micros(now.since(answered))).before(drift);
        self.slack = answered.since(sent) + drift * 2;
        Some(self)
    }
}

/// Times in a store are whole microseconds.
fn whole_micros(span: Duration) -> Duration {
    Duration::from_micros(u64::try_from(span.as_micros()).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Instant {
        Instant::from_nanos(ms * 1_000_000)
    }

    #[test]
    fn the_stores_time_lies_between_the_two_bounds_however_long_the_request_took() {
        // The store's clock is 70 s ahead, and drifts as much as is allowed.
        for (told_at, rate) in [(10, 0.99), (10, 1.01), (40, 0.99), (40, 1.01)] {
            let store = |ms: u64| 70_000.0 + told_at as f64 + (ms as f64 - told_at as f64) * rate;
            let now = Instant::from_nanos((70_000 + told_at) * 1_000_000);
            let stored = Stored { now, ..Stored::absent() };
            let known = Known::told(stored, (at(10), at(40))).replaced(7, "a".to_owned());
            for later in [40, 41, 500, 1_039] {
                let Known { stored, slack, .. } = known.clone().recall(at(later)).unwrap();
                let (earliest, latest) = (stored.now.as_nanos(), (stored.now + slack).as_nanos());
                let there = (store(later) * 1e6) as u64;
                assert!((earliest..=latest).contains(&there), "{there} in {earliest}..{latest}");
            }
            assert!(known.recall(at(1_040)).is_none());
        }
    }
}
