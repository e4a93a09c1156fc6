//! One write transaction: converts a lock's rows to a record and back.
//!
//! SQLite keeps one row per holder and per waiter, whereas the core's rules work on a `Record`. So
//! the database thread reads a lock's rows into a record, applies the requests to a copy, and
//! writes only the differences. Of a long queue it reads only the front, the *window*.
//!
//! Times in a row are on the clock of the *boot* (one run of the operating system) that wrote it. A
//! row from another boot cannot be compared with this clock, so it expires only after this boot has
//! seen it unchanged for its whole TTL.
//!
//! SQLite does not use the record engine: rows are cheap here, they are the format of existing
//! files, and no other store can use the boot clock.

use super::origin::{LocalClient, Remaining, RowOrigin};
use super::rows::{HolderRow, Rows, WaiterRow, instant_nanos, to_duration, to_instant, to_nanos};
use super::window::QueueWindow;
use crate::engine::labels::Labels;
use crate::engine::task_counts::TaskCounts;
use crate::engine::{Operation, Reply, Request};
use leasehold_core::table::{
    HoldEntry, HoldState, Outcome, QueueEntry, Record, RecordRequest, Tokens,
};
use leasehold_core::{ClaimId, Grant, Instant, PermitRequest, ResourceName};
use rusqlite::Result;
use std::time::Duration;

/// A message to a client, sent once the transaction is committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Push {
    /// A waiter got the lock.
    Granted(Grant),
    /// An operator revoked a hold or a queue entry.
    Revoked(ClaimId),
    /// A released hold is in cooldown, so the waiter should repeat its request.
    AskAgain(ClaimId),
}

impl Push {
    pub(super) fn claim(&self) -> ClaimId {
        match self {
            Push::Granted(grant) => grant.claim,
            Push::Revoked(claim) | Push::AskAgain(claim) => *claim,
        }
    }
}

/// The result of one request.
pub(super) struct Executed {
    pub(super) reply: Reply,
    /// The lock's total number of permits, if the claim expects a different one.
    pub(super) capacity_in_use: Option<u32>,
    pub(super) pushes: Vec<Push>,
}

/// An open write transaction, and what it needs to know about this client.
#[derive(Debug)]
pub(super) struct Transaction<'c> {
    pub(super) rows: Rows<'c>,
    pub(super) local: LocalClient<'c>,
    /// The wall clock. New tokens are at least this large, even if the counter was lost.
    pub(super) wall_micros: i64,
    /// This client's description as JSON, which is stored in the rows of its claims.
    pub(super) client_info: &'c str,
    pub(super) labels: &'c Labels,
    pub(super) task_counts: &'c TaskCounts,
}

/// The rows of a lock, and the record built from them in the same order.
struct LockRows<'r> {
    resource: &'r str,
    holders: Vec<HolderRow>,
    waiters: QueueWindow,
    record: Record,
}

