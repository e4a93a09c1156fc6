//! The holds, waits and watches of one connection, with the holds indexed by their `max_hold_ms`.

use super::hold::{AgentHold, LossReason};
use leasehold::Instant;
use std::collections::{BTreeMap, BTreeSet};
use tokio::task::AbortHandle;

/// The state of a long-running request.
pub enum SessionClaim {
    /// An `acquire` or `resume` in progress.
    Waits(AbortHandle),
    /// An `acquire` or `resume` that was granted.
    Holds(Box<AgentHold>),
    /// A `watch`.
    Watches(AbortHandle),
}

/// The claims of a connection, by the id of the request that started each.
#[derive(Default)]
pub struct SessionClaims {
    by_id: BTreeMap<u64, SessionClaim>,
    /// The holds that have a `max_hold_ms`, by [`AgentHold::max_hold_deadline`].
    by_end: BTreeSet<(Instant, u64)>,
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
        matches!(self.by_id.get(&id), Some(SessionClaim::Waits(_)))
    }

    /// Adds a claim, or replaces a wait with its hold.
    pub fn insert(&mut self, id: u64, claim: SessionClaim) {
        if let SessionClaim::Holds(hold) = &claim {
            self.by_end.extend(end_of(id, hold));
        }
        self.by_id.insert(id, claim);
    }

    /// Removes a claim of any kind.
    pub fn remove(&mut self, id: u64) -> Option<SessionClaim> {
        let claim = self.by_id.remove(&id)?;
        if let SessionClaim::Holds(hold) = &claim
            && let Some(end) = end_of(id, hold)
        {
            self.by_end.remove(&end);
        }
        Some(claim)
    }

    /// Removes the claim `id` only if it is a hold.
    pub fn remove_hold(&mut self, id: u64) -> Option<Box<AgentHold>> {
        self.with_hold(id, |_| ())?;
        let Some(SessionClaim::Holds(hold)) = self.remove(id) else { return None };
        Some(hold)
    }

    /// Applies `update` to the hold `id`, and reindexes it. Returns `None` if `id` is not a hold.
    pub fn with_hold<T>(&mut self, id: u64, change: impl FnOnce(&mut AgentHold) -> T) -> Option<T> {
        let Some(SessionClaim::Holds(hold)) = self.by_id.get_mut(&id) else { return None };
        let before = end_of(id, hold);
        let result = change(hold);
        let after = end_of(id, hold);
        if before != after {
            before.map(|end| self.by_end.remove(&end));
            self.by_end.extend(after);
        }
        Some(result)
    }

    /// Returns the earliest time at which a hold reaches its `max_hold_ms`.
    pub fn next_end(&self) -> Instant {
        self.by_end.first().map_or(Instant::FAR, |(end, _)| *end)
    }

    /// Returns the holds that have reached their `max_hold_ms`, without scanning the others.
    pub fn ended(&self, now: Instant) -> Vec<(u64, LossReason)> {
        self.by_end.range(..=(now, u64::MAX)).map(|(_, id)| (*id, LossReason::MaxHold)).collect()
    }

    /// Returns the holds that must be abandoned for any reason; see [`AgentHold::overdue_reason`].
    pub fn overdue(&self, now: Instant, ran_at: Instant) -> Vec<(u64, LossReason)> {
        let overdue = self.by_id.iter().filter_map(|(id, claim)| match claim {
            SessionClaim::Holds(hold) => Some((*id, hold.why_over(now, ran_at)?)),
            _ => None,
        });
        overdue.collect()
    }

    /// Returns all claims.
    pub fn into_claims(self) -> impl Iterator<Item = SessionClaim> {
        self.by_id.into_values()
    }
}

fn end_of(id: u64, hold: &AgentHold) -> Option<(Instant, u64)> {
    (hold.due() < Instant::FAR).then(|| (hold.due(), id))
}
