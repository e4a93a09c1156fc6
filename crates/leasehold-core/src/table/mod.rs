//! The lock table: reference semantics of a store, for any number of resources and k of n permits.
//!
//! An engine's store must give the same reply as this table to each verb. Each verb passes the
//! current time, and the table does nothing between two verbs: the next verb that writes a resource
//! ends its leases that expired.

mod record;
#[cfg(test)]
mod tests;
mod text;

use crate::claim::{ClaimId, Want};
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

pub use record::{HoldEntry, LeaseId, Place, Record};
pub use text::TextError;

/// The holders and waiters of all resources of one store.
///
/// Every verb that writes first *settles* the record: it ends leases and drops places that expired,
/// and grants in arrival order to the longest prefix of claims that fits. A place with less than
/// its margin left is passed over: it keeps its rank, and the places behind it can be granted. A
/// record without holders and waiters is deleted at once.
///
/// Claims may disagree about the number of permits. While a resource is in use, the number in use
/// counts ([`Want::permits_of`]): a claim for all permits waits for all of these. A semaphore never
/// shares the permits of a read-write lock: its claim waits for all of them, and brings its own
/// number once no claim holds.
#[derive(Debug, Default)]
pub struct Table {
    records: BTreeMap<ResourceName, Record>,
    tokens: Tokens,
}

