//! The acquiring phase: from the first claim request, through the queue, to a grant or a cancel.
//!
//! A grant arrives either in the reply to a claim request, or is *pushed*: the store sends it by
//! itself when the claim's turn has come. A claim that gives up is *withdrawn* with a release
//! request, unless the store cannot have recorded it.

use super::hold::Lease;
use super::parts::Call;
use super::release::Releasing;
use super::{Event, Failed, Holder, LossReason, Phase, RequestError, Verb, Wait};
use crate::claim::ReqNo;
use crate::request::{Blocker, ClaimOptions, ClaimReply, Grant, LeaseSpan};
use crate::time::Instant;
use core::time::Duration;

/// The shortest delay between a reply and a waiter's next heartbeat. It applies even if the store
/// reports that the holder's lease expires sooner.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub(super) struct Acquiring<E> {
    /// When to send the next claim request, unless one is in flight.
    pub(super) next_send: Instant,
    /// True once the store may have recorded the claim.
    must_withdraw: bool,
    /// True once a claim request got a reply, failed or timed out.
    pub(super) has_result: bool,
    /// True once the store has told the claim to wait. Its later requests are heartbeats.
    pub(super) is_waiter: bool,
    last_error: Option<E>,
    /// The holder that the last reply named.
    blocker: Blocker,
    /// How many requests in a row have failed, for the backoff.
    failures: u32,
    /// True if a retry was requested while a request was in flight. It is sent after that one's
    /// reply.
    resend_now: bool,
    /// The claim request that was in flight when an operator revoked the claim. If its reply is a
    /// grant, the grant is older than the revocation.
    revoked_request: Option<ReqNo>,
}

impl<E: RequestError> Acquiring<E> {
    pub(super) fn new(next_send: Instant) -> Acquiring<E> {
        Acquiring {
            next_send,
            must_withdraw: false,
            has_result: false,
            is_waiter: false,
            last_error: None,
            blocker: Blocker::default(),
            failures: 0,
            resend_now: false,
            revoked_request: None,
        }
    }

    /// Why there is no grant: other claims hold, or the last request failed or has no reply yet.
    pub(super) fn failure_reason(&self) -> Failed<E> {
        match &self.last_error {
            Some(error) => Failed::Error(error.clone()),
            None if !self.has_result => Failed::Error(E::unanswered()),
            None => Failed::Held(self.blocker),
        }
    }
}

impl<E: RequestError> Holder<E> {
    pub(super) fn claim_request(&self) -> Verb {
        let first = self.last_req_no == 0;

        // `register_request` fills in the request number.
        Verb::Claim(ClaimOptions {
            no: ReqNo(0),
            first,
            wait: self.params.wait != Wait::Once,
            spare: self.params.spare,
        })
    }

    /// Immediately repeats a waiter's claim, a failed renewal or a pending release.
    pub(super) fn retry_pending(&mut self, now: Instant) {
        self.resend_claim(now);
        if let Phase::Held(hold) = &mut self.phase {
            hold.renew_if_overdue(now);
        }
        if let Phase::Releasing(releasing) = &mut self.phase {
            releasing.retry_now(now);
        }
    }

    pub(super) fn resend_claim(&mut self, now: Instant) {
        if let Phase::Acquiring(state) = &mut self.phase {
            state.next_send = now;
            state.resend_now = self.calls.claim.is_some();
        }
    }

    /// Handles a pushed grant. It names the claim request that last refreshed the queue entry, and
    /// its lease counts from that request's send time, even if the request got no reply.
    pub(super) fn on_pushed_grant(&mut self, now: Instant, grant: Grant) {
        if grant.claim != self.params.claim {
            return;
        }

        match &self.phase {
            Phase::Acquiring(_) if self.is_superseded_by_extension(grant) => {}
            Phase::Acquiring(_) => match self.resolve_lease(grant.bound, None) {
                Some(lease) => self.accept_grant(now, grant, lease),
                // That request's send time is no longer known, so the grant has no deadline. Repeat
                // the claim: its reply will have one.
                None => self.resend_claim(now),
            },
            Phase::Releasing(_) => self.release_again(now),
            Phase::Held(_) | Phase::Lost { .. } | Phase::Done => {}
        }
    }

