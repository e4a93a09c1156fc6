//! Periodically removes the expired rows of resources that no client uses any more.

use super::rows::{Here, Left, Nanos, Rows};
use rusqlite::Result;

/// Applies to each table.
const ROWS: u32 = 256;

const EVERY: Nanos = 1_000_000_000;

/// Where and when this client's next sweep continues.
#[derive(Debug, Default)]
pub(super) struct Sweep {
    due: Nanos,
    holder: (String, i64),
    waiter: (String, i64),
}

impl Sweep {
    /// Sweeps if it is due. The first sweep is due at once, so that short-lived processes do their
    /// share.
    // Removing an expired row changes no result: operations that write remove such rows first, and
    // operations that read skip them. The sweep grants nothing; the next operation on that resource
    // does.
    pub(super) fn run(&mut self, rows: Rows<'_>, here: Here<'_>) -> Result<()> {
        if here.now < self.due {
            return Ok(());
        }
        self.due = here.now + EVERY;
        let swept = self.holders(rows, here).and_then(|()| self.waiters(rows, here));
        match swept {
            // An unreadable row does not fail the transaction. Requests for its lock report it.
            Err(rusqlite::Error::FromSqlConversionFailure(..)) => Ok(()),
            swept => swept,
        }
    }

    fn holders(&mut self, rows: Rows<'_>, here: Here<'_>) -> Result<()> {
        let found = rows.holders_after((&self.holder.0, self.holder.1), ROWS)?;
        self.holder =
            found.last().map(|row| (row.resource.clone(), row.rank.as_i64())).unwrap_or_default();
        for row in &found {
            match row.record_left(here) {
                left if left.has_ended() => rows.delete_holder(row)?,
                Left::Unseen(_) => rows.watch_holder(row, here)?,
                _ => {}
            }
        }
        Ok(())
    }

    fn waiters(&mut self, rows: Rows<'_>, here: Here<'_>) -> Result<()> {
        let found = rows.waiters_after((&self.waiter.0, self.waiter.1), ROWS)?;
        self.waiter =
            found.last().map(|row| (row.resource.clone(), row.arrival)).unwrap_or_default();
        for row in &found {
            match row.left(here) {
                left if left.has_ended() => rows.delete_waiter(row)?,
                Left::Unseen(_) => rows.watch_waiter(row, here)?,
                _ => {}
            }
        }
        Ok(())
    }
}
