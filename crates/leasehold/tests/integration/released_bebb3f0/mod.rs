//! Compatibility tests for the API that commit bebb3f0 added after `released_f572e2c`.
//!
//! A change that breaks them breaks users' programs. Never edit an assertion or a library call.
#![cfg(all(
    feature = "conformance",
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
#![allow(deprecated, reason = "an old name still works")]

mod blocking;
mod engine;
mod fences;
mod kinds;
mod stores;
mod values;

use std::time::Duration;

/// Longer than any step takes on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Long enough that no lease expires during a test.
const LONG_TTL: Duration = Duration::from_secs(3600);
