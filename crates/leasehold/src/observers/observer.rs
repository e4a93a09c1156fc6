//! The observer of a client's locks, and its events.

use crate::error::Error;
use crate::outcome::{Failure, LostWhy, Released};
use leasehold_core::{ClaimId, ResourceName, Token};
use std::sync::Arc;
use std::time::Duration;

/// Receives all events of a client's locks.
///
/// One separate thread delivers the events, one after the other. A slow observer delays later
/// events, never a lock. A panic is caught and dropped. An observer with [`Observer::is_prompt`] is
/// called at once instead.
///
/// Each attempt begins with [`What::Attempt`] and ends with one [`What::Granted`] or
/// [`What::Failed`]. Each grant ends with one [`What::Released`], [`What::Lost`] or
/// [`What::Detached`]. If a grant comes too late, the acquire makes another attempt.
pub trait Observer: Send + Sync {
    /// Receives one event.
    fn saw(&self, event: &Observed);

    /// Returns true if [`Observer::saw`] must be called at once, on the thread of the event. That
    /// may be a thread that drives all locks. The client reads this once, when it connects.
    ///
    /// Return true only if `saw` never blocks, takes well below a microsecond, and never calls this
    /// library: the driver holds its mutexes meanwhile, and every lock of the client waits. Several
    /// threads may call `saw` at the same time. The events of one claim come in order.
    fn is_prompt(&self) -> bool {
        false
    }

    /// Returns true if the client is to make the spans `leasehold.acquire` and `leasehold.hold`,
    /// with the feature `tracing`. The client reads this once, when it connects.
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
    /// The attempt.
    pub claim: ClaimId,
    /// How long the attempt has lasted. From the grant on, how long the hold has lasted, up to its
    /// release.
    pub after: Duration,
    /// How long the store took to answer the release. `None` if the lock went to the next task of
    /// this client without a request to the store, and for all events but [`What::Released`].
    pub took: Option<Duration>,
    /// The event.
    pub what: What,
}

/// An event of a claim.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum What {
    /// The attempt began.
    Attempt,
    /// The resource is in use with another number of permits than this client asks for, as during a
    /// deployment that changes the number. The client follows the number in use. Emitted at most
    /// once a minute for each resource, with [`Observed::after`] zero.
    Capacity {
        /// How many permits the resource has at present.
        in_use: u32,
        /// How many this client says it has.
        wanted: u32,
    },
    /// The hold was left in the store, for any process that has its claim id.
    Detached,
    /// It was not granted.
    Failed(Failure),
    /// It was granted.
    Granted(Token),
    /// Less than a third of its lease is left, and no renewal has come through.
    InDoubt,
    /// The holder released a lock that it had lost before. Contains the store's reply.
    LetGo(Result<Released, Error>),
    /// Its lease ended without a release.
    Lost(LostWhy),
    /// Four fifths of its `max_hold` are over.
    NearMaxHold,
    /// A renewal came through after doubt.
    Recovered,
    /// It was released, or handed on to the next task of this client ([`Observed::took`]).
    Released(Result<Released, Error>),
    /// A renewal came through.
    Renewed,
    /// A renewal did not come through; it is tried again.
    RenewalFailed(Error),
    /// A request for the lock failed; it is tried again while the wait lasts.
    RequestFailed(Error),
    /// One of the store's servers, named by its address, did not serve a request of this claim. The
    /// others may have.
    ServerFailed(Arc<str>),
    /// The store is down, and the lock excludes only tasks of this process
    /// ([`Fallback::LocalUnsafe`](crate::Fallback::LocalUnsafe)).
    Unprotected,
    /// Another claim holds. Emitted at every reply of the store while the claim waits.
    Waiting {
        /// The claim that holds, if it belongs to a client of Leasehold.
        by: Option<ClaimId>,
    },
}
