//! Reads one page of the lock table.

use super::literals::{fill, literal};
use super::session::Session;
use super::{NOW, column, parse_row};
use crate::engines::record::store::{Page, PageRequest};
use crate::error::Error;
use mysql_async::Row;

/// Sorts after all UTF-8.
const END_OF_TABLE: &str = "X'FF'";

pub(super) async fn read(session: &Session, request: PageRequest<'_>) -> Result<Page, Error> {
    let after = literal(request.after);
    let offset = (request.max_scanned - 1).to_string();
    let values = [("{after}", &*after), ("{offset}", &offset)];
    let end = select(session, fill(include_str!("sql/page_end.sql"), &values)).await?;
    let next: Option<String> = end.first().map(|row| column(row, 0)).transpose()?;

    let values = [
        ("{now}", NOW),
        ("{after}", &after),
        (
            "{end}",
            &next.as_deref().map_or(END_OF_TABLE.to_owned(), literal),
        ),
        ("{min_free_age}", &request.min_free_age_micros().to_string()),
        ("{limit}", &request.max_records.to_string()),
    ];
    let records = select(session, fill(include_str!("sql/page.sql"), &values))
        .await?
        .iter()
        .map(|row| Ok((column(row, 5)?, parse_row(row)?)))
        .collect::<Result<Vec<_>, Error>>()?;

    if records.len() == request.max_records {
        return Ok(Page::partial(records));
    }
    Ok(Page { records, next })
}

async fn select(session: &Session, sql: String) -> Result<Vec<Row>, Error> {
    let results = session
        .run_script(vec![sql])
        .await
        .map_err(|failure| failure.error)?;
    Ok(results.into_iter().flat_map(|result| result.rows).collect())
}
