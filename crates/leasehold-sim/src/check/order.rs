//! Checks that waiters are granted the lock in order while the store is healthy.
//!
//! Both checks look at one grant, whose job is the *winner*, and search for a waiter that should
//! have come first. The tasks of one client can *share a claim*: they wait in a local queue behind
//! one entry in the store. Lock sets are exempt, since they wait for one lock after the other.
//!
//! An *attempt* is the record of one job, which is one acquire of a simulated client (a *host*).
//! `slack` is the time allowed for the requests of one operation.

use super::{Breach, Checker, MAX_TIME, Period, SECOND, overlap};
use crate::history::{Attempt, HoldRecord};
use crate::scenario::{LockKind, lock_name};
use std::collections::BTreeSet;
use std::time::Duration;

/// How long a client may pass a lock among its tasks while another client waits.
const MAX_OVERTAKING_DURATION: Duration = Duration::from_millis(50);

impl Checker<'_> {
    /// Checks that the winner did not overtake a waiter that was queued before it.
    pub(super) fn check_arrival_order(&self, hold: &HoldRecord) -> Breach {
        let winner = self.attempt(hold);
        let at = hold.granted;
        if winner.job.kind == LockKind::Set {
            return None;
        }
        let started = winner.started?;
        let earlier = self.skipped_waiters(hold).find(|(waiter, wait)| {
            if self.share_a_claim(waiter, winner) {
                return wait.start < started;
            }
            // A task inherits the queue position of earlier tasks of its client.
            let starts = self
                .claim_sharers(winner, at)
                .filter_map(|sharer| sharer.started);
            let is_first = wait.start + self.queueing_time() < starts.fold(started, Duration::min);
            // Redis has two exceptions. A new client may take a lock that has just become free,
            // before a waiter does. And mutexes have another queue than the other kinds of locks.
            let may_overtake = self.scenario.store.is_redis()
                && (at < started + self.slack() || self.has_two_queues(winner));
            is_first
                && !may_overtake
                && !self.may_lose_queue(waiter, at)
                && self.is_queued(waiter, at)
        });
        let (waiter, wait) = earlier?;
        let host = waiter.job.host;
        let since = wait.start;
        Some((
            at,
            format!("overtook client {host}, which has waited since {since:.3?}"),
        ))
    }

    /// Checks that a client did not pass the lock among its tasks for too long while another
    /// waited.
    pub(super) fn check_overtaking(&self, hold: &HoldRecord) -> Breach {
        let winner = self.attempt(hold);
        let at = hold.granted;
        // The first hold of this claim is when the client got the lock from the store.
        let first = self
            .history
            .holds
            .iter()
            .find(|other| other.claim == hold.claim)?;
        let (waiter, _) = self.skipped_waiters(hold).find(|(waiter, wait)| {
            let since = first.granted.max(wait.start + self.queueing_time());
            since + MAX_OVERTAKING_DURATION + self.slack() < at
                && !self.share_a_claim(waiter, winner)
                && self.is_queued(waiter, at)
        })?;
        let host = waiter.job.host;
        (winner.job.kind != LockKind::Set).then(|| {
            (
                at,
                format!("got the lock from its own client while client {host} waits"),
            )
        })
    }

    /// The waiters that a grant skipped, except those that a fault or an operator has disturbed.
    fn skipped_waiters(&self, hold: &HoldRecord) -> impl Iterator<Item = (&Attempt, Period)> {
        let winner = self.attempt(hold);
        let at = hold.granted;
        self.contenders(winner).filter_map(move |waiter| {
            if waiter.job.kind == LockKind::Set {
                return None;
            }
            let wait = self.wait_period(waiter)?;
            // Holders that share a lock learn of their grants in any order. So such a waiter counts
            // as skipped only if it still waits one hand-off later.
            let is_shared = !waiter.job.kind.is_exclusive() && !winner.job.kind.is_exclusive();
            let observed = at
                + if is_shared {
                    self.max_hand_off_time() + self.standstill_delay(waiter, at)
                } else {
                    Duration::ZERO
                };
            let period = wait.start.min(winner.started?)..observed;
            let is_fault_free = [waiter, winner]
                .iter()
                .all(|attempt| self.is_undisturbed(attempt.job.host, &period));
            let is_alive = self.crash_time(waiter).is_none_or(|crash| observed < crash);
            let is_skipped = waiter.job.lock == hold.lock && wait.start < at && observed < wait.end;
            let is_blocking = waiter.job.timeout != Some(Duration::ZERO);
            // A waiter whose grant is force-released before it arrives joins the queue again.
            let keeps_position = is_blocking && !self.may_be_revoked(&waiter.job, &period);
            (is_skipped && keeps_position && is_fault_free && is_alive).then_some((waiter, wait))
        })
    }

    /// True if a waiter has had its own entry in the store's queue until `at`.
    fn is_queued(&self, waiter: &Attempt, at: Duration) -> bool {
        let period = waiter.started.unwrap_or(MAX_TIME)..at;
        let is_active = |other: &&Attempt| {
            other
                .started
                .is_some_and(|start| overlap(&(start..self.blocks_until(other, None)), &period))
        };
        let is_behind_own_task = self
            .contenders(waiter)
            .filter(is_active)
            .any(|other| self.share_a_claim(other, waiter));
        // Count the entries in the store's queue: one for each local queue, and one for each other
        // job. `share_a_claim(job, job)` is true exactly if the job waits in a local queue.
        let (grouped, single): (Vec<_>, Vec<_>) = self
            .contenders(waiter)
            .filter(is_active)
            .partition(|other| self.share_a_claim(other, other));
        let hosts: BTreeSet<usize> = grouped.iter().map(|other| other.job.host).collect();
        !is_behind_own_task && !self.queue_may_overflow(single.len() + hosts.len())
    }

    /// The other tasks that may have made the claim by which an attempt holds the lock at `at`.
    fn claim_sharers<'a>(
        &'a self,
        attempt: &'a Attempt,
        at: Duration,
    ) -> impl Iterator<Item = &'a Attempt> {
        self.contenders(attempt).filter(move |other| {
            self.share_a_claim(other, attempt) && other.started.is_some_and(|start| start < at)
        })
    }

    /// True if the waiter may have lost its place: etcd deletes the record of an expired hold or
    /// cooldown, and the queue with it.
    fn may_lose_queue(&self, waiter: &Attempt, at: Duration) -> bool {
        let wait = waiter.started.unwrap_or(MAX_TIME)..=at;
        let name = lock_name(waiter.job.lock);

        let may_expire = |other: &Attempt| {
            let is_abandoned = self.crash_time(other).is_some()
                || other.loss.is_some()
                || other.detached_renewal.is_some();
            other.started.is_some_and(|start| start < at)
                && (is_abandoned || !other.job.options.min_hold.is_zero())
        };

        self.history
            .expired_records
            .iter()
            .any(|(at, lock)| *lock == name && wait.contains(at))
            && self.contenders(waiter).any(may_expire)
    }

    fn has_two_queues(&self, attempt: &Attempt) -> bool {
        self.contenders(attempt)
            .any(|other| other.job.kind.is_mutex() != attempt.job.kind.is_mutex())
    }

    /// How long a new waiter may take to join the queue. After a write conflict it backs off.
    fn queueing_time(&self) -> Duration {
        self.slack()
            + if self.scenario.store.is_http() {
                SECOND
            } else {
                Duration::ZERO
            }
    }

    fn share_a_claim(&self, one: &Attempt, other: &Attempt) -> bool {
        self.scenario.share_a_claim(&one.job, &other.job)
    }
}
