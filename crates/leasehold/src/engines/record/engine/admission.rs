//! Keeps the queue of a lock short enough for its holder to renew.
//!
//! A lock's holders and waiters share one record, which clients update by compare-and-swap. A write
//! succeeds only if no other write arrives during its round trip, and each queued waiter writes
//! once per heartbeat. So the queue admits only as many waiters as the measured round-trip time
//! (RTT) of a write allows. An edit cannot conflict, but it takes the record's time too. The other
//! waiters stay outside the queue: they only read, and are unordered.
//!
//! A record's `places` are its queue entries, and a request's `place_margin` is its heartbeat
//! interval.

use super::locks::Locks;
use super::rtt::MIN_SAMPLES;
use crate::engine::{Event, Operation, Request};
use crate::engines::record::store::{EditSupport, QueueLimit, RecordStore, Stored, text};
use leasehold_core::table::{QueueEntry, Record};
use leasehold_core::{Instant, ReqNo};
use std::collections::BTreeSet;
use std::time::Duration;

/// More would make the record, and so each write, too large.
const MAX_WAITERS_PER_WRITE: usize = 8;

/// A *latecomer* is a waiter that has polled outside the queue for about so many requests.
const LATECOMER_REQUESTS: u32 = 4;

/// How often a full queue halves the chance of a waiter outside to join.
const FULL_QUEUE_HALVINGS: usize = 6;

/// A store halves that chance for each of these counts of RTTs that fills a heartbeat interval.
const SLOW_STORE_ROUND_TRIPS: [u32; 3] = [192, 96, 48];

/// The round trips that a request must have left to measure the RTT, and to retry after a conflict.
const SAMPLE_ROUND_TRIPS: u32 = 8;
const RETRY_ROUND_TRIPS: u32 = 6;

/// The first backoff lasts up to a read and a swap, less this, so that near stores hardly wait.
const BACKOFF_REDUCTION: Duration = Duration::from_millis(10);
const MIN_BACKOFF_LIMIT: Duration = Duration::from_micros(500);
const MAX_BACKOFF_DOUBLINGS: usize = 5;

impl<S: RecordStore> Locks<S> {
    /// Returns how many waiters the queue admits.
    fn queue_limit(&self, record: &Record, request: &Request) -> usize {
        if self.store.limits_writes() {
            // The heartbeats of more waiters would leave no writes for the holder.
            return 1;
        }

        let writes = S::QUEUE_LIMIT.len_for(self.rtt.estimate(), request.terms.place_margin);
        if record.places.len() < writes || !self.edits_waiters(record) {
            return writes;
        }

        // A client refreshes its entries with one edit.
        let per_client = record.places.len() / waiting_clients(record).len();
        writes * per_client.min(MAX_WAITERS_PER_WRITE)
    }

    fn edits_waiters(&self, record: &Record) -> bool {
        self.edit_support == EditSupport::HoldersAndWaiters && record.capacity > 1
    }

    /// True if the caller should read the record again to measure the RTT: the queue looks too full
    /// for this waiter, but the limit rests on too few samples.
    pub(crate) fn needs_sample(&self, record: &Record, request: &Request) -> bool {
        let rtt = self.rtt.estimate();
        let samples = self.rtt.samples();
        let limit = if samples == 0 {
            QueueLimit::MIN_LEN
        } else {
            self.queue_limit(record, request)
        };

        let has_time = self.runtime.now() + rtt * SAMPLE_ROUND_TRIPS < request.deadline;
        samples < MIN_SAMPLES
            && is_waiting_claim(request)
            && record.places.len() >= limit
            && has_time
    }

    /// True if this request must not join the queue without knowing its length.
    pub(super) fn must_read_first(&self, request: &Request) -> bool {
        is_waiting_claim(request) && self.is_restricted(request)
    }

    pub(super) fn is_restricted(&self, request: &Request) -> bool {
        self.overloads()
            .turn_limit(request, self.runtime.now())
            .is_some()
    }

    pub(super) fn only_polls(&self, request: &Request) -> bool {
        self.overloads().turn_limit(request, self.runtime.now()) == Some(0)
    }

