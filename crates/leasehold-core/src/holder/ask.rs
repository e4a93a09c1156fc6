//! The acquiring phase: from the first claim request, through the queue, to a grant or a cancel.

use super::end::Ending;
use super::hold::Lease;
use super::parts::Call;
use super::{Event, Failed, Holder, LostWhy, Phase, RequestError, Verb, Wait};
use crate::claim::ReqNo;
use crate::request::{Blocker, ClaimOptions, ClaimReply, Grant, LeaseSpan};
use crate::time::Instant;
use core::time::Duration;

/// Applies even if the store reports that the holder's lease expires sooner.
const SHORTEST_PAUSE: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub(super) struct Asking<E> {
    /// When to send the next claim request, unless one is in flight.
    pub(super) next_ask: Instant,
    /// True once the store may have recorded the claim.
    known: bool,
    /// True once a claim request got a reply, failed or timed out.
    pub(super) answered: bool,
    trouble: Option<E>,
    contention: Blocker,
    failures: u32,
    ask_again: bool,
    /// The claim request that was in flight when an operator revoked the claim. If its reply is a
    /// grant, the grant is older than the revocation.
    revoked: Option<ReqNo>,
}

impl<E: RequestError> Asking<E> {
    pub(super) fn new(next_ask: Instant) -> Asking<E> {
        Asking {
            next_ask,
            known: false,
            answered: false,
            trouble: None,
            contention: Blocker::default(),
            failures: 0,
            ask_again: false,
            revoked: None,
        }
    }

    /// Why there is no grant: other claims hold, or the last request failed or has no reply yet.
    pub(super) fn obstacle(&self) -> Failed<E> {
        match &self.trouble {
            Some(trouble) => Failed::Error(trouble.clone()),
            None if !self.answered => Failed::Error(E::unanswered()),
            None => Failed::Held(self.contention),
        }
    }
}

impl<E: RequestError> Holder<E> {
    pub(super) fn next_ask(&self) -> Verb {
        let first = self.last_no == 0;
        Verb::Claim(ClaimOptions {
            no: ReqNo(0),
            first,
            wait: self.start.wait != Wait::Once,
            spare: self.start.spare,
        })
    }

    pub(super) fn wake_of_asking(&self, asking: &Asking<E>) -> Option<Instant> {
        let ask = self.calls.claim.is_none().then_some(asking.next_ask);
        match (ask, self.start.wait) {
            (Some(ask), Wait::Until(end)) => Some(ask.min(end)),
            (None, Wait::Until(end)) => Some(end),
            (ask, Wait::Once) => ask,
        }
    }

    /// Immediately repeats a waiter's claim, a failed renewal or a pending release.
    pub(super) fn ask_again(&mut self, now: Instant) {
        self.ask_soon(now);
        if let Phase::Held(hold) = &mut self.phase {
            hold.renew_if_overdue(now);
        }
        if let Phase::Ending(ending) = &mut self.phase {
            ending.hurry(now);
        }
    }

    fn ask_soon(&mut self, now: Instant) {
        if let Phase::Asking(asking) = &mut self.phase {
            asking.next_ask = now;
            asking.ask_again = self.calls.claim.is_some();
        }
    }

    /// The lease counts from the claim request that the grant names, even if that got no reply.
    pub(super) fn pushed(&mut self, now: Instant, grant: Grant) {
        if grant.claim != self.start.claim {
            return;
        }
        match &self.phase {
            Phase::Asking(_) => match self.lease_of(grant.bound, None) {
                Some(lease) => self.granted(now, grant, lease),
                // That request's send time is no longer known, so the grant has no deadline. Repeat
                // the claim: its reply will have one.
                None => self.ask_soon(now),
            },
            Phase::Ending(_) => self.release_again(now),
            Phase::Held(_) | Phase::Lost { .. } | Phase::Done => {}
        }
    }

    pub(super) fn claim_answered(
        &mut self,
        now: Instant,
        call: Call,
        answer: Result<ClaimReply, E>,
    ) {
        match (&mut self.phase, answer) {
            (Phase::Asking(_), Ok(ClaimReply::Granted(grant))) => {
                self.claim_granted(now, call, grant)
            }
            (Phase::Asking(_), Ok(ClaimReply::Stale)) => self.fail(Failed::GrantTooLate, now),
            (Phase::Asking(_), Ok(ClaimReply::Queued(by))) => self.waits(now, call, by),
            (Phase::Asking(_), Ok(ClaimReply::Busy(by))) => self.busy(now, call, by),
            (Phase::Asking(_), Err(error)) => self.ask_failed(now, error),
            // The pushed grant arrived first, and this request extended its lease.
            (Phase::Held(_), Ok(ClaimReply::Granted(grant))) => {
                if let Some(lease) = self.lease_of(grant.bound, Some(call.sent_at)) {
                    self.granted_again(now, lease);
                }
            }
            // A client's threads may overtake each other, so the release may have reached the store
            // before this request.
            (Phase::Ending(_), Ok(ClaimReply::Granted(_) | ClaimReply::Queued(_))) => {
                self.release_again(now)
            }
            (Phase::Ending(_), Err(error)) if error.outcome_unknown() => self.release_again(now),
            (Phase::Ending(_), _) => self.finish_if_idle(),
            _ => {}
        }
    }

