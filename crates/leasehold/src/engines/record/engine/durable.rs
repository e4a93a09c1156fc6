//! Durable locks: a grant or a renewal counts only as far as the durable record confirms it.
//!
//! A durable lock counts as held only once it is on replicas or on disk; only Redis offers this.
//! The record engine passes each such grant and renewal through `confirm` before it replies. After
//! a failover, the server that confirms a grant may not be the one that made it. So `confirm` looks
//! the claim up in the *durable record*: the record as the store has replicated or synced it.

use crate::engine::{Operation, Reply, Request};
use crate::engines::record::store::text;
use crate::engines::record::store::{RecordStore, Stored};
use crate::error::{Error, ErrorCause};
use leasehold_core::table::HoldState;
use leasehold_core::{ClaimId, ClaimReply, LeaseSpan, RenewReply, RequestError, Token};
use std::time::Duration;

/// Returns `reply` once its grant or renewal is as durable as the request requires, with the lease
/// shortened to the part that is durable. Any other reply is returned unchanged.
pub(super) async fn confirm(store: &dyn RecordStore, request: &Request, mut reply: Reply) -> Reply {
    // A grant must appear in the record with its token. A renewal names none, so any token counts.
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
        // A waiter should outlast a transient failure, so it gets a lease that has already expired.
        // Its state machine then releases the grant, and starts again as a new claim. The Redis
        // engine holds that claim back while the replicas lag, and reports the error there.
        Err(error) if is_waiting && !error.is_permanent() => LeaseSpan::FromSend(Duration::ZERO),
        // The outcome is unknown, because the server may still have the hold.
        Err(error) => {
            return request.refuse(
                error
                    .with_engine(store.properties().name)
                    .with_unknown_outcome(),
            );
        }
    };

    reply
}

/// The error for a grant or a renewal that the confirming server does not have.
pub(crate) fn lost_before_durable() -> Error {
    // The confirmation went to another server than the write, as after a failover.
    Error::unavailable("the lock was lost before it was durable")
        .with_cause(ErrorCause::Disconnected)
        .with_unknown_outcome()
}

/// Returns the rest of a claim's lease. `None` unless it holds the lock, with `token` if given.
fn lease_left(stored: &Stored, claim: ClaimId, token: Option<Token>) -> Option<Duration> {
    let record = text::read(stored).ok()?;

    // A claim can appear twice, while its earlier, expired hold is still in its `lock_delay`. Holds
    // are in the order of their grants, so the last one is the current one.
    let hold = record.holds.iter().rfind(|hold| hold.claim == claim)?;
    let is_held = matches!(hold.state, HoldState::Live | HoldState::Detached);
    (is_held && token.is_none_or(|token| token == hold.token))
        .then(|| hold.lease_end.since(stored.now))
}

/// Returns the durable part of the lease `granted`, given that the durable record shows
/// `remaining`. `None` if the record shows an earlier lease of the claim instead.
fn confirmed_lease(granted: LeaseSpan, remaining: Duration) -> Option<LeaseSpan> {
    match granted {
        // This lease counts from when the request was sent. The record was read later, so counting
        // `remaining` from the send errs on the safe side. A request times out within a third of
        // the TTL, so if less than half remains, the record still has the previous lease.
        LeaseSpan::FromSend(ttl) => {
            (remaining >= ttl / 2).then(|| LeaseSpan::FromSend(ttl.min(remaining)))
        }
        // A grant from the queue expires when the waiter's queue entry would have. The matching
        // token has proved that the record has this grant, and a stored lease is never shortened.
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