    /// True if a waiting claim may join the queue, or refresh its entry.
    pub(crate) fn admits(&self, record: &Record, stored: &Stored, request: &Request) -> bool {
        let now = stored.now;
        let is_queued = is_in_queue(record, now, request);
        let mut claims = self.claims.open();
        let Some(open) = claims.get_mut(&request.claim) else {
            return record.waiters_before(now, request.claim) < self.queue_limit(record, request);
        };

        if is_queued {
            let may_stay = self.may_stay(record, now, request);
            open.set_admitted(may_stay);
            return may_stay;
        }

        let may_join = self.may_join(record, stored, request, open.is_outside_queue());
        if !may_join {
            // A claim that outlasts its restriction joins as a new one would, without the lottery.
            open.set_admitted(self.is_restricted(request));
            open.requested_at = None;
        }
        may_join
    }

    /// True if a queued waiter may keep refreshing its entry.
    pub(super) fn may_stay(&self, record: &Record, now: Instant, request: &Request) -> bool {
        let limit = self.queue_limit(record, request);

        // A client whose waiters are all outside the queue cannot report them. But some of those
        // join as latecomers, which takes the queue beyond its limit.
        let queue_len = record.places.len();
        if queue_len > limit || queue_len >= S::QUEUE_LIMIT.max_len {
            let marks = &self.claims.events.monitoring().overload_marks;
            marks.mark(&request.resource, self.runtime.now());
        }

        let ahead = record.waiters_before(now, request.claim);
        if ahead >= S::QUEUE_LIMIT.max_len {
            return false;
        }
        if ahead < stay_limit(limit) {
            return true;
        }

        let entry = record
            .places
            .iter()
            .find(|entry| entry.claim == request.claim);
        entry.is_some_and(|entry| is_latecomer(entry, now))
            && has_room_for_latecomer(record, now, request, limit)
    }

    fn may_join(
        &self,
        record: &Record,
        stored: &Stored,
        request: &Request,
        is_outside: bool,
    ) -> bool {
        let now = stored.now;
        let limit = self.queue_limit(record, request);
        let ahead = record.waiters_before(now, request.claim);
        if ahead >= S::QUEUE_LIMIT.max_len {
            return false;
        }
        if let Some(turns) = self.overloads().turn_limit(request, self.runtime.now()) {
            let takes_turns = is_first_claim(request) && has_mostly_old_waiters(record, stored);
            return takes_turns || ahead < limit && is_short(record, now, turns);
        }

        // A blind edit would have added its entry too. It expires unless the queue moves quickly.
        if is_first_claim(request) && self.edits_waiters(record) {
            return true;
        }

        let has_room = ahead < limit || has_room_for_client(record, request, limit);
        if !is_outside {
            return has_room;
        }

        // Hundreds may wait outside, and all see the same vacancy. So their chance falls as the
        // queue fills, and the queue settles at the length at which as many join as leave.
        if request.number > ReqNo(LATECOMER_REQUESTS)
            && has_room_for_latecomer(record, now, request, limit)
        {
            return self.wins_lottery(request, 0);
        }
        has_room && self.wins_lottery(request, FULL_QUEUE_HALVINGS * ahead.min(limit) / limit)
    }

    /// True with a chance of 1 in 2^`halvings`, or less on a slow store.
    fn wins_lottery(&self, request: &Request, halvings: usize) -> bool {
        let rtt = self.rtt.estimate();
        let is_slow = |trips: &u32| rtt * *trips >= request.terms.place_margin;
        let slowness = SLOW_STORE_ROUND_TRIPS.into_iter().filter(is_slow).count();
        self.runtime
            .random()
            .is_multiple_of(1 << (halvings + slowness))
    }

