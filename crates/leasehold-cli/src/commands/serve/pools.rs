//! Pools on the dashboard: which locks are their members, and which waiters have got one.
//!
//! A store knows a pool only by its queue. Its members are ordinary locks named `POOL:…`, and a
//! waiter takes one with another claim than it has waited with.

use super::history::History;
use super::order::sorted_by;
use crate::monitor::{ClaimEnd, ClaimRole, EndedClaim, LockTracker, TrackedClaim, Tracker};
use crate::store::pools::is_member;
use leasehold::{ClaimId, ResourceName};
use std::collections::HashMap;
use std::time::Duration;

/// Redis lists a member up to a second after its waiter has left the queue.
const GRANT_TIMEOUT: Duration = Duration::from_secs(3);

/// A waiter leaves the queue only after its grant, so a poll may still show both.
const MAX_GRANT_LEAD_TIME: Duration = Duration::from_secs(1);

/// Returns true if the dashboard shows the state of `name` as that of its members. That is so for a
/// pool whose queue a poll has seen, and for any name that has only ever been a prefix.
pub fn is_pool(name: &str, lock: &LockTracker, tracker: &Tracker, history: &History) -> bool {
    if lock.pool_size.is_some() {
        return lock.holds.is_empty();
    }

    let was_held = history.bars(name).any(|bar| bar.role == ClaimRole::Holds);
    let has_members = || {
        tracker.members(name).next().is_some()
            || history.locks.keys().any(|lock| is_member(lock, name))
    };
    lock.is_free() && !was_held && lock.reported.holds == 0 && has_members()
}

/// Returns the taken members of a pool, sorted by name.
pub fn taken_members<'t>(tracker: &'t Tracker, pool: &'t str) -> Vec<(&'t str, &'t LockTracker)> {
    let members = tracker
        .members(pool)
        .map(|(member, lock)| (member.as_str(), lock));
    sorted_by(members.collect(), |&(member, _)| ([0; 2], member))
}

/// Matches the waiters that have left a pool's queue with the new holders of its members.
#[derive(Debug, Default)]
pub struct PoolGrants {
    departed: Vec<DepartedWaiter>,
    /// The holds that have ended a wait, and when each was matched.
    matched: HashMap<ClaimId, Duration>,
}

#[derive(Debug)]
struct DepartedWaiter {
    pool: ResourceName,
    wait: TrackedClaim,
    left_at: Duration,
}

impl PoolGrants {
    /// Takes in the claims that a poll has ended, which `history` must already have. Corrects the
    /// waits whose client now holds a member.
    pub fn update(
        &mut self,
        now: Duration,
        ended: &[EndedClaim],
        tracker: &Tracker,
        history: &mut History,
    ) {
        let has_left_pool = |claim: &&EndedClaim| {
            let lock = tracker.lock(&claim.resource);
            claim.ending.end == ClaimEnd::Gone && lock.is_some_and(|it| it.pool_size.is_some())
        };
        let departed = ended.iter().filter(has_left_pool);
        self.departed.extend(departed.map(|claim| DepartedWaiter {
            pool: claim.resource.clone(),
            wait: claim.claim.clone(),
            left_at: now,
        }));

        // If one client has several waiters, the earliest was the first in the queue.
        self.departed.sort_by_key(|waiter| waiter.wait.began);
        let mut members = HashMap::new();
        for waiter in std::mem::take(&mut self.departed) {
            let holds = (members.entry(waiter.pool.clone()))
                .or_insert_with(|| member_holds(tracker, waiter.pool.as_str()));

            match self.take_grant(&waiter.wait, holds, now) {
                Some(at) => history.grant_wait(waiter.pool.as_str(), &waiter.wait, at),
                None if now < waiter.left_at + GRANT_TIMEOUT => self.departed.push(waiter),
                None => {}
            }
        }

        self.matched
            .retain(|_, at| now < *at + GRANT_TIMEOUT + MAX_GRANT_LEAD_TIME);
    }

    /// Returns when the waiter got its members, if it has.
    fn take_grant(
        &mut self,
        wait: &TrackedClaim,
        holds: &[(ClaimId, Duration)],
        now: Duration,
    ) -> Option<Duration> {
        let client = wait.info.claim?.client();
        let earliest = wait
            .began
            .max(wait.last_seen.saturating_sub(MAX_GRANT_LEAD_TIME));
        let grants = holds.iter().filter(|(claim, began)| {
            claim.client() == client && *began >= earliest && !self.matched.contains_key(claim)
        });

        let needed = wait.info.permits.unwrap_or(1) as usize;
        let grants: Vec<_> = grants.take(needed).copied().collect();
        self.matched
            .extend(grants.iter().map(|(claim, _)| (*claim, now)));
        grants.into_iter().map(|(_, began)| began).max()
    }
}

/// Returns the claim and the start of each hold of a member.
fn member_holds(tracker: &Tracker, pool: &str) -> Vec<(ClaimId, Duration)> {
    let holds = tracker.members(pool).flat_map(|(_, lock)| &lock.holds);
    holds
        .filter_map(|hold| Some((hold.info.claim?, hold.began)))
        .collect()
}

#[cfg(test)]
mod tests {
    use crate::commands::serve::records::{Records, SavedState};
    use crate::monitor::ClaimEnd;
    use crate::monitor::fixtures::{claim, lock_with, snapshot};
    use leasehold::ClaimInfo;
    use std::time::Duration;

    /// Returns how two waits of client 1 end, if a member then has this holder, one poll late.
    fn endings(holder: ClaimInfo) -> Vec<(Option<ClaimEnd>, u64)> {
        let mut records = Records::new(Duration::from_secs(1), SavedState::default());
        let waiters = vec![claim(1, 1, 9000, 0), claim(1, 2, 8000, 0)];
        let mut queue = lock_with("gpu", vec![], waiters);
        queue.pool_size = Some(4);

        records.update(&snapshot(20_000, vec![queue]));
        records.update(&snapshot(20_500, vec![]));
        let member = lock_with("gpu:0", vec![holder], vec![]);
        records.update(&snapshot(21_000, vec![member]));

        let bars = records.history.bars("gpu");
        let mut endings = Vec::from_iter(bars.map(|bar| (bar.end, bar.duration_ms())));
        endings.sort_by_key(|(_, duration)| *duration);
        endings
    }

    #[test]
    fn new_member_grants_only_the_first_waiter_of_its_client() {
        assert_eq!(
            endings(claim(1, 3, 800, 0)),
            [
                (Some(ClaimEnd::Gone), 8500),
                (Some(ClaimEnd::Granted), 9200)
            ]
        );
    }

    #[test]
    fn old_member_or_that_of_another_client_grants_nothing() {
        for holder in [claim(1, 3, 5000, 0), claim(2, 3, 800, 0)] {
            assert_eq!(
                endings(holder),
                [(Some(ClaimEnd::Gone), 8500), (Some(ClaimEnd::Gone), 9500)]
            );
        }
    }
}
