//! Compatibility tests, which use the whole API of every release under its original names.
//!
//! A change that breaks them breaks users' programs. Never edit an assertion or a library call.
//! An import, a type annotation or an exhaustive match is an assertion too: it must still compile.
#![allow(deprecated, reason = "an old name still works")]

mod blocking;
mod clients;
mod detached;
mod engine;
mod errors;
mod fences;
#[cfg(feature = "diagnose")]
mod findings;
mod kinds;
mod locks;
mod observers;
mod runtime;
#[cfg(all(
    feature = "diagnose",
    feature = "etcd",
    feature = "mysql",
    feature = "postgres",
    feature = "tls",
    feature = "zookeeper"
))]
mod stores;
mod suites;
#[cfg(all(
    feature = "etcd",
    feature = "kubernetes",
    feature = "mysql",
    feature = "objects",
    feature = "postgres",
    feature = "tls",
    feature = "zookeeper"
))]
mod urls;
mod values;

use std::time::Duration;

/// Longer than any step takes on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Long enough that no lease expires during a test.
const LONG_TTL: Duration = Duration::from_secs(3600);

fn temp_sqlite_url() -> (tempfile::TempDir, String) {
    let folder = tempfile::tempdir().unwrap();
    let url = format!("sqlite:{}", folder.path().join("locks.db").display());
    (folder, url)
}
