//! Executes an edit of a record with `sql/edit.sql`.

use super::opener::PgOpener;
use super::session::Session;
use super::sql;
use super::statements::{Values, column_error, parse_row};
use crate::engines::record::store::{Stored, Write};
use crate::engines::record::support::link::Link;
use crate::error::Error;
use leasehold_core::ResourceName;
use leasehold_core::table::{Edit, LineEdit};
use std::time::Duration;

impl PgOpener {
    pub(super) async fn edit(
        &self,
        link: &Link<Session>,
        name: &ResourceName,
        edit: &Edit,
    ) -> Result<Write, Error> {
        let mut new_lines = String::new();
        for line in edit.lines.iter().filter(|line| line.action.is_new()) {
            new_lines += &format!("w {} {}\n", line.claim, line.permits);
        }

        let values: Values<'_> = &[
            &name.as_str(),
            &edit.new_record,
            &i64::from(edit.capacity),
            &edit.min_free().map(i64::from),
            &edit.client(),
            &edit.client_line,
            &(!edit.pause.is_zero()).then(|| micros(edit.pause)),
            &new_lines,
            &column(edit, |line| line.claim.to_string()),
            &column(edit, |line| line.action.as_str()),
            &column(edit, start_of),
            &column(edit, |line| i64::from(line.no.0)),
            &column(edit, |line| micros(line.terms.ttl)),
            &column(edit, |line| micros(line.terms.entry_ttl)),
            &column(edit, |line| micros(line.terms.heartbeat_interval)),
            &column(edit, |line| micros(line.terms.lock_delay)),
        ];

        let rows = self.query(link, sql::EDIT, values).await?;
        let Some(row) = rows.first() else {
            return Ok(Write::Conflict(Stored::absent()));
        };
        let has_written = row.try_get(0).map_err(column_error)?;
        Ok(Write::of_edit(edit, has_written, parse_row(row)?))
    }
}

fn column<T>(edit: &Edit, value: impl Fn(&LineEdit) -> T) -> Vec<T> {
    edit.lines.iter().map(value).collect()
}

/// A new claim must have no line at all, and any other one with its permits.
fn start_of(line: &LineEdit) -> String {
    if line.action.is_new() {
        return line.claim.to_string();
    }
    format!("{} {} ", line.claim, line.permits)
}

fn micros(duration: Duration) -> i64 {
    i64::try_from(duration.as_micros()).unwrap_or(i64::MAX)
}

#[cfg(test)]
#[cfg(all(unix, feature = "_servers"))]
mod tests {
    use super::super::open_store;
    use crate::engines::record::store::tests::assert_edits_as_the_core_does;
    use leasehold_testkit::postgres::PostgresServer;

    #[tokio::test]
    async fn statement_edits_as_the_core_does() {
        let server = PostgresServer::start();
        let url = server.url();

        assert_edits_as_the_core_does(async |context| {
            open_store(
                &crate::url::Url::parse(&url).unwrap(),
                Default::default(),
                context,
            )
            .await
            .unwrap()
            .0
        })
        .await;
    }
}
