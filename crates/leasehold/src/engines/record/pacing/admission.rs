//! Keeps the queue of a lock short enough for its holder to renew.
//!
//! A lock's holders and waiters share one record, which clients update by compare-and-swap. A write
//! succeeds only if no other write arrives during its round trip, and each queued waiter writes
//! once per heartbeat. So the queue admits only as many waiters as the measured round-trip time
//! (RTT) of a write allows. An edit cannot conflict, but its commit takes the record's time. The other
//! waiters stay outside the queue: they only read, and are unordered.

use super::rtt::MIN_SAMPLES;
use crate::engine::{Operation, Request};
use leasehold_core::table::{QueueEntry, Record};
use leasehold_core::{Instant, ReqNo};
use std::collections::BTreeSet;

/// A *latecomer* is a waiter that has polled outside the queue for about so many requests.
const LATECOMER_REQUESTS: u32 = 4;

/// How often a full queue halves the chance of a waiter outside to join.
const FULL_QUEUE_HALVINGS: usize = 6;

const MIN_LONG_QUEUE_LEN: usize = 8;

/// Whether a waiter may join the queue, or refresh its entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    Admitted,
    Rejected,
    /// It is admitted with a chance of 1 in 2^`halvings`.
    Lottery {
        halvings: usize,
    },
}

/// What admission depends on, besides the record and the request.
#[derive(Clone, Copy, Debug)]
pub(super) struct AdmissionFacts {
    /// How many waiters the store's latency allows.
    pub(super) limit: usize,
    pub(super) max_len: usize,
    /// `Some` for a claim that is restricted to short or harmless queues.
    pub(super) turn_limit: Option<u32>,
    pub(super) harmless_len: u32,
    /// True if new claims usually join by an edit, without a read.
    pub(super) joins_blindly: bool,
    /// True if the claim has found the queue full before.
    pub(super) is_outside: bool,
}

pub(super) fn decide(
    record: &Record,
    now: Instant,
    request: &Request,
    facts: AdmissionFacts,
) -> Admission {
    let limit = facts.limit;
    let ahead = record.waiters_before(now, request.claim);
    if ahead >= facts.max_len {
        return Admission::Rejected;
    }

    let has_quota = || has_room_for_latecomer(record, now, request, limit);
    let has_room = || ahead < limit || has_room_for_client(record, request, limit);

    let is_admitted = if let Some(entry) = entry_of(record, now, request) {
        ahead < stay_limit(limit) || is_latecomer(entry, now) && has_quota()
    } else if let Some(turns) = facts.turn_limit {
        let is_harmless = ahead < facts.harmless_len as usize;
        ahead < limit && (is_harmless || is_short(record, now, turns))
    } else if is_first_claim(request) && facts.joins_blindly {
        // A blind edit would have added its entry too. It expires unless the queue moves quickly.
        true
    } else if facts.is_outside && request.number > ReqNo(LATECOMER_REQUESTS) && has_quota() {
        return Admission::Lottery { halvings: 0 };
    } else if facts.is_outside && has_room() {
        // Hundreds may wait outside, and all see the same vacancy. So their chance falls as the
        // queue fills, and the queue settles at the length at which as many join as leave.
        let halvings = FULL_QUEUE_HALVINGS * ahead.min(limit) / limit;
        return Admission::Lottery { halvings };
    } else {
        !facts.is_outside && has_room()
    };

    if is_admitted {
        return Admission::Admitted;
    }
    Admission::Rejected
}

/// Half as many again may stay as may join, so that a small rise of the RTT costs no entry.
fn stay_limit(limit: usize) -> usize {
    limit + limit / 2
}

fn is_short(record: &Record, now: Instant, turns: u32) -> bool {
    let entries = record.queue.iter().filter(|entry| now < entry.end);
    let permits: u64 = entries.map(|entry| u64::from(entry.permits)).sum();
    permits < u64::from(turns) * u64::from(record.capacity)
}

/// A queue is *long* if a new entry would need heartbeats to get through it.
pub(super) fn is_long(record: &Record, now: Instant) -> bool {
    let is_old = |entry: &QueueEntry| now.since(entry.since) > entry.margin * 2;
    record.queue.len() >= MIN_LONG_QUEUE_LEN && is_old(&record.queue[0])
}

