//! The releasing phase: the release is repeated until the store replies.

use super::{Event, Holder, Phase, Released, RequestError, Start};
use crate::request::ReleaseReply;
use crate::time::Instant;
use core::time::Duration;

#[derive(Debug)]
pub(super) struct Ending {
    /// When to send the next release, unless one is in flight; `None` if no more are needed.
    pub(super) next_release: Option<Instant>,
    pub(super) keep: Duration,
    /// By this time the claim has expired in the store, with or without a release.
    pub(super) horizon: Instant,
    /// True if the lease had expired by the local clock when the release was requested.
    pub(super) expired: bool,
    /// True if a caller waits for the result of the release.
    pub(super) wanted: bool,
    /// The lease deadline, if the release starts a cooldown. Until then a failed release is retried
    /// instead of reported, because the cooldown would be lost if the caller exited.
    pub(super) cooldown_due: Option<Instant>,
    pub(super) failures: u32,
    /// True if a claim was granted while the release was in flight: the store may have executed the
    /// release first.
    pub(super) again: bool,
}

impl Ending {
    /// A withdrawal: it starts no cooldown, and no caller waits for its result.
    pub(super) fn quiet(start: &Start, now: Instant) -> Ending {
        let policy = &start.policy;
        // One full lease and its lock delay. The extra 2 % below covers clock drift.
        let life = policy.ttl.max(policy.place_life()) + policy.lock_delay;
        Ending {
            next_release: Some(now),
            keep: Duration::ZERO,
            horizon: now + life + life / 50,
            expired: false,
            wanted: false,
            cooldown_due: None,
            failures: 0,
            again: false,
        }
    }

    pub(super) fn wake(&self, release_in_flight: bool) -> Option<Instant> {
        let next = self.next_release.filter(|_| !release_in_flight).unwrap_or(Instant::FAR);
        Some(next.min(self.horizon))
    }

    pub(super) fn hurry(&mut self, now: Instant) {
        if self.next_release.is_some() {
            self.next_release = Some(now);
        }
    }
}

impl<E: RequestError> Holder<E> {
    /// Overrides `min_hold` for the current task: its release starts a cooldown until `end`.
    pub(crate) fn keep_until(&mut self, end: Instant) {
        if let Phase::Held(hold) = &mut self.phase {
            hold.keep_until = Some(end);
        }
    }

    pub(crate) fn kept_until(&self) -> Option<Instant> {
        let Phase::Held(hold) = &self.phase else { return None };
        hold.keep_until
    }

    /// The deadline by which a pending release must succeed to start its cooldown.
    pub fn cooldown_due(&self) -> Option<Instant> {
        let Phase::Ending(ending) = &self.phase else { return None };
        ending.cooldown_due
    }

    pub(super) fn release(&mut self, now: Instant) {
        let (expired, keep) = match &self.phase {
            Phase::Held(hold) => {
                let by_policy = hold.granted_at + self.start.policy.min_hold;
                (false, hold.keep_until.unwrap_or(by_policy).since(now))
            }
            Phase::Lost { by_time } => (*by_time, Duration::ZERO),
            Phase::Asking(_) => return self.cancel(now),
            Phase::Ending(_) | Phase::Done => return,
        };
        let ending = Ending::quiet(&self.start, now);
        self.phase = Phase::Ending(Ending {
            keep,
            expired,
            wanted: true,
            cooldown_due: self.deadline().filter(|_| !keep.is_zero()),
            horizon: ending.horizon + keep,
            ..ending
        });
    }

    /// Repeats the release of a claim that was granted after the release's reply. Also repeats it
    /// if the grant came while the release was in flight, unless a caller awaits the result: a hold
    /// is released long after its last claim request was sent.
    pub(super) fn release_again(&mut self, now: Instant) {
        let Phase::Ending(ending) = &mut self.phase else { return };
        match ending.next_release {
            None => ending.next_release = Some(now),
            Some(_) => ending.again |= self.calls.release.is_some() && !ending.wanted,
        }
    }

    pub(super) fn release_answered(&mut self, now: Instant, answer: Result<ReleaseReply, E>) {
        let Phase::Ending(ending) = &mut self.phase else { return };
        let told = match answer {
            Ok(reply) => {
                ending.next_release = core::mem::take(&mut ending.again).then_some(now);
                told(reply, ending.expired)
            }
            Err(error) => {
                let retry_at = now + self.jitter.backoff(ending.failures, Duration::from_secs(2));
                ending.next_release = (!error.is_permanent()).then_some(retry_at);
                ending.failures += 1;
                if let Some(due) = ending.cooldown_due.filter(|due| now < *due)
                    && !error.is_permanent()
                {
                    ending.next_release = Some(retry_at.min(due));
                    return self.events.push_back(Event::RequestFailed(error));
                }
                // If the lease has expired by the local clock, the store's reply does not matter.
                if ending.expired { Released::Expired } else { Released::Unknown(error) }
            }
        };
        ending.cooldown_due = None;
        if core::mem::take(&mut ending.wanted) {
            self.events.push_back(Event::Released(told));
        }
        self.finish_if_idle();
    }

    /// Finishes once the release is settled and no claim request that it could miss is in flight.
    pub(super) fn finish_if_idle(&mut self) {
        let answered =
            matches!(&self.phase, Phase::Ending(ending) if ending.next_release.is_none());
        if answered && self.calls.claim.is_none() && self.calls.release.is_none() {
            self.finish();
        }
    }

    pub(super) fn finish(&mut self) {
        if !matches!(self.phase, Phase::Done) {
            self.phase = Phase::Done;
            self.calls = super::Calls::default();
            self.events.push_back(Event::Done);
        }
    }
}

fn told<E>(reply: ReleaseReply, expired: bool) -> Released<E> {
    match reply {
        ReleaseReply::Taken(by) => Released::Taken(by),
        _ if expired => Released::Expired,
        ReleaseReply::Released => Released::Released,
        ReleaseReply::Absent => Released::Gone,
    }
}
