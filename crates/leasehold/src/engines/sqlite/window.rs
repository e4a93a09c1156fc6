//! The part of a lock's queue that a transaction reads, however long the queue is.
//!
//! Grants follow arrival order and never skip an *eligible* waiter: one whose queue entry has
//! enough time left for a grant. So if one such waiter near the front still waits after the
//! transaction, the rows behind it had no influence on the result.
//!
//! Otherwise the transaction starts again with more rows. If each heartbeat read the whole queue,
//! thousands of waiters would keep the file busy and starve the holders' renewals.

use super::rows::{Rows, WaiterRow};
use leasehold_core::table::{QueueEntry, Record};
use leasehold_core::{ClaimId, Instant};
use rusqlite::Result;

/// The first waiters of a lock, plus any later ones that have a request in this transaction.
pub(super) struct QueueWindow {
    /// In arrival order.
    pub(super) rows: Vec<WaiterRow>,
    /// The arrival number of the last waiter in the whole queue.
    pub(super) last_arrival: i64,
    /// How many of the rows are the front of the queue; `None` if they are the whole queue.
    front_len: Option<usize>,
}

impl QueueWindow {
    /// Reads the first `size` waiters, and the rows of the claims `requesters`.
    pub(super) fn read(
        rows: Rows<'_>,
        resource: &str,
        size: u32,
        requesters: &[ClaimId],
    ) -> Result<QueueWindow> {
        let mut waiters = rows.first_waiters(resource, size)?;
        let front_len = waiters.len();
        let last = waiters.last().map_or(0, |row| row.arrival);

        // Fewer rows than requested means that this is the whole queue.
        if front_len < size as usize {
            return Ok(QueueWindow {
                rows: waiters,
                last_arrival: last,
                front_len: None,
            });
        }

        for claim in requesters {
            waiters.extend(
                rows.find_waiter(resource, *claim)?
                    .filter(|row| row.arrival > last),
            );
        }
        waiters.sort_by_key(|row| row.arrival);
        waiters.dedup_by_key(|row| row.arrival);

        Ok(QueueWindow {
            rows: waiters,
            last_arrival: rows.last_arrival(resource)?,
            front_len: Some(front_len),
        })
    }

    /// True if the whole queue would have led to the same `record` and the same replies.
    pub(super) fn is_sufficient(
        &self,
        record: &Record,
        now: Instant,
        requesters: &[ClaimId],
    ) -> bool {
        let Some(front_len) = self.front_len else {
            return true;
        };

        // A requester does not count: this transaction may have refreshed its entry, after an
        // earlier request had skipped it as not eligible.
        let is_eligible = |entry: &&QueueEntry| {
            entry.end.since(now) >= entry.margin && !requesters.contains(&entry.claim)
        };
        // A release that starts the n-th cooldown tells the n-th waiter to retry, so the window
        // must include those waiters too.
        let blocker = record
            .queue
            .iter()
            .skip(record.cooldowns())
            .find(is_eligible);

        blocker.is_some_and(|entry| {
            self.rows[..front_len]
                .iter()
                .any(|row| row.claim == entry.claim)
        })
    }
}
