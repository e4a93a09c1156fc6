//! Stores a fallback's access record as one more record, under a name that no lock can have.

use super::locks::{Locks, MAX_APPENDED};
use super::store::{Change, RecordStore, TIME_ZERO, Write};
use super::text::parse_error;
use crate::error::Error;
use leasehold_core::ResourceName;
use leasehold_core::access::{AccessOperation, AccessRecord, AccessReply, AccessRequest};

impl<S: RecordStore> Locks<S> {
    /// Appends the request to the record, which takes one round trip and never conflicts. Each
    /// reader replays all appended requests.
    pub(super) async fn access(&self, mut request: AccessRequest) -> Result<AccessReply, Error> {
        if matches!(request.operation(), AccessOperation::Join { .. }) {
            // The store replaces the marker with a value that changes when it fails over.
            request.history = S::TIMELINE_MARKER.into();
        }
        let request = &request;

        let name = ResourceName::reserved("access");
        if let Some(scheduler) = self.store.scheduler() {
            // Every lock of this client depends on this lease.
            scheduler.set_renewing(&name, true);
        }

        let read = AccessRequest {
            wish: AccessOperation::Look,
            history: "".into(),
            ..request.clone()
        };
        let stored = if request.operation() == AccessOperation::Look {
            self.store.load(&name).await?
        } else {
            let mut record = AccessRecord::default();
            let reply = record.apply(TIME_ZERO, request);
            match self
                .store
                .create(&name, &record.write(TIME_ZERO), &request.line())
                .await?
            {
                Write::Done(_) => return Ok(reply),
                Write::Appended(stored) | Write::Conflict(stored) => stored,
            }
        };

        // Parsing replays the appended requests, including this one, so it is not applied again.
        let mut record = AccessRecord::read(&stored.text, stored.time_base).map_err(parse_error)?;
        let reply = record.apply(stored.now, &read);

        let appended = stored
            .text
            .lines()
            .filter(|line| line.starts_with('+'))
            .count();
        if appended > MAX_APPENDED && !self.claims.events.is_read_only() {
            let text = record.write(stored.now);
            let change = Change {
                time_base: Some(stored.now),
                ..Change::new(stored.version, &text)
            };
            // After a conflict, a later request compacts the record.
            self.store.swap(&name, change).await?;
        }

        Ok(reply)
    }
}
