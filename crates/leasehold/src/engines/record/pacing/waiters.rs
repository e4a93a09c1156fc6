//! Gathers the facts for [admission](super::admission), and moves each waiter to its next state.

use super::admission::{
    Admission, AdmissionFacts, decide, entry_of, is_long, is_waiting_claim, waiting_clients,
};
use super::rtt::MIN_SAMPLES;
use super::{Pacer, RECENT_LOCK_TTL};
use crate::engine::{Event, Request};
use crate::engines::record::claims::WaiterEvent;
use crate::engines::record::store::{EditSupport, QueueLimit, Stored, text};
use crate::runtime::Unpoisoned;
use leasehold_core::overload::Restriction;
use leasehold_core::table::{MAX_TAKERS, Record, all_clients_take};

/// More would make the record, and so each write, too large.
const MAX_WAITERS_PER_WRITE: usize = 8;

/// If fewer commits fit into a heartbeat interval, no claim joins a long queue without a read.
const SLOW_COMMITS: u32 = 150;

/// Each of these counts of RTTs that fills a heartbeat interval halves a waiter's chance to join.
/// Otherwise many would win before the first one's write shows that the vacancy is gone.
const SLOW_STORE_ROUND_TRIPS: [u32; 3] = [192, 96, 48];

/// The round trips that a request must have left to measure the RTT.
const SAMPLE_ROUND_TRIPS: u32 = 8;

impl Pacer {
    /// Returns how many waiters the queue admits.
    fn queue_limit(&self, record: &Record, stored: &Stored, request: &Request) -> usize {
        if (self.store.limits_writes)() {
            // The heartbeats of more waiters would leave no writes for the holder.
            return 1;
        }

        let heartbeat = request.terms.heartbeat_interval;
        let writes = self
            .store
            .queue_limit
            .len_for(self.rtt.estimate(), heartbeat);
        if record.queue.len() < writes {
            return writes;
        }
        if self.store.edit_support == EditSupport::Takes {
            return writes.max(self.queue_limit_with_takes(record, stored, request));
        }
        if !self.edits_waiters(record) {
            return writes;
        }

        // A client refreshes its entries with one edit. If each counted as a write, the waiters of
        // a few clients would stay outside, and lose their order.
        let per_client = record.queue.len() / waiting_clients(record).len();
        let per_write = per_client.min(MAX_WAITERS_PER_WRITE);

        // While the record stays closed, as in a cooldown, each heartbeat can fail a holder's swap.
        let edits = self.store.edit_support;
        if !edits.is_open(stored) && !edits.may_open(record, stored.now, &stored.text) {
            return writes * per_write;
        }

        // Edits do not conflict, so the way to the store takes none of the record's time.
        let commits = QueueLimit::edits_for(self.rtt.commit_time(), heartbeat);
        (writes * per_write).max(QueueLimit::MAX_DISTANT_LEN.min(commits * per_write))
    }

    /// Takes do not conflict, so each client may have a waiter in the queue. More would only let the
    /// tasks of one client delay all others, since they send one edit at a time.
    fn queue_limit_with_takes(&self, record: &Record, stored: &Stored, request: &Request) -> usize {
        if !record.allows_takes(stored.now) || !all_clients_take(&stored.text) {
            return 0;
        }

        let heartbeat = request.terms.heartbeat_interval;
        let commits = QueueLimit::edits_for(self.rtt.commit_time(), heartbeat);
        // With those who stay and the latecomers, a queue can grow to twice its limit.
        let max_len = commits.min(MAX_TAKERS / 2);
        max_len.min(waiting_clients(record).len() + 1)
    }

    fn edits_waiters(&self, record: &Record) -> bool {
        self.store.edit_support == EditSupport::Grants && record.capacity > 1
    }

    /// True if the caller should read the record again to measure the RTT: the queue looks too full
    /// for this waiter, but the limit rests on too few samples. A new client would otherwise join
    /// the full queue of a slow store.
    pub(crate) fn needs_sample(&self, record: &Record, stored: &Stored, request: &Request) -> bool {
        let rtt = self.rtt.estimate();
        let samples = self.rtt.samples();
        let limit = if samples == 0 {
            QueueLimit::MIN_LEN
        } else {
            self.queue_limit(record, stored, request)
        };

        let has_time = self.runtime.now() + rtt * SAMPLE_ROUND_TRIPS < request.deadline;
        samples < MIN_SAMPLES
            && is_waiting_claim(request)
            && record.queue.len() >= limit
            && has_time
    }

