//! Checks that a lock goes to the waiter whose turn it is, wherever the store was healthy.

use super::{Breach, Checker, NEVER, SECOND, overlap};
use crate::history::{Attempt, HoldRecord};
use crate::scene::{LockKind, StoreKind};
use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

/// How long the tasks of a client may pass a lock on while another client waits.
const MAX_OVERTAKING_DURATION: Duration = Duration::from_millis(50);

impl Checker<'_> {
    pub(super) fn overtook(&self, hold: &HoldRecord) -> Breach {
        let (winner, at) = (self.attempt(hold), hold.granted);
        let began = winner.began.filter(|_| winner.job.kind != LockKind::Set)?;
        let earlier = self.still_waiting(hold).find(|(waiter, wait)| {
            if self.share_a_claim(waiter, winner) {
                return wait.start < began;
            }
            // A task inherits the place of those before it in its client.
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
        Some((
            at,
            format!("overtook client {}, which waits since {:.3?}", waiter.job.host, wait.start),
        ))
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
        (winner.job.kind != LockKind::Set).then(|| {
            (
                at,
                format!("got the lock from its own client, while client {} waits", waiter.job.host),
            )
        })
    }

    /// The waiters that a grant has passed over, unless a fault or an operator has disturbed them.
    fn still_waiting(
        &self,
        hold: &HoldRecord,
    ) -> impl Iterator<Item = (&Attempt, Range<Duration>)> {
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

    /// True if a waiter has had a place of its own in the store's queue until this time.
    fn is_queued(&self, waiter: &Attempt, at: Duration) -> bool {
        let span = waiter.began.unwrap_or(NEVER)..at;
        let is_active = |it: &&Attempt| {
            it.began.is_some_and(|began| overlap(&(began..self.end_of(it, None)), &span))
        };
        let is_behind_own_task =
            self.rivals(waiter).filter(is_active).any(|it| self.share_a_claim(it, waiter));
        // The tasks of a local queue take one place together.
        let (shared, alone): (Vec<_>, Vec<_>) =
            self.rivals(waiter).filter(is_active).partition(|it| self.share_a_claim(it, it));
        let queues: BTreeSet<usize> = shared.iter().map(|it| it.job.host).collect();
        !is_behind_own_task && !self.is_crowded(alone.len() + queues.len())
    }

    /// The other tasks that may have made the claim by which an attempt holds at this time.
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

    /// How long a new waiter may need to get its place. One that loses a race for the record backs off.
    fn queueing_time(&self) -> Duration {
        self.slack() + if self.scene.store.is_http() { SECOND } else { Duration::ZERO }
    }

    fn share_a_claim(&self, one: &Attempt, other: &Attempt) -> bool {
        self.scene.share_a_claim(&one.job, &other.job)
    }
}
