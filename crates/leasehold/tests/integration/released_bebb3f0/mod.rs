//! A change that breaks this program breaks programs of users.
//!
//! It uses all that the library offered at commit bebb3f0 beyond `released_f572e2c`. It is never
//! edited.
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
const LONG: Duration = Duration::from_secs(60);

/// No lease ends while a test runs.
const HOUR: Duration = Duration::from_secs(3600);
