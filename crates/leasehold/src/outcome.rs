//! The state of a hold, and the outcomes of a release and of an attempt.

use crate::error::Error;
use leasehold_core::ClaimId;

pub use leasehold_core::LossReason;

/// The state of a hold, as its guard sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum GuardState {
    /// The lock is held.
    Held,
    /// Held, but less than a third of the lease is left and no renewal has succeeded. It may
    /// recover.
    InDoubt,
    /// The lease ended without a release. This is final.
    Lost,
    /// The lock was released.
    Released,
}

/// The result of a release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Released {
    /// The lease had already expired, and the lock is free.
    Expired,
    /// The lease was valid by the local clock, but the store did not have it: the store lost it, or
    /// the reply to an earlier attempt was lost.
    Gone,
    /// The lock was held until this release.
    Released,
    /// This many clones of the guard remain, so the lock is still held.
    StillHeld(usize),
    /// The lease had already ended, and another claim holds the lock.
    Taken {
        /// The new holder, if it is a Leasehold client.
        by: Option<ClaimId>,
    },
}

/// Why a claim was not granted.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Failure {
    /// Its future was dropped, or its client was shut down.
    Cancelled,
    /// The request failed.
    Error(Error),
    /// Another claim held the lock, and the attempt did not wait.
    Held,
    /// The grant came too late, or the store had forgotten the claim. Only a non-blocking acquire
    /// fails with this: one that waits continues with a new claim.
    GrantTooLate,
    /// Other claims held the lock until the timeout.
    TimedOut,
}
