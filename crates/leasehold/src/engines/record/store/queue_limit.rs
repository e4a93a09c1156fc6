//! The length of the queue that leaves a holder room for its renewals.

use std::time::Duration;

/// How many waiters a store admits to the queue of one lock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct QueueLimit {
    /// One waiter is admitted per this many round trips in a heartbeat interval.
    pub(crate) trips_per_waiter: u32,
    pub(crate) max_len: usize,
}

impl QueueLimit {
    /// No store is so slow that it admits fewer.
    pub(crate) const MIN_LEN: usize = 2;

    /// Beyond this length, each edit costs the server too much time to ignore the distance.
    pub(crate) const MAX_DISTANT_LEN: usize = 300;

    /// For databases. A record has about 170 bytes for each waiter.
    pub(crate) const DATABASE: QueueLimit = QueueLimit {
        trips_per_waiter: 4,
        max_len: 1000,
    };

    /// For stores where a conflict costs a new connection, or each write is sent to all waiters.
    pub(crate) const HTTP: QueueLimit = QueueLimit {
        trips_per_waiter: 8,
        max_len: 32,
    };

    /// Returns how many waiters the queue admits with this round-trip time and heartbeat interval.
    pub(crate) fn len_for(self, rtt: Duration, heartbeat: Duration) -> usize {
        let trips_in = |duration: Duration| duration.as_micros() / rtt.as_micros().max(1);
        // If 400 round trips fit into a heartbeat interval (5 ms each in an interval of 2 s), a
        // holder has enough attempts to renew even if the queue is busy.
        if trips_in(heartbeat) >= 400 {
            return self.max_len;
        }

        // A short TTL has a short heartbeat interval, which would leave room for no waiter. Admit 2
        // to 8 anyway, so that a few waiters keep their order.
        let min_len = trips_in(Duration::from_secs(1)).clamp(Self::MIN_LEN as u128, 8);
        (trips_in(heartbeat / self.trips_per_waiter).max(min_len) as usize).min(self.max_len)
    }

    /// Returns how many edits a heartbeat interval has room for. This equals a database's
    /// `len_for` at 400 and at 100 commits per interval, but falls gradually between them. With a
    /// step, slightly slower commits would leave most waiters of a long queue unordered.
    pub(crate) fn edits_for(commit: Duration, heartbeat: Duration) -> usize {
        let len_for = |commit| Self::DATABASE.len_for(commit, heartbeat);
        let [fast, slow] = [heartbeat / 400, heartbeat / 100];
        if commit <= fast || commit >= slow {
            return len_for(commit);
        }

        // Each waiter's share of the interval grows linearly.
        let slowness = (commit - fast).div_duration_f64(slow - fast);
        let share = (1.0 - slowness) / len_for(fast) as f64 + slowness / len_for(slow) as f64;
        share.recip() as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queue_limits_at_default_ttl_match_documentation() {
        let lengths = |limit: QueueLimit, heartbeat| {
            let ms = Duration::from_millis;
            [5, 20, 60, 250].map(|rtt| limit.len_for(ms(rtt), ms(heartbeat)))
        };

        assert_eq!(lengths(QueueLimit::DATABASE, 2000), [1000, 25, 8, 4]);
        assert_eq!(lengths(QueueLimit::HTTP, 7500), [32, 32, 15, 4]);
    }

    #[test]
    fn limit_of_edits_falls_gradually() {
        let ms = Duration::from_millis;

        let limits = [5, 6, 10, 19, 20].map(|commit| QueueLimit::edits_for(ms(commit), ms(2000)));

        assert_eq!(limits, [1000, 277, 71, 26, 25]);
    }
}
