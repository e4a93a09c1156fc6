//! Durable locks: a grant or a renewal counts only as far as the durable record confirms it.
//!
//! After a failover, the server that confirms a grant may not be the one that made it. So the claim
//! is looked up in the record that the confirming server has replicated.

use super::store::{RecordStore, Stored};
use super::text;
use crate::engine::{Operation, Reply, Request};
use crate::error::Error;
use leasehold_core::table::HoldState;
use leasehold_core::{ClaimId, ClaimReply, LeaseSpan, RenewReply, RequestError, Token};
use std::time::Duration;

/// Returns the reply to a grant or a renewal, once it is as durable as the request requires.
pub(super) async fn confirm<S: RecordStore>(
    store: &S,
    request: &Request,
    mut reply: Reply,
) -> Reply {
    let (bound, token) = match &mut reply {
        Reply::Claim(Ok(ClaimReply::Granted(grant))) => (&mut grant.bound, Some(grant.token)),
        Reply::Renew(Ok(RenewReply::Renewed(renewed))) => (&mut renewed.bound, None),
        _ => return reply,
    };

    let confirmed = store.load_durable(request).await.and_then(|stored| {
        let remaining = lease_left(&stored, request.claim, token);
        remaining
            .and_then(|remaining| confirmed_lease(*bound, remaining))
            .ok_or_else(lost_before_durable)
    });

    let is_waiting = matches!(request.operation, Operation::Claim(options) if options.wait);
    *bound = match confirmed {
        Ok(confirmed) => confirmed,
        // A waiting claim releases a grant without a lease, and starts again as a new claim. That
        // one is held back while the replicas lag, and reports the error.
        Err(error) if is_waiting && !error.is_permanent() => LeaseSpan::FromSend(Duration::ZERO),
        Err(error) => return request.refuse(error.with_engine(S::NAME).with_unknown_outcome()),
    };

    reply
}

/// The error for a grant or a renewal that the confirming server does not have.
pub(crate) fn lost_before_durable() -> Error {
    Error::unavailable("the lock was lost before it was durable").with_unknown_outcome()
}

/// Returns the rest of a claim's lease. `None` unless it holds the lock, with `token` if given.
fn lease_left(stored: &Stored, claim: ClaimId, token: Option<Token>) -> Option<Duration> {
    let record = text::read(stored).ok()?;

    // An earlier hold of the claim may still be in its `lock_delay`.
    let hold = record.holds.iter().rfind(|hold| hold.claim == claim)?;
    let is_held = matches!(hold.state(), HoldState::Live | HoldState::Detached);
    (is_held && token.is_none_or(|token| token == hold.token))
        .then(|| hold.lease_end.since(stored.now))
}

/// Returns the durable part of a lease, of which the durable record shows `remaining`.
fn confirmed_lease(granted: LeaseSpan, remaining: Duration) -> Option<LeaseSpan> {
    match granted {
        // The record was read after the request was sent, so it is safe to count `remaining` from
        // the send. A request times out within a third of the TTL, so if much less than the TTL
        // remains, the record shows an earlier lease.
        LeaseSpan::FromSend(ttl) => {
            (remaining >= ttl / 2).then(|| LeaseSpan::FromSend(ttl.min(remaining)))
        }
        // The token identifies a grant from the queue, and its lease is never shortened.
        from_queue => Some(from_queue),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn claim_granted_twice_has_lease_of_its_live_hold() {
        let claim = ClaimId::new(1, 1);
        let expired = format!("h {claim} 1 16 0 0 8000000 l 0");
        let live = format!("h {claim} 1 32 0 9000000 8000000 l 0");
        let stored = Stored {
            text: format!("1 2\n{expired}\n{live}\n"),
            ..Stored::absent()
        };

        for token in [None, Token::new(0, 32)] {
            assert_eq!(
                lease_left(&stored, claim, token),
                Some(Duration::from_secs(9))
            );
        }
    }
}
