//! Describes where a client's locks are, and finds those of a client with a slightly different URL.

use super::config::is_bare_identifier;
use super::opener::PgOpener;
use super::statements::{column_error, only_row, parse_row};
use super::{NAME, Postgres, errors, sql};
use crate::engine::location::describe_server;
use crate::engines::record::store::Stored;
use crate::error::Error;
use futures_util::future::join_all;
use leasehold_core::ResourceName;
use tokio_postgres::types::Type;

/// Each of them costs a statement for every acquire.
const MAX_OTHER_SCHEMAS: usize = 16;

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

/// Returns the schemas with locks that peers use if they have, or lack, the option `schema` of
/// Prisma's URLs.
pub(super) fn other_schemas(database: &PgOpener) -> Vec<&str> {
    let own = &database.target.sql.schema_name;
    let Some(all) = database
        .schemas
        .get()
        .filter(|_| !database.target.has_lock_schema)
    else {
        return Vec::new();
    };

    // Two applications with an option `schema` each are meant to be apart.
    let is_other = |schema: &&str| (*schema == "leasehold") != (own == "leasehold");
    let others = all.split(", ").filter(is_other);
    others
        .filter(|schema| is_bare_identifier(schema))
        .take(MAX_OTHER_SCHEMAS)
        .collect()
}

/// Leaves out a schema that this user may not read.
pub(super) async fn load_from_other_schemas(
    store: &Postgres,
    name: &ResourceName,
) -> Result<Vec<(Stored, Error)>, Error> {
    let session = store.batcher.link().session().await?;
    let own = &session.sql.schema_name;

    let load = async |other: &str| {
        let load = sql::load_from(other);
        let rows = session.query(&load, &[(&name.as_str(), Type::TEXT)]).await;
        let stored = parse_row(rows.ok()?.first()?).ok()?;

        let error = Error::config(format!(
            "this lock is in use in the schema {other}, which does not exclude this URL's schema {own}: add lock_schema={other} to the URL to share its locks, or lock_schema={own} to keep them apart"
        ));
        Some((stored, error.with_engine(NAME)))
    };

    let mut loads = Vec::new();
    for schema in other_schemas(&store.batcher.database) {
        loads.push(load(schema));
    }
    Ok(join_all(loads).await.into_iter().flatten().collect())
}
