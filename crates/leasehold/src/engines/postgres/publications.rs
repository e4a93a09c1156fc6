//! Finds the publications that include the lock table without naming it.
//!
//! A subscriber that lacks a published table stops at the first write to it, and applies nothing
//! from then on. So a client does not create the table while a subscriber may exist.

use super::session::Session;
use super::sql::Sql;
use crate::error::Error;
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

/// Fails if creating the table could stop a subscriber of the publications `names`. A slot does not
/// show whether its reader is a subscriber, or a change-data-capture client that needs no table.
pub(super) async fn protect_subscribers(session: &Session, names: &str) -> Result<(), Error> {
    let sql = &session.sql;
    let query = include_str!("sql/has_subscriber_slot.sql");
    let rows = session
        .query(query, &[(&sql.schema_name, Type::TEXT)])
        .await;

    // A server that hides its slots gives no evidence.
    let row = rows.ok().and_then(|rows| rows.into_iter().next());
    if !row.is_some_and(|row| row.try_get(0).unwrap_or(false)) {
        return Ok(());
    }

    let error = Error::config(format!(
        "the table {}.lock is missing, and the publication {names} would include it: a subscriber that lacks it stops replicating all tables, so first run this on each subscriber, if there is any: {} Then create it in this database",
        sql.schema_name,
        sql.ddl()
    ));
    Err(error.with_fix_sql(sql.setup_sql()))
}

/// The warning of the client that has created the table before any subscriber had a slot.
pub(super) fn warning(names: &str, sql: &Sql) -> String {
    format!(
        "creating the table {}.lock, which the publication {names} includes: a subscriber that lacks it stops replicating all tables, so run this on each: {}",
        sql.schema_name,
        sql.ddl()
    )
}