    /// True if this request must not join the queue without knowing its length. With slow commits,
    /// the blind writes to a full queue would delay the holders' renewals.
    pub(crate) fn must_read_first(&self, request: &Request) -> bool {
        let now = self.runtime.now();
        let is_long = self.long_queues.locked().contains(&request.resource, now);
        let may_flood = is_long && self.has_slow_commits(request);
        is_waiting_claim(request) && (may_flood || self.restriction(request).is_some())
    }

    /// True if writes beyond the queue limit would pile up behind the lock of the record's row.
    fn has_slow_commits(&self, request: &Request) -> bool {
        self.store.has_costly_edits
            && self.rtt.commit_time() * SLOW_COMMITS > request.terms.heartbeat_interval
    }

    pub(crate) fn restriction(&self, request: &Request) -> Option<Restriction> {
        request.restriction_at(self.runtime.now())
    }

    pub(crate) fn only_polls(&self, request: &Request) -> bool {
        self.restriction(request)
            .is_some_and(|restriction| restriction.turn_limit(request.operation) == 0)
    }

    /// Decides whether a waiting claim may join the queue or refresh its entry, and records that.
    pub(crate) fn admit(&self, record: &Record, stored: &Stored, request: &Request) -> bool {
        let now = self.runtime.now();
        let is_long = self.edits_waiters(record) && is_long(record, stored.now);
        if is_long {
            let mut long_queues = self.long_queues.locked();
            long_queues.insert(&request.resource, now, RECENT_LOCK_TTL);
        } else {
            self.long_queues.locked().remove(&request.resource);
        }

        let limit = self.queue_limit(record, stored, request);
        let Some(is_outside) = self.claims.is_outside_queue(request.claim) else {
            return record.waiters_before(stored.now, request.claim) < limit;
        };

        let restriction = self.restriction(request);
        let facts = AdmissionFacts {
            limit,
            max_len: self.store.queue_limit.max_len,
            turn_limit: restriction.map(|restriction| restriction.turn_limit(request.operation)),
            harmless_len: restriction.map_or(0, |restriction| {
                restriction.harmless_len(self.rtt.estimate(), now)
            }),
            joins_blindly: self.edits_waiters(record)
                && !(is_long && self.has_slow_commits(request)),
            is_outside,
        };
        let is_admitted = match decide(record, stored.now, request, facts) {
            Admission::Admitted => true,
            Admission::Rejected => false,
            Admission::Lottery { halvings } => self.wins_lottery(request, halvings),
        };

        if entry_of(record, stored.now, request).is_some() {
            let event = if is_admitted {
                WaiterEvent::Admitted
            } else {
                WaiterEvent::TurnedAway
            };
            self.claims.on_waiter_event(request.claim, event);

            // A client whose waiters are all outside the queue cannot report them. But some of
            // those join as latecomers, which takes the queue beyond its limit.
            if record.queue.len() > limit || record.queue.len() >= facts.max_len {
                let marks = &self.claims.events.monitoring().overload_marks;
                marks.mark(&request.resource, now);
            }
        } else if !is_admitted {
            let event = if restriction.is_some() {
                WaiterEvent::Restricted
            } else {
                WaiterEvent::TurnedAway
            };
            self.claims.on_waiter_event(request.claim, event);
            self.claims.require_read(request.claim);
        }
        is_admitted
    }

    /// True with a chance of 1 in 2^`halvings`, or less on a slow store.
    fn wins_lottery(&self, request: &Request, halvings: usize) -> bool {
        let rtt = self.rtt.estimate();
        let is_slow = |trips: &u32| rtt * *trips >= request.terms.heartbeat_interval;
        let slowness = SLOW_STORE_ROUND_TRIPS.into_iter().filter(is_slow).count();
        self.runtime
            .random()
            .is_multiple_of(1 << (halvings + slowness))
    }

    /// Lets this client's oldest waiters outside join a queue that is running empty. They all poll
    /// at the same time, so the lock would otherwise be idle until then.
    pub(crate) fn refill_queue(&self, release: &Request) {
        let locks = self.claims.locks();

        // One replaces the claim that has left, and the second lets the queue grow.
        let oldest: Vec<_> = locks.outside_waiters(&release.resource).take(2).collect();
        if oldest.is_empty() {
            return;
        }

        let cached = locks.cached(&release.resource, self.runtime.now());
        let is_full = cached.is_some_and(|cached| {
            let mut record = text::read(&cached.stored).unwrap_or_default();
            record
                .queue
                .retain(|entry| entry.end.since(cached.stored.now) >= entry.margin);
            record.queue.len() >= self.queue_limit(&record, &cached.stored, release)
        });
        if is_full {
            return;
        }

        drop(locks);

        for claim in oldest {
            self.claims.on_waiter_event(claim, WaiterEvent::Invited);
            self.claims.require_read(claim);
            self.claims.events.send(Event::AskAgain(claim));
        }
    }
}