pub(super) fn waiting_clients(record: &Record) -> BTreeSet<u64> {
    record
        .queue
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
/// their own. It grows beside clients with a higher limit, such as nearer ones.
fn has_room_for_latecomer(record: &Record, now: Instant, request: &Request, limit: usize) -> bool {
    let mut latecomers = 0;
    let mut refreshed: usize = 0;
    let mut is_ahead = true;

    for entry in record.queue.iter().filter(|entry| now < entry.end) {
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

pub(crate) fn entry_of<'a>(
    record: &'a Record,
    now: Instant,
    request: &Request,
) -> Option<&'a QueueEntry> {
    let mut entries = record.queue.iter();
    entries.find(|entry| entry.claim == request.claim && now < entry.end)
}

#[cfg(test)]
mod tests {
    use super::Admission::{Admitted, Lottery, Rejected};
    use super::*;
    use leasehold_core::{ClaimId, ClaimOptions, LeaseTerms, ResourceName};
    use std::time::Duration;

    const HEARTBEAT: Duration = Duration::from_secs(2);

    const PLAIN: AdmissionFacts = AdmissionFacts {
        limit: 4,
        max_len: 10,
        turn_limit: None,
        harmless_len: 0,
        joins_blindly: false,
        is_outside: false,
    };

    /// Decides on request `number` of `claim`, if the claims 0 to `len` - 1 of client 1 are queued.
    fn decide_on(claim: ClaimId, number: u32, len: u64, facts: AdmissionFacts) -> Admission {
        let now = Instant::from_nanos(1_000_000_000_000);
        let entry = |serial| QueueEntry {
            claim: ClaimId::new(1, serial),
            permits: 1,
            original_request: None,
            no: ReqNo(1),
            since: now,
            end: now + HEARTBEAT * 3,
            margin: HEARTBEAT,
            lock_delay: Duration::ZERO,
        };
        let record = Record {
            capacity: 1,
            queue: (0..len).map(entry).collect(),
            ..Record::default()
        };

        let terms = LeaseTerms {
            ttl: HEARTBEAT * 15,
            lock_delay: Duration::ZERO,
            entry_ttl: HEARTBEAT * 3,
            heartbeat_interval: HEARTBEAT,
        };
        let options = ClaimOptions {
            no: ReqNo(number),
            first: number == 1,
            wait: true,
            spare: 0,
        };
        let name = ResourceName::new("a").unwrap();
        let request = Request::new(name, claim, terms, Operation::Claim(options));
        decide(&record, now, &request, facts)
    }

    #[test]
    fn admission_depends_on_the_waiter_and_the_queue() {
        let new = ClaimId::new(1, 99);
        let blind = AdmissionFacts {
            joins_blindly: true,
            ..PLAIN
        };
        let outside = AdmissionFacts {
            is_outside: true,
            ..PLAIN
        };
        let restricted = |turns, harmless_len| AdmissionFacts {
            turn_limit: Some(turns),
            harmless_len,
            ..blind
        };

        for (case, claim, number, len, facts, expected) in [
            ("vacancy", new, 1, 3, PLAIN, Admitted),
            ("full queue", new, 1, 4, PLAIN, Rejected),
            ("other client", ClaimId::new(2, 0), 1, 4, PLAIN, Admitted),
            ("blind edit", new, 1, 9, blind, Admitted),
            ("blind edit, later", new, 2, 9, blind, Rejected),
            ("longest queue", new, 1, 10, blind, Rejected),
            ("stays", ClaimId::new(1, 5), 2, 9, PLAIN, Admitted),
            ("too far back", ClaimId::new(1, 6), 2, 9, PLAIN, Rejected),
            ("outside", new, 2, 2, outside, Lottery { halvings: 3 }),
            ("outside, full", new, 2, 4, outside, Rejected),
            ("latecomer", new, 5, 4, outside, Lottery { halvings: 0 }),
            ("short", new, 1, 1, restricted(2, 0), Admitted),
            ("not short", new, 1, 2, restricted(2, 0), Rejected),
            ("harmless", new, 2, 2, restricted(0, 3), Admitted),
            ("harmful", new, 2, 3, restricted(0, 3), Rejected),
            ("harmless, full", new, 2, 4, restricted(0, 9), Rejected),
        ] {
            assert_eq!(decide_on(claim, number, len, facts), expected, "{case}");
        }
    }
}
