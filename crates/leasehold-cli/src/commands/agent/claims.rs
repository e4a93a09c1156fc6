//! The holds, waits and watches of one connection.
//!
//! Here a *claim* is any of these three, not only a request in the store. The *session*, which
//! serves the connection, finds each by the id of the request that started it. Two more indexes
//! find a hold by its lock, and the next one that reaches its limit `max_hold_ms`, without a scan.

use super::hold::{AgentHold, HoldLoss};
use leasehold::internal::Caller;
use leasehold::{Instant, ResourceName};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::{Rc, Weak};
use tokio::task::AbortHandle;

/// The state of a long-running request.
pub enum SessionClaim {
    /// An `acquire` or `resume` in progress.
    Waiting(AbortHandle, Caller),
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
    /// The holds, by the name and the token of each of their locks.
    by_lock: BTreeMap<(ResourceName, u64), u64>,
}

/// The claims of all connections that one process has for one store.
#[derive(Default)]
pub struct ProcessClaims(RefCell<Vec<Weak<RefCell<SessionClaims>>>>);

impl ProcessClaims {
    /// Returns the claims of a new connection.
    pub fn add_session(&self) -> Rc<RefCell<SessionClaims>> {
        let claims = Rc::default();
        let mut sessions = self.0.borrow_mut();
        sessions.retain(|session| session.strong_count() > 0);
        sessions.push(Rc::downgrade(&claims));
        claims
    }

    /// Returns the claims of each open connection.
    pub fn sessions(&self) -> Vec<Rc<RefCell<SessionClaims>>> {
        self.0.borrow().iter().filter_map(Weak::upgrade).collect()
    }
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
        matches!(self.by_id.get(&id), Some(SessionClaim::Waiting(..)))
    }

    /// Returns the caller of the wait `id`.
    pub fn caller(&self, id: u64) -> Option<&Caller> {
        match self.by_id.get(&id)? {
            SessionClaim::Waiting(_, caller) => Some(caller),
            _ => None,
        }
    }

    /// True if a hold has this lock.
    pub fn holds(&self, name: &ResourceName) -> bool {
        let mut from_name = self.by_lock.range((name.clone(), 0)..);
        from_name
            .next()
            .is_some_and(|((found, _), _)| found == name)
    }

    /// Returns the hold that has this lock with this token.
    pub fn find_hold(&self, name: &ResourceName, token: u64) -> Option<&AgentHold> {
        let id = self.by_lock.get(&(name.clone(), token))?;
        match self.by_id.get(id)? {
            SessionClaim::Holding(hold) => Some(hold),
            _ => None,
        }
    }

    /// Adds a claim, or replaces a wait with its hold.
    pub fn insert(&mut self, id: u64, claim: SessionClaim) {
        if let SessionClaim::Holding(hold) = &claim {
            self.by_deadline.extend(deadline_key(id, hold));
            self.by_lock.extend(lock_keys(hold).map(|key| (key, id)));
        }
        self.by_id.insert(id, claim);
    }

    /// Removes a claim of any kind.
    pub fn remove(&mut self, id: u64) -> Option<SessionClaim> {
        let claim = self.by_id.remove(&id)?;
        if let SessionClaim::Holding(hold) = &claim {
            if let Some(deadline) = deadline_key(id, hold) {
                self.by_deadline.remove(&deadline);
            }
            for key in lock_keys(hold) {
                self.by_lock.remove(&key);
            }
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

fn lock_keys(hold: &AgentHold) -> impl Iterator<Item = (ResourceName, u64)> {
    let guards = hold.guards().iter();
    guards.map(|guard| (guard.resource().clone(), guard.token().as_u64()))
}