    /// Lets this client's oldest waiters outside join a queue that is running empty. They all poll
    /// at the same time, so the lock would otherwise be idle until then.
    pub(super) fn refill_queue(&self, release: &Request) {
        let mut locks = self.claims.locks();
        if !locks.has_outside_waiters(&release.resource) {
            return;
        }

        let cached = locks.cached(&release.resource, self.runtime.now());
        let is_full = cached.is_some_and(|cached| {
            let mut record = text::read(&cached.stored).unwrap_or_default();
            record
                .places
                .retain(|entry| entry.end.since(cached.stored.now) >= entry.margin);
            record.places.len() >= self.queue_limit(&record, release)
        });
        if is_full {
            return;
        }

        // One replaces the claim that has left, and the second lets the queue grow.
        let woken = [(); 2].map(|()| locks.pop_outside_waiter(&release.resource));
        drop(locks);

        for claim in woken.into_iter().flatten() {
            if let Some(open) = self.claims.open().get_mut(&claim) {
                open.set_admitted(true);
                // Its request must read the record, and not append to it.
                open.requested_at = None;
            }
            self.claims.events.send(Event::AskAgain(claim));
        }
    }

    /// True if a request that has had a conflict has no time for another attempt.
    pub(crate) fn is_out_of_time(&self, request: &Request) -> bool {
        self.runtime.now() + self.rtt.estimate() * RETRY_ROUND_TRIPS > request.deadline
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
        let base = (self.rtt.estimate() * 2).saturating_sub(BACKOFF_REDUCTION);
        let max_delay = base.max(MIN_BACKOFF_LIMIT) * (1 << attempt.min(MAX_BACKOFF_DOUBLINGS));

        // The retry needs time before the deadline too.
        let max_delay = max_delay.min(request.deadline.since(self.runtime.now()) / 3);
        max_delay / 1000 * (self.runtime.random() % 1000) as u32
    }
}

/// Half as many again may stay as may join, so that a small rise of the RTT costs no entry.
fn stay_limit(limit: usize) -> usize {
    limit + limit / 2
}

fn is_short(record: &Record, now: Instant, turns: u32) -> bool {
    let entries = record.places.iter().filter(|entry| now < entry.end);
    let permits: u64 = entries.map(|entry| u64::from(entry.permits)).sum();
    permits < u64::from(turns) * u64::from(record.capacity)
}

/// A restricted claim would never find a short queue beside clients that do not back off.
fn has_mostly_old_waiters(record: &Record, stored: &Stored) -> bool {
    let clients = text::ClientLines::new(&stored.text, "");
    let is_old = |entry: &&QueueEntry| clients.never_yields(entry.claim.client());
    record.places.iter().filter(is_old).count() * 2 > record.places.len()
}

fn waiting_clients(record: &Record) -> BTreeSet<u64> {
    record
        .places
        .iter()
        .map(|entry| entry.claim.client())
        .collect()
}

/// The tasks of one client must not keep all other clients out. So a full queue still admits the
/// first waiter of another client, as long as fewer than `limit` clients are in it.
fn has_room_for_client(record: &Record, request: &Request, limit: usize) -> bool {
    let clients = waiting_clients(record);
    clients.len() < limit && !clients.contains(&request.claim.client())
}

/// Workers that queue again after each hold would take every vacancy, so latecomers have a quota of
/// their own. It grows beside clients with a higher limit, such as nearer ones or those of 0.7.0.
fn has_room_for_latecomer(record: &Record, now: Instant, request: &Request, limit: usize) -> bool {
    let mut latecomers = 0;
    let mut refreshed: usize = 0;
    let mut is_ahead = true;

    for entry in record.places.iter().filter(|entry| now < entry.end) {
        is_ahead &= entry.claim != request.claim;
        if is_latecomer(entry, now) {
            latecomers += usize::from(is_ahead);
        } else if entry.no.0 > MIN_SAMPLES {
            refreshed += 1;
        }
    }
    latecomers < (limit / 2).max(refreshed.saturating_sub(stay_limit(limit)))
}

/// True if the claim has sent more requests than its time in the queue explains.
fn is_latecomer(entry: &QueueEntry, now: Instant) -> bool {
    let Some(heartbeats) = entry.no.0.checked_sub(LATECOMER_REQUESTS - 1) else {
        return false;
    };
    now.since(entry.since) < entry.margin.saturating_mul(heartbeats)
}

fn is_first_claim(request: &Request) -> bool {
    matches!(request.operation, Operation::Claim(options) if options.first)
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
