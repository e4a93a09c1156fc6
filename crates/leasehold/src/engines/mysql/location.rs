//! Describes the server and database that have a client's locks.

use super::{Mysql, column, literals};
use crate::engine::location::describe_server;
use crate::error::Error;

pub(super) async fn describe(store: &Mysql) -> Result<String, Error> {
    let link = store.batcher.link();
    let session = link.session().await?;
    let sql = if session.settings.is_galera {
        include_str!("sql/cluster_id.sql")
    } else {
        include_str!("sql/server_id.sql")
    };

    // A proxy may reject this statement.
    let result = session.run(&literals::fill(sql, &[]), Vec::new()).await;
    let rows = result.unwrap_or_default().rows;
    let id: Option<String> = rows.first().and_then(|row| column(row, 1).ok());

    let server = describe_server(&link.endpoint, id.as_deref());
    let database = store.batcher.database.target.database();
    Ok(format!("MySQL at {server}, database {database:?}"))
}
