//! Compatibility tests for the whole API at commit f572e2c, in the order of its documentation.
//!
//! A change that breaks them breaks users' programs. Never edit an assertion or a library call.
#![cfg(all(
    feature = "conformance",
    feature = "diagnose",
    feature = "etcd",
    feature = "metrics",
    feature = "mysql",
    feature = "postgres",
    feature = "redis",
    feature = "sqlite",
    feature = "tls",
    feature = "tracing",
    feature = "zookeeper"
))]
#![allow(deprecated, reason = "an old name still works")]

mod blocking;
mod engine;
mod errors;
mod findings;
mod locks;
mod observers;
mod stores;
mod values;

use std::time::Duration;

/// Longer than any step takes on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Long enough that no lease expires during a test.
const LONG_TTL: Duration = Duration::from_secs(3600);
