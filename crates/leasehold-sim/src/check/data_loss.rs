//! Decides which holds a data loss in Redis can affect, and for how long.

use super::{Breach, Checker, SECOND};
use crate::history::{DataLoss, HoldRecord};
use crate::redis;
use crate::scene::{FaultKind, LockKind, StoreKind, lock_name};
use std::time::Duration;

impl Checker<'_> {
    /// True if the store may have lost a hold, or its cooldown, by `at`.
    pub(super) fn may_be_erased(&self, hold: &HoldRecord, at: Duration) -> bool {
        self.losses_of(hold, at).next().is_some()
    }

    /// True if the store may have lost a hold, and its holder may not have noticed yet.
    pub(super) fn may_be_stale(&self, hold: &HoldRecord, at: Duration) -> bool {
        self.losses_of(hold, at).any(|loss| at < self.detection_time(hold, loss))
    }

    /// True if a data loss explains why a grant's token is not larger than an earlier one.
    pub(super) fn excuses_token(&self, old: &HoldRecord, new: &HoldRecord) -> bool {
        let has_two_primaries =
            self.losses_of(old, old.granted).any(|it| it.cause.kind == FaultKind::SplitBrain);
        // A token from before the loss may reach its holder after one that was issued later.
        let is_overtaken = old.token != new.token && self.may_be_erased(new, old.granted);
        has_two_primaries || is_overtaken
    }

    /// Only a flush of a standalone server is certain to remove a hold.
    pub(super) fn check_flush_is_noticed(&self, hold: &HoldRecord) -> Breach {
        // With a fallback, the hold may be in the database.
        let is_single_server = self.scene.store == StoreKind::Redis;
        let flush = self.history.data_losses.iter().find(|it| hold.granted < it.period.start)?;
        let at = self.detached_renewal_after(hold, flush.period.end).or_else(|| {
            Some(self.detection_time(hold, flush)).filter(|at| *at < self.held_until(hold))
        })?;
        is_single_server.then(|| (at, "still holds after a flush".to_owned()))
    }

    /// The data losses up to `at` that did not end before the store granted the hold's claim.
    fn losses_of(&self, hold: &HoldRecord, at: Duration) -> impl Iterator<Item = &DataLoss> {
        self.history.data_losses.iter().filter(move |loss| {
            loss.period.start <= at
                && self.is_on_server(hold.lock, loss.cause.server)
                && self.earliest_grant(hold, loss) <= loss.period.end
        })
    }

    /// Uses the initial slot map, since no scene that migrates a slot loses data.
    fn is_on_server(&self, lock: usize, server: usize) -> bool {
        self.scene.store != StoreKind::Cluster || redis::initial_shard(&lock_name(lock)) == server
    }

    /// The earliest time at which the store can have confirmed the grant of a hold's claim.
    fn earliest_grant(&self, hold: &HoldRecord, loss: &DataLoss) -> Duration {
        let host = self.attempt(hold).job.host;
        let first = self.history.holds.iter().find(|it| it.claim == hold.claim).unwrap_or(hold);
        let sent = first.granted.saturating_sub(self.slack());
        // A set holds its first lock while it waits, and may pass it on to another task.
        let has_set = self.scene.jobs.iter().any(|it| it.host == host && it.kind == LockKind::Set);
        let mut faults = self.delivery_faults(host, sent..first.granted);
        let is_timely = !has_set && faults.all(|it| *it == loss.cause);
        if is_timely { sent.max(first.requested) } else { first.requested }
    }

    /// A holder detects a data loss at its next renewal, or at the latest when its lease expires.
    fn detection_time(&self, hold: &HoldRecord, loss: &DataLoss) -> Duration {
        let job = self.attempt(hold).job;
        let expiry = loss.period.end + job.options.ttl.mul_f64(1.005);
        let reconnect_delay = match loss.cause.kind {
            FaultKind::SplitBrain => return expiry,
            FaultKind::Flush => Duration::ZERO,
            _ => SECOND + self.reconnect_time(),
        };
        let renewal = self.next_renewal(hold, loss.period.end + reconnect_delay);
        let has_reply = |at: &Duration| {
            self.delivery_faults(job.host, loss.period.start..*at).all(|it| *it == loss.cause)
        };
        renewal.filter(has_reply).map_or(expiry, |at| at.min(expiry))
    }
}