impl Transaction<'_> {
    /// Executes one or more requests for one lock, in order.
    pub(super) fn execute(&self, requests: &[Request]) -> Result<Vec<Executed>> {
        self.apply(&requests[0].resource, requests, |record, now, tokens| {
            requests
                .iter()
                .map(|request| execute_request(record, now, request, tokens))
                .collect()
        })
    }

    pub(super) fn resize(
        &self,
        resource: &ResourceName,
        permits: u32,
    ) -> Result<(Option<u32>, Vec<Push>)> {
        let outcome = self.apply(resource, &[], |record, now, tokens| {
            record.resize(now, permits, tokens)
        })?;
        Ok((outcome.reply, to_pushes(&outcome)))
    }

    /// Reads a lock, calls `rule` on its record, and writes the changes. `rule` may add or change
    /// only the claims of `requests`, and is called again if the window was too small.
    fn apply<T>(
        &self,
        resource: &ResourceName,
        requests: &[Request],
        rule: impl Fn(&mut Record, Instant, &mut Tokens) -> T,
    ) -> Result<T> {
        let requesters: Vec<ClaimId> = requests.iter().map(|request| request.claim).collect();
        let now = to_instant(self.local.now);
        let last_token = self.rows.last_token(self.wall_micros)?;

        // The first size is only a guess at how many waiters the requests can affect.
        let mut window_size = 2 * requests.len() as u32 + 8;
        loop {
            let window = QueueWindow::read(self.rows, resource.as_str(), window_size, &requesters)?;
            let lock = self.load_lock(resource.as_str(), window)?;

            let mut record = lock.record.clone();
            let mut tokens = Tokens::after(last_token);
            let result = rule(&mut record, now, &mut tokens);

            // Waiters behind the window could change the result. The rule has only changed a copy,
            // so it can be applied again to more rows.
            if !lock.waiters.is_sufficient(&record, now, &requesters) {
                window_size = window_size.saturating_mul(8);
                continue;
            }

            if tokens.last() != last_token {
                self.rows.set_last_token(tokens.last())?;
            }
            self.write_holders(&lock, &record, requests)?;
            self.write_waiters(&lock, &record, requests)?;
            return Ok(result);
        }
    }

    /// Reads the holders of a lock, and notes when this boot first saw the rows of another boot.
    fn load_lock<'r>(&self, resource: &'r str, waiters: QueueWindow) -> Result<LockRows<'r>> {
        let rows = self.rows;
        let local = self.local;
        let holders = rows.holders(resource)?;

        for row in &holders {
            if let Remaining::Unseen(_) = row.row_remaining(local) {
                rows.mark_holder_seen(row, local)?;
            }
        }
        for row in &waiters.rows {
            if let Remaining::Unseen(_) = row.remaining(local) {
                rows.mark_waiter_seen(row, local)?;
            }
        }

        // The capacity is the lock's total number of permits. It comes from the holders, or else
        // from the first waiter, and is 0 for a free lock.
        let waiter_capacity = waiters.rows.first().map(|row| row.capacity);
        let capacity = holders
            .first()
            .map(|row| row.capacity)
            .or(waiter_capacity)
            .unwrap_or(0);

        let record = Record {
            capacity,
            holds: holders
                .iter()
                .map(|row| to_hold_entry(row, local))
                .collect(),
            queue: waiters
                .rows
                .iter()
                .map(|row| to_queue_entry(row, capacity, local))
                .collect(),
        };

        Ok(LockRows {
            resource,
            holders,
            waiters,
            record,
        })
    }

    /// Deletes, updates and inserts holder rows until they match `record`.
    fn write_holders(
        &self,
        lock: &LockRows<'_>,
        record: &Record,
        requests: &[Request],
    ) -> Result<()> {
        // The rules keep the order of the holds and append new ones, so one pass pairs each row
        // with its entry. A row without an entry belongs to a hold that has ended.
        let mut paired = 0;
        for (row, old) in lock.holders.iter().zip(&lock.record.holds) {
            let is_same = |new: &&HoldEntry| (new.claim, new.since) == (old.claim, old.since);
            let Some(new) = record.holds.get(paired).filter(is_same) else {
                self.rows.delete_holder(row)?;
                continue;
            };
            paired += 1;

            let is_resized = record.capacity != lock.record.capacity;
            if new != old || is_resized {
                let capacity = if is_resized {
                    record.capacity
                } else {
                    row.capacity
                };
                self.rows
                    .update_holder(&self.updated_holder(row, new, capacity))?;
                if let Some(info) = self.changed_info(lock, row.claim) {
                    self.rows.describe_holder(row, &info)?;
                }
            }
        }

        // The remaining holds are new. A claim that was granted from the queue may belong to
        // another client, so its request and its client info come from its waiter row.
        for new in &record.holds[paired..] {
            let waiter_row = lock.waiters.rows.iter().find(|row| row.claim == new.claim);
            let requested =
                waiter_row.and_then(|row| PermitRequest::new(row.permits, row.capacity));
            let requested = requested.unwrap_or_else(|| requested_permits(new.claim, requests));

            // A mutex is stored as one permit of one, whatever the capacity. Its holder may
            // renew just one permit, and would otherwise be left with one of several.
            let is_mutex = requested == PermitRequest::MUTEX;
            let (permits, capacity) = if is_mutex {
                (1, 1)
            } else {
                (new.permits, record.capacity)
            };

            // The waiter may know this clock only by the ID in its own row.
            let origin = match waiter_row {
                Some(row) if row.origin.is_from(self.local) => row.origin.clone(),
                _ => RowOrigin::written_by(self.local),
            };

            let row = HolderRow {
                resource: lock.resource.into(),
                rank: new.token,
                token: new.token,
                claim: new.claim,
                permits,
                capacity,
                state: new.state,
                since: origin.to_row_time(self.local.now, self.local),
                expires_at: origin.to_row_time(instant_nanos(new.lease_end), self.local),
                ttl: instant_nanos(new.lease_end) - self.local.now,
                lock_delay: to_nanos(new.lock_delay),
                origin,
                client_info: (self.changed_info(lock, new.claim))
                    .or_else(|| Some(waiter_row?.client_info.clone()))
                    .unwrap_or_else(|| self.client_info_for(lock, new.claim)),
            };

            self.rows.insert_holder(&row)?;
            // The insert always stores the state `Live`, but a later request in this transaction
            // may already have changed it, for example by a release with a cooldown.
            if row.state != HoldState::Live {
                self.rows.update_holder(&row)?;
            }
        }

        Ok(())
    }

    fn updated_holder(&self, row: &HolderRow, new: &HoldEntry, capacity: u32) -> HolderRow {
        let permits = new.permits;
        let token = new.token;
        let state = new.state;
        let mut row = HolderRow {
            permits,
            capacity,
            token,
            state,
            ..row.clone()
        };

        // A lease from another boot keeps the times of that boot's clock.
        if row.origin.is_from(self.local) {
            let lease_end = instant_nanos(new.lease_end);
            row.expires_at = row.origin.to_row_time(lease_end, self.local);
            row.ttl = lease_end - self.local.now;
            row.lock_delay = to_nanos(new.lock_delay);
        }

        row
    }

    /// Deletes, updates and inserts waiter rows until they match `record`. Rows and entries are
    /// paired as in `write_holders`.
    fn write_waiters(
        &self,
        lock: &LockRows<'_>,
        record: &Record,
        requests: &[Request],
    ) -> Result<()> {
        let mut paired = 0;

        for (row, old) in lock.waiters.rows.iter().zip(&lock.record.queue) {
            let is_same = |new: &&QueueEntry| (new.claim, new.since) == (old.claim, old.since);
            let Some(new) = record.queue.get(paired).filter(is_same) else {
                self.rows.delete_waiter(row)?;
                continue;
            };
            paired += 1;

            // A repeated request has changed the entry's request number (`no`), expiry or terms.
            let is_refreshed = (new.no, new.end) != (old.no, old.end)
                || (new.margin, new.lock_delay) != (old.margin, old.lock_delay);
            if is_refreshed {
                self.rows.update_waiter(&self.waiter_row(
                    lock,
                    new,
                    row.arrival,
                    requested_permits(new.claim, requests),
                ))?;
                if let Some(info) = self.changed_info(lock, row.claim) {
                    self.rows.describe_waiter(row, &info)?;
                }
            }
        }

        // The remaining entries are new, and join the end of the whole queue, not of the window.
        for (new, arrival) in record.queue[paired..]
            .iter()
            .zip(lock.waiters.last_arrival + 1..)
        {
            let row = self.waiter_row(lock, new, arrival, requested_permits(new.claim, requests));
            self.rows.insert_waiter(&row)?;
        }

        Ok(())
    }

    /// Builds the row of a waiter that has just sent a request.
    fn waiter_row(
        &self,
        lock: &LockRows<'_>,
        new: &QueueEntry,
        arrival: i64,
        want: PermitRequest,
    ) -> WaiterRow {
        let origin = RowOrigin::written_by(self.local);
        WaiterRow {
            resource: lock.resource.into(),
            arrival,
            claim: new.claim,
            permits: want.permits(),
            capacity: want.capacity(),
            request_no: new.no,
            since: origin.to_row_time(self.local.now, self.local),
            expires_at: origin.to_row_time(instant_nanos(new.end), self.local),
            ttl: instant_nanos(new.end) - self.local.now,
            margin: to_nanos(new.margin),
            lock_delay: to_nanos(new.lock_delay),
            origin,
            client_info: self.client_info_for(lock, new.claim),
        }
    }

    fn client_info_for(&self, lock: &LockRows<'_>, claim: ClaimId) -> String {
        let info = self
            .labels
            .append_for_claim(lock.resource, claim, self.client_info)
            .unwrap_or_else(|| self.client_info.into());
        self.task_counts
            .append_for_resource(lock.resource, &info)
            .unwrap_or(info)
    }

    /// Returns the client info of a claim of this client, if a count of tasks or its time in a
    /// pool's queue may have changed it.
    fn changed_info(&self, lock: &LockRows<'_>, claim: ClaimId) -> Option<String> {
        if self.labels.waited(lock.resource, claim).is_zero() {
            self.task_counts.get(lock.resource, claim)?;
        }
        Some(self.client_info_for(lock, claim))
    }
}

