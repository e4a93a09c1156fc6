//! Decides when a client may write to a contended record, so that the holders can write too.
//!
//! **The rule is fairness: waiters are granted in the order in which they joined the queue.** But a
//! waiter writes to the holder's record, to join and with each heartbeat, and each of its writes can
//! fail the holder's renewal. That is the only reason for everything here. A waiter that is not
//! admitted only reads, and has no position in the order.
//!
//! - `admission` is the decision, as a pure function.
//! - `waiters` gathers its facts, and moves the waiter to its next state.
//! - `rtt` and `contention` are what the [`Pacer`] knows of the store and of each lock.

mod admission;
mod contention;
mod rtt;
mod waiters;

pub(super) use admission::{entry_of, is_waiting_claim};

use crate::engine::{Event, Operation, Request, Symptom};
use crate::engines::record::claims::{Claims, RecentLocks};
use crate::engines::record::store::text::ClientLines;
use crate::engines::record::store::{EditSupport, QueueLimit, Stored};
use crate::runtime::{Runtime, Unpoisoned};
use contention::{Contention, MAX_DELAY_ROUND_TRIPS};
use leasehold_core::ResourceName;
use leasehold_core::table::{Record, all_clients_take};
use rtt::RttEstimator;
use std::sync::Mutex;
use std::time::Duration;

/// The round trips that a request must have left to retry after a conflict.
const RETRY_ROUND_TRIPS: u32 = 6;

/// The first backoff lasts up to a read and a swap, less this, so that near stores hardly wait.
const BACKOFF_REDUCTION: Duration = Duration::from_millis(10);
const MIN_BACKOFF_LIMIT: Duration = Duration::from_micros(500);
const MAX_BACKOFF_DOUBLINGS: usize = 5;

/// How long a lock is remembered as shared, or as one with a long queue.
const RECENT_LOCK_TTL: Duration = Duration::from_mins(1);

/// A mutex is edited only for so long after another client was seen at it.
const CONTENDED_MUTEX_TTL: Duration = Duration::from_secs(3);

/// Takes save two round trips, but cost the server twice the CPU time of swaps. So a mutex is faster
/// with swaps if a write takes less than this.
const MIN_ROUND_TRIP_FOR_TAKES: Duration = Duration::from_millis(2);

/// One client's estimates of its store, and what it remembers of busy locks.
pub(super) struct Pacer {
    pub(super) rtt: RttEstimator,
    store: StoreTraits,
    runtime: Runtime,
    claims: Claims,
    contention: Contention,
    /// The locks that were found in use by another claim.
    shared_locks: Mutex<RecentLocks>,
    long_queues: Mutex<RecentLocks>,
    /// The locks that were found in use by other clients, all of which take their permits.
    taken_locks: Mutex<RecentLocks>,
}

/// The properties of a [`RecordStore`](super::store::RecordStore) that pacing depends on.
pub(super) struct StoreTraits {
    pub(super) queue_limit: QueueLimit,
    pub(super) edit_support: EditSupport,
    pub(super) has_costly_edits: bool,
    /// A function, since a store limits its writes only for a while after it has rejected one.
    pub(super) limits_writes: Box<dyn Fn() -> bool + Send + Sync>,
}

impl Pacer {
    pub(super) fn new(store: StoreTraits, runtime: &Runtime, claims: &Claims) -> Pacer {
        Pacer {
            rtt: RttEstimator::default(),
            store,
            runtime: runtime.clone(),
            claims: claims.clone(),
            contention: Contention::default(),
            shared_locks: Mutex::default(),
            long_queues: Mutex::default(),
            taken_locks: Mutex::default(),
        }
    }

    pub(super) fn report_symptom(&self, name: &ResourceName, symptom: Symptom) {
        self.claims
            .events
            .send(Event::Symptom(name.clone(), symptom));
    }

    /// Tells the overload detector that a swap of `record` has failed.
    pub(super) fn report_conflict(&self, requests: &[Request], record: &Record) {
        let name = &requests[0].resource;

        // A restricted claim that loses a swap has lost the race for a free permit.
        if !record.queue.is_empty() || self.restriction(&requests[0]).is_some() {
            self.report_symptom(name, Symptom::Busy);
        }

        // Without this sign, the waiters of a held mutex would keep joining and leaving its queue.
        if self.claims.has_withdrawal(requests) {
            self.report_symptom(name, Symptom::WastedWrite);
        }
    }

