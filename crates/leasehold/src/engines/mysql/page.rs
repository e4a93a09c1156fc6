//! Reads one page of the lock table, in one round trip.

use super::literals::{fill, literal};
use super::session::Session;
use super::{NOW, column, parse_row};
use crate::engines::record::store::{Page, PageRequest};
use crate::error::Error;

pub(super) async fn read(session: &Session, request: PageRequest<'_>) -> Result<Page, Error> {
    let values = [
        ("{now}", NOW),
        ("{after}", &literal(request.after)),
        ("{offset}", &(request.max_scanned - 1).to_string()),
        ("{min_free_age}", &request.min_free_age_micros().to_string()),
        ("{limit}", &request.max_records.to_string()),
    ];
    let script = vec![
        fill(include_str!("sql/page_end.sql"), &values),
        fill(include_str!("sql/page.sql"), &values),
        "SELECT NULLIF(@leasehold_page_end, X'FF')".to_owned(),
    ];
    let results = session
        .run_script(script)
        .await
        .map_err(|failure| failure.error)?;
    let [_, page, end] = &results[..] else {
        return Err(Error::unavailable("the server's response is incomplete"));
    };

    let records = page
        .rows
        .iter()
        .map(|row| Ok((column(row, 5)?, parse_row(row)?)))
        .collect::<Result<Vec<_>, Error>>()?;
    if records.len() == request.max_records {
        return Ok(Page::partial(records));
    }

    let next = end.rows.first().map_or(Ok(None), |row| column(row, 0))?;
    Ok(Page { records, next })
}