    pub(super) fn on_claim_reply(
        &mut self,
        now: Instant,
        call: Call,
        result: Result<ClaimReply, E>,
    ) {
        match (&mut self.phase, result) {
            (Phase::Acquiring(_), Ok(ClaimReply::Granted(grant))) => {
                self.on_claim_granted(now, call, grant)
            }
            // The store has marked this id as released or revoked, so only a new claim can succeed.
            (Phase::Acquiring(_), Ok(ClaimReply::Stale)) => self.fail(Failed::GrantTooLate, now),
            (Phase::Acquiring(_), Ok(ClaimReply::Queued(blocker))) => {
                self.on_queued(now, call, blocker)
            }
            (Phase::Acquiring(_), Ok(ClaimReply::Busy(blocker))) => {
                self.on_busy(now, call, blocker)
            }
            (Phase::Acquiring(_), Err(error)) => self.on_claim_error(now, error),
            // The pushed grant arrived first, and this request extended its lease.
            (Phase::Held(_), Ok(ClaimReply::Granted(grant))) => {
                if let Some(lease) = self.resolve_lease(grant.bound, Some(call.sent_at)) {
                    self.on_repeated_grant(now, lease);
                }
            }
            // Two threads may have sent this request and the release, so the release may have
            // reached the store first. The claim would then stay there without another release.
            (Phase::Releasing(_), Ok(ClaimReply::Granted(_) | ClaimReply::Queued(_))) => {
                self.release_again(now)
            }
            (Phase::Releasing(_), Err(error)) if error.outcome_unknown() => self.release_again(now),
            (Phase::Releasing(_), _) => self.finish_if_idle(),
            _ => {}
        }
    }

    /// A revocation may overtake the reply to the claim request that was granted. So a waiter
    /// remembers its request in flight, and `on_claim_granted` discards that request's grant.
    pub(super) fn on_taken_away(&mut self, now: Instant, reason: LossReason) {
        match &mut self.phase {
            Phase::Acquiring(state) => {
                state.revoked_request = self.calls.claim.as_ref().map(|call| call.no)
            }
            _ => self.mark_lost(now, reason),
        }
    }

    fn on_claim_granted(&mut self, now: Instant, call: Call, grant: Grant) {
        if let Phase::Acquiring(state) = &self.phase
            && state.revoked_request == Some(call.no)
        {
            self.require_withdrawal();
            return self.fail(Failed::GrantTooLate, now);
        }

        match self.resolve_lease(grant.bound, Some(call.sent_at)) {
            Some(lease) => self.accept_grant(now, grant, lease),
            None => self.resend_claim(now),
        }
    }

    /// Converts a `LeaseSpan` to a lease on the local clock. `None` if the send time is unknown.
    ///
    /// `sent_at` is the send time of the request whose reply has `bound`; a pushed grant has none.
    /// A grant from the queue (`FromClaim`) lasts for the `entry_ttl` of the request it names.
    pub(super) fn resolve_lease(
        &self,
        bound: LeaseSpan,
        sent_at: Option<Instant>,
    ) -> Option<Lease> {
        match bound {
            LeaseSpan::FromSend(duration) => Some(Lease {
                sent_at: sent_at?,
                duration,
            }),
            LeaseSpan::FromClaim(no) => {
                let sent_at = self.sent_claims.sent_at(no)?;
                Some(Lease {
                    sent_at,
                    duration: self.terms_of(no).entry_ttl,
                })
            }
        }
    }

    fn accept_grant(&mut self, now: Instant, grant: Grant, lease: Lease) {
        let deadline = self.params.timing.deadline(lease.sent_at, lease.duration);
        if now >= deadline {
            // Invariant: a grant that arrives after its own deadline is released, not reported.
            self.require_withdrawal();
            return self.fail(Failed::GrantTooLate, now);
        }

        // A grant with a short lease is reported to the task only after its first renewal.
        let hold = self.new_hold(now, grant, lease);
        if hold.is_reported {
            self.events.push_back(Event::Granted(grant.token));
        }
        self.phase = Phase::Held(hold);
    }

    fn on_queued(&mut self, now: Instant, call: Call, blocker: Blocker) {
        let heartbeat = self.params.policy.heartbeat_interval();
        self.require_withdrawal();
        self.keep_waiting(now, call, blocker, heartbeat);
    }

