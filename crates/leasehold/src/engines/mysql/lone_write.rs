//! Executes one write as one prepared statement, which costs the server far less than a script.
//!
//! A grant counts only if the stored record names it. Only MariaDB can return that record from the
//! write itself, after the table's triggers have run. On other servers, a prepared write would need
//! a second round trip for the read, so they get the script of `batch`.

use super::literals::fill;
use super::outcome::Outcome;
use super::put::{self, SAME_FORMAT};
use super::session::Session;
use super::{NOW, TOKENS_PER_WRITE, WRITABLE, column, parse_row, select_sql};
use crate::engines::record::claims::Claims;
use crate::engines::record::store::{Stored, Write};
use crate::engines::record::support::batch_statement::{Statement, StatementKind};
use crate::error::Error;
use leasehold_core::ResourceName;
use mysql_async::prelude::Queryable;
use mysql_async::{Conn, Error as MyError, Row, Value};
use rustc_hash::FxHashMap;
use std::sync::LazyLock;

/// `put_batch.sql` for one row, with the parameters of [`parameters`].
static SQL: LazyLock<String> = LazyLock::new(|| {
    // This row does the work of `begin_batch.sql`.
    let may_write = format!("{WRITABLE} AND COALESCE(@@global.server_id = ?, TRUE)");
    let time_base = format!("IF({may_write}, COALESCE(?, {NOW}), NULL)");
    let row = format!("(?, NULL, {time_base} + LENGTH(@leasehold_log := ''), CAST(? AS BINARY))");

    let may_swap = format!("version = ? AND {NOW} - time_base < ?");
    let may_write = format!("IF(?, body = '' OR ? AND {SAME_FORMAT}, {may_swap})");
    let template = concat!(
        include_str!("sql/put_batch.sql"),
        include_str!("sql/returning.sql")
    );

    let values = [
        ("{rows}", &*row),
        ("{may}", &may_write),
        ("{appends}", "body <> '' AND ?"),
        ("{body}", "COALESCE(CAST(? AS BINARY), VALUES(body))"),
        ("{entry}", "CAST(? AS BINARY)"),
        ("{names}", "name"),
        ("@leasehold_now", NOW),
        ("{now}", NOW),
    ];
    fill(template, &values)
});

/// Prepares the statement, and tries it. A proxy may reject it, or drop the row that it returns.
pub(super) async fn is_supported(conn: &mut Conn, probe: &Statement) -> Result<bool, MyError> {
    match conn
        .exec_first::<Row, _, _>(SQL.as_str(), parameters(probe, None))
        .await
    {
        Ok(row) => Ok(row.is_some_and(|row| parse_row(&row).is_ok())),
        Err(MyError::Server(_)) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Executes a write, which waits for its row.
pub(super) async fn execute(
    session: &Session,
    write: &Statement,
    claims: &Claims,
) -> Result<Write, Error> {
    let values = parameters(write, session.settings.server_id);
    let rows = session.run(&SQL, values).await?.rows;
    let outcome = read_outcome(session, write, rows.first()).await;

    Ok(outcome
        .map_err(Error::with_unknown_outcome)?
        .result(write, &[write], claims)
        .expect("a write that was sent is not skipped"))
}

/// Returns the values for the placeholders of `put_batch.sql`, in their order there.
fn parameters(write: &Statement, server_id: Option<u64>) -> Vec<Value> {
    let is_create = write.kind == StatementKind::Create;
    let (inserted, replacement) = if is_create {
        (write.text.as_str(), None)
    } else {
        ("", Some(write.text.as_str()))
    };

    let row = [
        write.name.as_str().into(),
        server_id.into(),
        write.time_base_micros().map(u64::cast_signed).into(),
        inserted.into(),
    ];
    let may_write = [
        is_create.into(),
        (!write.entry.is_empty()).into(),
        (write.version / TOKENS_PER_WRITE).into(),
        write.valid_for_micros().into(),
    ];
    let appends = [is_create.into()];
    let texts = [replacement.into(), write.entry.as_str().into()];

    [&row[..], &may_write, &appends, &may_write, &texts].concat()
}

async fn read_outcome(
    session: &Session,
    write: &Statement,
    row: Option<&Row>,
) -> Result<Outcome, Error> {
    let (log, record) = read_returned(session, &write.name, row).await?;
    let log = put::parse_log(&log).ok_or_else(unreported_error)?;

    let name = write.name.as_str().to_owned();
    let records = FxHashMap::from_iter(record.map(|record| (name, record)));
    Ok(Outcome { log, records })
}

/// Reads the log and the record from the row of `returning.sql`.
pub(super) async fn read_returned(
    session: &Session,
    name: &ResourceName,
    row: Option<&Row>,
) -> Result<(String, Option<Stored>), Error> {
    let row = row.ok_or_else(unreported_error)?;

    let is_too_large = row.as_ref(3) == Some(&Value::NULL);
    let record = if is_too_large {
        load(session, name).await?
    } else {
        Some(parse_row(row)?)
    };
    Ok((column(row, 5)?, record))
}

pub(super) async fn load(session: &Session, name: &ResourceName) -> Result<Option<Stored>, Error> {
    let read = session
        .run(&select_sql("name = ?"), vec![name.as_str().into()])
        .await?;
    read.rows.first().map(parse_row).transpose()
}

fn unreported_error() -> Error {
    Error::unexpected_reply("the server did not report a write")
}
