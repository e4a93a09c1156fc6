//! Saves round trips while a lock passes from one client to the next.
//!
//! Without these rules, the release and the successor's renewal each read the record and swap it.
//! If the last holder queues again at once, its entry also makes one of the swaps conflict.
//!
//! - A release starts from the record that its claim has just written, and a waiter that polls
//!   starts from the record in which it found its grant.
//! - The release of a hot mutex notifies the waiter that is next in line. That waiter appends its
//!   extension while the new holder works, and then needs no renewal.
//!
//! A waiter that polls never extends its entry. MySQL can show a grant to a reader before a
//! semi-synchronous replica has it, so the waiter must confirm the grant with a write of its own.

use super::locks::Locks;
use crate::engine::{Operation, Request};
use crate::engines::record::claims::{CachedRecord, OpenClaim, Stage};
use crate::engines::record::store::{Notification, RecordStore};
use leasehold_core::table::Record;
use leasehold_core::{ClaimId, ReleaseMode, ResourceName};
use std::time::Duration;

const PLAIN_RELEASE: Operation = Operation::Release(ReleaseMode::Own {
    keep: Duration::ZERO,
});

impl<S: RecordStore> Locks<S> {
    /// Keeps a record that names `holder` for that claim's next request.
    pub(super) fn remember_record(&self, holder: ClaimId, record: CachedRecord) {
        if S::HAS_CHEAP_CONFLICTS
            && let Some(open) = self.claims.open().get_mut(&holder)
        {
            open.set_contended_record(record);
        }
    }

    /// Returns the remembered record, if these requests can start from it instead of a read.
    pub(super) fn take_remembered_record(&self, requests: &[Request]) -> Option<CachedRecord> {
        let [request] = requests else {
            return None;
        };
        let mut claims = self.claims.open();
        let record = claims.get_mut(&request.claim)?.take_contended_record()?;
        let record = record.extrapolate(self.runtime.now())?;

        // The slack lengthens each lease or cooldown that the request starts. On etcd, even a
        // little can double the time for which a dead holder's record is kept.
        let is_usable = match request.operation {
            Operation::Claim(_) => !self.store.notifies(),
            operation => operation == PLAIN_RELEASE,
        };
        if is_usable && record.slack <= request.terms.max_extension_age() {
            return Some(record);
        }
        None
    }

    /// True if this client holds a mutex that other claims have wanted too.
    pub(super) fn holds_contended(&self, name: &ResourceName) -> bool {
        let claims = self.claims.open();
        let has_record = |claim| {
            claims
                .get(&claim)
                .is_some_and(OpenClaim::has_contended_record)
        };
        self.claims.locks().claims_of(name).any(has_record)
    }

    /// Returns the message for the next waiter, if `request` has released a hot mutex, and so has
    /// produced `record`.
    pub(super) fn notify_next_in_line(
        &self,
        request: &Request,
        record: &Record,
    ) -> Option<Notification> {
        if !S::HAS_CHEAP_CONFLICTS || request.operation != PLAIN_RELEASE || record.capacity != 1 {
            return None;
        }

        let Stage::Granted { pushed_at } = self.claims.open().get(&request.claim)?.stage else {
            return None;
        };
        let is_hot = self.runtime.now().since(pushed_at?) <= request.terms.max_extension_age();
        let next = record.places.first()?;
        if !is_hot || next.asked.is_some() {
            return None;
        }
        Some(Notification::next_in_line(next.claim))
    }
}
