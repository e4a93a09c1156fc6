//! The Redis engine on a real server: its requests, the keys that it leaves, and its errors.
#![cfg(feature = "redis")]

mod batches;
mod cleanup;
mod connections;
mod data_loss;
mod eviction;
mod faults;
mod foreign_keys;
mod list;
mod outages;
mod permissions;
mod permits;
mod queue;
mod races;
mod recovery;
mod requests;
mod runtimes;
mod server_checks;
mod services;
mod tokens;
mod wire;
