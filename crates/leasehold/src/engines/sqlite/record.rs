//! One write transaction: converts a lock's rows to a record and back.
//!
//! The core's rules are applied to the record, and the differences are written.

use super::rows::{Here, Holder, Left, Mark, Rows, Waiter, instant, nanos, span, until};
use super::window::Window;
use crate::engine::labels::Labels;
use crate::engine::{Operation, Reply, Request};
use leasehold_core::table::{HoldEntry, HoldState, Outcome, Place, Record, RecordRequest, Tokens};
use leasehold_core::{ClaimId, Grant, Instant, ResourceName, Want};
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
    pub(super) in_use: Option<u32>,
    pub(super) pushes: Vec<Push>,
}

#[derive(Debug)]
pub(super) struct Transaction<'c> {
    pub(super) rows: Rows<'c>,
    pub(super) here: Here<'c>,
    pub(super) wall_micros: i64,
    pub(super) about: &'c str,
    pub(super) labels: &'c Labels,
}

/// The rows of a lock, and the record built from them in the same order.
struct LockRows<'r> {
    resource: &'r str,
    holders: Vec<Holder>,
    waiters: Window,
    record: Record,
}

impl Transaction<'_> {
    /// Executes one or more requests for one lock, in order.
    pub(super) fn execute(&self, requests: &[Request]) -> Result<Vec<Executed>> {
        self.apply(&requests[0].resource, requests, |record, now, tokens| {
            requests.iter().map(|request| execute(record, now, request, tokens)).collect()
        })
    }

    pub(super) fn resize(
        &self,
        resource: &ResourceName,
        permits: u32,
    ) -> Result<(Option<u32>, Vec<Push>)> {
        let outcome =
            self.apply(resource, &[], |record, now, tokens| record.resize(now, permits, tokens))?;
        Ok((outcome.reply, pushes(&outcome)))
    }

    /// Applies a rule to a lock. It may add or change only the claims of `requests`.
    fn apply<T>(
        &self,
        resource: &ResourceName,
        requests: &[Request],
        rule: impl Fn(&mut Record, Instant, &mut Tokens) -> T,
    ) -> Result<T> {
        let requesters: Vec<ClaimId> = requests.iter().map(|request| request.claim).collect();
        let (now, last) = (instant(self.here.now), self.rows.last_token(self.wall_micros)?);
        let mut size = 2 * requests.len() as u32 + 8;
        loop {
            let window = Window::read(self.rows, resource.as_str(), size, &requesters)?;
            let lock = self.read(resource.as_str(), window)?;
            let (mut record, mut tokens) = (lock.record.clone(), Tokens::after(last));
            let result = rule(&mut record, now, &mut tokens);
            if !lock.waiters.was_enough(&record, now, &requesters) {
                size = size.saturating_mul(8);
                continue;
            }
            if tokens.last() != last {
                self.rows.set_last_token(tokens.last())?;
            }
            self.write_holders(&lock, &record, requests)?;
            self.write_waiters(&lock, &record, requests)?;
            return Ok(result);
        }
    }

    /// Reads the holders of a lock, and notes when this boot first saw the rows of another boot.
    fn read<'r>(&self, resource: &'r str, waiters: Window) -> Result<LockRows<'r>> {
        let (rows, here) = (self.rows, self.here);
        let holders = rows.holders(resource)?;
        for row in &holders {
            if let Left::Unseen(_) = row.record_left(here) {
                rows.watch_holder(row, here)?;
            }
        }
        for row in &waiters.rows {
            if let Left::Unseen(_) = row.left(here) {
                rows.watch_waiter(row, here)?;
            }
        }
        // The capacity comes from the holders, or else from the first waiter.
        let first = waiters.rows.first().map(|row| row.capacity);
        let capacity = holders.first().map(|row| row.capacity).or(first).unwrap_or(0);
        let record = Record {
            capacity,
            holds: holders.iter().map(|row| hold(row, here)).collect(),
            places: waiters.rows.iter().map(|row| place(row, capacity, here)).collect(),
        };
        Ok(LockRows { resource, holders, waiters, record })
    }

    fn write_holders(
        &self,
        lock: &LockRows<'_>,
        record: &Record,
        requests: &[Request],
    ) -> Result<()> {
        let mut next = 0;
        for (row, old) in lock.holders.iter().zip(&lock.record.holds) {
            let same = |new: &&HoldEntry| (new.claim, new.since) == (old.claim, old.since);
            let Some(new) = record.holds.get(next).filter(same) else {
                self.rows.delete_holder(row)?;
                continue;
            };
            next += 1;
            let is_resized = record.capacity != lock.record.capacity;
            if new != old || is_resized {
                let capacity = if is_resized { record.capacity } else { row.capacity };
                self.rows.update_holder(&self.updated(row, new, capacity))?;
            }
        }
        for new in &record.holds[next..] {
            let waited = lock.waiters.rows.iter().find(|row| row.claim == new.claim);
            let asked = waited.and_then(|row| Want::new(row.permits, row.capacity));
            let asked = asked.unwrap_or_else(|| want_of(new.claim, requests));
            // A mutex is stored as one permit of one, whatever the capacity: a version that knows
            // only mutexes would otherwise renew one permit of several.
            let is_mutex = asked == Want::ALL_OF_ONE;
            let (permits, capacity) =
                if is_mutex { (1, 1) } else { (new.permits, record.capacity) };
            let row = Holder {
                resource: lock.resource.into(),
                rank: new.token,
                token: new.token,
                claim: new.claim,
                permits,
                capacity,
                state: new.standing,
                since: self.here.now,
                ends: until(new.lease_end),
                span: until(new.lease_end) - self.here.now,
                delay: nanos(new.lock_delay),
                mark: Mark::ours(self.here),
                about: waited.map_or_else(|| self.about(lock, new.claim), |row| row.about.clone()),
            };
            self.rows.insert_holder(&row)?;
            // The insert ignores the state, which a later request in this transaction has changed.
            if row.state != HoldState::Live {
                self.rows.update_holder(&row)?;
            }
        }
        Ok(())
    }

    fn updated(&self, row: &Holder, new: &HoldEntry, capacity: u32) -> Holder {
        let (permits, token, state) = (new.permits, new.token, new.standing);
        let mut row = Holder { permits, capacity, token, state, ..row.clone() };
        // A lease from another boot keeps the times of that boot's clock.
        if row.mark.is_of(self.here) {
            row.ends = until(new.lease_end);
            (row.span, row.delay) = (row.ends - self.here.now, nanos(new.lock_delay));
        }
        row
    }

    fn write_waiters(
        &self,
        lock: &LockRows<'_>,
        record: &Record,
        requests: &[Request],
    ) -> Result<()> {
        let (mut next, hides_note) = (0, record.hides_note());
        for (row, old) in lock.waiters.rows.iter().zip(&lock.record.places) {
            let same = |new: &&Place| (new.claim, new.since) == (old.claim, old.since);
            let Some(new) = record.places.get(next).filter(same) else {
                self.rows.delete_waiter(row)?;
                continue;
            };
            next += 1;
            let is_refreshed = (new.no, new.end) != (old.no, old.end)
                || (new.margin, new.lock_delay) != (old.margin, old.lock_delay);
            if is_refreshed {
                self.rows.update_waiter(&self.waiter(
                    lock,
                    new,
                    (row.arrival, want_of(new.claim, requests)),
                ))?;
            }
            if hides_note(new) != row.is_hidden {
                self.rows.hide_waiter(row, !row.is_hidden)?;
            }
        }
        for (new, arrival) in record.places[next..].iter().zip(lock.waiters.last_arrival + 1..) {
            let row = self.waiter(lock, new, (arrival, want_of(new.claim, requests)));
            self.rows.insert_waiter(&Waiter { is_hidden: hides_note(new), ..row })?;
        }
        Ok(())
    }

    /// Builds the row of a waiter that has just sent a request.
    fn waiter(&self, lock: &LockRows<'_>, new: &Place, (arrival, want): (i64, Want)) -> Waiter {
        Waiter {
            resource: lock.resource.into(),
            arrival,
            claim: new.claim,
            permits: want.permits(),
            capacity: want.capacity(),
            is_hidden: false,
            ask: new.no,
            since: self.here.now,
            ends: until(new.end),
            span: until(new.end) - self.here.now,
            margin: nanos(new.margin),
            delay: nanos(new.lock_delay),
            mark: Mark::ours(self.here),
            about: self.about(lock, new.claim),
        }
    }

    fn about(&self, lock: &LockRows<'_>, claim: ClaimId) -> String {
        self.labels
            .append_for_claim(lock.resource, claim, self.about)
            .unwrap_or_else(|| self.about.into())
    }
}

