//! Detects whether locks share an application's database, where its tools would see the lock table.

use mysql_async::prelude::Queryable;
use mysql_async::{Conn, Error as MyError};

pub(super) const REMEDY: &str = "keep locks in a database of their own, such as leasehold, and name it in the URL of all clients at once";

pub(super) const MIGRATION_RISK: &str = "Flyway and Prisma refuse a database that is not empty, and with baselineOnMigrate Flyway silently skips the first migration";

/// Lists the tables of the connection's database that its user can see.
pub(super) async fn list_tables(conn: &mut Conn) -> Result<Vec<String>, MyError> {
    conn.query("SHOW TABLES").await
}

/// True if the name of a database shows that it is meant for locks.
pub(super) fn is_dedicated(database: &str) -> bool {
    let name = database.to_lowercase();
    let mut words = name.split(|c: char| !c.is_alphabetic());
    words.any(|word| ["leasehold", "lock", "locks"].contains(&word))
}

pub(super) fn empty_database_warning(database: &str) -> String {
    format!(
        "creating the table leasehold_lock in the empty database {database}: {MIGRATION_RISK}; if this is an application's database, drop that table before it is migrated, and {REMEDY}"
    )
}
