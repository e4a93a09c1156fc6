//! Servers, proxies and wait helpers for tests, benchmarks and `xtask`.
//!
//! Each server listens on a free loopback port, keeps its files in a temporary directory, and is
//! killed on drop. If a server does not start, its fixture panics with `server did not start: …`,
//! the only failure that `cargo xtask test` retries.

pub mod child;
pub mod clock;
#[cfg(feature = "redis-client")]
pub mod crowd;
#[cfg(feature = "edits")]
pub mod edits;
pub mod etcd;
#[cfg(feature = "redis-client")]
pub mod failover;
pub mod fake_bucket;
pub mod galera;
#[cfg(feature = "edits")]
pub mod hand_offs;
pub mod kubernetes;
pub mod minio;
pub mod mysql;
pub mod overlaps;
pub mod postgres;
pub mod process;
pub mod proxy;
#[cfg(feature = "edits")]
mod random;
pub mod redis;
pub mod redis_service;
pub mod rounds;
#[cfg(feature = "redis-client")]
pub mod sentinel;
pub mod skip;
pub mod terminal;
pub mod throttle;
pub mod tool;
pub mod web;
pub mod zookeeper;

#[cfg(feature = "sql-client")]
pub use sqlx;
