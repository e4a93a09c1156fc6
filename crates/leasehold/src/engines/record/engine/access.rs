//! Stores a fallback's access record as one more record, under a name that no lock can have.
//!
//! A client with a fallback locks in Redis, or in a database while Redis is down. It may use either
//! store only while it has an *access lease* for it, and the *access record* in the database has
//! these leases for all clients. Their compare-and-swaps would conflict constantly, so the record
//! is a log: a client appends its request as a line that starts with `+`, and each reader replays
//! those lines.

use super::locks::{Locks, MAX_APPENDED};
use crate::engines::record::store::text::parse_error;
use crate::engines::record::store::{Change, TIME_ZERO, Write};
use crate::error::Error;
use leasehold_core::ResourceName;
use leasehold_core::access::{AccessOperation, AccessRecord, AccessReply, AccessRequest};
use std::time::Duration;

impl Locks {
    /// Executes a request, and returns the state of the record after it. An append takes one round
    /// trip and never conflicts. A `Look` request appends nothing.
    pub(super) async fn access(&self, mut request: AccessRequest) -> Result<AccessReply, Error> {
        if matches!(request.operation, AccessOperation::Join { .. }) {
            // The store replaces the marker with a value that changes when the database fails over,
            // so that readers can tell that the record may have lost writes.
            request.history = self.properties.timeline_marker.into();
        }
        let request = &request;

        // An access lease is renewed only rarely, and all locks of this client depend on it.
        let activity = &self.claims.activity;
        match request.operation {
            AccessOperation::Look => {}
            AccessOperation::Leave => activity.set_access_lease(Duration::ZERO),
            AccessOperation::Join { .. } | AccessOperation::Renew { .. } => {
                activity.set_access_lease(request.span);
            }
        }

        let name = ResourceName::reserved("access");
        if let Some(scheduler) = self.store.scheduler() {
            // Every lock of this client depends on its access lease, so the statements for this
            // record get the priority of renewals.
            scheduler.set_renewing(&name, true);
        }

        // The same request with an operation that changes nothing.
        let read = AccessRequest {
            operation: AccessOperation::Look,
            history: "".into(),
            ..request.clone()
        };
        let stored = if request.operation == AccessOperation::Look {
            self.store.load(&name).await?
        } else {
            // `create` stores this new record if there is none. Otherwise it appends the line.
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

        // Parsing replays the appended requests, including this one. So the reply comes from
        // `read`, which does not apply the request again.
        let mut record = AccessRecord::read(&stored.text, stored.time_base).map_err(parse_error)?;
        let reply = record.apply(stored.now, &read);

        // Compact a long log by writing back the state that it adds up to.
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
