//! Keeps the queue of a lock short enough for its holder to renew.
//!
//! A lock's holders and waiters share one record, which clients update by compare-and-swap. A write
//! succeeds only if no other write arrives during its round trip, and each queued waiter writes
//! once per heartbeat. So the queue admits only as many waiters as the measured round-trip time
//! (RTT) allows. The others wait outside the queue: they read once per heartbeat, and are
//! unordered. Edits do not compete, so a queue that the store edits always has the maximum length.
//!
//! A record's `places` are its queue entries, and a request's `place_margin` is its heartbeat
//! interval.

use super::locks::Locks;
use crate::engine::{Operation, Request};
use crate::engines::record::store::{EditSupport, RecordStore, Stored};
use leasehold_core::Instant;
use leasehold_core::table::Record;
use std::collections::BTreeSet;
use std::time::Duration;

impl<S: RecordStore> Locks<S> {
    /// Returns how many waiters the queue admits.
    fn queue_limit(&self, request: &Request) -> usize {
        if self.store.limits_writes() {
            // The heartbeats of more waiters would leave no writes for the holder.
            return 1;
        }
        S::QUEUE_LIMIT.len_for(self.rtt.estimate(), request.terms.place_margin)
    }

    /// True if the caller should read the record again to measure the RTT: the queue looks too full
    /// for this waiter, but the limit rests on fewer than three samples.
    pub(crate) fn needs_sample(&self, record: &Record, request: &Request) -> bool {
        let rtt = self.rtt.estimate();
        let samples = self.rtt.samples();
        let limit = if samples == 0 {
            // Without a sample, assume the shortest queue that `len_for` allows.
            2
        } else {
            self.queue_limit(request)
        };

        let has_time = self.runtime.now() + rtt * 8 < request.deadline;
        samples < 3 && is_waiting_claim(request) && record.places.len() >= limit && has_time
    }

    /// True if waiters refresh their entries by edits, at least after the record's next swap.
    pub(super) fn has_edited_queue(&self, record: &Record, stored: &Stored) -> bool {
        self.edit_support == EditSupport::HoldersAndWaiters
            && self.may_open(record, stored.now, &stored.text)
    }

    /// True if a waiting claim may join the queue, or refresh its entry.
    pub(crate) fn admits(
        &self,
        record: &Record,
        now: Instant,
        request: &Request,
        is_edited: bool,
    ) -> bool {
        let claim = request.claim;
        let limit = if is_edited {
            S::QUEUE_LIMIT.max_len
        } else {
            self.queue_limit(request)
        };
        let ahead = record.waiters_before(now, claim);

        let mut claims = self.claims.open();
        let Some(open) = claims.get_mut(&claim) else {
            return ahead < limit;
        };

        if is_in_queue(record, now, request) {
            // A queued waiter stays until half as many again as the limit are ahead of it, so that
            // it does not lose its entry just because the RTT estimate has risen a little.
            let may_stay = ahead < (limit + limit / 2).min(S::QUEUE_LIMIT.max_len);
            open.set_admitted(may_stay);
            return may_stay;
        }

        // The tasks of one client must not keep all other clients out. So a full queue still admits
        // the first waiter of another client, as long as fewer than `limit` clients are in it.
        let has_room = ahead < limit
            || ahead < S::QUEUE_LIMIT.max_len && {
                let clients: BTreeSet<u64> = record
                    .places
                    .iter()
                    .map(|entry| entry.claim.client())
                    .collect();
                clients.len() < limit && !clients.contains(&claim.client())
            };

        // Hundreds may wait outside, and all see the same vacancy. So such a waiter joins only with
        // a chance of 1 in 2^`halvings`. The chance falls as the queue fills (up to six halvings),
        // so the queue settles at the length at which as many join as leave. A slow store adds one,
        // two or three halvings, from an RTT of 1/192, 1/96 or 1/48 of the heartbeat interval.
        let heartbeat = request.terms.place_margin.as_micros().max(1);
        let slowness = self.rtt.estimate().as_micros() * 384 / heartbeat;
        let halvings = slowness.clamp(1, 8).ilog2() as usize + 6 * ahead.min(limit) / limit;
        let may_join =
            !open.is_outside_queue() || self.runtime.random().is_multiple_of(1 << halvings);

        let is_admitted = has_room && may_join;
        if !is_admitted {
            open.set_admitted(false);
        }
        is_admitted
    }

    /// True if a request that has had a conflict has no time for another attempt.
    pub(crate) fn is_out_of_time(&self, request: &Request) -> bool {
        self.runtime.now() + self.rtt.estimate() * 6 > request.deadline
    }

    /// True if these requests should pause after a conflict, so that the holders can write. Only
    /// claims that `record` has not granted pause. They do not if time is short, or if a renewal of
    /// this client for the same lock is waiting behind them.
    pub(crate) fn should_back_off(&self, requests: &[Request], record: &Record) -> bool {
        let holds = |request: &Request| record.holds.iter().any(|hold| hold.claim == request.claim);
        let is_claim = |request: &Request| matches!(request.operation, Operation::Claim(_));

        requests
            .iter()
            .all(|request| is_claim(request) && !holds(request))
            && !self.is_out_of_time(&requests[0])
            && !self.claims.locks().is_renewing(&requests[0].resource)
    }

    /// Records whether a claim's renewal is pending. Ignores other requests.
    pub(crate) fn set_renewing(&self, request: &Request, is_renewing: bool) {
        if matches!(request.operation, Operation::Renew { .. }) {
            self.claims
                .locks()
                .set_renewing(&request.resource, request.claim, is_renewing);
        }
    }

    /// Returns a random delay after a conflict, during which the holders can write.
    pub(crate) fn backoff(&self, attempt: usize, request: &Request) -> Duration {
        // The upper limit starts at two round trips less 10 ms, but at least 0.5 ms, and doubles
        // with each of the first five retries.
        let base = (self.rtt.estimate() * 2).saturating_sub(Duration::from_millis(10));
        let max_delay = base.max(Duration::from_micros(500)) * (1 << attempt.min(5));

        // The retry needs time before the deadline too.
        let max_delay = max_delay.min(request.deadline.since(self.runtime.now()) / 3);
        max_delay / 1000 * (self.runtime.random() % 1000) as u32
    }
}

pub(crate) fn is_waiting_claim(request: &Request) -> bool {
    matches!(request.operation, Operation::Claim(options) if options.wait)
}

pub(crate) fn is_in_queue(record: &Record, now: Instant, request: &Request) -> bool {
    record
        .places
        .iter()
        .any(|entry| entry.claim == request.claim && now < entry.end)
}
