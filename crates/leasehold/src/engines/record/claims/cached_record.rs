//! The client's cached copy of a record.
//!
//! While no other client writes, the next write needs no read. The rules also need the store's
//! time, which the client then extrapolates from the last reply with its own clock.
//!
//! The store's current time is then known only within a lower and an upper bound. Other claims'
//! leases are checked against the lower one, and the client's own start at the upper one, so no
//! lease expires early.

use crate::engines::record::store::Stored;
use leasehold_core::Instant;
use std::time::Duration;

/// How long the client extrapolates the store's time with its own clock.
const MAX_CACHE_AGE: Duration = Duration::from_secs(1);

/// A record to apply requests to, with a lower and an upper bound on the store's time.
#[derive(Clone, Debug)]
pub(crate) struct CachedRecord {
    pub(crate) stored: Stored,
    /// How far the store's clock may be ahead of `stored.now`. New leases are extended by this
    /// much, so that they do not expire early. It is zero for a record that was just read: a holder
    /// counts its lease from when it made its request, which was before that read.
    pub(crate) slack: Duration,
    /// The last time that the store reported.
    reported_time: Instant,
    /// When the request that reported that time was sent, and when its reply arrived, by the
    /// client's clock. The window may be wider than the true one.
    request_window: (Instant, Instant),
}

impl CachedRecord {
    pub(crate) fn from_reply(stored: Stored, request_window: (Instant, Instant)) -> CachedRecord {
        CachedRecord {
            reported_time: stored.now,
            slack: Duration::ZERO,
            request_window,
            stored,
        }
    }

    /// Returns the record that this client has written to replace this one. Its tokens count from
    /// the new version, and its times from the `now` that the rules were applied at.
    pub(crate) fn after_write(self, version: u64, text: String) -> CachedRecord {
        let token_base = version;
        let time_base = self.stored.now;
        let now = self.stored.now;
        let stored = Stored {
            version,
            token_base,
            time_base,
            now,
            text,
            blocker: None,
        };
        CachedRecord { stored, ..self }
    }

    /// True if the store's time can still be extrapolated.
    pub(crate) fn is_fresh(&self, now: Instant) -> bool {
        now.since(self.request_window.1) < MAX_CACHE_AGE
    }

    /// Returns the record as of `now` on the client's clock, or `None` if it is too old.
    /// `stored.now` is never later than the store's time, so that no other client's lease expires
    /// early.
    pub(crate) fn extrapolate(mut self, now: Instant) -> Option<CachedRecord> {
        if !self.is_fresh(now) {
            return None;
        }

        let (sent_at, received_at) = self.request_window;
        // The rates of the two clocks differ by 1 % at most.
        let drift = whole_micros(now.since(sent_at) / 100 + Duration::from_micros(1));

        // The store read its clock between the request and the reply. Counting from the reply gives
        // a lower bound, and the true time may be later by that round trip and by the drift.
        self.stored.now = (self.reported_time + whole_micros(now.since(received_at))).before(drift);
        self.slack = received_at.since(sent_at) + drift * 2;

        Some(self)
    }
}

/// Times in a store are whole microseconds.
fn whole_micros(duration: Duration) -> Duration {
    Duration::from_micros(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Instant {
        Instant::from_nanos(ms * 1_000_000)
    }

    #[test]
    fn store_time_stays_within_extrapolated_bounds() {
        // The store's clock is 70 s ahead, and drifts as much as is allowed.
        for (read_at, rate) in [(10, 0.99), (10, 1.01), (40, 0.99), (40, 1.01)] {
            let store_ms =
                |ms: u64| 70_000.0 + read_at as f64 + (ms as f64 - read_at as f64) * rate;
            let now = Instant::from_nanos((70_000 + read_at) * 1_000_000);
            let stored = Stored {
                now,
                ..Stored::absent()
            };
            let cached =
                CachedRecord::from_reply(stored, (at(10), at(40))).after_write(7, "a".to_owned());

            for later in [40, 41, 500, 1_039] {
                let CachedRecord { stored, slack, .. } =
                    cached.clone().extrapolate(at(later)).unwrap();
                let earliest = stored.now.as_nanos();
                let latest = (stored.now + slack).as_nanos();
                let actual = (store_ms(later) * 1e6) as u64;
                assert!(
                    (earliest..=latest).contains(&actual),
                    "{actual} in {earliest}..{latest}"
                );
            }

            assert!(cached.extrapolate(at(1_040)).is_none());
        }
    }
}
