//! Compares two inspections of one lock: which holders changed, and which claims have ended.

use super::claims::{ClaimRole, EndedClaim, SeenClaim};
use super::ending::{ClaimEnd, Ending, Interval};
use super::look::SnapshotTime;
use leasehold::{ClaimId, ClaimState, Inspection, LockUsage};
use std::collections::{HashMap, VecDeque};
use std::time::Duration;

/// Tracks one lock across polls.
#[derive(Debug, Default)]
pub struct LockHistory {
    /// The holders in the last poll.
    pub holds: Vec<SeenClaim>,
    /// The waiters in the last poll, in queue order.
    pub waits: Vec<SeenClaim>,
    /// Since when the lock has had waiters but no holder.
    pub idle: Option<Duration>,
    /// How many permits its holders share; `None` for a mutex.
    pub permits: Option<u32>,
    /// A lower bound of its holds per second.
    pub rate: f64,
    /// The sums of the holds that clients have reported.
    pub reported: LockUsage,
    /// How many reported holds fall within the rate period.
    pub(super) recent: f64,
    /// How often the holder or its token was seen to change.
    polled: u64,
    pub ran_out: u32,
    pub(super) changes: VecDeque<(Duration, u32)>,
    /// The last poll of all locks that showed this one.
    pub(super) seen: Duration,
    /// The last individual inspection of this lock.
    pub(super) alone: Option<Duration>,
}

impl LockHistory {
    /// Returns true if it had no holders and no waiters in the last poll.
    pub fn is_free(&self) -> bool {
        self.holds.is_empty() && self.waits.is_empty()
    }

    /// Returns true if it is in use, even if only between polls.
    pub fn is_shown(&self) -> bool {
        !self.is_free() || (self.recent > 0.0 && self.rate >= 1.0)
    }

    /// Returns a lower bound of its holds.
    pub fn hand_offs(&self) -> u64 {
        self.polled.max(self.reported.holds)
    }

    /// Returns true if this lock was inspected individually after the poll at `when` was sent.
    pub(super) fn is_newer_than(&self, when: SnapshotTime) -> bool {
        self.alone.is_some_and(|alone| alone > when.requested)
    }

    pub(super) fn count(&mut self, when: SnapshotTime, changes: u32) {
        if changes > 0 {
            self.changes.push_back((when.answered, changes));
            self.polled += u64::from(changes);
        }
    }

    /// Returns how many holders changed. Adds the claims that have ended to `ended`.
    pub(super) fn absorb(
        &mut self,
        interval: Interval,
        lock: &Inspection,
        ended: &mut Vec<EndedClaim>,
    ) -> u32 {
        let (resource, when) = (&lock.resource, interval.when);
        self.permits = lock.permits;
        let mut before = std::mem::take(&mut self.holds);
        let mut changed = 0;
        for holder in &lock.holders {
            let known =
                before.iter().position(|hold| hold.is_of(holder)).map(|at| before.swap_remove(at));
            let (same, earlier) = match known {
                Some(hold) if hold.has_token_of(holder) => (Some(hold), None),
                other => (None, other),
            };
            changed += u32::from(same.is_none());
            let ending = match holder.state {
                ClaimState::Revoked => Some(ClaimEnd::Revoked.into()),
                ClaimState::Cooldown => same.as_ref().map(|hold| hold.cools_down(holder, interval)),
                _ => None,
            };
            let mut hold = SeenClaim::new(when, holder, same);
            hold.ending = hold.ending.or(ending);
            if let Some(wait) = self.waits.iter().find(|wait| wait.is_of(holder)) {
                // Some stores first report the start of the wait, and correct it a moment later.
                hold.began = hold.began.max(wait.answered);
            }
            if let Some(earlier) = earlier {
                // The claim handed the lock off within its client, or acquired it again.
                hold.follow(&earlier);
                let released = ClaimEnd::Released.into();
                ended.push(earlier.ended(resource, ClaimRole::Holds, hold.began, released));
            }
            self.holds.push(hold);
        }
        for hold in before {
            let ending = Ending::of(&hold, interval);
            self.ran_out += u32::from(ending.end.is_loss());
            let expiry = hold.lease_end.filter(|_| ending.end == ClaimEnd::Lost);
            let at = self.end_of(&hold, when).min(expiry.unwrap_or(Duration::MAX));
            ended.push(hold.ended(resource, ClaimRole::Holds, at, ending));
        }
        self.absorb_waiters(when, lock, ended);
        self.idle = match lock.holders.is_empty() && !lock.waiters.is_empty() {
            true => self.idle.or(Some(when.answered)),
            false => None,
        };
        changed
    }

    fn absorb_waiters(
        &mut self,
        when: SnapshotTime,
        lock: &Inspection,
        ended: &mut Vec<EndedClaim>,
    ) {
        let mut before: HashMap<Option<ClaimId>, SeenClaim> =
            self.waits.drain(..).map(|wait| (wait.info.claim, wait)).collect();
        for waiter in &lock.waiters {
            let known = before.remove(&waiter.claim);
            self.waits.push(SeenClaim::new(when, waiter, known));
        }
        for wait in before.into_values() {
            let grant = self.holds.iter().find(|hold| hold.info.claim == wait.info.claim);
            let (at, end) = match grant {
                Some(hold) => (hold.began.max(wait.began), ClaimEnd::Granted),
                None => (when.answered, ClaimEnd::Gone),
            };
            ended.push(wait.ended(&lock.resource, ClaimRole::Waits, at, end.into()));
        }
    }

    /// Returns when a hold ended: at the start of the next hold if there is just one, else now.
    fn end_of(&self, hold: &SeenClaim, when: SnapshotTime) -> Duration {
        match &self.holds[..] {
            [next] => next.began.clamp(hold.answered.min(when.answered), when.answered),
            _ => when.answered,
        }
    }
}