fn execute_request(
    record: &mut Record,
    now: Instant,
    request: &Request,
    tokens: &mut Tokens,
) -> Executed {
    let Request {
        claim,
        want,
        terms,
        operation,
        ..
    } = *request;
    let outcome = record.execute(
        now,
        &RecordRequest {
            claim,
            want,
            terms,
            operation,
        },
        tokens,
    );

    // A claim that expects a different number of permits learns that once, with its first request.
    let is_first = matches!(operation, Operation::Claim(options) if options.first);
    let capacity_in_use = if is_first {
        record.other_capacity(want)
    } else {
        None
    };
    let mut pushes = to_pushes(&outcome);
    pushes.extend(record.waiter_to_notify(operation).map(Push::AskAgain));

    Executed {
        reply: outcome.reply.into(),
        capacity_in_use,
        pushes,
    }
}

/// Returns the permits that a claim requests in `requests`, or all permits if it has no request.
fn requested_permits(claim: ClaimId, requests: &[Request]) -> PermitRequest {
    let is_claim = |request: &&Request| {
        request.claim == claim && matches!(request.operation, Operation::Claim(_))
    };
    requests
        .iter()
        .find(is_claim)
        .map_or(PermitRequest::AS_HELD, |request| request.want)
}

fn to_pushes<R>(outcome: &Outcome<R>) -> Vec<Push> {
    let revoked = outcome.revoked.iter().copied().map(Push::Revoked);
    revoked
        .chain(outcome.grants.iter().copied().map(Push::Granted))
        .collect()
}

