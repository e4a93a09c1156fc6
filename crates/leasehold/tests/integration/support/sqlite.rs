//! The SQLite fixture: a lock database in a temporary directory.

use leasehold::ResourceName;
use leasehold::conformance::{Pending, Store};
use leasehold::engine::{Context, Engine};
use leasehold::engines;
use leasehold::runtime::Runtime;
use rusqlite::Connection;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tempfile::TempDir;

/// Opens a fresh store.
pub fn open() -> Database {
    Database::new()
}

/// A lock database that is deleted with its directory on drop.
pub struct Database {
    directory: TempDir,
    runtime: Runtime,
}

impl Database {
    /// Creates the directory. The first client creates the database.
    pub fn new() -> Database {
        Database {
            directory: TempDir::new().unwrap(),
            runtime: Runtime::with_thread("sqlite").unwrap(),
        }
    }

    /// Returns the path of the database file, which may not exist yet.
    pub fn path(&self) -> PathBuf {
        self.directory.path().join("locks.db")
    }

    /// Returns the directory that contains the database.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Returns the `sqlite:` URL of the database.
    pub fn url(&self) -> String {
        format!("sqlite:{}", self.path().display())
    }

    /// Opens the database directly, without an engine.
    pub fn raw_connection(&self) -> Connection {
        Connection::open(self.path()).unwrap()
    }
}

impl Store for Database {
    fn runtime(&self) -> &Runtime {
        &self.runtime
    }

    fn connect(&self, context: Context) -> Pending<'_, Arc<dyn Engine>> {
        Box::pin(async { engines::open(&self.url(), context).await.unwrap() })
    }

    fn residue<'a>(&'a self, resource: &'a ResourceName) -> Pending<'a, Vec<String>> {
        let conn = self.raw_connection();
        let mut entries = Vec::new();
        for table in ["holder", "waiter"] {
            let mut query = conn
                .prepare(&format!("SELECT claim FROM {table} WHERE resource = ?1"))
                .unwrap();
            let claims = query
                .query_map([resource.as_str()], |row| row.get::<_, String>(0))
                .unwrap();
            entries.extend(claims.map(|claim| format!("{table} {}", claim.unwrap())));
        }
        Box::pin(async { entries })
    }
}
