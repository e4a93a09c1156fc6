//! The rules of Leasehold: which claim may hold a resource, and for how long.
//!
//! **This crate is internal.** Depend on [`leasehold`](https://docs.rs/leasehold) instead. Only the
//! items that it re-exports are a stable API; all others may change in any minor release.
//!
//! A **resource** is a name that processes lock. A **claim** is one attempt to acquire *k* of the
//! resource's *n* **permits**, and has a fresh 128-bit id. Claims queue in arrival order, and the
//! **holders** are the longest prefix of the queue whose permits fit. A **grant** comes with a
//! fencing **token**, which is larger than that of every earlier grant, and with a **lease**. The
//! holder computes the lease's deadline from the time at which it sent the successful request, so
//! the deadline passes before the store can grant the lock to another client.
//!
//! This crate never reads a clock, does I/O, spawns, waits or generates random numbers. Time and
//! random seeds are arguments, so the simulator runs the production code.
#![cfg_attr(not(test), warn(clippy::unwrap_used))]
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;
#[cfg(test)]
extern crate std;

pub mod access;
mod claim;
pub mod deadlock;
pub mod hand_off;
mod holder;
mod lease;
mod local_queue;
mod name;
pub mod overload;
mod policy;
pub mod quorum;
pub mod recovery;
mod request;
pub mod table;
mod time;
mod token;
pub mod window;

pub use claim::{ClaimId, ParseClaimIdError, PermitRequest, ReqNo};
pub use holder::{
    Event, Failed, HeartbeatGrid, Holder, Input, LossReason, Released, Reply, Request,
    RequestError, Start, Verb, Wait,
};
pub use lease::Timing;
pub use local_queue::{LocalQueue, QueueEvent, QueueOptions, Ticket};
pub use name::{NameError, ResourceName, fnv1a};
pub use policy::{Durability, HoldPolicy, PolicyError, Renewal};
pub use request::{
    Block, Blocker, ClaimOptions, ClaimReply, Confirmation, Grant, LeaseSpan, LeaseTerms,
    Operation, ReleaseMode, ReleaseReply, RenewReply, Renewed,
};
pub use table::Table;
pub use time::Instant;
pub use token::Token;