fn to_hold_entry(row: &HolderRow, local: LocalClient<'_>) -> HoldEntry {
    let local_instant = |time| to_instant(row.origin.to_local_time(time, local));
    let (lease_end, lock_delay) = match row.row_remaining(local) {
        Remaining::Local(_) => (local_instant(row.expires_at), to_duration(row.lock_delay)),
        // With another boot's clock it is unknown whether the lease has expired. So the lease ends
        // now, and the remaining time becomes a lock delay, which still blocks other claims.
        Remaining::Foreign(remaining) | Remaining::Unseen(remaining) => {
            (to_instant(local.now), to_duration(remaining))
        }
    };

    HoldEntry {
        claim: row.claim,
        permits: row.permits,
        token: row.token,
        since: local_instant(row.since),
        lease_end,
        lock_delay,
        state: row.state,
        changes: 0,
    }
}

fn to_queue_entry(row: &WaiterRow, capacity: u32, local: LocalClient<'_>) -> QueueEntry {
    let local_instant = |time| to_instant(row.origin.to_local_time(time, local));
    let (end, margin) = match row.remaining(local) {
        Remaining::Local(_) => (local_instant(row.expires_at), to_duration(row.margin)),
        // An entry from another boot may have expired, so it must never be granted. A grant needs
        // `margin` left, which no entry has if that is the maximum.
        Remaining::Foreign(remaining) | Remaining::Unseen(remaining) => (
            to_instant(local.now) + to_duration(remaining),
            Duration::MAX,
        ),
    };

    let requested = PermitRequest::new(row.permits, row.capacity);
    QueueEntry {
        claim: row.claim,
        permits: requested.map_or(capacity, |requested| requested.permits_of(capacity)),
        // The waiter's note: its original request, if another kind of lock is in use.
        original_request: requested
            .filter(|requested| capacity == 1 || requested.is_other_kind(capacity)),
        no: row.request_no,
        since: local_instant(row.since),
        end,
        margin,
        lock_delay: to_duration(row.lock_delay),
    }
}
