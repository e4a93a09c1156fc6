//! The observer of a client's locks, and its events.

use crate::error::Error;
use crate::outcome::{Failure, LossReason, Released};
use leasehold_core::{ClaimId, ResourceName, Token};
use std::sync::Arc;
use std::time::Duration;

/// Receives all events of a client's locks.
///
/// A separate thread delivers the events in order. A slow observer delays later events, but never a
/// lock. Panics are caught. With [`Observer::is_inline`], an observer is called inline instead.
///
/// Each attempt begins with [`EventKind::Attempt`] and ends with one [`EventKind::Granted`] or
/// [`EventKind::Failed`]. Each grant ends with one [`EventKind::Released`], [`EventKind::Lost`] or
/// [`EventKind::Detached`]. If a grant arrives too late to be used, a waiting attempt continues
/// with a new claim, so the events of one attempt can have different claim ids.
pub trait Observer: Send + Sync {
    /// Receives one event.
    fn on_event(&self, event: &LockEvent);

    /// Returns true if [`Observer::on_event`] must be called inline, on the thread that causes the
    /// event. That thread may drive all locks. The client reads this once, when it connects.
    ///
    /// Return true only if [`Observer::on_event`] never blocks, takes well under a microsecond, and
    /// never calls this library: the driver holds its mutexes during the call, so all locks of the
    /// client wait. Several threads may call it concurrently. The events of one claim arrive in
    /// order.
    fn is_inline(&self) -> bool {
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
pub struct LockEvent {
    /// The resource.
    pub resource: ResourceName,
    /// The claim id.
    pub claim: ClaimId,
    pub(crate) elapsed: Duration,
    pub(crate) release_latency: Option<Duration>,
    pub(crate) kind: EventKind,
}

impl LockEvent {
    /// The time since the attempt began. For events after the grant, the hold time up to the
    /// release.
    pub fn elapsed(&self) -> Duration {
        self.elapsed
    }

    /// The latency of the release. `None` if the lock was handed off to another task of this client
    /// without a request, and for all events except [`EventKind::Released`].
    pub fn release_latency(&self) -> Option<Duration> {
        self.release_latency
    }

    /// What happened.
    pub fn kind(&self) -> &EventKind {
        &self.kind
    }
}

/// The kind of a lock event.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum EventKind {
    /// The attempt began.
    Attempt,
    /// The resource is in use with a different number of permits than this client expects, as
    /// during a deployment that changes it. The client follows the number in use. Emitted at most
    /// once a minute per resource, with [`LockEvent::elapsed`] set to zero.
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
    Lost(LossReason),
    /// Four fifths of `max_hold` have elapsed.
    NearMaxHold,
    /// An acquire of a pool has ended. `Attempt` and `Failed` follow if it got no member.
    PoolWaitEnded,
    /// An acquire of a pool has begun. Each member that it gets has its own `Attempt` and `Granted`.
    PoolWaitStarted,
    /// A renewal succeeded while the hold was in doubt.
    Recovered,
    /// The lock was released, or handed off to another task of this client ([`LockEvent::release_latency`]).
    Released(Result<Released, Error>),
    /// A renewal succeeded.
    Renewed,
    /// A renewal failed, and will be retried.
    RenewalFailed(Error),
    /// A request for the lock failed. It is retried as long as the acquire waits.
    RequestFailed(Error),
    /// The server with this address failed a request of this claim. Others may have served it.
    ServerFailed(Arc<str>),
    /// The attempt no longer waits for a slot: its request was sent, or it is about to fail.
    /// [`LockEvent::elapsed`] is zero.
    SlotWaitEnded,
    /// The attempt waits in the client, because the store has yet to answer many earlier ones.
    /// [`LockEvent::elapsed`] is zero.
    SlotWaitStarted,
    /// The store is down, and the lock excludes only tasks of this process
    /// ([`Fallback::LocalUnsafe`](crate::Fallback::LocalUnsafe)).
    Unprotected,
    /// Another claim holds the lock. Emitted for every reply of the store while this claim waits.
    Waiting {
        /// The holder, if it is a Leasehold client.
        by: Option<ClaimId>,
    },
    /// The claim has started to poll outside the store's queue, which is full or too slow for it.
    OutsideQueue,
}
