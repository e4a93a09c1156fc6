//! What a client's open claims say about its requests.

use super::{Claims, ForeignQueue};
use crate::engine::{Operation, Request};
use leasehold_core::ClaimId;
use leasehold_core::Instant;

impl Claims {
    /// Records whether a claim's renewal is pending. Ignores other requests.
    pub(crate) fn set_renewing(&self, request: &Request, is_renewing: bool) {
        if matches!(request.operation, Operation::Renew { .. }) {
            self.locks()
                .set_renewing(&request.resource, request.claim, is_renewing);
        }
    }

    /// Records that several tasks share a claim, if this is a renewal that reserves tokens for them.
    pub(crate) fn note_sharing(&self, request: &Request) {
        if matches!(request.operation, Operation::Renew { tokens: 1.., .. })
            && let Some(open) = self.open().get_mut(&request.claim)
        {
            open.is_shared = true;
        }
    }

    pub(crate) fn is_shared(&self, claim: ClaimId) -> bool {
        self.open().get(&claim).is_some_and(|open| open.is_shared)
    }

    pub(crate) fn has_withdrawal(&self, requests: &[Request]) -> bool {
        requests.iter().any(|request| {
            matches!(request.operation, Operation::Release(_)) && self.awaits_grant(request.claim)
        })
    }

    /// True if one of these is a release whose claim may still have a request in flight.
    pub(crate) fn may_overtake_claim(&self, requests: &[Request]) -> bool {
        requests.iter().any(|request| {
            matches!(request.operation, Operation::Release(_))
                && self
                    .open()
                    .get(&request.claim)
                    .is_some_and(|open| open.lost_reply)
        })
    }

    /// True if the claim of this request may wait in the queue of another engine.
    pub(crate) fn is_in_foreign_queue(&self, request: &Request) -> bool {
        !matches!(request.operation, Operation::Renew { .. })
            && self
                .open()
                .get(&request.claim)
                .is_some_and(|open| open.foreign_queue != ForeignQueue::Absent)
    }

    /// True if a waiter must rewrite the record to keep its position in the queue. Until a client
    /// does, the position depends on the waiter's first appended request, which may expire after
    /// one TTL. So this returns true, once, when two thirds of that TTL have passed.
    pub(crate) fn must_store_place(&self, request: &Request, now: Instant) -> bool {
        let is_old =
            |(_, sent_at): &mut (u64, Instant)| now.since(*sent_at) > request.terms.ttl * 2 / 3;
        let mut claims = self.open();
        claims
            .get_mut(&request.claim)
            .and_then(|open| open.first_append.take_if(is_old))
            .is_some()
    }
}
