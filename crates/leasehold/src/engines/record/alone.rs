//! The cached record of a lock that this client holds without contention.
//!
//! While the record has the version that this client wrote, one round trip renews or releases it.

use super::store::ZERO;
use leasehold_core::Instant;
use leasehold_core::table::{Outcome, Record, RenewRequest, Tokens};
use leasehold_core::{RenewReply, Renewed};
use std::time::Duration;

#[derive(Clone, Debug)]
pub(crate) struct Alone {
    /// The version that this client wrote.
    pub(super) version: u64,
    /// Its times count from [`TIME_ZERO`].
    record: Record,
    /// When the write was sent, by this client's clock. The store executed it later.
    sent: Instant,
    /// The duration of the lease, counted from `sent_at`.
    pub(super) ttl: Duration,
}

impl Alone {
    /// Caches a successful write. The times in `text` count from that write.
    pub(super) fn new(text: &str, version: u64, (sent, ttl): (Instant, Duration)) -> Option<Alone> {
        let record = Record::read(text, ZERO, version).ok()?;
        Some(Alone { version, record, sent, ttl })
    }

    /// Returns the renewed record, and the instant that its times count from. `None` if the lease
    /// may have expired, in which case the store's clock decides.
    pub(super) fn renew(
        &self,
        now: Instant,
        request: &RenewRequest,
    ) -> Option<(Record, Instant, Renewed)> {
        let now = ZERO + now.since(self.sent);
        let mut record = self.record.clone();
        let Outcome { reply, .. } = record.renew(now, request, &mut Tokens::of_next_write());
        match reply {
            RenewReply::Renewed(renewed) => Some((record, now, renewed)),
            RenewReply::Lost => None,
        }
    }
}
