//! Connections to Redis: one server, Sentinel or a Cluster.

pub(super) mod batch;
pub(super) mod brief_wait;
mod candidates;
pub(super) mod cluster;
pub(super) mod config;
pub(super) mod confirmations;
pub(super) mod connection;
pub(super) mod counter_raises;
pub(super) mod errors;
pub(crate) mod eviction;
pub(super) mod failover;
pub(crate) mod fallback_clients;
pub(super) mod features;
mod first_raise;
pub(super) mod handshake;
pub(super) mod info;
pub(super) mod node;
pub(super) mod online_replicas;
pub(super) mod recovery;
pub(super) mod replica_survey;
mod replica_wait;
mod request_queue;
mod round_trip;
pub(super) mod script;
pub(super) mod sentinel;
pub(super) mod servers;
pub(super) mod shards;
mod slots;
pub(super) mod socket;
#[cfg(feature = "tls")]
pub(super) mod tls;