/// A request as the store sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordRequest {
    /// Whose request it is.
    pub claim: ClaimId,
    /// The permits that it asks for, or that it keeps.
    pub want: Want,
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
    /// The same with the tokens themselves, once their write has the number `write`. `None` if they
    /// are too large.
    pub fn resolve(self, write: u64) -> Option<RecordReply> {
        Some(match self {
            RecordReply::Claim(ClaimReply::Granted(grant)) => {
                let token = Tokens::resolve(grant.token, write)?;
                RecordReply::Claim(ClaimReply::Granted(Grant { token, ..grant }))
            }
            RecordReply::Renew(RenewReply::Renewed(renewed)) => {
                let block = renewed.block.and_then(|block| {
                    Some(Block { first: Tokens::resolve(block.first, write)?, ..block })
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
    /// The permits that it asks for.
    pub want: Want,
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
    /// The permits that it keeps. Fewer than it holds are a downgrade; more are ignored. A want for
    /// all permits keeps all, however many are in use.
    pub want: Want,
    /// The terms of its lease.
    pub terms: LeaseTerms,
    /// True if the hold is to outlive its client.
    pub detached: bool,
    /// How many tokens to set aside for the holder.
    pub tokens: u32,
}

/// The reply to a verb, and the notifications for other claims.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome<R> {
    /// The reply to the caller.
    pub reply: R,
    /// Grants to waiters other than the caller, in the order in which they were made.
    pub grants: Vec<Grant>,
    /// Claims that an operator took away by this verb.
    pub revoked: Vec<ClaimId>,
}

/// A claim that contradicts the present use of the resource. No claim does so any more: each takes
/// part in the capacity that is in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Refusal {
    /// Other claims use the resource with another total number of permits.
    Capacity {
        /// How many permits it has at present.
        in_use: u32,
        /// How many the caller says it has.
        wanted: u32,
    },
    /// The claim itself asked for another number of permits before.
    Permits {
        /// How many it asked for before.
        before: u32,
        /// How many it asks for now.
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
    /// The time left until its record ends.
    pub left: Duration,
    /// Its state.
    pub standing: HoldState,
}

/// The state of a holder or waiter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HoldState {
    /// An ordinary holder or waiter.
    Live,
    /// A holder that outlives its client.
    Detached,
    /// The holder is gone, and the lock stays closed for a while.
    Cooldown,
    /// An operator took the hold away; it ends with its release or its old lease.
    Revoked,
}

impl Table {
    /// An empty table whose first token's counter is larger than `floor`.
    pub fn new(floor: u64) -> Table {
        let mut table = Table::default();
        table.raise(floor);
        table
    }

    /// Makes every later token's counter larger than `floor`; a floor below the counter changes
    /// nothing.
    ///
    /// A floor is at most 2^52, so a wrong clock cannot use up the tokens.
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
        self.write(resource, |record, tokens| record.execute(now, request, tokens))
    }

    /// Requests permits. A repeat by a waiter refreshes its place; a repeat by the holder is
    /// granted again, and keeps the permits that it had.
    ///
    /// # Errors
    /// None any more.
    pub fn claim(
        &mut self,
        now: Instant,
        resource: &ResourceName,
        wish: &ClaimRequest,
    ) -> Result<Outcome<ClaimReply>, Refusal> {
        Ok(self.write(resource, |record, tokens| record.claim(now, wish, tokens)))
    }

    /// Lengthens a held lease to the full TTL from now; never acquires, revives or shortens.
    pub fn renew(
        &mut self,
        now: Instant,
        resource: &ResourceName,
        upkeep: &RenewRequest,
    ) -> Outcome<RenewReply> {
        self.write(resource, |record, tokens| record.renew(now, upkeep, tokens))
    }

    /// Ends a hold or a place, by its owner or by an operator.
    pub fn release(
        &mut self,
        now: Instant,
        resource: &ResourceName,
        claim: ClaimId,
        manner: ReleaseMode,
    ) -> Outcome<ReleaseReply> {
        self.write(resource, |record, tokens| record.release(now, (claim, manner), tokens))
    }

    /// Changes how many permits a resource has. Returns the number before. `None`, and no change, if
    /// no claim uses it: then the next claim brings its own number. Also `None` if it is a mutex or
    /// a read-write lock, or would become one.
    ///
    /// A claim for all permits waits for all of the new ones. A hold never ends by this.
    pub fn resize(
        &mut self,
        now: Instant,
        resource: &ResourceName,
        capacity: u32,
    ) -> Outcome<Option<u32>> {
        self.write(resource, |record, tokens| record.resize(now, capacity, tokens))
    }

    /// As [`Record::other_capacity`].
    pub fn other_capacity(&self, resource: &ResourceName, want: Want) -> Option<u32> {
        self.records.get(resource)?.other_capacity(want)
    }

    /// As [`Record::permits`].
    pub fn permits(&self, resource: &ResourceName) -> Option<u32> {
        self.records.get(resource)?.permits()
    }

    /// As [`Record::to_ask_again`].
    pub fn to_ask_again(&self, resource: &ResourceName, operation: Operation) -> Option<ClaimId> {
        self.records.get(resource)?.to_ask_again(operation)
    }

    /// Ends the leases and cooldowns of one resource now, as if their time were over (a
    /// `lock_delay` begins), and grants to its waiters.
    pub fn expire(&mut self, now: Instant, resource: &ResourceName) -> Vec<Grant> {
        self.write(resource, |record, tokens| record.cut(now, tokens))
    }

    /// Settles every record, and forgets those without holders and waiters.
    pub fn sweep(&mut self, now: Instant) -> Vec<Grant> {
        let mut grants = Vec::new();
        for record in self.records.values_mut() {
            grants.extend(record.settle(now, &mut self.tokens));
        }
        self.records.retain(|_, record| !record.is_idle());
        grants
    }

    /// Returns the present holders and waiters. Writes nothing: it leaves out a hold that expired,
    /// but still shows its waiters as waiters.
    pub fn inspect(&self, now: Instant, resource: &ResourceName) -> View {
        self.records
            .get(resource)
            .map_or(View { holders: Vec::new(), waiters: Vec::new() }, |record| record.view(now))
    }

    /// Every resource that is held or waited for now, sorted by name.
    pub fn list(&self, now: Instant) -> Vec<(ResourceName, View)> {
        let views =
            self.records.iter().map(|(resource, record)| (resource.clone(), record.view(now)));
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
        act: impl FnOnce(&mut Record, &mut Tokens) -> R,
    ) -> R {
        let record = self.records.entry(resource.clone()).or_default();
        let result = act(record, &mut self.tokens);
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
        Outcome { reply, grants, revoked: Vec::new() }
    }

    /// The same with another reply.
    pub fn map<T>(self, reply: impl FnOnce(R) -> T) -> Outcome<T> {
        Outcome { reply: reply(self.reply), grants: self.grants, revoked: self.revoked }
    }
}

/// Numbers new tokens: one counter for all resources, so that tokens rise across them.
#[derive(Debug)]
pub struct Tokens {
    last: u64,
    end: u64,
}

impl Default for Tokens {
    fn default() -> Tokens {
        Tokens { last: 0, end: Token::MAX_COUNTER }
    }
}

impl Tokens {
    /// How many tokens one write of a record can bring: grants, and those that are set aside.
    pub const PER_WRITE: u32 = 16;

    /// Counters above this are places in a write whose number is not known yet. A clock in
    /// microseconds reaches it in 2112.
    pub(super) const PENDING: u64 = 1 << 52;

    /// Tokens for a write whose number the store draws: [`Tokens::PER_WRITE`] of them, each to be
    /// read by [`Tokens::resolve`].
    pub fn of_next_write() -> Tokens {
        Tokens { last: Tokens::PENDING, end: Tokens::PENDING + u64::from(Tokens::PER_WRITE) }
    }

    /// Tokens for a store that keeps the number of the last one, which is this.
    pub fn after(last: u64) -> Tokens {
        Tokens { last, ..Tokens::default() }
    }

    /// The number of the last token.
    pub fn last(&self) -> u64 {
        self.last
    }

    /// The place of a token in the write that is to bring it; `None` if the token is known.
    pub fn place_in_write(token: Token) -> Option<u64> {
        token.counter().checked_sub(Tokens::PENDING + 1)
    }

    /// The token itself, once the write has the number `write`; `None` if that is too large.
    pub fn resolve(token: Token, write: u64) -> Option<Token> {
        Tokens::place_in_write(token)
            .map_or(Some(token), |place| Token::new(0, write.checked_add(place)?))
    }

    /// True if the next grant must wait for another write.
    pub fn is_used_up(&self) -> bool {
        self.last >= self.end
    }

    fn next(&mut self) -> Token {
        self.last += 1;
        Token::new(0, self.last).expect("floors end at 2^52, and nobody lives to see 2^52 grants")
    }

    fn block(&mut self, count: u32) -> Option<Block> {
        let count = count.min(u32::try_from(self.end - self.last).unwrap_or(u32::MAX));
        let last = count.checked_sub(1)?;
        let first = self.next();
        self.last += u64::from(last);
        Some(Block { first, count })
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refusal::Capacity { in_use, wanted } => {
                write!(f, "the resource is in use with {in_use} permits in all, not {wanted}")
            }
            Refusal::Permits { before, wanted } => {
                write!(f, "the claim asked for {before} permits before, and for {wanted} now")
            }
        }
    }
}

impl core::error::Error for Refusal {}
