//! The releasing phase: the release is repeated until the store replies.
//!
//! This phase also *withdraws* a claim that no task holds, such as a waiter that gave up. A claim
//! request may still be in flight then, and reach the store after the release. So the claim
//! finishes only after that request's reply, and repeats the release if it was granted or queued.

use super::overdue::CallKind;
use super::{Event, Holder, Phase, Released, RequestError, Start};
use crate::request::ReleaseReply;
use crate::time::Instant;
use core::time::Duration;

#[derive(Debug)]
pub(super) struct Releasing {
    /// When to send the next release, unless one is in flight; `None` if no more are needed.
    pub(super) next_release: Option<Instant>,
    pub(super) cooldown: Duration,
    /// By this time the claim has expired in the store, with or without a release.
    pub(super) give_up_at: Instant,
    /// True if the lease had expired by the local clock when the release was requested.
    pub(super) expired: bool,
    /// True if a caller waits for the result of the release.
    pub(super) is_awaited: bool,
    /// The lease deadline, if the release starts a cooldown. Until then a failed release is retried
    /// instead of reported, because the cooldown would be lost if the caller exited.
    pub(super) cooldown_due: Option<Instant>,
    pub(super) failures: u32,
    /// True if a claim was granted while the release was in flight: the store may have executed the
    /// release first.
    pub(super) must_repeat: bool,
}

impl Releasing {
    /// A withdrawal: it starts no cooldown, and no caller waits for its result.
    pub(super) fn new(params: &Start, now: Instant) -> Releasing {
        let policy = &params.policy;
        // One full lease and its lock delay. The extra 2 % below covers clock drift.
        let lifetime = policy.ttl.max(policy.place_life()) + policy.lock_delay;
        Releasing {
            next_release: Some(now),
            cooldown: Duration::ZERO,
            give_up_at: now + lifetime + lifetime / 50,
            expired: false,
            is_awaited: false,
            cooldown_due: None,
            failures: 0,
            must_repeat: false,
        }
    }

    pub(super) fn retry_now(&mut self, now: Instant) {
        if self.next_release.is_some() {
            self.next_release = Some(now);
        }
    }
}

impl<E: RequestError> Holder<E> {
    /// Overrides `min_hold` for the current task: its release starts a cooldown until `end`.
    pub(crate) fn set_cooldown_end(&mut self, end: Instant) {
        if let Phase::Held(hold) = &mut self.phase {
            hold.cooldown_end = Some(end);
        }
    }

    pub(crate) fn cooldown_end(&self) -> Option<Instant> {
        let Phase::Held(hold) = &self.phase else {
            return None;
        };
        hold.cooldown_end
    }

    /// The deadline by which a pending release must succeed to start its cooldown.
    pub fn cooldown_due(&self) -> Option<Instant> {
        let Phase::Releasing(state) = &self.phase else {
            return None;
        };
        state.cooldown_due
    }

    pub(super) fn release(&mut self, now: Instant) {
        let (expired, cooldown) = match &self.phase {
            Phase::Held(hold) => {
                let min_hold_end = hold.granted_at + self.params.policy.min_hold;
                (false, hold.cooldown_end.unwrap_or(min_hold_end).since(now))
            }
            Phase::Lost { is_expired } => (*is_expired, Duration::ZERO),
            Phase::Acquiring(_) => return self.cancel(now),
            Phase::Releasing(_) | Phase::Done => return,
        };

        let state = Releasing::new(&self.params, now);
        self.phase = Phase::Releasing(Releasing {
            cooldown,
            expired,
            is_awaited: true,
            cooldown_due: if cooldown.is_zero() {
                None
            } else {
                self.deadline()
            },
            give_up_at: state.give_up_at + cooldown,
            ..state
        });
    }

    /// Called when the store may have recorded the claim after it executed the release. If the
    /// release already has its reply, it is sent again now. If it is in flight, it is repeated
    /// after its reply, unless a caller awaits the result: such a hold is released long after its
    /// last claim request was sent, so the two cannot have changed places.
    pub(super) fn release_again(&mut self, now: Instant) {
        let Phase::Releasing(state) = &mut self.phase else {
            return;
        };

        let is_overdue = self.overdue.blocked_until(CallKind::Release).is_some();
        let is_in_flight = self.calls.release.is_some() || is_overdue && self.awaits_every_reply;
        match state.next_release {
            None => state.next_release = Some(now),
            Some(_) => state.must_repeat |= is_in_flight && !state.is_awaited,
        }
    }

    pub(super) fn on_release_reply(&mut self, now: Instant, result: Result<ReleaseReply, E>) {
        let Phase::Releasing(state) = &mut self.phase else {
            return;
        };

        let released = match result {
            Ok(reply) => {
                state.next_release = core::mem::take(&mut state.must_repeat).then_some(now);
                to_released(reply, state.expired)
            }
            Err(error) => {
                let retry_at = now + self.jitter.backoff(state.failures, Duration::from_secs(2));
                state.next_release = (!error.is_permanent()).then_some(retry_at);
                state.failures += 1;

                // Only the release stores the cooldown, so the caller keeps waiting while the lease
                // lasts.
                if let Some(due) = state.cooldown_due.filter(|due| now < *due)
                    && !error.is_permanent()
                {
                    state.next_release = Some(retry_at.min(due));
                    return self.events.push_back(Event::RequestFailed(error));
                }

                // If the lease has expired by the local clock, the store's reply does not matter.
                if state.expired {
                    Released::Expired
                } else {
                    Released::Unknown(error)
                }
            }
        };

        state.cooldown_due = None;
        if core::mem::take(&mut state.is_awaited) {
            self.events.push_back(Event::Released(released));
        }
        self.finish_if_idle();
    }

    /// Finishes once the release is settled and no claim request that it could miss is in flight.
    pub(super) fn finish_if_idle(&mut self) {
        let is_settled =
            matches!(&self.phase, Phase::Releasing(state) if state.next_release.is_none());
        if is_settled && self.calls.claim.is_none() && self.calls.release.is_none() {
            self.finish();
        }
    }

    pub(super) fn finish(&mut self) {
        if !matches!(self.phase, Phase::Done) {
            self.phase = Phase::Done;
            self.calls = super::PendingCalls::default();
            self.events.push_back(Event::Done);
        }
    }
}

fn to_released<E>(reply: ReleaseReply, expired: bool) -> Released<E> {
    match reply {
        ReleaseReply::Taken(blocker) => Released::Taken(blocker),
        _ if expired => Released::Expired,
        ReleaseReply::Released => Released::Released,
        ReleaseReply::Absent => Released::Gone,
    }
}
