//! The cached record of a lock that this client holds without contention.
//!
//! While the record has the version that this client wrote, one round trip renews or releases it.

use crate::engines::record::store::TIME_ZERO;
use leasehold_core::Instant;
use leasehold_core::table::{Outcome, Record, RenewRequest, Tokens};
use leasehold_core::{RenewReply, Renewed};
use std::time::Duration;

#[derive(Clone, Debug)]
pub(crate) struct UncontendedHold {
    /// The version that this client wrote.
    pub(crate) version: u64,
    /// Its times count from [`TIME_ZERO`].
    record: Record,
    /// When the write was sent, by this client's clock. The store executed it later.
    sent_at: Instant,
    /// The duration of the lease, counted from `sent_at`.
    pub(crate) ttl: Duration,
}

impl UncontendedHold {
    /// Caches a successful write. The times in `text` count from that write.
    pub(crate) fn new(
        text: &str,
        version: u64,
        sent_at: Instant,
        ttl: Duration,
    ) -> Option<UncontendedHold> {
        let record = Record::read(text, TIME_ZERO, version).ok()?;
        Some(UncontendedHold {
            version,
            record,
            sent_at,
            ttl,
        })
    }

    /// Returns the renewed record, and the instant that its times count from. `None` if the lease
    /// may have expired, in which case the store's clock decides.
    pub(crate) fn renew(
        &self,
        now: Instant,
        request: &RenewRequest,
    ) -> Option<(Record, Instant, Renewed)> {
        let now = TIME_ZERO + now.since(self.sent_at);
        let mut record = self.record.clone();
        let Outcome { reply, .. } = record.renew(now, request, &mut Tokens::of_next_write());

        match reply {
            RenewReply::Renewed(renewed) => Some((record, now, renewed)),
            RenewReply::Lost => None,
        }
    }
}
