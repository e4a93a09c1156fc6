//! Lets the tasks that wait for an overloaded semaphore or read-write lock share a *pool* of claims.
//!
//! With one claim for each task, the first claim in the store's queue is always about to time out,
//! so most grants arrive too late. A pooled claim outlives such a task: its grant goes to the one
//! that has then waited longest. It is never handed off, so several tasks can hold at once.
//!
//! Only a limited number of the claims wait in the store. The limit aims at the number of tasks
//! that would get a grant in time with claims of their own, so that the pool keeps its share and
//! other clients' waiters can still reach the front.

use super::{LocalQueue, QueueEvent, QueueOptions};
use crate::claim::ClaimId;
use crate::holder::{Failed, Input, RequestError};
use crate::time::Instant;
use crate::token::Token;
use alloc::vec::Vec;
use core::time::Duration;

#[derive(Debug)]
pub(super) struct Pool {
    /// Oldest first, and at most one for each waiting task.
    waiting: Vec<WaitingClaim>,
    limit: usize,
    /// How many grants have missed their claim's deadline since the limit last fell.
    overdue_grants: usize,
    /// The timeout of the task that joined last.
    pub(super) timeout: Duration,
    /// How long a task is expected to wait at most, whatever its timeout is.
    longest_wait: Duration,
}

#[derive(Debug)]
struct WaitingClaim {
    id: ClaimId,
    /// When a task would have withdrawn this claim, had it been that task's own.
    deadline: Instant,
}

impl Pool {
    pub(super) fn needs_claim(&self, tasks: usize) -> bool {
        self.waiting.len() < self.limit.min(tasks)
    }

    pub(super) fn add(&mut self, now: Instant, id: ClaimId) {
        let deadline = now + self.timeout.min(self.longest_wait);
        self.waiting.push(WaitingClaim { id, deadline });
    }

    pub(super) fn oldest_claim(&self) -> Option<ClaimId> {
        self.waiting.first().map(|claim| claim.id)
    }

    fn remove(&mut self, id: ClaimId) -> Option<WaitingClaim> {
        let index = self.waiting.iter().position(|claim| claim.id == id)?;
        Some(self.waiting.remove(index))
    }

    fn adjust_limit(&mut self, is_in_time: bool, tasks: usize) {
        if is_in_time {
            if self.limit < tasks {
                self.limit += 1;
            }
            return;
        }

        // With a claim for one task in four, three overdue grants balance one that is in time.
        self.overdue_grants += 1;
        if self.overdue_grants + 1 >= tasks.div_ceil(self.limit) {
            self.overdue_grants = 0;
            self.limit = (self.limit - 1).max(1);
        }
    }
}

impl<T, E: RequestError> LocalQueue<T, E> {
    /// Creates an empty queue whose tasks share a pool of claims, and can hold at the same time.
    pub fn with_pool(options: QueueOptions) -> LocalQueue<T, E> {
        let pool = Pool {
            waiting: Vec::new(),
            limit: 1,
            overdue_grants: 0,
            timeout: Duration::ZERO,
            longest_wait: Duration::MAX,
        };
        LocalQueue {
            pool: Some(pool),
            ..LocalQueue::new(options)
        }
    }

    /// Tells the pool how long its tasks really wait, since they may leave before their timeout.
    pub fn set_longest_wait(&mut self, longest_wait: Duration) {
        if let Some(pool) = &mut self.pool {
            pool.longest_wait = longest_wait;
        }
    }

    /// True if more tasks wait than the pool has claims in the store's queue.
    pub fn has_surplus(&self) -> bool {
        self.pool
            .as_ref()
            .is_some_and(|pool| pool.waiting.len() < self.waiters.len())
    }

    pub(super) fn grant_from_pool(&mut self, now: Instant, claim: ClaimId, token: Token) {
        let Some(pool) = &mut self.pool else { return };
        let Some(granted) = pool.remove(claim) else {
            return;
        };

        pool.adjust_limit(now <= granted.deadline, self.waiters.len());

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
