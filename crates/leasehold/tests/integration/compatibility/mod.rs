//! Compatibility tests, which use the names that the manual of the last release shows.
//!
//! A change that breaks them breaks users' programs, and needs an upgrade step in the changelog.
//! An import, a type annotation or an exhaustive match is an assertion too: it must still compile.

mod blocking;
mod clients;
mod detached;
mod errors;
mod fences;
#[cfg(feature = "diagnose")]
mod findings;
mod kinds;
mod locks;
mod observers;
mod stores;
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
const TIMEOUT: Duration = Duration::from_mins(1);

/// Long enough that no lease expires during a test.
const LONG_TTL: Duration = Duration::from_hours(1);

fn temp_sqlite_url() -> (tempfile::TempDir, String) {
    let folder = tempfile::tempdir().unwrap();
    let url = format!("sqlite:{}", folder.path().join("locks.db").display());
    (folder, url)
}