    fn keep_waiting(&mut self, now: Instant, call: Call, blocker: Blocker, interval: Duration) {
        // Both add at most 10 %. A queue entry lives for 3 heartbeat intervals. So at least 1.9 are
        // left when the next heartbeat is sent, or 0.8 if one was lost.
        let delay = match self.grid {
            Some(grid) => grid.delay(call.sent_at, interval),
            None => self.jitter.lengthen(interval),
        };
        let Phase::Acquiring(state) = &mut self.phase else {
            return;
        };

        state.has_result = true;
        state.is_waiter = true;
        state.last_error = None;
        state.failures = 0;
        state.blocker = blocker;

        // Repeat the claim 2 ms after the holder's lease would expire, if that is before the next
        // heartbeat. A dead holder's lock is then free, and a live holder has a new expiry.
        let lease_end = blocker
            .lease_left
            .map_or(Instant::FAR, |left| now + left + Duration::from_millis(2));
        state.next_send = lease_end
            .min(call.sent_at + delay)
            .max(now + MIN_RETRY_DELAY);

        // A retry was requested while this request was in flight, so its reply may be outdated.
        if core::mem::take(&mut state.resend_now) {
            state.next_send = now;
        }

        self.events.push_back(Event::Waiting(blocker));
    }

    fn on_busy(&mut self, now: Instant, call: Call, blocker: Blocker) {
        if self.params.wait == Wait::Once {
            return self.fail(Failed::Held(blocker), now);
        }

        // The store did not queue the claim. It retries like a waiter, but this reply leaves no
        // queue entry to withdraw.
        let heartbeat = self.params.policy.heartbeat_interval();
        let interval = self
            .grid
            .map_or(heartbeat, |grid| grid.poll_interval(heartbeat));
        self.keep_waiting(now, call, blocker, interval);
    }

    fn on_claim_error(&mut self, now: Instant, error: E) {
        let delay = match &self.phase {
            Phase::Acquiring(state) => self
                .jitter
                .backoff(state.failures, self.params.policy.heartbeat_interval()),
            _ => return,
        };
        let Phase::Acquiring(state) = &mut self.phase else {
            return;
        };

        state.must_withdraw |= error.outcome_unknown();
        state.has_result = true;
        state.failures += 1;
        state.next_send = now + delay;
        if core::mem::take(&mut state.resend_now) {
            state.next_send = now;
        }
        state.last_error = Some(error.clone());

        if error.is_permanent() || self.params.wait == Wait::Once {
            return self.fail(Failed::Error(error), now);
        }
        self.events.push_back(Event::RequestFailed(error));
    }

    pub(super) fn check_wait_timeout(&mut self, now: Instant) {
        let Phase::Acquiring(state) = &self.phase else {
            return;
        };
        if !matches!(self.params.wait, Wait::Until(end) if now >= end) {
            return;
        }

        self.fail(state.failure_reason(), now);
    }

    pub(super) fn cancel(&mut self, now: Instant) {
        match &self.phase {
            Phase::Acquiring(_) => self.withdraw(now),
            // The grant arrived first, but no task used it, so `min_hold` does not apply.
            Phase::Held(hold) => {
                self.phase = Phase::Releasing(Releasing {
                    is_awaited: hold.is_reported,
                    ..Releasing::new(&self.params, now)
                })
            }
            Phase::Lost { .. } => self.release(now),
            Phase::Releasing(_) | Phase::Done => {}
        }
    }

    fn fail(&mut self, reason: Failed<E>, now: Instant) {
        self.events.push_back(Event::Failed(reason));
        self.withdraw(now);
    }

    fn withdraw(&mut self, now: Instant) {
        let Phase::Acquiring(state) = &self.phase else {
            return;
        };

        // A claim that the store may have recorded, or may still record, would block other clients
        // until it expires.
        if state.must_withdraw || self.calls.claim.is_some() {
            self.phase = Phase::Releasing(Releasing {
                is_withdrawal: true,
                ..Releasing::new(&self.params, now)
            });
        } else {
            self.finish();
        }
    }

    fn require_withdrawal(&mut self) {
        if let Phase::Acquiring(state) = &mut self.phase {
            state.must_withdraw = true;
        }
    }
}