    /// A revocation may arrive before the reply to the claim request that was granted.
    pub(super) fn revoked(&mut self, now: Instant) {
        match &mut self.phase {
            Phase::Asking(asking) => asking.revoked = self.calls.claim.as_ref().map(|call| call.no),
            _ => self.lose(now, LostWhy::Revoked),
        }
    }

    fn claim_granted(&mut self, now: Instant, call: Call, grant: Grant) {
        if let Phase::Asking(asking) = &self.phase
            && asking.revoked == Some(call.no)
        {
            self.known_to_store();
            return self.fail(Failed::GrantTooLate, now);
        }
        match self.lease_of(grant.bound, Some(call.sent_at)) {
            Some(lease) => self.granted(now, grant, lease),
            None => self.ask_soon(now),
        }
    }

    /// Converts a `LeaseSpan` to a lease on the local clock. `None` if the send time is unknown.
    pub(super) fn lease_of(&self, bound: LeaseSpan, sent_at: Option<Instant>) -> Option<Lease> {
        match bound {
            LeaseSpan::FromSend(span) => Some(Lease { sent_at: sent_at?, span }),
            LeaseSpan::FromClaim(no) => {
                let sent_at = self.sent_asks.sent_at(no)?;
                Some(Lease { sent_at, span: self.start.policy.place_life() })
            }
        }
    }

    fn granted(&mut self, now: Instant, grant: Grant, lease: Lease) {
        let deadline = self.start.timing.deadline(lease.sent_at, lease.span);
        if now >= deadline {
            // Invariant: a grant that arrives after its own deadline is released, not reported.
            self.known_to_store();
            return self.fail(Failed::GrantTooLate, now);
        }
        let hold = self.hold(now, grant, lease);
        if hold.told {
            self.events.push_back(Event::Granted(grant.token));
        }
        self.phase = Phase::Held(hold);
    }

    fn waits(&mut self, now: Instant, call: Call, by: Blocker) {
        let beat = self.start.policy.beat();
        // Jitter only upwards, so a waiter sends less than one request per interval. Its queue
        // entry lives 3 intervals: at least 1.9 are then left, or 0.8 after a lost heartbeat.
        let pause = self.jitter.lengthen(beat);
        let Phase::Asking(asking) = &mut self.phase else { return };
        asking.known = true;
        asking.answered = true;
        asking.trouble = None;
        asking.failures = 0;
        asking.contention = by;
        // This timer detects a dead holder. A live one has renewed by then, and has a new expiry.
        let end = by.lease_left.map_or(Instant::FAR, |left| now + left + Duration::from_millis(2));
        asking.next_ask = end.min(call.sent_at + pause).max(now + SHORTEST_PAUSE);
        if core::mem::take(&mut asking.ask_again) {
            asking.next_ask = now;
        }
        self.events.push_back(Event::Waiting(by));
    }

    fn busy(&mut self, now: Instant, call: Call, by: Blocker) {
        if self.start.wait == Wait::Once {
            return self.fail(Failed::Held(by), now);
        }
        let known = matches!(&self.phase, Phase::Asking(asking) if asking.known);
        self.waits(now, call, by);
        if let Phase::Asking(asking) = &mut self.phase {
            asking.known = known;
        }
    }

    fn ask_failed(&mut self, now: Instant, error: E) {
        let pause = match &self.phase {
            Phase::Asking(asking) => self.jitter.backoff(asking.failures, self.start.policy.beat()),
            _ => return,
        };
        let Phase::Asking(asking) = &mut self.phase else { return };
        asking.known |= error.outcome_unknown();
        asking.answered = true;
        asking.failures += 1;
        asking.next_ask = now + pause;
        if core::mem::take(&mut asking.ask_again) {
            asking.next_ask = now;
        }
        asking.trouble = Some(error.clone());
        if error.is_permanent() || self.start.wait == Wait::Once {
            return self.fail(Failed::Error(error), now);
        }
        self.events.push_back(Event::RequestFailed(error));
    }

    pub(super) fn give_up_in_time(&mut self, now: Instant) {
        let Phase::Asking(asking) = &self.phase else { return };
        if !matches!(self.start.wait, Wait::Until(end) if now >= end) {
            return;
        }
        self.fail(asking.obstacle(), now);
    }

    pub(super) fn cancel(&mut self, now: Instant) {
        match &self.phase {
            Phase::Asking(_) => self.withdraw(now),
            // The grant arrived first, but no task used it, so `min_hold` does not apply.
            Phase::Held(hold) => {
                self.phase =
                    Phase::Ending(Ending { wanted: hold.told, ..Ending::quiet(&self.start, now) })
            }
            Phase::Lost { .. } => self.release(now),
            Phase::Ending(_) | Phase::Done => {}
        }
    }

    fn fail(&mut self, why: Failed<E>, now: Instant) {
        self.events.push_back(Event::Failed(why));
        self.withdraw(now);
    }

    fn withdraw(&mut self, now: Instant) {
        let Phase::Asking(asking) = &self.phase else { return };
        if asking.known || self.calls.claim.is_some() {
            self.phase = Phase::Ending(Ending::quiet(&self.start, now));
        } else {
            self.finish();
        }
    }

    fn known_to_store(&mut self) {
        if let Phase::Asking(asking) = &mut self.phase {
            asking.known = true;
        }
    }
}
