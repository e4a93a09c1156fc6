//! The lock table: the reference semantics of a store, for many resources and k of n permits.
//!
//! Every store must give the same replies as this table. Each operation passes the current time,
//! and nothing happens between operations: the next write to a resource removes its expired leases.
//!
//! The table maps names to records, and each `Record` has the rules for one resource. A store that
//! keeps one record per lock uses `Record` directly. Such a store may derive its tokens from the
//! *number* of a write, a version that the server assigns. The client learns that number only after
//! the write, so `Tokens` can issue *pending* tokens, which are resolved once it is known.

mod edit;
mod mixed_kinds;
mod record;
mod take;
#[cfg(test)]
mod tests;
mod text;

use crate::claim::{ClaimId, PermitRequest};
use crate::holder::Reply;
use crate::name::ResourceName;
use crate::request::{
    Block, ClaimOptions, ClaimReply, Grant, LeaseTerms, Operation, ReleaseMode, ReleaseReply,
    RenewReply, Renewed,
};
use crate::time::Instant;
use crate::token::Token;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::fmt;
use core::time::Duration;

pub use edit::{Edit, EditAction, EditState, LineEdit};
pub use record::{HoldEntry, LeaseId, QueueEntry, Record};
pub use take::{MAX_TAKERS, TAKES_MARK, all_clients_take};
pub use text::TextError;

/// The holders and waiters of all resources of one store.
///
/// Every write first *settles* the record: it removes expired leases and queue entries, and grants
/// to the longest prefix of the queue that fits. A waiter's grant expires when its queue entry
/// would have. So an entry with less than a heartbeat interval left is skipped: it keeps its
/// position, and the entries behind it can be granted. A record without holders and waiters is
/// deleted immediately.
///
/// Claims may disagree about the capacity. While a resource is in use, its current capacity applies
/// ([`PermitRequest::permits_of`]), and an exclusive claim waits for all of it. A semaphore never shares the
/// permits of a read-write lock: its claim waits for all of them, and sets its own capacity once no
/// claim holds.
#[derive(Debug, Default)]
pub struct Table {
    records: BTreeMap<ResourceName, Record>,
    tokens: Tokens,
}

/// A request as the store sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordRequest {
    /// The claim that sent the request.
    pub claim: ClaimId,
    /// The permits that the claim requests or keeps.
    pub want: PermitRequest,
    /// The terms of its lease.
    pub terms: LeaseTerms,
    /// What to do.
    pub operation: Operation,
}

/// The reply to a [`RecordRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordReply {
    /// To a claim.
    Claim(ClaimReply),
    /// To a renewal.
    Renew(RenewReply),
    /// To a release.
    Release(ReleaseReply),
}

impl RecordReply {
    /// Replaces pending tokens by real ones, given the write's number. `None` if one is too large.
    pub fn resolve(self, write: u64) -> Option<RecordReply> {
        Some(match self {
            RecordReply::Claim(ClaimReply::Granted(grant)) => {
                let token = Tokens::resolve(grant.token, write)?;
                RecordReply::Claim(ClaimReply::Granted(Grant { token, ..grant }))
            }
            RecordReply::Renew(RenewReply::Renewed(renewed)) => {
                let block = renewed.block.and_then(|block| {
                    Some(Block {
                        first: Tokens::resolve(block.first, write)?,
                        ..block
                    })
                });
                RecordReply::Renew(RenewReply::Renewed(Renewed { block, ..renewed }))
            }
            reply => reply,
        })
    }
}

impl<E> From<RecordReply> for Reply<E> {
    fn from(reply: RecordReply) -> Reply<E> {
        match reply {
            RecordReply::Claim(reply) => Reply::Claim(Ok(reply)),
            RecordReply::Renew(reply) => Reply::Renew(Ok(reply)),
            RecordReply::Release(reply) => Reply::Release(Ok(reply)),
        }
    }
}

/// A claim as the store sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClaimRequest {
    /// The id of the attempt.
    pub claim: ClaimId,
    /// The requested permits.
    pub want: PermitRequest,
    /// The terms of its lease.
    pub terms: LeaseTerms,
    /// The options of the request.
    pub ask: ClaimOptions,
}

/// A renewal as the store sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RenewRequest {
    /// The claim that holds.
    pub claim: ClaimId,
    /// The permits to keep. Fewer than the claim holds are a downgrade, and more are ignored. An
    /// exclusive request keeps all permits, whatever the capacity in use.
    pub want: PermitRequest,
    /// The terms of its lease.
    pub terms: LeaseTerms,
    /// True if the hold is to outlive its client.
    pub detached: bool,
    /// How many tokens to reserve for the holder.
    pub tokens: u32,
}

/// The reply to an operation, and the notifications for other claims.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome<R> {
    /// The reply to the caller.
    pub reply: R,
    /// Grants to waiters other than the caller, in the order in which they were made.
    pub grants: Vec<Grant>,
    /// Claims that this operation revoked.
    pub revoked: Vec<ClaimId>,
}

