//! A change that breaks this program breaks programs of users.
//!
//! It uses all that the library offered at commit f572e2c, ordered as in its documentation. It is
//! never edited, except to add what a later release offers.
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
const LONG: Duration = Duration::from_secs(60);

/// No lease ends while a test runs.
const HOUR: Duration = Duration::from_secs(3600);
