//! The rules for a record during a recovery, without I/O. They expire and grant nothing.
//!
//! A holder must tell a record that lacks its grant from one that has seen its hold end. The
//! record's version shows that until the first write of the recovery. After that, its holds do. So
//! a hold that ends during the pause stays in the record, as an expired entry.

use crate::engine::{Operation, Request};
use crate::engines::record::claims::KnownHold;
use crate::engines::record::store::Stored;
use crate::engines::record::store::server_row::ServerRow;
use leasehold_core::table::{
    HoldEntry, HoldState, Outcome, Record, RecordReply, RecordRequest, Tokens,
};
use leasehold_core::{ClaimId, Instant};
use std::time::Duration;

/// A record as it was read from the new server.
pub(super) struct Reading<'a> {
    pub(super) stored: &'a Stored,
    /// When the read was sent, by this client's clock.
    pub(super) sent_at: Instant,
    pub(super) server: &'a ServerRow,
    /// False once a sweep may have removed a record that the new server has written.
    pub(super) is_epoch_young: bool,
}

impl Reading<'_> {
    /// Puts a hold into the record, and returns its state there. If another claim may have had the
    /// lock meanwhile, that is `Revoked`, which keeps others out until the holder's work has stopped.
    pub(super) fn restore(&self, record: &mut Record, hold: &KnownHold) -> HoldState {
        // The store has read its clock after `sent_at`, so this is never early.
        let now = self.stored.now;
        let lease_end =
            (now + hold.lease_end.since(self.sent_at)).before(self.sent_at.since(hold.lease_end));

        // A grant to another claim would have removed this entry, if it had expired.
        if let Some(own) = record.holds.iter_mut().rfind(|own| own.claim == hold.claim) {
            if own.state != HoldState::Cooldown {
                own.lease_end = own.lease_end.max(lease_end);
                own.permits = own.permits.min(hold.want.permits_of(record.capacity));
            }
            return own.state;
        }

        let lacks_grant = self.precedes_grant(hold) || self.shows_only_co_holders(record, hold);
        // The server knows how this hold has ended, and an operator may have freed the lock.
        if !lacks_grant && hold.state == HoldState::Revoked {
            return hold.state;
        }

        // The holds that the grant had to wait for are over, although this server has missed that.
        let capacity = record.capacity;
        if lacks_grant {
            (record.holds).retain(|other| self.is_new(other) || may_share(hold, other, capacity));
        }
        if record.holds.is_empty() && capacity != hold.want.capacity() {
            record.capacity = hold.want.capacity();
            record.queue.clear();
        }

        // This may exceed the capacity, until the permits whose release was lost have expired.
        let state = if lacks_grant {
            hold.state
        } else {
            HoldState::Revoked
        };
        record.queue.retain(|entry| entry.claim != hold.claim);
        record.holds.push(HoldEntry {
            claim: hold.claim,
            permits: hold.want.permits_of(record.capacity),
            token: hold.token,
            since: now,
            lease_end,
            lock_delay: hold.lock_delay,
            state,
            changes: 0,
        });
        state
    }

    /// True if the record was last written before the grant, and not by the new server.
    fn precedes_grant(&self, hold: &KnownHold) -> bool {
        match self.stored.version {
            0 => self.is_epoch_young,
            version => version < hold.token.counter().min(self.server.epoch),
        }
    }

    /// True if other holders have written the record during this pause, and it shows no hold that
    /// could only have followed this one.
    fn shows_only_co_holders(&self, record: &Record, hold: &KnownHold) -> bool {
        let Stored { version, now, .. } = *self.stored;
        let is_paused = !self.server.pause_left(now).is_zero();
        if !is_paused || version < self.server.epoch || record.holds.is_empty() {
            return false;
        }

        let capacity = record.capacity;
        let is_compatible = |other: &HoldEntry| {
            other.token < hold.token || self.is_new(other) && may_share(hold, other, capacity)
        };
        let is_in_use = |other: &&HoldEntry| {
            let is_held = matches!(other.state, HoldState::Live | HoldState::Detached);
            is_held && self.is_new(other) && now < other.lease_end
        };
        let in_use = record.holds.iter().filter(is_in_use);
        let in_use: u64 = in_use.map(|other| u64::from(other.permits)).sum();

        record.holds.iter().all(is_compatible)
            && in_use + u64::from(hold.want.permits_of(capacity)) <= u64::from(capacity)
    }

    /// True if a hold was put into the record on the new server.
    fn is_new(&self, hold: &HoldEntry) -> bool {
        self.stored.version > self.server.epoch && hold.since >= self.server.began_at
    }
}

fn may_share(hold: &KnownHold, other: &HoldEntry, capacity: u32) -> bool {
    !hold.want.is_exclusive() && other.permits < capacity
}

/// Executes a renewal or a release on the entries of its own claim alone.
pub(super) fn execute_paused(
    record: &mut Record,
    now: Instant,
    request: &Request,
) -> Outcome<RecordReply> {
    let claim = request.claim;
    let operation = match request.operation {
        // The counter may still be below the tokens of holds that are not restored yet.
        Operation::Renew { detached, .. } => Operation::Renew {
            detached,
            tokens: 0,
        },
        operation => operation,
    };
    let own_request = RecordRequest {
        claim,
        want: request.want,
        terms: request.terms,
        operation,
    };

    let index = record.holds.iter().rposition(|hold| hold.claim == claim);
    let mut own = Record {
        capacity: record.capacity,
        holds: Vec::from_iter(index.map(|index| record.holds[index].clone())),
        queue: Vec::new(),
    };
    let outcome = own.execute(now, &own_request, &mut Tokens::of_next_write());

    if let Some(index) = index {
        let entry = &mut record.holds[index];
        match own.holds.pop() {
            Some(changed) => *entry = changed,
            None => expire(entry, now),
        }
    }
    if matches!(operation, Operation::Release(_)) {
        withdraw(record, claim);
    }
    outcome
}

fn expire(hold: &mut HoldEntry, now: Instant) {
    if now < hold.lease_end + hold.lock_delay {
        hold.state = HoldState::Revoked;
        hold.lease_end = hold.lease_end.min(now);
        hold.lock_delay = Duration::ZERO;
    }
}

/// A record without holds stays as it is, since only its version shows that it lacks a grant.
fn withdraw(record: &mut Record, claim: ClaimId) {
    if !record.holds.is_empty() {
        record.queue.retain(|entry| entry.claim != claim);
    }
}
