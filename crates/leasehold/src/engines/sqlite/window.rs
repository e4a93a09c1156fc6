//! The part of a lock's queue that a transaction reads, however long the queue is.
//!
//! Grants follow arrival order and never skip an eligible waiter. So if one such waiter near the
//! front still waits after the transaction, the rows behind it had no influence on the result.

use super::rows::{Rows, Waiter};
use leasehold_core::table::{Place, Record};
use leasehold_core::{ClaimId, Instant};
use rusqlite::Result;

/// The first waiters of a lock, plus any later ones that have a request in this transaction.
pub(super) struct Window {
    /// In arrival order.
    pub(super) rows: Vec<Waiter>,
    /// The arrival number of the last waiter in the whole queue.
    pub(super) last_arrival: i64,
    /// How many of the rows are the front of the queue; `None` if they are the whole queue.
    front: Option<usize>,
}

impl Window {
    /// Reads the first `size` waiters, and the rows of the claims `requesters`.
    pub(super) fn read(
        rows: Rows<'_>,
        resource: &str,
        size: u32,
        requesters: &[ClaimId],
    ) -> Result<Window> {
        let mut found = rows.first_waiters(resource, size)?;
        let (front, end) = (found.len(), found.last().map_or(0, |row| row.arrival));
        if front < size as usize {
            return Ok(Window { rows: found, last_arrival: end, front: None });
        }
        for claim in requesters {
            found.extend(rows.waiter_of(resource, *claim)?.filter(|row| row.arrival > end));
        }
        found.sort_by_key(|row| row.arrival);
        found.dedup_by_key(|row| row.arrival);
        Ok(Window { rows: found, last_arrival: rows.last_arrival(resource)?, front: Some(front) })
    }

    /// True if the whole queue would have led to the same `record` and the same replies.
    pub(super) fn was_enough(&self, record: &Record, now: Instant, requesters: &[ClaimId]) -> bool {
        let Some(front) = self.front else { return true };
        let is_due = |place: &&Place| {
            place.end.since(now) >= place.margin && !requesters.contains(&place.claim)
        };
        // The release of the n-th cooldown notifies the n-th waiter, which must be known too.
        let blocker = record.places.iter().skip(record.cooldowns()).find(is_due);
        blocker.is_some_and(|place| self.rows[..front].iter().any(|row| row.claim == place.claim))
    }
}