fn execute(record: &mut Record, now: Instant, request: &Request, tokens: &mut Tokens) -> Executed {
    let Request { claim, want, terms, operation, .. } = *request;
    let outcome = record.execute(now, &RecordRequest { claim, want, terms, operation }, tokens);
    let is_first = matches!(operation, Operation::Claim(ask) if ask.first);
    let in_use = record.other_capacity(want).filter(|_| is_first);
    let mut pushes = pushes(&outcome);
    pushes.extend(record.to_ask_again(operation).map(Push::AskAgain));
    Executed { reply: outcome.reply.into(), in_use, pushes }
}

/// Returns the permits that a claim requests in `requests`, or all permits if it has no request.
fn want_of(claim: ClaimId, requests: &[Request]) -> Want {
    let asks = |request: &&Request| {
        request.claim == claim && matches!(request.operation, Operation::Claim(_))
    };
    requests.iter().find(asks).map_or(Want::AS_HELD, |request| request.want)
}

fn pushes<R>(outcome: &Outcome<R>) -> Vec<Push> {
    let revoked = outcome.revoked.iter().copied().map(Push::Revoked);
    revoked.chain(outcome.grants.iter().copied().map(Push::Granted)).collect()
}

fn hold(row: &Holder, here: Here<'_>) -> HoldEntry {
    let (lease_end, lock_delay) = match row.record_left(here) {
        Left::Ours(_) => (instant(row.ends), span(row.delay)),
        // With another boot's clock it is unknown whether the lease has expired. So the claim loses
        // its hold, but the row still blocks others.
        Left::Foreign(left) | Left::Unseen(left) => (instant(here.now), span(left)),
    };
    HoldEntry {
        claim: row.claim,
        permits: row.permits,
        token: row.token,
        since: instant(row.since),
        lease_end,
        lock_delay,
        standing: row.state,
        changes: 0,
    }
}

fn place(row: &Waiter, capacity: u32, here: Here<'_>) -> Place {
    let (end, margin) = match row.left(here) {
        Left::Ours(_) => (instant(row.ends), span(row.margin)),
        // It may have expired, so it is never granted.
        Left::Foreign(left) | Left::Unseen(left) => (instant(here.now) + span(left), Duration::MAX),
    };
    let asked = Want::new(row.permits, row.capacity);
    Place {
        claim: row.claim,
        permits: asked.map_or(capacity, |asked| asked.permits_of(capacity)),
        asked: asked.filter(|asked| capacity == 1 || asked.is_other_kind(capacity)),
        no: row.ask,
        since: instant(row.since),
        end,
        margin,
        lock_delay: span(row.delay),
    }
}