    /// True if a request that has had a conflict has no time for another attempt.
    pub(super) fn is_out_of_time(&self, request: &Request) -> bool {
        self.runtime.now() + self.rtt.estimate() * RETRY_ROUND_TRIPS > request.deadline
    }

    /// True if these requests should pause after a conflict, so that the holders can write. Only
    /// claims that `record` has not granted pause. They do not if time is short, or if a renewal of
    /// this client for the same lock is waiting behind them.
    pub(super) fn should_back_off(&self, requests: &[Request], record: &Record) -> bool {
        let holds = |request: &Request| record.holds.iter().any(|hold| hold.claim == request.claim);
        let is_claim = |request: &Request| matches!(request.operation, Operation::Claim(_));

        requests
            .iter()
            .all(|request| is_claim(request) && !holds(request))
            && !self.is_out_of_time(&requests[0])
            && !self.claims.locks().is_renewing(&requests[0].resource)
    }

    /// Returns a random delay after a conflict, during which the holders can write. Otherwise all
    /// losers would retry at once, and fail each other again.
    pub(super) fn backoff(&self, attempt: usize, request: &Request) -> Duration {
        let base = (self.rtt.estimate() * 2).saturating_sub(BACKOFF_REDUCTION);
        let max_delay = base.max(MIN_BACKOFF_LIMIT) * (1 << attempt.min(MAX_BACKOFF_DOUBLINGS));

        // The retry needs time before the deadline too.
        let max_delay = max_delay.min(request.deadline.since(self.runtime.now()) / 3);
        max_delay / 1000 * (self.runtime.random() % 1000) as u32
    }

    /// Records that the swaps of a record that is open to edits keep failing.
    pub(super) fn mark_contended(&self, name: &ResourceName) {
        self.contention
            .on_conflict(name, self.runtime.now(), self.rtt.estimate());
    }

    /// An edit needs a commit of its own. That is worth a wait only where swaps fail, which can
    /// share theirs with other locks.
    pub(super) fn max_edit_delay(&self, name: &ResourceName) -> Duration {
        if self.contention.is_contended(name, self.runtime.now()) {
            return self.rtt.estimate() * MAX_DELAY_ROUND_TRIPS;
        }
        Duration::ZERO
    }

    pub(super) fn mark_shared(&self, name: &ResourceName) {
        if self.store.has_costly_edits {
            let now = self.runtime.now();
            self.shared_locks
                .locked()
                .insert(name, now, RECENT_LOCK_TTL);
        }
    }

    /// Remembers whether the clients in a record can pass its lock on by takes.
    pub(super) fn observe_clients(&self, name: &ResourceName, stored: &Stored) {
        if self.store.edit_support != EditSupport::Takes {
            return;
        }

        let mut taken_locks = self.taken_locks.locked();
        if !all_clients_take(&stored.text) {
            taken_locks.remove(name);
        } else if ClientLines::new(&stored.text, "").count() > 1 {
            taken_locks.insert(name, self.runtime.now(), CONTENDED_MUTEX_TTL);
        }
    }

    /// True if a mutex is probably contended, and faster with takes.
    pub(super) fn expects_takes(&self, name: &ResourceName) -> bool {
        self.store.edit_support == EditSupport::Takes
            && self.is_distant()
            && self.taken_locks.locked().contains(name, self.runtime.now())
    }

    pub(super) fn is_distant(&self) -> bool {
        self.rtt.estimate() >= MIN_ROUND_TRIP_FOR_TAKES
    }

    /// True if the lock is probably free, so that a cheaper write than an edit can take it. Behind
    /// a pooler, an edit would cost the server about three times as much.
    pub(super) fn expects_no_other_claim(&self, name: &ResourceName) -> bool {
        let now = self.runtime.now();
        self.store.has_costly_edits && !self.shared_locks.locked().contains(name, now)
    }
}
