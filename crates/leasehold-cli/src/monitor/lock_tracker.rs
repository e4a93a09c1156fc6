//! Compares two inspections of one lock: which holders changed, and which claims have ended.
//!
//! `Tracker` keeps one `LockTracker` per lock, for `top` and `serve`. Polls miss short holds, so
//! the counts also use the holds that clients *report* to the store, and take the larger number.

use super::claims::{ClaimRole, EndedClaim, TrackedClaim};
use super::ending::{ClaimEnd, Ending, PollWindow};
use super::recovery::Restore;
use super::snapshot::PollTime;
use leasehold::internal::LockUsage;
use leasehold::{ClaimId, ClaimState, Inspection, ResourceName};
use std::collections::{HashMap, VecDeque};
use std::time::Duration;

/// An overload lasts so long after the last poll that showed it, since a free lock shows none.
const OVERLOAD_TTL: Duration = Duration::from_secs(15);

/// Tracks one lock across polls.
#[derive(Debug, Default)]
pub struct LockTracker {
    /// The holders in the last poll. A store lists a cooldown as a holder too. During a recovery,
    /// those that the store lacks follow them.
    pub holds: Vec<TrackedClaim>,
    /// The waiters in the last poll, in queue order.
    pub waits: Vec<TrackedClaim>,
    /// Since when the lock has had waiters but no holder.
    pub idle_since: Option<Duration>,
    /// Set while it may have more waiters than `waits`.
    pub(super) overloaded_until: Option<Duration>,
    /// How many permits its holders share; `None` for a mutex.
    pub permits: Option<u32>,
    /// The number of members, if its latest waiters were those of a pool.
    pub pool_size: Option<u32>,
    /// A lower bound of its holds per second.
    pub rate: f64,
    /// The sums of the holds that clients have reported.
    pub reported: LockUsage,
    /// How many reported holds fall within the rate period.
    pub(super) recent_holds: f64,
    /// How often the holder or its token was seen to change.
    polled_holds: u64,
    /// How many of its holds were lost or revoked.
    pub losses: u32,
    /// The time and the number of new holders, for each poll in the rate period that saw any.
    pub(super) changes: VecDeque<(Duration, u32)>,
    /// The last poll of all locks that showed this one.
    pub(super) last_seen: Duration,
    /// The last individual inspection of this lock.
    pub(super) inspected_at: Option<Duration>,
}

impl LockTracker {
    /// Returns true if it had no holders and no waiters in the last poll.
    pub fn is_free(&self) -> bool {
        self.holds.is_empty() && self.waits.is_empty()
    }

    /// Counts the claims that wait, and the tasks behind all claims.
    pub fn waiter_count(&self) -> usize {
        let claims = self.holds.iter().chain(&self.waits);
        let tasks = claims.map(|claim| claim.info.waiting_tasks());
        self.waits.len() + tasks.sum::<usize>()
    }

    /// Returns true if its number of waiters is only a lower bound.
    pub fn is_overloaded(&self) -> bool {
        self.overloaded_until.is_some()
    }

    /// Returns how many of its `holds` are cooldowns.
    pub fn cooldowns(&self) -> usize {
        self.holds
            .iter()
            .filter(|hold| hold.info.state == ClaimState::Cooldown)
            .count()
    }

    /// Returns true if it is in use. A lock that was free at the last poll counts too if it is
    /// overloaded, or if clients have reported recent holds and it has at least one hold per second.
    pub fn is_shown(&self) -> bool {
        !self.is_free() || self.is_overloaded() || (self.recent_holds > 0.0 && self.rate >= 1.0)
    }

    /// Returns its holders and waiters, as a listing would.
    pub fn to_inspection(&self, resource: &ResourceName) -> Inspection {
        let infos = |claims: &[TrackedClaim]| claims.iter().map(|it| it.info.clone()).collect();
        let mut lock = Inspection::free(resource.clone());
        lock.holders = infos(&self.holds);
        lock.waiters = infos(&self.waits);
        lock.permits = self.permits;
        lock.pool_size = self.pool_size.filter(|_| !self.waits.is_empty());
        lock
    }

    /// Returns a lower bound of the number of its holds so far.
    pub fn hand_offs(&self) -> u64 {
        self.polled_holds.max(self.reported.holds)
    }

    /// Returns true if this lock was inspected individually after the poll at `time` was sent.
    pub(super) fn is_newer_than(&self, time: PollTime) -> bool {
        self.inspected_at
            .is_some_and(|inspected_at| inspected_at > time.requested)
    }

    pub(super) fn add_changes(&mut self, time: PollTime, changes: u32) {
        if changes > 0 {
            self.changes.push_back((time.received, changes));
            self.polled_holds += u64::from(changes);
        }
    }

