//! Chooses how a lone claim request is written.

use leasehold_core::{ClaimOptions, LeaseTerms};
use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WritePath {
    /// Takes a free lock, or appends the request to the record, in one round trip.
    Create,
    /// Reads the record, and replaces it.
    Swap,
}

/// What the choice depends on.
#[derive(Clone, Copy, Debug)]
pub(super) struct ClaimFacts {
    pub(super) options: ClaimOptions,
    pub(super) terms: LeaseTerms,
    /// The time since its last request, if that is known to have left a queue entry.
    pub(super) idle_for: Option<Duration>,
    /// True if it may join only a short queue.
    pub(super) must_read_first: bool,
    /// True if its position depends on an appended request that expires soon.
    pub(super) must_store_place: bool,
    /// False if waiters poll for their grants, since each append makes other clients' swaps conflict.
    pub(super) store_appends_heartbeats: bool,
}

impl ClaimFacts {
    pub(super) fn write_path(self) -> WritePath {
        if self.must_read_first {
            return WritePath::Swap;
        }
        if self.options.first {
            return WritePath::Create;
        }
        if self.must_store_place {
            return WritePath::Swap;
        }

        // A waiter that repeats its request within half a heartbeat interval expects its grant.
        let is_idle = self
            .idle_for
            .is_some_and(|idle| idle * 2 > self.terms.heartbeat_interval);
        let appends_heartbeat = self.options.wait && is_idle && self.store_appends_heartbeats;
        // An extension is appended with any TTL, since a claim sends only one.
        let is_extension = self.terms.entry_ttl == self.terms.ttl;

        if appends_heartbeat || is_extension {
            return WritePath::Create;
        }
        WritePath::Swap
    }
}

#[cfg(test)]
mod tests {
    use super::WritePath::{Create, Swap};
    use super::*;
    use leasehold_core::ReqNo;

    #[test]
    fn only_first_requests_heartbeats_and_extensions_append() {
        let seconds = Duration::from_secs;

        for (number, entry_life, idle_for, must_store_place, store_appends_heartbeats, path) in [
            (1, 6, None, false, false, Create),
            (2, 6, Some(2), false, true, Create),
            (2, 6, Some(1), false, true, Swap),
            (2, 6, None, false, true, Swap),
            (2, 6, Some(2), true, true, Swap),
            (2, 6, Some(2), false, false, Swap),
            (2, 30, Some(0), false, false, Create),
            (2, 30, Some(0), true, true, Swap),
        ] {
            let facts = ClaimFacts {
                options: ClaimOptions {
                    no: ReqNo(number),
                    first: number == 1,
                    wait: true,
                    spare: 0,
                },
                terms: LeaseTerms {
                    ttl: seconds(30),
                    lock_delay: Duration::ZERO,
                    entry_ttl: seconds(entry_life),
                    heartbeat_interval: seconds(2),
                },
                idle_for: idle_for.map(seconds),
                must_read_first: false,
                must_store_place,
                store_appends_heartbeats,
            };

            assert_eq!(facts.write_path(), path, "{facts:?}");
        }
    }
}
