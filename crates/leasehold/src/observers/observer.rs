//! The observer of a client's locks, and its events.

use crate::error::Error;
use crate::outcome::{Failure, LostWhy, Released};
use leasehold_core::{ClaimId, ResourceName, Token};
use std::sync::Arc;
use std::time::Duration;

/// Receives all events of a client's locks.
///
/// A separate thread delivers the events in order. A slow observer delays later events, but never a
/// lock. Panics are caught. With [`Observer::is_prompt`], an observer is called inline instead.
///
/// Each attempt begins with [`What::Attempt`] and ends with one [`What::Granted`] or
/// [`What::Failed`]. Each grant ends with one [`What::Released`], [`What::Lost`] or
/// [`What::Detached`]. If a grant comes too late, the acquire makes another attempt.
pub trait Observer: Send + Sync {
    /// Receives one event.
    fn saw(&self, event: &Observed);

    /// Returns true if [`Observer::saw`] must be called inline, on the thread that causes the
    /// event. That thread may drive all locks. The client reads this once, when it connects.
    ///
    /// Return true only if [`Observer::saw`] never blocks, takes well under a microsecond, and
    /// never calls this library: the driver holds its mutexes during the call, so all locks of the
    /// client wait. Several threads may call it concurrently. The events of one claim arrive in
    /// order.
    fn is_prompt(&self) -> bool {
        false
    }

    /// Returns true if the client should create the spans `leasehold.acquire` and `leasehold.hold`
    /// (feature `tracing`). The client reads this once, when it connects.
    fn wants_spans(&self) -> bool {
        false
    }
}

/// One event of one claim.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Observed {
    /// The resource.
    pub resource: ResourceName,
    /// The claim id.
    pub claim: ClaimId,
    /// The time since the attempt began. For events after the grant, the hold time up to the
    /// release.
    pub after: Duration,
    /// The latency of the release. `None` if the lock was handed off to another task of this client
    /// without a request, and for all events except [`What::Released`].
    pub took: Option<Duration>,
    /// What happened.
    pub what: What,
}

/// The kind of a lock event.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum What {
    /// The attempt began.
    Attempt,
    /// The resource is in use with a different number of permits than this client expects, as
    /// during a deployment that changes it. The client follows the number in use. Emitted at most
    /// once a minute per resource, with [`Observed::after`] set to zero.
    Capacity {
        /// The number of permits in use.
        in_use: u32,
        /// The number that this client expects.
        wanted: u32,
    },
    /// The hold was left in the store, for any process that has its claim id.
    Detached,
    /// The attempt failed.
    Failed(Failure),
    /// The lock was granted.
    Granted(Token),
    /// Less than a third of the lease is left, and no renewal has succeeded.
    InDoubt,
    /// The holder released a lock that it had already lost. Contains the store's reply.
    LetGo(Result<Released, Error>),
    /// The lease ended without a release.
    Lost(LostWhy),
    /// Four fifths of `max_hold` have elapsed.
    NearMaxHold,
    /// A renewal succeeded while the hold was in doubt.
    Recovered,
    /// The lock was released, or handed off to another task of this client ([`Observed::took`]).
    Released(Result<Released, Error>),
    /// A renewal succeeded.
    Renewed,
    /// A renewal failed, and will be retried.
    RenewalFailed(Error),
    /// A request for the lock failed. It is retried as long as the acquire waits.
    RequestFailed(Error),
    /// The server with this address failed a request of this claim. Others may have served it.
    ServerFailed(Arc<str>),
    /// The store is down, and the lock excludes only tasks of this process
    /// ([`Fallback::LocalUnsafe`](crate::Fallback::LocalUnsafe)).
    Unprotected,
    /// Another claim holds the lock. Emitted for every reply of the store while this claim waits.
    Waiting {
        /// The holder, if it is a Leasehold client.
        by: Option<ClaimId>,
    },
}
