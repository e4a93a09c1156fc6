//! Lets the tasks that wait for an overloaded semaphore share a *pool* of claims.
//!
//! With one claim for each task, the first claim in the store's queue is always about to time out,
//! so most grants arrive too late. A pooled claim outlives such a task: its grant goes to the one
//! that has then waited longest. It is never handed off, so several tasks can hold at once.
//!
//! Only a limited number of the claims wait in the store. The limit settles where a claim waits as
//! long as a task does, so that other clients' waiters can still reach the front in time.

use super::{LocalQueue, QueueEvent, QueueOptions, Ticket};
use crate::claim::ClaimId;
use crate::holder::{Failed, Input, RequestError};
use crate::time::Instant;
use crate::token::Token;
use alloc::vec::Vec;

#[derive(Debug)]
pub(super) struct Pool {
    /// Oldest first, and at most one for each waiting task.
    waiting: Vec<WaitingClaim>,
    limit: usize,
}

#[derive(Debug)]
struct WaitingClaim {
    id: ClaimId,
    /// The last task that joined before this claim started.
    newest_task: Ticket,
}

impl Pool {
    pub(super) fn needs_claim(&self, tasks: usize) -> bool {
        self.waiting.len() < self.limit.min(tasks)
    }

    pub(super) fn add(&mut self, id: ClaimId, newest_task: Ticket) {
        self.waiting.push(WaitingClaim { id, newest_task });
    }

    pub(super) fn oldest_claim(&self) -> Option<ClaimId> {
        self.waiting.first().map(|claim| claim.id)
    }

    fn remove(&mut self, id: ClaimId) -> Option<WaitingClaim> {
        let index = self.waiting.iter().position(|claim| claim.id == id)?;
        Some(self.waiting.remove(index))
    }
}

impl<T, E: RequestError> LocalQueue<T, E> {
    /// Creates an empty queue whose tasks share a pool of claims, and can hold at the same time.
    pub fn with_pool(options: QueueOptions) -> LocalQueue<T, E> {
        let pool = Pool {
            waiting: Vec::new(),
            limit: 1,
        };
        LocalQueue {
            pool: Some(pool),
            ..LocalQueue::new(options)
        }
    }

    /// True if more tasks wait than the pool has claims in the store's queue.
    pub fn has_surplus(&self) -> bool {
        self.pool
            .as_ref()
            .is_some_and(|pool| pool.waiting.len() < self.waiters.len())
    }

    pub(super) fn grant_from_pool(&mut self, claim: ClaimId, token: Token) {
        let Some(pool) = &mut self.pool else { return };
        let Some(granted) = pool.remove(claim) else {
            return;
        };

        let has_outlived_its_tasks = self.waiters.first_ticket() > Some(granted.newest_task);
        if has_outlived_its_tasks {
            pool.limit = (pool.limit - 1).max(1);
        } else if pool.limit < self.waiters.len() {
            pool.limit += 1;
        }

        let task = self.waiters.pop().expect("each waiting claim has a task");
        self.events
            .push_back(QueueEvent::Granted { task, claim, token });
        self.late_grants = 0;
        self.was_held = !self.waiters.is_empty();
    }

    pub(super) fn on_pooled_claim_ended(
        &mut self,
        now: Instant,
        claim: ClaimId,
        failed: Option<Failed<E>>,
    ) {
        if let Some(pool) = &mut self.pool
            && pool.remove(claim).is_some()
        {
            self.on_claim_failed(now, failed);
        }
    }

    /// Withdraws the newest claims, for which no tasks are left.
    pub(super) fn trim_pool(&mut self, now: Instant) {
        let Some(pool) = &mut self.pool else { return };

        let needed = self.waiters.len().min(pool.waiting.len());
        for claim in pool.waiting.split_off(needed) {
            self.handle(now, claim.id, Input::Cancel);
        }

        if self.waiters.is_empty() {
            self.late_grants = 0;
            self.was_held = false;
        }
    }
}
