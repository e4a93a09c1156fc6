//! Describes the server, database and schema that have a client's locks.

use super::statements::column_error;
use super::{Postgres, errors};
use crate::engine::location::describe_server;
use crate::error::Error;

pub(super) async fn describe(store: &Postgres) -> Result<String, Error> {
    let link = store.batcher.link();
    let session = link.session().await?;
    let sql = &session.sql;

    let row = session
        .client
        .query_typed_one(include_str!("sql/database.sql"), &[])
        .await;
    let row = row.map_err(|error| errors::statement_error(error, sql))?;
    let database: String = row.try_get(0).map_err(column_error)?;

    // Some hosted servers do not disclose their ID.
    let row = session
        .client
        .query_typed_one(include_str!("sql/server_id.sql"), &[])
        .await;
    let id: Option<String> = row.and_then(|row| row.try_get(0)).ok();

    let server = describe_server(&link.endpoint, id.as_deref());
    Ok(format!(
        "PostgreSQL at {server}, database {database:?}, schema {:?}",
        sql.schema_name
    ))
}

/// Picks the schema to recommend from the sorted list of those with lock tables. It must not depend
/// on the client's own, or each side of a split would be advised to stay where it is.
pub(super) fn common_schema(all: &str) -> &str {
    let default = all.split(", ").find(|schema| *schema == "leasehold");
    default.or(all.split(", ").next()).unwrap_or(all)
}
