//! The releasing phase: the release is sent, and retried after a transient error.
//!
//! The retries end when the store replies, or when the claim must have expired there anyway. A
//! request is *in flight* until its reply or its timeout. After the timeout it is *overdue*: it
//! counts as failed with an unknown outcome, but its reply may still arrive.
//!
//! This phase also *withdraws* a claim that no task holds, such as a waiter that gave up. A claim
//! request may still be in flight then, and reach the store after the release. So the claim stays
//! in this phase until that request's reply or timeout. It repeats the release if that request was
//! granted or queued, or if its outcome is unknown.
//!
//! Only the release stores the cooldown of `min_hold`, since storing it with the grant would keep a
//! crashed job from running again on another host. So such a release reports a failure only at the
//! lease's deadline, when another client may have the lock anyway. A dropped guard still returns at
//! once, since it may be on a thread of an async runtime.

use super::overdue::CallKind;
use super::{Event, Holder, Phase, Released, RequestError, Start};
use crate::request::ReleaseReply;
use crate::time::Instant;
use core::time::Duration;

const DEFAULT_MAX_RETRY_DELAY: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Releasing {
    /// When the next release is due. It stays `Some` while that release is in flight, and becomes
    /// `None` only when a reply or a permanent error shows that no more should be sent.
    pub(super) next_release: Option<Instant>,
    /// The length of the cooldown that the release starts; zero for none.
    pub(super) cooldown: Duration,
    /// By this time the claim has expired in the store, with or without a release.
    pub(super) give_up_at: Instant,
    /// True if the lease had expired by the local clock when the release was requested.
    pub(super) expired: bool,
    /// True if the claim gave up before it had accepted a grant.
    pub(super) is_withdrawal: bool,
    /// True if a caller waits for the result of the release.
    pub(super) is_awaited: bool,
    /// The lease deadline, if the release starts a cooldown: the store starts none for an expired
    /// lease. Until then a failed release is retried instead of reported, because the cooldown
    /// would be lost if the caller exited. This is not the time at which the cooldown ends.
    pub(super) cooldown_due: Option<Instant>,
    pub(super) failures: u32,
    pub(super) max_retry_delay: Duration,
    /// True if the store may have executed a claim request after the release whose reply is
    /// pending. Another release then follows that reply.
    pub(super) must_repeat: bool,
}

impl Releasing {
    /// Returns the state of a release that starts no cooldown, and whose result no caller waits
    /// for. A task's release and a withdrawal override some fields.
    pub(super) fn new(params: &Start, now: Instant) -> Releasing {
        let policy = &params.policy;
        // The longest that the store keeps the claim: as a hold or as a queue entry (`entry_ttl`),
        // and then for its lock delay. The extra 2 % below covers clock drift.
        let lifetime = policy.ttl.max(policy.entry_ttl()) + policy.lock_delay;
        Releasing {
            next_release: Some(now),
            cooldown: Duration::ZERO,
            give_up_at: now + lifetime + lifetime / 50,
            expired: false,
            is_withdrawal: false,
            is_awaited: false,
            cooldown_due: None,
            failures: 0,
            max_retry_delay: DEFAULT_MAX_RETRY_DELAY,
            must_repeat: false,
        }
    }

    /// A release with a cooldown keeps several attempts for the end of its lease.
    fn backoff_limit(&self, now: Instant) -> Duration {
        let time_left = self.cooldown_due.unwrap_or(Instant::FAR).since(now);
        self.max_retry_delay
            .min(time_left / 4)
            .max(DEFAULT_MAX_RETRY_DELAY)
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

    /// Returns the override of `set_cooldown_end`, if the claim holds the lock and has one.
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

    pub(crate) fn slow_release_retries(&mut self, max_delay: Duration) {
        if let Phase::Releasing(state) = &mut self.phase {
            state.max_retry_delay = max_delay;
        }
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

    /// Called when the store may have recorded the claim after it executed the release.
    ///
    /// The last request that the store executes for a claim should be a release. Otherwise the
    /// claim blocks other clients until it expires, although it never causes a second holder.
    pub(super) fn release_again(&mut self, now: Instant) {
        let Phase::Releasing(state) = &mut self.phase else {
            return;
        };

        // With `awaits_every_reply`, the late reply to an overdue release still counts, and may end
        // the retries. Without it, that reply is ignored and a new release is sent anyway.
        let is_overdue = self.overdue.blocked_until(CallKind::Release).is_some();
        let awaits_late_reply = is_overdue && self.awaits_every_reply;
        let is_reply_pending = self.calls.release.is_some() || awaits_late_reply;

        match state.next_release {
            None => state.next_release = Some(now),
            // A release that is yet to be sent needs no repeat. Nor does one that a task awaits:
            // a task gets the lock only after the reply to the last claim request or to a later
            // renewal, so that claim request is at least one round trip ahead of the release.
            Some(_) => state.must_repeat |= is_reply_pending && !state.is_awaited,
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
                let retry_at = now
                    + self
                        .jitter
                        .backoff(state.failures, state.backoff_limit(now));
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

    /// Finishes once no more releases are due, and no claim request or release is in flight. An
    /// overdue claim request is not waited for, since its timeout counts as its reply.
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
        // This comes first because `Released::Expired` tells the caller that the lock is free.
        ReleaseReply::Taken(blocker) => Released::Taken(blocker),
        _ if expired => Released::Expired,
        ReleaseReply::Released => Released::Released,
        ReleaseReply::Absent => Released::Gone,
    }
}