/// A claim conflicts with the resource's use. Never returned: claims adapt to the capacity in use.
/// The type remains because it is a part of the public signature of `Table::claim`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Refusal {
    /// Other claims use the resource with a different capacity.
    Capacity {
        /// The capacity in use.
        in_use: u32,
        /// The capacity that the caller specified.
        wanted: u32,
    },
    /// The same claim requested a different number of permits before.
    Permits {
        /// The number of permits that it requested before.
        before: u32,
        /// The number of permits that it requests now.
        wanted: u32,
    },
}

/// The holders and waiters of a resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct View {
    /// The claims that hold it, in the order of their grants.
    pub holders: Vec<ClaimView>,
    /// The claims that wait for it, in queue order.
    pub waiters: Vec<ClaimView>,
}

/// One holder or waiter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClaimView {
    /// Its claim.
    pub claim: ClaimId,
    /// How many permits it holds or waits for.
    pub permits: u32,
    /// The token of its last grant, if it holds.
    pub token: Option<Token>,
    /// How long it has held or waited.
    pub since: Duration,
    /// The time until its entry expires.
    pub left: Duration,
    /// Its state.
    pub state: HoldState,
}

/// The state of a holder or waiter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HoldState {
    /// An ordinary holder or waiter.
    Live,
    /// A holder that outlives its client.
    Detached,
    /// The holder is gone, and the lock cannot be acquired yet.
    Cooldown,
    /// An operator revoked the hold. It remains until it is released or its lease expires.
    Revoked,
}

impl Table {
    /// Creates an empty table whose token counter starts above `floor`.
    pub fn new(floor: u64) -> Table {
        let mut table = Table::default();
        table.raise(floor);
        table
    }

    /// Makes the counter of every later token larger than `floor`. Never lowers the counter.
    ///
    /// `floor` is capped at 2^52, so that a wrong clock cannot exhaust the tokens.
    pub fn raise(&mut self, floor: u64) {
        self.tokens.last = self.tokens.last.max(floor.min(1 << 52));
    }

    /// Executes a request.
    pub fn execute(
        &mut self,
        now: Instant,
        resource: &ResourceName,
        request: &RecordRequest,
    ) -> Outcome<RecordReply> {
        self.write(resource, |record, tokens| {
            record.execute(now, request, tokens)
        })
    }

    /// Requests permits. If a waiter repeats this, its queue entry is refreshed. If the holder
    /// does, it is granted again and keeps the permits that it had.
    ///
    /// # Errors
    /// Never fails.
    pub fn claim(
        &mut self,
        now: Instant,
        resource: &ResourceName,
        request: &ClaimRequest,
    ) -> Result<Outcome<ClaimReply>, Refusal> {
        Ok(self.write(resource, |record, tokens| {
            record.claim(now, request, tokens)
        }))
    }

    /// Extends a held lease to the full TTL from now. Never acquires, revives or shortens one.
    pub fn renew(
        &mut self,
        now: Instant,
        resource: &ResourceName,
        renewal: &RenewRequest,
    ) -> Outcome<RenewReply> {
        self.write(resource, |record, tokens| {
            record.renew(now, renewal, tokens)
        })
    }

    /// Ends a hold or removes a queue entry, on behalf of its owner or an operator.
    pub fn release(
        &mut self,
        now: Instant,
        resource: &ResourceName,
        claim: ClaimId,
        mode: ReleaseMode,
    ) -> Outcome<ReleaseReply> {
        self.write(resource, |record, tokens| {
            record.release(now, (claim, mode), tokens)
        })
    }

    /// Changes the capacity of a resource, and returns the previous one. Returns `None` and changes
    /// nothing if the resource is unused, since the next claim then sets the capacity, or if it is
    /// or would become a mutex or a read-write lock.
    ///
    /// An exclusive claim waits for all of the new permits. Resizing never ends a hold.
    pub fn resize(
        &mut self,
        now: Instant,
        resource: &ResourceName,
        capacity: u32,
    ) -> Outcome<Option<u32>> {
        self.write(resource, |record, tokens| {
            record.resize(now, capacity, tokens)
        })
    }

    /// As [`Record::other_capacity`].
    pub fn other_capacity(&self, resource: &ResourceName, want: PermitRequest) -> Option<u32> {
        self.records.get(resource)?.other_capacity(want)
    }

    /// As [`Record::permits`].
    pub fn permits(&self, resource: &ResourceName) -> Option<u32> {
        self.records.get(resource)?.permits()
    }

    /// As [`Record::waiter_to_notify`].
    pub fn waiter_to_notify(
        &self,
        resource: &ResourceName,
        operation: Operation,
    ) -> Option<ClaimId> {
        self.records.get(resource)?.waiter_to_notify(operation)
    }

    /// Expires a resource's leases and cooldowns now, starting any `lock_delay`, and settles it.
    pub fn expire(&mut self, now: Instant, resource: &ResourceName) -> Vec<Grant> {
        self.write(resource, |record, tokens| record.expire_now(now, tokens))
    }

