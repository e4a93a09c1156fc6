//! What a client knows of a record in which its holder is alone.
//!
//! While the record still has the version that this client wrote, one round trip renews or releases
//! it.

use super::store::ZERO;
use leasehold_core::Instant;
use leasehold_core::table::{Outcome, Record, RenewRequest, Tokens};
use leasehold_core::{RenewReply, Renewed};
use std::time::Duration;

#[derive(Clone, Debug)]
pub(crate) struct Alone {
    /// The version that this client wrote.
    pub(super) version: u64,
    /// Its times count from [`ZERO`].
    record: Record,
    /// When the write was sent, by this client's clock: the store executed it later.
    sent: Instant,
    /// The lease from then on.
    pub(super) ttl: Duration,
}

impl Alone {
    /// What a write brought: `text` counts from the write itself.
    pub(super) fn new(text: &str, version: u64, (sent, ttl): (Instant, Duration)) -> Option<Alone> {
        let record = Record::read(text, ZERO, version).ok()?;
        Some(Alone { version, record, sent, ttl })
    }

    /// The renewed record, and the instant that its times count from. `None` if the lease may have
    /// ended: then the store decides.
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
