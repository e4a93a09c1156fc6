//! Adds the epoch to the stores' tokens, and limits each hold to the access lease.

use super::{Sent, Shared, State};
use crate::engine::{DeferEvents, Event, Inspection, Reply};
use crate::error::Error;
use leasehold_core::access::WhichStore;
use leasehold_core::{
    Block, ClaimId, ClaimReply, Grant, Instant, LeaseSpan, RenewReply, Renewed, Token,
};
use std::time::Duration;

/// A renewal fails if less of the access lease remains: the next one would be due at once.
const TOO_SHORT: Duration = Duration::from_millis(50);

impl Shared {
    pub(super) fn hear(&self, which: WhichStore, event: Event) {
        // Deliver events only after the state is unlocked.
        let _deferred = DeferEvents::new();
        let event = match event {
            Event::Reply { claim, number, reply } => {
                let reply = self.translate(&mut self.state(), (which, claim), reply);
                Event::Reply { claim, number, reply }
            }
            Event::Granted(grant) => {
                let mut state = self.state();
                let now = self.world().now();
                match state.claims.get(&grant.claim).copied().filter(|sent| sent.store == which) {
                    Some(sent) if !self.left(&state, now, &sent).is_zero() => {
                        Event::Granted(self.bound(&mut state, now, (sent, grant)))
                    }
                    // The grant arrived too late. The claim's next request detects that, and the
                    // claim is released.
                    Some(_) => Event::AskAgain(grant.claim),
                    None => return,
                }
            }
            Event::AskAgain(claim)
            | Event::Revoked(claim)
            | Event::ServerFailed(claim, _)
            | Event::Unprotected(claim) => {
                if self.state().claims.get(&claim).is_some_and(|sent| sent.store != which) {
                    return;
                }
                event
            }
        };
        self.context.events.send(event);
    }

    pub(super) fn translate(
        &self,
        state: &mut State,
        (which, claim): (WhichStore, ClaimId),
        reply: Reply,
    ) -> Reply {
        if which == WhichStore::First {
            self.note_health(state, &reply);
        }
        let now = self.world().now();
        // An unknown claim belongs to another client: this was an operator's request.
        let Some(sent) = state.claims.get(&claim).copied() else { return reply };
        match reply {
            Reply::Claim(Ok(ClaimReply::Granted(grant))) => {
                Reply::Claim(Ok(ClaimReply::Granted(self.bound(state, now, (sent, grant)))))
            }
            Reply::Renew(Ok(RenewReply::Renewed(renewed))) => {
                let renewed = self.renewed(state, now, (sent, renewed));
                if let Ok(RenewReply::Renewed(Renewed { bound, .. })) = renewed {
                    self.may_hold(state, claim, now + longest(bound, &sent));
                }
                Reply::Renew(renewed)
            }
            other => other,
        }
    }

    /// Adds the epoch to a grant's token, and limits its lease to the access lease. A grant from an
    /// earlier epoch gets an expired lease, so the holder's state machine releases it.
    fn bound(&self, state: &mut State, now: Instant, (sent, grant): (Sent, Grant)) -> Grant {
        let left = self.left(state, now, &sent);
        let bound = match grant.bound {
            LeaseSpan::FromSend(span) => LeaseSpan::FromSend(span.min(left)),
            _ if left.is_zero() => LeaseSpan::FromSend(Duration::ZERO),
            // A request is only sent if the access lease outlasts its queue entry.
            bound => bound,
        };
        self.may_hold(state, grant.claim, now + longest(bound, &sent));
        if self.parts.alone && sent.store == WhichStore::Second {
            self.context.events.send(Event::Unprotected(grant.claim));
        }
        Grant { token: in_epoch(sent.epoch, grant.token), bound, ..grant }
    }

    fn renewed(
        &self,
        state: &mut State,
        now: Instant,
        (sent, renewed): (Sent, Renewed),
    ) -> Result<RenewReply, Error> {
        let left = self.left(state, now, &sent);
        let LeaseSpan::FromSend(span) = renewed.bound else {
            return Ok(RenewReply::Renewed(renewed));
        };
        if left < TOO_SHORT {
            return Err(self.why_not(state, now));
        }
        Ok(RenewReply::Renewed(Renewed {
            bound: LeaseSpan::FromSend(span.min(left)),
            block: renewed
                .block
                .map(|block| Block { first: in_epoch(sent.epoch, block.first), ..block }),
            ..renewed
        }))
    }

    fn may_hold(&self, state: &mut State, claim: ClaimId, until: Instant) {
        if let Some(sent) = state.claims.get_mut(&claim)
            && sent.asked_until.is_some()
        {
            sent.may_hold_until = sent.may_hold_until.max(until);
        }
    }
}

fn longest(bound: LeaseSpan, sent: &Sent) -> Duration {
    if let LeaseSpan::FromSend(span) = bound { span } else { sent.place_life }
}

/// Adds the epoch to the tokens in an inspection, so that they match those that holders see.
pub(super) fn with_epoch(mut lock: Inspection, epoch: u16) -> Inspection {
    for holder in lock.holders.iter_mut().chain(&mut lock.waiters) {
        holder.token = holder.token.map(|token| in_epoch(epoch, token));
    }
    lock
}

/// Returns a store's token with the epoch, which makes it larger than all tokens of earlier epochs.
fn in_epoch(epoch: u16, token: Token) -> Token {
    Token::new(epoch, token.counter()).unwrap_or(token)
}