    /// Settles every record, and deletes those without holders and waiters.
    pub fn sweep(&mut self, now: Instant) -> Vec<Grant> {
        let mut grants = Vec::new();
        for record in self.records.values_mut() {
            grants.extend(record.settle(now, &mut self.tokens));
        }

        self.records.retain(|_, record| !record.is_idle());
        grants
    }

    /// Returns the current holders and waiters. It writes nothing, so it omits an expired hold but
    /// still lists its waiters as waiters.
    pub fn inspect(&self, now: Instant, resource: &ResourceName) -> View {
        self.records.get(resource).map_or(
            View {
                holders: Vec::new(),
                waiters: Vec::new(),
            },
            |record| record.view(now),
        )
    }

    /// Every resource that is held or waited for now, sorted by name.
    pub fn list(&self, now: Instant) -> Vec<(ResourceName, View)> {
        let views = self
            .records
            .iter()
            .map(|(resource, record)| (resource.clone(), record.view(now)));
        views.filter(|(_, view)| !view.is_free()).collect()
    }

    /// The number of records, including those that expired and were not settled yet.
    pub fn len(&self) -> usize {
        self.records.len()
    }

    /// True if there is no record at all.
    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    fn write<R>(
        &mut self,
        resource: &ResourceName,
        update: impl FnOnce(&mut Record, &mut Tokens) -> R,
    ) -> R {
        let record = self.records.entry(resource.clone()).or_default();
        let result = update(record, &mut self.tokens);
        if record.is_idle() {
            self.records.remove(resource);
        }
        result
    }
}

impl View {
    /// True without holders and waiters.
    pub fn is_free(&self) -> bool {
        self.holders.is_empty() && self.waiters.is_empty()
    }
}

impl<R> Outcome<R> {
    fn new(reply: R, grants: Vec<Grant>) -> Outcome<R> {
        Outcome {
            reply,
            grants,
            revoked: Vec::new(),
        }
    }

    /// Transforms the reply, and keeps the notifications.
    pub fn map<T>(self, reply: impl FnOnce(R) -> T) -> Outcome<T> {
        Outcome {
            reply: reply(self.reply),
            grants: self.grants,
            revoked: self.revoked,
        }
    }
}

/// Generates tokens from one counter for all resources, so that tokens increase across them.
#[derive(Debug)]
pub struct Tokens {
    last: u64,
    limit: u64,
}

impl Default for Tokens {
    fn default() -> Tokens {
        Tokens {
            last: 0,
            limit: Token::MAX_COUNTER,
        }
    }
}

impl Tokens {
    /// How many tokens one write of a record can issue, for grants and reservations together.
    pub const PER_WRITE: u32 = 16;

    /// Counters above this are pending: they are indexes into a write whose number is not known
    /// yet. Real counters are smaller, even those that follow a clock in microseconds, which
    /// reaches this value only in the year 2112.
    pub(super) const PENDING: u64 = 1 << 52;

    /// [`Tokens::PER_WRITE`] pending tokens, for a write whose number the store assigns. Convert
    /// each with [`Tokens::resolve`].
    pub fn of_next_write() -> Tokens {
        Tokens {
            last: Tokens::PENDING,
            limit: Tokens::PENDING + u64::from(Tokens::PER_WRITE),
        }
    }

    /// Tokens that follow `last`, for a store that keeps the last token's counter.
    pub fn after(last: u64) -> Tokens {
        Tokens {
            last,
            ..Tokens::default()
        }
    }

    /// The counter of the last token.
    pub fn last(&self) -> u64 {
        self.last
    }

    /// The index of a pending token within its write; `None` if the token is not pending.
    pub fn place_in_write(token: Token) -> Option<u64> {
        token.counter().checked_sub(Tokens::PENDING + 1)
    }

    /// The real token, given the number of its write; `None` if it would be too large.
    pub fn resolve(token: Token, write: u64) -> Option<Token> {
        Tokens::place_in_write(token).map_or(Some(token), |index| {
            Token::new(0, write.checked_add(index)?)
        })
    }

    /// True if no token is left. With pending tokens, the next grant then waits for another write.
    pub fn is_used_up(&self) -> bool {
        self.last >= self.limit
    }

    fn next(&mut self) -> Token {
        self.last += 1;
        Token::new(0, self.last).expect("floors are capped at 2^52, which leaves 2^52 grants")
    }

    /// Reserves up to `count` consecutive tokens. `None` if `count` is zero, or no token is left.
    fn reserve(&mut self, count: u32) -> Option<Block> {
        let count = count.min(u32::try_from(self.limit - self.last).unwrap_or(u32::MAX));
        let after_first = count.checked_sub(1)?;
        let first = self.next();
        self.last += u64::from(after_first);
        Some(Block { first, count })
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refusal::Capacity { in_use, wanted } => {
                write!(
                    f,
                    "the resource is in use with a capacity of {in_use}, not {wanted}"
                )
            }
            Refusal::Permits { before, wanted } => {
                write!(
                    f,
                    "the claim requested {before} permits before, and {wanted} now"
                )
            }
        }
    }
}

impl core::error::Error for Refusal {}
