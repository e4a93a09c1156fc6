//! The guarantees that the simulator checks, and their violations.

use std::time::Duration;

/// A violation of a guarantee in a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The guarantee that was violated.
    pub guarantee: Guarantee,
    /// The time of the violation.
    pub at: Duration,
    /// A description, with the jobs and values involved.
    pub details: String,
}

/// A guarantee that the simulator checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Guarantee {
    /// No more permits are reported as held than the lock's limit allows.
    Exclusion,
    /// Tokens are unique, and increase from each grant to the next conflicting one.
    TokensRise,
    /// A running holder is notified of its loss before the next grant, and the loss is final.
    LossComesFirst,
    /// The store keeps a lease at least until its holder's deadline.
    StoreKeepsLease,
    /// `Guard::run` cancels its work when the lock is lost, and only then.
    WorkIsCancelled,
    /// A durable lock is on the replicas before it is reported as held.
    Durability,
    /// A released lock stays in cooldown for its `min_hold`.
    MinHold,
    /// An expired lock stays in cooldown for its `lock_delay`.
    LockDelay,
    /// A lease is renewed until its `max_hold` and no longer. A fixed lease is never renewed.
    MaxHold,
    /// An expired lease cannot be renewed.
    ExpiryIsFinal,
    /// A force-released holder loses its lock by its next renewal.
    Revocation,
    /// A holder whose lock the store has lost is notified by its next renewal.
    DataLossIsNoticed,
    /// After a semaphore has shrunk, grants respect the new limit.
    LoweredLimit,
    /// A semaphore that has grown admits its waiters.
    RaisedLimit,
    /// Waiters are served in the order of their arrival.
    ArrivalOrder,
    /// A client passes a lock among its tasks only briefly while another client waits.
    BoundedOvertaking,
    /// A live holder keeps its lock while the store is healthy.
    HolderKeepsLock,
    /// A live holder keeps its lock through an outage of the documented length.
    HolderSurvivesOutage,
    /// A lock without a live holder is granted within the documented bound.
    LockIsFreeInTime,
    /// A released or cancelled claim disappears from every server that its client reaches.
    NothingLeftBehind,
    /// A Redlock server does not vote for `max_ttl` after a restart or a flush.
    Quarantine,
    /// Locks move back from the fallback once the first store has recovered.
    Failback,
    /// An acquire returns no error while the store is healthy.
    AcquireSucceeds,
    /// Every job finishes.
    WaiterIsServed,
    /// A waiter sends no more requests than documented.
    Cost,
    /// A wait fails with a deadlock only if it was in a cycle of certain waits at one instant.
    NoFalseVictim,
    /// A cycle of certain waits fails exactly one of them.
    OneVictim,
    /// On a healthy store nearby, it does so within 5 s, or 3 s for a wait for the caller's own hold.
    DeadlockEndsInTime,
    /// Each member of a likely cycle gets one warning, once that has lasted for 10 s.
    LikelyCycleIsReported,
    /// The library does not panic, and has no busy loop.
    NoPanic,
}
