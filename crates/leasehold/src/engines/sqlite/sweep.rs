//! Periodically removes the expired rows of resources that no client uses any more.
//!
//! Each sweep reads the next page of both tables, and starts again after the last. A row from
//! before a reboot has times of another clock, so it is `Unseen` at first: the sweep marks it, and
//! it expires a whole TTL later.

use super::origin::{LocalClient, Remaining};
use super::rows::{Nanos, Rows};
use rusqlite::Result;

/// The page size, for the holders and for the waiters.
const ROWS_PER_SWEEP: usize = 256;

const SWEEP_INTERVAL_NS: Nanos = 1_000_000_000;

/// Where and when this client's next sweep continues.
#[derive(Debug, Default)]
pub(super) struct Sweep {
    due_at: Nanos,
    last_holder: (String, i64),
    last_waiter: (String, i64),
}

impl Sweep {
    /// Sweeps if it is due. The first sweep is due at once, so that short-lived processes do their
    /// share.
    // Removing an expired row changes no result: operations that write remove such rows first, and
    // operations that read skip them. The sweep grants nothing; the next operation on that resource
    // does.
    pub(super) fn run(&mut self, rows: Rows<'_>, local: LocalClient<'_>) -> Result<()> {
        if local.now < self.due_at {
            return Ok(());
        }
        self.due_at = local.now + SWEEP_INTERVAL_NS;

        // An unreadable row stays, since it may be a live hold. Requests for its lock report it.
        self.sweep_holders(rows, local)?;
        self.sweep_waiters(rows, local)
    }

    fn sweep_holders(&mut self, rows: Rows<'_>, local: LocalClient<'_>) -> Result<()> {
        let page = rows
            .holders_after((&self.last_holder.0, self.last_holder.1), ROWS_PER_SWEEP)?
            .rows;
        self.last_holder = page
            .last()
            .map(|row| (row.resource.clone(), row.rank.as_i64()))
            .unwrap_or_default();

        for row in &page {
            match row.row_remaining(local) {
                remaining if remaining.is_expired() => rows.delete_holder(row)?,
                Remaining::Unseen(_) => rows.mark_holder_seen(row, local)?,
                _ => {}
            }
        }
        Ok(())
    }

    fn sweep_waiters(&mut self, rows: Rows<'_>, local: LocalClient<'_>) -> Result<()> {
        let page = rows
            .waiters_after((&self.last_waiter.0, self.last_waiter.1), ROWS_PER_SWEEP)?
            .rows;
        self.last_waiter = page
            .last()
            .map(|row| (row.resource.clone(), row.arrival))
            .unwrap_or_default();

        for row in &page {
            match row.remaining(local) {
                remaining if remaining.is_expired() => rows.delete_waiter(row)?,
                Remaining::Unseen(_) => rows.mark_waiter_seen(row, local)?,
                _ => {}
            }
        }
        Ok(())
    }
}
