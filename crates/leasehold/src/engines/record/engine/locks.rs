//! The state that all parts of one client's engine share.

use super::rtt::RttEstimator;
use crate::engine::{Inspection, Reply, Request};
use crate::engines::record::claims::Claims;
use crate::engines::record::store::{RecordStore, Stored, text};
use crate::error::Error;
use crate::runtime::Runtime;
use leasehold_core::ResourceName;
use std::borrow::Cow;

/// A record with more appended requests than this is compacted by rewriting it.
pub(super) const MAX_APPENDED: usize = 64;

/// The locks of one client in one store.
pub(super) struct Locks<S> {
    pub(super) store: S,
    pub(super) runtime: Runtime,
    pub(super) claims: Claims,
    /// The line that describes this client in a record.
    pub(super) client_line: String,
    pub(super) rtt: RttEstimator,
}

impl<S: RecordStore> Locks<S> {
    /// Returns this client's line in the record of a lock, with the labels of its claims there.
    pub(super) fn own_line(&self, name: &ResourceName) -> Cow<'_, str> {
        let labelled = self
            .claims
            .events
            .labels()
            .append_for_resource(name, &self.client_line);
        labelled.map_or(Cow::Borrowed(&self.client_line), Cow::Owned)
    }

    /// See [`RecordStore::send_to_foreign_queue`].
    pub(super) async fn send_foreign(&self, request: &Request) -> Result<Option<Reply>, Error> {
        let reply = self.store.send_to_foreign_queue(request).await?;
        if let Some(open) = self.claims.open().get_mut(&request.claim)
            && reply.is_some()
        {
            open.on_foreign_reply();
        }
        Ok(reply)
    }

    pub(super) fn inspect(&self, name: ResourceName, stored: &Stored) -> Result<Inspection, Error> {
        let likely = self.store.with_likely_ends(&name, stored);
        text::inspect(name, likely.as_ref().unwrap_or(stored))
    }
}
