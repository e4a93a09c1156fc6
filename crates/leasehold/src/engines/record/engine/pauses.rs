//! Pauses the edits of a record, among which no swap could succeed.
//!
//! A client that needs a swap pauses them itself. Those that cannot get a *gap*: see
//! [`Pacer::due_gap`](crate::engines::record::pacing::Pacer::due_gap).

use super::locks::Locks;
use crate::engines::record::claims::CachedRecord;
use crate::engines::record::pacing::MAX_OLD_BACKOFF_DELAY;
use crate::engines::record::store::{EditSupport, Stored, Write};
use crate::error::Error;
use leasehold_core::table::{Edit, EditState, Record};
use leasehold_core::{Instant, ResourceName};
use std::time::Duration;

/// A pause ends with its client's swap. These limit the delay if that client dies first.
const PAUSE_ROUND_TRIPS: u32 = 4;
const MIN_PAUSE_TIMEOUT: Duration = Duration::from_millis(100);
const MAX_PAUSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The time between two reads of a paused record.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

impl Locks {
    /// Stops the edits of an open record until its next swap. Returns the record to swap.
    pub(super) async fn pause_edits(
        &self,
        name: &ResourceName,
        mut cached: CachedRecord,
        deadline: Instant,
    ) -> Result<CachedRecord, Error> {
        let pause = (self.pacer.rtt.estimate() * PAUSE_ROUND_TRIPS)
            .clamp(MIN_PAUSE_TIMEOUT, MAX_PAUSE_TIMEOUT);

        while let EditState::Open { capacity, .. } = cached.stored.edit_state() {
            let edit = Edit {
                pause,
                ..self.new_edit(name, capacity, Vec::new())
            };
            let sent_at = self.runtime.now();
            let write = self
                .store
                .edit(name, &edit, self.pacer.max_edit_delay(name))
                .await?;
            let request_window = (sent_at, self.runtime.now());

            match write {
                Some(Write::Appended(paused)) => {
                    return Ok(CachedRecord::from_reply(paused, request_window));
                }
                Some(Write::Conflict(stored)) if stored.version != cached.stored.version => {
                    let current = CachedRecord::from_reply(stored, request_window);
                    cached = self.wait_while_paused(name, current, deadline).await?;
                }
                _ => break,
            }
        }
        Ok(cached)
    }

    /// Leaves a paused record to the client that has paused it, for at most half of the time left.
    pub(super) async fn wait_while_paused(
        &self,
        name: &ResourceName,
        mut cached: CachedRecord,
        deadline: Instant,
    ) -> Result<CachedRecord, Error> {
        if self.edit_support == EditSupport::None {
            return Ok(cached);
        }

        let now = self.runtime.now();
        let give_up_at = now + deadline.since(now) / 2;
        while let EditState::Paused(end) = cached.stored.edit_state()
            && self.runtime.now() + self.pacer.rtt.estimate() < give_up_at
        {
            // A pause that ends so soon is a gap, which rarely ends early.
            let time_left = end
                .since(cached.stored.now)
                .saturating_sub(self.pacer.rtt.estimate());
            let is_gap = time_left <= MAX_OLD_BACKOFF_DELAY * 2;
            self.runtime
                .sleep(if is_gap { time_left } else { POLL_INTERVAL })
                .await;
            cached = self.load(name).await?;
        }
        Ok(cached)
    }

    /// Starts a gap in the edits of this record if one is due.
    pub(super) async fn leave_gap(&self, name: &ResourceName, record: &Record, stored: &Stored) {
        let Some(gap) = self.pacer.due_gap(record, stored) else {
            return;
        };

        // If this fails, the next edit tries again.
        let edit = Edit {
            pause: gap,
            ..self.new_edit(name, record.capacity, Vec::new())
        };
        let pause = self.store.edit(name, &edit, Duration::ZERO);
        self.runtime
            .timeout_at(self.runtime.now() + gap, pause)
            .await;
    }
}
