//! Leasehold: the distributed lock that a service can trust.
//!
//! ```
//! # async fn example() -> Result<(), leasehold::Error> {
//! use leasehold::Client;
//! use std::time::Duration;
//!
//! let client = Client::connect("memory:").await?; // or redis://localhost, sqlite:/var/lib/app/locks.db
//! let lock = client.mutex("order:123:pay")?.ttl(Duration::from_secs(30)); // a cheap handle
//!
//! // Waits for up to 5 s, runs the work, and releases. A busy or lost lock is an error.
//! lock.using(Duration::from_secs(5), async |guard| {
//!     guard.check(Duration::ZERO)?; // fails if the lock is lost
//!     println!("paid, with token {}", guard.token()); // protect writes with guard.fence_with
//!     Ok(())
//! })
//! .await
//! # }
//! ```
//!
//! Start with [`Client`], [`Lock`] and [`Guard`]. Code without async uses [`blocking`].
//!
//! | task | API |
//! |---|---|
//! | locks in a service | [`Client`], [`Lock`], [`Guard`], [`Error`] |
//! | read-write locks, lock sets, leader election | [`RwLock`], [`LockSet`], [`Election`] |
//! | threads without async | [`blocking`] |
//! | rejecting writes from stale holders | [`fence`] |
//! | metrics and logs | [`observers`], [`Observer`] |
//! | the options in the URL of a store | [`engines`] |
//! | a URL without its password, for logs | [`url`] |
//!
//! # Guarantees
//! No lease-based lock gives strict mutual exclusion in an asynchronous system, because a process
//! can be paused between checking the lock and acting on it. So there are three separate
//! guarantees: *reported exclusion* under bounded clock drift (see [`Guard`]), *tokens* that
//! increase with every grant (see [`Token`]), and, for a resource that checks tokens, that an older
//! holder never overwrites a newer one.
//!
//! # Features
//! - `redis`, `tls` (default): Redis 6.0 or newer, and Valkey. `memory:` needs no feature.
//! - `postgres`, `mysql`, `etcd`, `zookeeper`, `kubernetes`, `objects` (object storage): stores.
//! - `sqlite`: the embedded engine, for the processes of one host.
//! - `metrics`, `tracing`: [`observers`] that report lock events to these crates.
//! - `diagnose`: the checks of `leasehold doctor`.
//! - `conformance`: the test suites that every engine must pass.
#![cfg_attr(not(test), warn(clippy::unwrap_used))]
#![cfg_attr(docsrs, feature(doc_cfg))]
#![cfg_attr(
    all(test, not(feature = "_simulation")),
    allow(unused, reason = "some unit tests need all engines")
)]
#![cfg_attr(
    not(all(
        feature = "conformance",
        feature = "diagnose",
        feature = "etcd",
        feature = "kubernetes",
        feature = "mysql",
        feature = "objects",
        feature = "postgres",
        feature = "sqlite",
        feature = "tls",
        feature = "zookeeper"
    )),
    allow(dead_code, reason = "each feature uses a part of the shared code")
)]
#![cfg_attr(
    windows,
    allow(
        clippy::missing_const_for_thread_local,
        reason = "it misses `const` on this target"
    )
)]

pub mod blocking;
mod client;
#[cfg(feature = "conformance")]
#[doc(hidden)]
pub mod conformance;
#[cfg(all(
    any(test, fuzzing),
    feature = "etcd",
    feature = "kubernetes",
    feature = "mysql",
    feature = "objects",
    feature = "postgres",
    feature = "redis",
    feature = "sqlite",
    feature = "tls",
    feature = "zookeeper"
))]
mod destination;
#[cfg(feature = "diagnose")]
pub mod diagnose;
mod driver;
#[doc(hidden)]
pub mod engine;
pub mod engines;
mod error;
pub mod fence;
#[cfg(feature = "diagnose")]
mod finding;
#[cfg(fuzzing)]
pub mod fuzzing;
#[doc(hidden)]
pub mod internal;
mod lock;
mod net;
pub mod observers;
mod outcome;
#[doc(hidden)]
pub mod runtime;
#[cfg(feature = "_simulation")]
#[doc(hidden)]
pub mod simulation;
pub mod url;
mod weak_map;

pub use client::{Client, ClientBuilder};
pub use engine::{ClaimInfo, ClaimState, ClientInfo, Inspection};
pub use engines::fallback::Fallback;
pub use error::{Error, ErrorKind};
pub use leasehold_core::{
    ClaimId, Durability, HoldPolicy, Instant, NameError, PermitRequest, PolicyError, Renewal,
    ResourceName, Timing, Token,
};
pub use lock::detached_hold::DetachedHold;
pub use lock::guard::{Detached, Guard, TransactionCheck};
pub use lock::kinds::{
    Election, GuardSet, LeaderChanges, Lock, LockPool, LockSet, MemberSet, Mutex, RwLock,
};
pub use lock::session::Owner;
pub use observers::observer::{EventKind, LockEvent, Observer};
pub use outcome::{Failure, GuardState, LossReason, Released};
pub use url::Credentials;
