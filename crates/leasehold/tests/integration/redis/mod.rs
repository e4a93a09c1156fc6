//! The Redis engine on a real server: its requests, the keys that it leaves, and its errors.
#![cfg(feature = "redis")]

mod cleanup;
mod connections;
mod foreign_keys;
mod permissions;
mod requests;
mod runtimes;
mod server_checks;
