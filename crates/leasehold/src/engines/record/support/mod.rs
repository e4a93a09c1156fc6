//! What several stores share: group commit, connections, clocks and names.

pub(crate) mod batch;
mod batch_queue;
pub(crate) mod batch_statement;
pub(crate) mod leases;
pub(crate) mod link;
pub(crate) mod monitor;
pub(crate) mod name_encoding;
#[cfg(all(feature = "diagnose", any(feature = "mysql", feature = "postgres")))]
pub(crate) mod recovery_finding;
pub(crate) mod servers;
pub(crate) mod stamps;
pub(crate) mod statements;
#[cfg(any(feature = "kubernetes", feature = "objects"))]
pub(crate) mod store_clock;
