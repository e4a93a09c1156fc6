//! The holds, waits and watches of one connection, with the holds indexed by their `max_hold_ms`.
//!
//! Here a *claim* is any of these three, not only a request in the store. The *session*, which
//! serves the connection, finds each by the id of the request that started it. The second index
//! lets it find the next hold that reaches its limit `max_hold_ms` without a scan.

use super::hold::{AgentHold, HoldLoss};
use leasehold::Instant;
use std::collections::{BTreeMap, BTreeSet};
use tokio::task::AbortHandle;

/// The state of a long-running request.
pub enum SessionClaim {
    /// An `acquire` or `resume` in progress.
    Waiting(AbortHandle),
    /// An `acquire` or `resume` that was granted.
    Holding(Box<AgentHold>),
    /// A `watch`.
    Watching(AbortHandle),
}

/// The claims of a connection, by the id of the request that started each.
#[derive(Default)]
pub struct SessionClaims {
    by_id: BTreeMap<u64, SessionClaim>,
    /// The holds that have a `max_hold_ms`, by [`AgentHold::max_hold_deadline`].
    by_deadline: BTreeSet<(Instant, u64)>,
}

impl SessionClaims {
    /// True if there is no hold, wait or watch.
    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// True if `id` is a hold, a wait or a watch.
    pub fn contains(&self, id: u64) -> bool {
        self.by_id.contains_key(&id)
    }

    /// True if `id` is a wait.
    pub fn is_waiting(&self, id: u64) -> bool {
        matches!(self.by_id.get(&id), Some(SessionClaim::Waiting(_)))
    }

    /// Adds a claim, or replaces a wait with its hold.
    pub fn insert(&mut self, id: u64, claim: SessionClaim) {
        if let SessionClaim::Holding(hold) = &claim {
            self.by_deadline.extend(deadline_key(id, hold));
        }
        self.by_id.insert(id, claim);
    }

    /// Removes a claim of any kind.
    pub fn remove(&mut self, id: u64) -> Option<SessionClaim> {
        let claim = self.by_id.remove(&id)?;
        if let SessionClaim::Holding(hold) = &claim
            && let Some(deadline) = deadline_key(id, hold)
        {
            self.by_deadline.remove(&deadline);
        }
        Some(claim)
    }

    /// Removes the claim `id` only if it is a hold.
    pub fn remove_hold(&mut self, id: u64) -> Option<Box<AgentHold>> {
        // Check first, so that a wait or a watch stays in place.
        self.with_hold(id, |_| ())?;
        let Some(SessionClaim::Holding(hold)) = self.remove(id) else {
            return None;
        };
        Some(hold)
    }

    /// Applies `update` to the hold `id`, and reindexes it. Returns `None` if `id` is not a hold.
    pub fn with_hold<T>(&mut self, id: u64, update: impl FnOnce(&mut AgentHold) -> T) -> Option<T> {
        let Some(SessionClaim::Holding(hold)) = self.by_id.get_mut(&id) else {
            return None;
        };

        let before = deadline_key(id, hold);
        let result = update(hold);
        let after = deadline_key(id, hold);

        if before != after {
            before.map(|deadline| self.by_deadline.remove(&deadline));
            self.by_deadline.extend(after);
        }

        Some(result)
    }

    /// Returns the earliest time at which a hold reaches its `max_hold_ms`.
    pub fn next_deadline(&self) -> Instant {
        self.by_deadline
            .first()
            .map_or(Instant::FAR, |(deadline, _)| *deadline)
    }

    /// Returns the holds that have reached their `max_hold_ms`, without scanning the others.
    pub fn past_max_hold(&self, now: Instant) -> Vec<(u64, HoldLoss)> {
        self.by_deadline
            .range(..=(now, u64::MAX))
            .map(|(_, id)| (*id, HoldLoss::MaxHold))
            .collect()
    }

    /// Returns the holds that must be abandoned for any reason; see [`AgentHold::overdue_reason`].
    pub fn overdue(&self, now: Instant, last_running: Instant) -> Vec<(u64, HoldLoss)> {
        let overdue = self.by_id.iter().filter_map(|(id, claim)| match claim {
            SessionClaim::Holding(hold) => Some((*id, hold.overdue_reason(now, last_running)?)),
            _ => None,
        });
        overdue.collect()
    }

    /// Returns all claims.
    pub fn into_claims(self) -> impl Iterator<Item = SessionClaim> {
        self.by_id.into_values()
    }
}

fn deadline_key(id: u64, hold: &AgentHold) -> Option<(Instant, u64)> {
    (hold.max_hold_deadline() < Instant::FAR).then(|| (hold.max_hold_deadline(), id))
}
