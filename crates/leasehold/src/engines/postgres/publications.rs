//! Finds the publications that include the lock table without naming it.
//!
//! A subscriber that lacks a published table stops at the first write to it, and applies nothing
//! from then on. A change-data-capture client needs no such table, so this is no reason to fail.

use super::session::Session;
use super::sql::Sql;
use tokio_postgres::types::Type;

/// Returns their names, separated by commas. `None` if there is none.
pub(super) async fn find(session: &Session) -> Option<String> {
    let schema = &session.sql.schema_name;
    let of_database = session
        .query(include_str!("sql/database_publications.sql"), &[])
        .await;
    let of_schema = session
        .query(
            include_str!("sql/schema_publications.sql"),
            &[(schema, Type::TEXT)],
        )
        .await;

    // A server that lacks one of these catalogs has no such publications.
    let rows = of_database.into_iter().chain(of_schema).flatten();
    let names: Vec<String> = rows.filter_map(|row| row.try_get(0).ok()).collect();
    (!names.is_empty()).then(|| names.join(", "))
}

/// The warning of the client that has created the table.
pub(super) fn warning(names: &str, sql: &Sql) -> String {
    format!(
        "creating the table {}.lock, which the publication {names} includes: a subscriber that lacks it stops replicating all tables, so run this on each: {}",
        sql.schema_name,
        sql.ddl()
    )
}
