//! The requests that have timed out, but whose replies may still arrive.

use super::parts::Call;
use crate::claim::ReqNo;
use crate::time::Instant;
use alloc::vec::Vec;

/// The kind of a request, without its parameters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CallKind {
    Claim,
    Renew,
    Release,
}

#[derive(Debug)]
struct OverdueCall {
    kind: CallKind,
    call: Call,
    /// No other request of its kind is sent before this, unless the reply arrives.
    blocks_until: Instant,
}

/// Oldest first. Empty, and so without an allocation, unless the store is slow.
#[derive(Debug, Default)]
pub(super) struct OverdueCalls(Vec<OverdueCall>);

impl OverdueCalls {
    /// Enough for the renewals of one lease, even if each is repeated as soon as it times out.
    const MAX_LEN: usize = 16;

    pub(super) fn push(&mut self, kind: CallKind, call: Call, blocks_until: Instant) {
        if self.0.len() == Self::MAX_LEN {
            self.0.remove(0);
        }
        self.0.push(OverdueCall {
            kind,
            call,
            blocks_until,
        });
    }

    pub(super) fn take(&mut self, no: ReqNo) -> Option<Call> {
        let index = self.0.iter().position(|overdue| overdue.call.no == no)?;
        Some(self.0.remove(index).call)
    }

    /// When the next request of this kind may be sent. `None` if no such request is overdue.
    pub(super) fn blocked_until(&self, kind: CallKind) -> Option<Instant> {
        let latest = self.0.iter().rfind(|overdue| overdue.kind == kind)?;
        Some(latest.blocks_until)
    }
}
