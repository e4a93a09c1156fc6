//! The requests to a store and its replies. A reply is evidence, never a deadline.

use crate::claim::{ClaimId, ReqNo};
use crate::token::Token;
use core::time::Duration;

/// An operation that a store executes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Grant the permits; the repeat of a waiter keeps its place.
    Claim(ClaimOptions),
    /// Lengthen a held lease to the full TTL from the store's now.
    Renew {
        /// True if the hold is to outlive its client: the store's record says so before the request
        /// is answered.
        detached: bool,
        /// How many tokens to set aside for the holder.
        tokens: u32,
    },
    /// End a hold or a place, by its owner or by an operator.
    Release(ReleaseMode),
}

/// The options of a claim request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClaimOptions {
    /// The number of this request. A place keeps the number of the last request that reached it.
    pub no: ReqNo,
    /// True for the first request with a fresh id: the store cannot know the claim yet.
    pub first: bool,
    /// True if the claim queues when it cannot be granted; false if the reply is then
    /// [`ClaimReply::Busy`].
    pub wait: bool,
    /// How many tokens to set aside behind that of the grant; a store may set fewer aside, or none.
    pub spare: u32,
}

/// The terms of a claim's lease, as the store needs them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseTerms {
    /// How long the store keeps a hold without a renewal.
    pub ttl: Duration,
    /// How much longer the lock stays closed after a hold that was lost.
    pub lock_delay: Duration,
    /// How long the store keeps a waiter's place after each request (three heartbeats).
    pub place_life: Duration,
    /// A place is only promoted with at least this much of its life left (one heartbeat).
    pub place_margin: Duration,
}

/// The store's evidence that a claim holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    /// Which claim.
    pub claim: ClaimId,
    /// Its fencing token.
    pub token: Token,
    /// How many tokens were set aside right behind it.
    pub spare: u32,
    /// How long the lease lasts, and the instant from which it counts.
    pub bound: LeaseSpan,
}

/// How long a lease lasts, and the instant from which it counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LeaseSpan {
    /// One place life from the sending of the claim request with this number: the grant ends when
    /// that place would have ended.
    FromClaim(ReqNo),
    /// This long from the sending of the request that is being answered.
    FromSend(Duration),
}

/// The holder that blocks a claim, as far as the store knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Blocker {
    /// The claim that holds; `None` if the record is a foreign client's, or the lock is free.
    pub by: Option<ClaimId>,
    /// The time left of its lease, if it has an end.
    pub lease_left: Option<Duration>,
}

/// The answer to a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimReply {
    /// It holds.
    Granted(Grant),
    /// It has a place in the queue.
    Queued(Blocker),
    /// It does not hold and has no place.
    Busy(Blocker),
    /// It was released or revoked before: ask with a fresh id.
    Stale,
}

/// The answer to a renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RenewReply {
    /// The lease was lengthened, never shortened.
    Renewed(Renewed),
    /// The claim does not hold. This is final.
    Lost,
}

/// The result of a successful renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Renewed {
    /// How long the lease lasts now.
    pub bound: LeaseSpan,
    /// The tokens that were asked for, or fewer; `None` if none were, or if the store could not set
    /// any aside.
    pub block: Option<Block>,
    /// False if the store knows that no claim waits for the resource.
    pub others_wait: bool,
}

impl Renewed {
    /// A renewal that brought time and nothing else.
    pub const fn plain(bound: LeaseSpan) -> Renewed {
        Renewed { bound, block: None, others_wait: true }
    }
}

/// Tokens that a store set aside for a holder: larger than that of every grant that it made before,
/// smaller than that of every grant after it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Block {
    /// The smallest.
    pub first: Token,
    /// How many there are, each larger by one than the one before.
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

/// The answer to a release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReleaseReply {
    /// The hold or the place is gone by this release, or by an earlier one of the same claim.
    Released,
    /// The store knows nothing of the claim, and no other claim holds the whole lock.
    Absent,
    /// The store knows nothing of the claim, and another holds the whole lock.
    Taken(Blocker),
}

/// How a hold is ended: by its holder or by an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReleaseMode {
    /// By its own client. The lock stays closed for `keep` more (`min_hold`); zero opens it at
    /// once.
    Own {
        /// How long the lock stays closed.
        keep: Duration,
    },
    /// By an operator. Renewals are answered as lost, the holder is notified, and the next grant
    /// waits for its release or for the old end of its lease.
    Revoke,
    /// By an operator, at once: the next grant does not wait. This breaks mutual exclusion.
    RevokeNow,
}
