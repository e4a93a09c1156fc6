//! Adds the epoch to the stores' tokens, and limits each hold to the access lease.
//!
//! Every reply and event of the two stores passes through here. The *epoch* counts the changes of
//! store, and keeps tokens increasing across them. The *access lease* is this process's right to
//! use the current store: a hold that outlasted it could overlap with one in the other store.

use super::{SentClaim, Shared, State};
use crate::engine::{DeferEvents, Event, Inspection, Reply};
use crate::error::Error;
use leasehold_core::access::WhichStore;
use leasehold_core::{
    Block, ClaimId, ClaimReply, Grant, Instant, LeaseSpan, RenewReply, Renewed, Token,
};
use std::time::Duration;

/// A renewal fails if less of the access lease remains: the next one would be due at once.
const MIN_RENEWAL_TTL: Duration = Duration::from_millis(50);

impl Shared {
    pub(super) fn on_event(&self, which: WhichStore, event: Event) {
        // Deliver events only after the state is unlocked.
        let _deferred = DeferEvents::new();
        let event = match event {
            Event::Reply {
                claim,
                number,
                reply,
            } => {
                let reply = self.translate_reply(&mut self.state(), which, claim, reply);
                Event::Reply {
                    claim,
                    number,
                    reply,
                }
            }
            Event::Granted(grant) => {
                let mut state = self.state();
                let now = self.runtime().now();
                match state
                    .claims
                    .get(&grant.claim)
                    .copied()
                    .filter(|sent| sent.store == which)
                {
                    Some(sent) if !self.access_left(&state, now, &sent).is_zero() => {
                        Event::Granted(self.limit_grant(&mut state, now, sent, grant))
                    }
                    // The access lease of the claim's epoch has ended, so the grant must not be
                    // used. The claim's next request detects that, and the claim is released.
                    Some(_) => Event::AskAgain(grant.claim),
                    None => return,
                }
            }
            Event::AskAgain(claim)
            | Event::Revoked(claim)
            | Event::Lost(claim)
            | Event::MayBeLost(claim)
            | Event::Restored(claim)
            | Event::ServerFailed(claim, _)
            | Event::Unprotected(claim) => {
                // Drop an event from the store that does not have this claim.
                if self
                    .state()
                    .claims
                    .get(&claim)
                    .is_some_and(|sent| sent.store != which)
                {
                    return;
                }
                event
            }
            // `max_lease` relies on the `entry_ttl` of each claim being constant.
            Event::NextInLine(_) => return,
            Event::Capacity { .. } | Event::Parked(..) | Event::Symptom(..) => event,
        };

        self.context.events.send(event);
    }

    pub(super) fn translate_reply(
        &self,
        state: &mut State,
        which: WhichStore,
        claim: ClaimId,
        reply: Reply,
    ) -> Reply {
        if which == WhichStore::First {
            self.update_health(state, &reply);
        }

        let now = self.runtime().now();
        // An unknown claim belongs to another client: this was an operator's request.
        let Some(sent) = state.claims.get(&claim).copied() else {
            return reply;
        };

        match reply {
            Reply::Claim(Ok(ClaimReply::Granted(grant))) => Reply::Claim(Ok(ClaimReply::Granted(
                self.limit_grant(state, now, sent, grant),
            ))),
            Reply::Renew(Ok(RenewReply::Renewed(renewed))) => {
                let result = self.limit_renewal(state, now, sent, renewed);
                if let Ok(RenewReply::Renewed(Renewed { bound, .. })) = result {
                    self.record_hold(state, claim, now + max_lease(bound, &sent));
                }
                Reply::Renew(result)
            }
            other => other,
        }
    }

    /// Adds the epoch to a grant's token, and limits its lease to the access lease. A grant from an
    /// earlier epoch gets an expired lease, so the holder's state machine releases it.
    fn limit_grant(&self, state: &mut State, now: Instant, sent: SentClaim, grant: Grant) -> Grant {
        let remaining = self.access_left(state, now, &sent);
        // `bound` is the length of the lease. It counts from when the request was sent, which is
        // before `now`, so a lease of `remaining` ends within the access lease.
        let bound = match grant.bound {
            LeaseSpan::FromSend(ttl) => LeaseSpan::FromSend(ttl.min(remaining)),
            _ if remaining.is_zero() => LeaseSpan::FromSend(Duration::ZERO),
            // A grant from the queue lasts as long as its queue entry. It needs no limit, because a
            // claim is only sent if the access lease outlasts that entry.
            bound => bound,
        };

        self.record_hold(state, grant.claim, now + max_lease(bound, &sent));
        if self.params.local_unsafe && sent.store == WhichStore::Second {
            self.context.events.send(Event::Unprotected(grant.claim));
        }

        Grant {
            token: add_epoch(sent.epoch, grant.token),
            bound,
            ..grant
        }
    }

    fn limit_renewal(
        &self,
        state: &mut State,
        now: Instant,
        sent: SentClaim,
        renewed: Renewed,
    ) -> Result<RenewReply, Error> {
        let remaining = self.access_left(state, now, &sent);
        let LeaseSpan::FromSend(ttl) = renewed.bound else {
            return Ok(RenewReply::Renewed(renewed));
        };
        if remaining < MIN_RENEWAL_TTL {
            return Err(self.access_error(state, now));
        }

        Ok(RenewReply::Renewed(Renewed {
            bound: LeaseSpan::FromSend(ttl.min(remaining)),
            block: renewed.block.map(|block| Block {
                first: add_epoch(sent.epoch, block.first),
                ..block
            }),
            ..renewed
        }))
    }

    /// Notes that a claim may hold its lock until `until`, unless it was already released.
    fn record_hold(&self, state: &mut State, claim: ClaimId, until: Instant) {
        if let Some(sent) = state.claims.get_mut(&claim)
            && sent.grantable_until.is_some()
        {
            sent.may_hold_until = sent.may_hold_until.max(until);
        }
    }
}

/// The longest that a lease can last. A grant from the queue expires with its queue entry.
fn max_lease(bound: LeaseSpan, sent: &SentClaim) -> Duration {
    if let LeaseSpan::FromSend(ttl) = bound {
        ttl
    } else {
        sent.entry_ttl
    }
}

/// Adds the epoch to the tokens in an inspection, so that they match those that holders see.
pub(super) fn with_epoch(mut lock: Inspection, epoch: u16) -> Inspection {
    for holder in lock.holders.iter_mut().chain(&mut lock.waiters) {
        holder.token = holder.token.map(|token| add_epoch(epoch, token));
    }
    lock
}

/// Returns a store's token with the epoch, which makes it larger than all tokens of earlier epochs.
fn add_epoch(epoch: u16, token: Token) -> Token {
    Token::new(epoch, token.counter()).unwrap_or(token)
}