    /// Returns how many holders changed. Adds the claims that have ended to `ended`.
    pub(super) fn update(
        &mut self,
        window: PollWindow,
        lock: &Inspection,
        ended: &mut Vec<EndedClaim>,
    ) -> u32 {
        let resource = &lock.resource;
        let time = window.time;
        let is_missing = lock.holders.is_empty() && lock.waiters.is_empty();
        if !is_missing {
            self.pool_size = lock.pool_size;
        }
        if !is_missing || !window.recovery.is_under_way {
            self.permits = lock.permits;
        }
        if lock.is_overloaded || lock.has_more_waiters {
            self.overloaded_until = Some(time.received + OVERLOAD_TTL);
        }

        let mut old = std::mem::take(&mut self.holds);
        let mut changed = 0;
        for holder in &lock.holders {
            let known = old
                .iter()
                .position(|hold| hold.same_claim(holder))
                .map(|at| old.swap_remove(at));
            // With the same token, it is the same hold. With another, the claim has a new hold.
            let (same, earlier) = match known {
                Some(hold) if hold.matches_token(holder) => (Some(hold), None),
                other => (None, other),
            };
            changed += u32::from(same.is_none());

            let ending = match holder.state {
                ClaimState::Revoked => Some(ClaimEnd::Revoked.into()),
                ClaimState::Cooldown => same
                    .as_ref()
                    .map(|hold| hold.cooldown_ending(holder, window)),
                _ => None,
            };
            let mut hold = TrackedClaim::new(ClaimRole::Holds, time, holder, same);
            hold.ending = hold.ending.or(ending);

            if let Some(wait) = self.waits.iter().find(|wait| wait.same_claim(holder)) {
                // Some stores first report the start of the wait as that of the hold. The hold
                // cannot have begun before the claim was last seen waiting.
                hold.began = hold.began.max(wait.last_seen);
            }

            if let Some(earlier) = earlier {
                // The claim handed the lock off within its client, or acquired it again.
                hold.continue_from(&earlier);
                let released = ClaimEnd::Released.into();
                ended.push(earlier.into_ended(resource, ClaimRole::Holds, hold.began, released));
            }

            self.holds.push(hold);
        }

        // The loop above has removed each hold that is still listed. The rest have ended, unless
        // they may yet be restored. That is too late once a mutex was granted again.
        let is_taken = lock.permits.is_none() && !lock.holders.is_empty();
        let may_restore = window.recovery.is_under_way && (window.recovery.is_paused || !is_taken);
        let pending: Vec<_> = old
            .extract_if(.., |hold| may_restore && hold.is_pending())
            .collect();
        for hold in old {
            let ending = Ending::determine(&hold, window);
            self.losses += u32::from(ending.end.is_loss());

            // A lost hold ended at the latest when its lease did, even if the poll came later.
            let expiry = if ending.end == ClaimEnd::Lost {
                hold.lease_end
            } else {
                None
            };
            let at = self
                .end_time(&hold, time)
                .min(expiry.unwrap_or(Duration::MAX));
            ended.push(hold.into_ended(resource, ClaimRole::Holds, at, ending));
        }

        // This comes after the holds, which show whether a wait has ended with a grant.
        self.update_waiters(window, lock, ended);
        self.holds.extend(pending);

        let is_idle =
            lock.holders.is_empty() && lock.pool_size.is_none() && !window.recovery.is_under_way;
        self.idle_since = if is_idle && !lock.waiters.is_empty() {
            self.idle_since.or(Some(time.received))
        } else {
            None
        };

        changed
    }

    fn update_waiters(
        &mut self,
        window: PollWindow,
        lock: &Inspection,
        ended: &mut Vec<EndedClaim>,
    ) {
        let time = window.time;
        let mut old: HashMap<Option<ClaimId>, TrackedClaim> = self
            .waits
            .drain(..)
            .map(|wait| (wait.info.claim, wait))
            .collect();
        for waiter in &lock.waiters {
            let known = old.remove(&waiter.claim);
            self.waits
                .push(TrackedClaim::new(ClaimRole::Waits, time, waiter, known));
        }

        let mut missing = Vec::from_iter(old.into_values());
        missing.sort_by_key(|wait| wait.began);
        for wait in missing {
            if wait.is_pending() && window.recovery.is_under_way {
                self.waits.push(wait);
                continue;
            }

            let grant = self
                .holds
                .iter()
                .find(|hold| hold.info.claim == wait.info.claim);
            let (at, end) = match grant {
                Some(hold) => (hold.began.max(wait.began), ClaimEnd::Granted),
                None => (missing_since(&wait, time), ClaimEnd::Gone),
            };
            ended.push(wait.into_ended(&lock.resource, ClaimRole::Waits, at, end.into()));
        }
    }

    /// Returns when a hold ended: at the start of the next hold if there is just one, else when
    /// it was found missing.
    fn end_time(&self, hold: &TrackedClaim, time: PollTime) -> Duration {
        let latest = missing_since(hold, time);
        match &self.holds[..] {
            [next] => next.began.clamp(hold.last_seen.min(latest), latest),
            _ => latest,
        }
    }
}

/// Returns the first poll that has lacked a claim, which the one at `time` lacks.
fn missing_since(claim: &TrackedClaim, time: PollTime) -> Duration {
    match claim.restore {
        Restore::Pending(window) => window.time.received,
        _ => time.received,
    }
}
