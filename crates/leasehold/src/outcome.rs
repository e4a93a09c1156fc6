//! The state of a hold, and the names of all ends: of a hold, of its release, and of an attempt.

use crate::error::Error;
use leasehold_core::ClaimId;

pub use leasehold_core::LostWhy;

/// The state of a hold, as its guard sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum GuardState {
    /// It holds.
    Held,
    /// It holds, but less than a third of the lease is left and no renewal has come through; it may
    /// recover.
    InDoubt,
    /// The lease ended without a release. This is final.
    Lost,
    /// It was released.
    Released,
}

/// The result of a release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Released {
    /// The lease had expired before; the lock is free now.
    Expired,
    /// The lease was in force by our clock, but the store did not have it: the store lost it, or an
    /// earlier reply was lost.
    Gone,
    /// It was held until now, and is not any more.
    Released,
    /// This many clones of the guard are left, and the hold goes on.
    StillHeld(usize),
    /// The lease had ended before, and another holds now.
    Taken {
        /// The claim that holds now, if it belongs to a client of Leasehold.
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
    /// Another claim held, and the attempt did not wait.
    Held,
    /// The grant came too late, or the store had forgotten the claim. Another attempt follows.
    GrantTooLate,
    /// Other claims held until the end of its wait.
    TimedOut,
}

impl Failure {
    #[allow(missing_docs, non_upper_case_globals)]
    #[deprecated = "renamed to Failure::GrantTooLate"]
    pub const Spent: Failure = Failure::GrantTooLate;
}
