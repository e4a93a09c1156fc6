//! Describes the server, database and schema that have a client's locks.

use super::statements::{column_error, only_row};
use super::{Postgres, errors};
use crate::engine::location::describe_server;
use crate::error::Error;

pub(super) async fn describe(store: &Postgres) -> Result<String, Error> {
    let link = store.batcher.link();
    let session = link.session().await?;
    let sql = &session.sql;

    let rows = session.query(include_str!("sql/database.sql"), &[]).await;
    let rows = rows.map_err(|error| errors::statement_error(error, sql))?;
    let database: String = only_row(&rows)?.try_get(0).map_err(column_error)?;
    let id = session
        .disclosed_text(include_str!("sql/server_id.sql"))
        .await;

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
