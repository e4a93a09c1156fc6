//! Describes where a client's locks are, and finds those of a client with a slightly different URL.

use super::opener::PgOpener;
use super::statements::{column_error, only_row, parse_row};
use super::{NAME, Postgres, errors, sql};
use crate::engine::location::describe_server;
use crate::engines::record::store::Stored;
use crate::error::Error;
use leasehold_core::ResourceName;
use tokio_postgres::types::Type;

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

/// Returns the schema of the peers that have, or lack, the option `schema` of Prisma's URLs, if it
/// has locks. Any other schema than Prisma's default may be one that `lock_schema` has chosen.
fn other_schema(database: &PgOpener) -> Option<&'static str> {
    let target = &database.target;
    if target.has_lock_schema {
        return None;
    }

    let other = if target.sql.schema_name == "leasehold" {
        "public"
    } else {
        "leasehold"
    };
    let mut with_locks = database.schemas.get()?.split(", ");
    with_locks.any(|schema| schema == other).then_some(other)
}

pub(super) fn split_error(database: &PgOpener) -> Option<Error> {
    let other = other_schema(database)?;
    let own = &database.target.sql.schema_name;

    let error = Error::config(format!(
        "this lock is in use in the schema {other}, which does not exclude this URL's schema {own}: add lock_schema={other} to the URL to share its locks, or lock_schema={own} to keep them apart"
    ));
    Some(error.with_engine(NAME))
}

pub(super) async fn load_from_other_schema(
    store: &Postgres,
    name: &ResourceName,
) -> Result<Stored, Error> {
    let Some(schema) = other_schema(&store.batcher.database) else {
        return Ok(Stored::absent());
    };

    let session = store.batcher.link().session().await?;
    let load = sql::load_from(schema);
    let rows = session.query(&load, &[(&name.as_str(), Type::TEXT)]).await;
    let rows = rows.map_err(|error| errors::read_error(error, &session.sql))?;
    rows.first().map_or(Ok(Stored::absent()), parse_row)
}
