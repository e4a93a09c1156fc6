//! Requests to a store and its replies, which never contain a deadline: the holder computes it.
//!
//! A store's clock means nothing to the client. So a reply says how long the lease lasts, and from
//! which request it counts (`LeaseSpan`). A holder may also *reserve* fencing tokens, with which it
//! passes the lock to other tasks of its process without a request.

use crate::claim::{ClaimId, ReqNo};
use crate::policy::Durability;
use crate::token::Token;
use core::time::Duration;

/// An operation that a store executes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Requests the permits. A waiter repeats this to keep its queue entry.
    Claim(ClaimOptions),
    /// Extends a held lease to the full TTL, from the store's current time.
    Renew {
        /// True if the hold is to outlive its client. The store records that before it replies.
        detached: bool,
        /// How many tokens to reserve for the holder.
        tokens: u32,
    },
    /// Ends a hold or removes a queue entry, on behalf of its owner or an operator.
    Release(ReleaseMode),
}

/// The options of a claim request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClaimOptions {
    /// The number of this request. A queue entry stores the number of its latest request.
    pub no: ReqNo,
    /// True for the first request with a fresh id: the store cannot know the claim yet.
    pub first: bool,
    /// True to queue if the claim cannot be granted; false to get [`ClaimReply::Busy`] instead.
    pub wait: bool,
    /// How many tokens to reserve after the grant's own. A store may reserve fewer, or none.
    pub spare: u32,
}

/// The terms of a claim's lease, as the store needs them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseTerms {
    /// How long the store keeps a hold without a renewal.
    pub ttl: Duration,
    /// The cooldown after a lost hold.
    pub lock_delay: Duration,
    /// How long the store keeps a queue entry after this request: three heartbeat intervals, or the
    /// TTL for a waiter that its engine has reported as next in line.
    pub entry_ttl: Duration,
    /// The time between a waiter's requests. It is granted only if its entry has at least this long
    /// left: such a grant expires when the entry would have, and the waiter needs time to renew it.
    pub heartbeat_interval: Duration,
}

impl LeaseTerms {
    /// How long after a queue entry was extended to the full TTL its grant needs no renewal: a
    /// twentieth of the TTL, and 250 ms at most. A hold can start with that much less than its TTL.
    pub fn max_extension_age(&self) -> Duration {
        (self.ttl / 20).min(Duration::from_millis(250))
    }
}

/// What a store waits for before it confirms a grant or a renewal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Confirmation {
    /// Nothing: the server's own write is enough.
    #[default]
    None,
    /// One replica, if one is online. The renewals of a task that has the lock wait for nothing, so
    /// that a hung replica costs no holder its lock.
    OnlineReplica,
    /// This many replicas.
    Replicas(u8),
    /// The server's disk.
    Fsync,
}

impl Confirmation {
    /// Returns what a lock with `durability` waits for, if this is the default of its store.
    #[must_use]
    pub fn overridden_by(self, durability: Durability) -> Confirmation {
        match durability {
            Durability::Server | Durability::Replicas(0) => self,
            Durability::Replicas(count) => Confirmation::Replicas(count),
            Durability::Fsync => Confirmation::Fsync,
        }
    }
}

/// The store's evidence that a claim holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The granted claim.
    pub claim: ClaimId,
    /// Its fencing token.
    pub token: Token,
    /// How many tokens were reserved directly after `token`.
    pub spare: u32,
    /// How long the lease lasts, and the instant from which it counts.
    pub bound: LeaseSpan,
}

/// How long a lease lasts, and the instant from which it counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LeaseSpan {
    /// [`LeaseTerms::entry_ttl`] from the send time of the claim request with this number. The
    /// grant expires when the queue entry would have.
    FromClaim(ReqNo),
    /// This long from the send time of the request that this reply belongs to.
    FromSend(Duration),
}

/// The holder that blocks a claim, as far as the store knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Blocker {
    /// The claim that holds; `None` if the lock is free, or held by a non-Leasehold client.
    pub by: Option<ClaimId>,
    /// The remaining time of its lease; `None` if that never expires.
    pub lease_left: Option<Duration>,
    /// True if the lock is in use as a semaphore or a read-write lock.
    pub has_permits: bool,
}

impl Blocker {
    /// The holder of a mutex.
    pub const fn mutex(by: Option<ClaimId>, lease_left: Option<Duration>) -> Blocker {
        Blocker {
            by,
            lease_left,
            has_permits: false,
        }
    }
}

/// The reply to a claim request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimReply {
    /// The claim holds the lock.
    Granted(Grant),
    /// The claim waits in the queue.
    Queued(Blocker),
    /// The claim neither holds nor waits.
    Busy(Blocker),
    /// The claim was already released or revoked. Retry with a fresh id.
    Stale,
}

/// The reply to a renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RenewReply {
    /// The lease was extended. A renewal never shortens it.
    Renewed(Renewed),
    /// The claim does not hold. This is final.
    Lost,
}

/// The result of a successful renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Renewed {
    /// How long the lease lasts now.
    pub bound: LeaseSpan,
    /// The requested tokens, or fewer; `None` if none were requested or could be reserved.
    pub block: Option<Block>,
    /// False if the store knows that no claim waits for the resource.
    pub others_wait: bool,
}

impl Renewed {
    /// A renewal that only extends the lease.
    pub const fn plain(bound: LeaseSpan) -> Renewed {
        Renewed {
            bound,
            block: None,
            others_wait: true,
        }
    }
}

/// Tokens that a store reserved for a holder. They are larger than the token of every earlier
/// grant, and smaller than that of every later one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Block {
    /// The smallest token.
    pub first: Token,
    /// The number of consecutive tokens.
    pub count: u32,
}

impl RenewReply {
    /// How long the lease lasts now; `None` if it is lost.
    pub fn bound(&self) -> Option<LeaseSpan> {
        match self {
            RenewReply::Renewed(renewed) => Some(renewed.bound),
            RenewReply::Lost => None,
        }
    }
}

/// The reply to a release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReleaseReply {
    /// This release, or an earlier one of the same claim, removed the hold or the queue entry.
    Released,
    /// The store does not know the claim, and no other claim holds the whole lock.
    Absent,
    /// The store does not know the claim, and another claim holds the whole lock.
    Taken(Blocker),
}

/// How a hold is ended: by its holder or by an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReleaseMode {
    /// By its own client.
    Own {
        /// The cooldown that follows (the rest of `min_hold`). Zero frees the lock immediately.
        keep: Duration,
    },
    /// By an operator. The holder is notified, and its renewals get [`RenewReply::Lost`]. The next
    /// grant waits until the holder releases, or its lease expires.
    Revoke,
    /// By an operator, at once: the next grant does not wait. This breaks mutual exclusion.
    RevokeNow,
}
