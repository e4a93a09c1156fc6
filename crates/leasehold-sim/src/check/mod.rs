//! The promises of `docs/reference/guarantees.md`, as checks of a run.

pub(crate) mod liveness;
pub(crate) mod safety;

use std::time::Duration;

/// A promise that a run has broken.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// Which one.
    pub promise: Promise,
    /// When.
    pub at: Duration,
    /// The jobs and the figures that show it.
    pub details: String,
}

/// What is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Promise {
    /// No more permits are reported as held than the holders asked for.
    Exclusion,
    /// Tokens are unique, and rise from each grant to the next one that excludes it.
    TokensRise,
    /// A running holder is notified of its loss before the next grant, and the loss is final.
    LossComesFirst,
    /// A live holder keeps its lock while the store is healthy.
    HolderKeepsLock,
    /// A lock without a live holder is granted within the documented bound.
    LockIsFreeInTime,
    /// An acquire returns no error while the store is healthy.
    AcquireSucceeds,
    /// Every job finishes.
    WaiterIsServed,
    /// A waiter sends no more requests than documented.
    Cost,
    /// The library does not panic, and has no busy loop.
    NoPanic,
}
