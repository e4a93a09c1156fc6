//! The Redis protocol of Leasehold without I/O: key names, Lua scripts, requests and replies.
//!
//! **This crate is internal**, and its API may change in any minor release. Depend on
//! [`leasehold`](https://docs.rs/leasehold) instead.
//!
//! A connection sends a [`Call`] as `EVALSHA` and decodes a [`Reply`], which the outcome types
//! parse. The library and the simulator share this crate, so the simulator runs the code that
//! ships.
#![cfg_attr(not(test), warn(clippy::unwrap_used))]
#![forbid(unsafe_code)]

mod call;
mod cluster;
pub mod copies;
mod keys;
pub mod probe;
pub mod quorum;
pub mod record;
pub mod recovery;
mod reply;
mod scripts;

pub use call::{
    Call, Change, ClientRegistry, Detach, HoldState, LockCall, NativeClaim, claim, detach, forget,
    inspect, lock_value, raise, raise_and_claim, raise_to, raise_unless_low, registry,
    registry_claim, registry_field, release, release_batch, release_hot, renew, renew_batch,
};
pub use cluster::SlotRange;
pub use keys::{Keys, PrefixError, RecoveryKeys, SLOTS, Space, slot};
pub use reply::{
    ClaimOutcome, LockState, LockView, Malformed, NativeOutcome, Push, Record, RegistryEntry,
    ReleaseOutcome, RenewOutcome, Reply, WaiterView, counter,
};
pub use scripts::{Script, preloaded_scripts, scripts};
