//! Locks on Redis: claims, renewals, releases and inspection.

pub(super) mod claim;
pub(super) mod claim_table;
pub(super) mod copies;
mod durable;
mod early_confirmation;
pub(super) mod events;
pub(super) mod expiries;
pub(super) mod generation;
pub(super) mod inspect;
pub(super) mod locks;
pub(super) mod messages;
mod missing_fallback;
pub(super) mod notifications;
mod pause;
pub(super) mod permits;
mod recovery;
pub(super) mod redirects;
pub(super) mod registry;
pub(super) mod release;
mod renew;
mod replica_loss;
pub(super) mod restorable;
pub(super) mod tokens;
pub(super) mod tracking;
pub(super) mod unattended;

pub(super) const NAME: &str = "redis";
