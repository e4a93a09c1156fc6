//! Checks that waiters are granted the lock in order while the store is healthy.

use super::{Breach, Checker, NEVER, Period, SECOND, overlap};
use crate::history::{Attempt, HoldRecord};
use crate::scene::{LockKind, StoreKind};
use std::collections::BTreeSet;
use std::time::Duration;

/// How long a client may pass a lock among its tasks while another client waits.
const MAX_OVERTAKING_DURATION: Duration = Duration::from_millis(50);

impl Checker<'_> {
    pub(super) fn overtook(&self, hold: &HoldRecord) -> Breach {
        let (winner, at) = (self.attempt(hold), hold.granted);
        let began = winner.began.filter(|_| winner.job.kind != LockKind::Set)?;
        let earlier = self.still_waiting(hold).find(|(waiter, wait)| {
            if self.share_a_claim(waiter, winner) {
                return wait.start < began;
            }
            // A task inherits the queue position of earlier tasks of its client.
            let tasks = self.sharers(winner, at).filter_map(|it| it.began);
            let is_first = wait.start + self.queueing_time() < tasks.fold(began, Duration::min);
            // On Redis a new client may find the lock free before the queue does, and mutexes
            // have a queue of their own.
            let may_overtake = self.scene.store.is_redis()
                && (at < began + self.slack() || self.has_two_queues(winner));
            is_first
                && !may_overtake
                && !self.may_lose_queue(waiter, at)
                && self.is_queued(waiter, at)
        });
        let (waiter, wait) = earlier?;
        let (host, since) = (waiter.job.host, wait.start);
        Some((at, format!("overtook client {host}, which has waited since {since:.3?}")))
    }

    pub(super) fn was_passed_on_too_late(&self, hold: &HoldRecord) -> Breach {
        let (winner, at) = (self.attempt(hold), hold.granted);
        let first = self.history.holds.iter().find(|it| it.claim == hold.claim)?;
        let (waiter, _) = self.still_waiting(hold).find(|(waiter, wait)| {
            let since = first.granted.max(wait.start + self.queueing_time());
            since + MAX_OVERTAKING_DURATION + self.slack() < at
                && !self.share_a_claim(waiter, winner)
                && self.is_queued(waiter, at)
        })?;
        let host = waiter.job.host;
        (winner.job.kind != LockKind::Set)
            .then(|| (at, format!("got the lock from its own client while client {host} waits")))
    }

    /// The waiters that a grant skipped, except those that a fault or an operator has disturbed.
    fn still_waiting(&self, hold: &HoldRecord) -> impl Iterator<Item = (&Attempt, Period)> {
        let (winner, at) = (self.attempt(hold), hold.granted);
        self.rivals(winner).filter_map(move |waiter| {
            let wait = self.wait(waiter).filter(|_| waiter.job.kind != LockKind::Set)?;
            // Holders that share a lock learn of their grants in any order.
            let is_shared = !waiter.job.kind.is_exclusive() && !winner.job.kind.is_exclusive();
            let noticed = at + if is_shared { self.longest_hand_off() } else { Duration::ZERO };
            let span = wait.start.min(winner.began?)..noticed;
            let is_calm = [waiter, winner].iter().all(|it| self.is_undisturbed(it.job.host, &span));
            let is_alive = self.crash(waiter).is_none_or(|crash| noticed < crash);
            let is_passed_over =
                waiter.job.name == hold.name && wait.start < at && noticed < wait.end;
            let queues = waiter.job.timeout != Some(Duration::ZERO);
            // A waiter whose grant is force-released before it arrives joins the queue again.
            let keeps_place = queues && !self.may_be_revoked(&waiter.job, &span);
            (is_passed_over && keeps_place && is_calm && is_alive).then_some((waiter, wait))
        })
    }

    /// True if a waiter has had its own entry in the store's queue until `at`.
    fn is_queued(&self, waiter: &Attempt, at: Duration) -> bool {
        let span = waiter.began.unwrap_or(NEVER)..at;
        let is_active = |it: &&Attempt| {
            it.began.is_some_and(|began| overlap(&(began..self.end_of(it, None)), &span))
        };
        let is_behind_own_task =
            self.rivals(waiter).filter(is_active).any(|it| self.share_a_claim(it, waiter));
        // The tasks of a local queue share one queue entry.
        let (shared, alone): (Vec<_>, Vec<_>) =
            self.rivals(waiter).filter(is_active).partition(|it| self.share_a_claim(it, it));
        let queues: BTreeSet<usize> = shared.iter().map(|it| it.job.host).collect();
        !is_behind_own_task && !self.is_crowded(alone.len() + queues.len())
    }

    /// The other tasks that may have made the claim by which an attempt holds the lock at `at`.
    fn sharers<'a>(
        &'a self,
        attempt: &'a Attempt,
        at: Duration,
    ) -> impl Iterator<Item = &'a Attempt> {
        self.rivals(attempt).filter(move |it| {
            self.share_a_claim(it, attempt) && it.began.is_some_and(|began| began < at)
        })
    }

    /// etcd deletes the record of an expired hold or cooldown, and the queue with it.
    fn may_lose_queue(&self, waiter: &Attempt, at: Duration) -> bool {
        let expires = |it: &Attempt| {
            let is_abandoned =
                self.crash(it).is_some() || it.lost.is_some() || it.renewal.is_some();
            it.began.is_some_and(|began| began < at)
                && (is_abandoned || !it.job.options.min_hold.is_zero())
        };
        self.scene.store == StoreKind::Etcd && self.rivals(waiter).any(expires)
    }

    fn has_two_queues(&self, attempt: &Attempt) -> bool {
        self.rivals(attempt).any(|it| it.job.kind.is_mutex() != attempt.job.kind.is_mutex())
    }

    /// How long a new waiter may take to join the queue. After a write conflict it backs off.
    fn queueing_time(&self) -> Duration {
        self.slack() + if self.scene.store.is_http() { SECOND } else { Duration::ZERO }
    }

    fn share_a_claim(&self, one: &Attempt, other: &Attempt) -> bool {
        self.scene.share_a_claim(&one.job, &other.job)
    }
}
