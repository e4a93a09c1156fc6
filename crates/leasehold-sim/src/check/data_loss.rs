//! Decides which holds a data loss in the store can affect, and for how long.
//!
//! A flush, a failover or a deleted record can *erase* a hold from the store. The hold is then
//! *stale* until its holder notices, and may overlap with another one. The other checks ask this
//! file before they report a violation.
//!
//! A *job* is one acquire of a simulated client, and `attempt` returns its record. `slack` is the
//! time allowed for the requests of one operation. Factors such as 1.005 allow for clock drift.

use super::{Breach, Checker, SECOND};
use crate::fault::FaultKind;
use crate::history::{self, DataLoss, HoldRecord};
use crate::redis;
use crate::scenario::{LockKind, Scenario, StoreKind, lock_name};
use std::time::Duration;

/// True if a data loss excuses a job's violation. A durable lock must survive it.
pub(super) fn is_excused(
    scenario: &Scenario,
    job: usize,
    excuse: impl FnOnce(&Checker) -> bool,
) -> bool {
    !scenario.jobs[job].options.is_durable
        && history::with(|history| {
            !history.data_losses.is_empty() && excuse(&Checker::new(scenario, history))
        })
}

/// True if `replicas=auto` must protect every grant so far: each was made by a primary that had its
/// replicas, and only crashes have lost data. A crash can still lose a holder's later renewals.
pub(super) fn protects_grants(scenario: &Scenario) -> bool {
    let is_crash = |loss: &DataLoss| {
        matches!(
            loss.cause.kind,
            FaultKind::PrimaryKilled | FaultKind::PrimaryVanishes
        )
    };
    scenario.confirms_grants() && history::with(|history| history.data_losses.iter().all(is_crash))
}

impl Checker<'_> {
    /// True if the store may have lost a hold, or its cooldown, by `at`.
    pub(super) fn may_be_erased(&self, hold: &HoldRecord, at: Duration) -> bool {
        self.losses_of(hold, at).next().is_some()
    }

    /// True if the store may have lost a hold, and its holder may not have noticed yet.
    pub(super) fn may_be_stale(&self, hold: &HoldRecord, at: Duration) -> bool {
        self.losses_of(hold, at)
            .any(|loss| at < self.detection_time(hold, loss))
    }

    /// True if a data loss can have given a hold a rival.
    pub(super) fn may_have_rival(&self, hold: &HoldRecord, at: Duration) -> bool {
        self.may_be_stale(hold, at)
            && !self
                .losses_of(hold, at)
                .all(|loss| self.is_in_time(hold, loss))
    }

    /// True if a data loss explains why a grant's token is not larger than an earlier one.
    pub(super) fn excuses_token(&self, old: &HoldRecord, new: &HoldRecord) -> bool {
        let has_two_primaries = self
            .losses_of(old, old.granted)
            .any(|loss| loss.cause.kind == FaultKind::SplitBrain);
        // A token from before the loss may reach its holder after one that was issued later.
        let is_overtaken = old.token != new.token && self.may_be_erased(new, old.granted);
        // After its object is deleted, a lock's tokens restart from the time in the `Date` header,
        // which has whole seconds. Each client gets that header from its own HTTP gateway, whose
        // clock may lag. So a new token can be smaller until the lag, and a margin of 2 s, have
        // passed.
        let hosts = &self.scenario.hosts;
        let own_offset_s = hosts[self.attempt(new).job.host].gateway_offset_s;
        let clock_lag_s = hosts
            .iter()
            .map(|host| host.gateway_offset_s - own_offset_s)
            .max()
            .unwrap_or_default();
        let is_clock_behind = self.scenario.store.is_bucket()
            && self.may_be_erased(old, new.granted)
            && new.requested < old.granted + Duration::from_secs(clock_lag_s.unsigned_abs() + 2);

        has_two_primaries || is_overtaken || is_clock_behind
    }

    /// Checks that a holder whose lock was certainly erased learns of that in time, unless a
    /// recovery has restored it.
    pub(super) fn check_data_loss_is_noticed(&self, hold: &HoldRecord) -> Breach {
        // A failover may keep the hold, and with a fallback it may be in the database.
        let is_certain = |loss: &DataLoss| {
            self.scenario.store == StoreKind::Redis || loss.cause.kind == FaultKind::DeleteRecord
        };
        if self.history.restored.contains(&hold.claim) {
            return None;
        }
        let loss = self.history.data_losses.iter().find(|loss| {
            hold.granted < loss.period.start && is_certain(loss) && self.includes(loss, hold.lock)
        })?;

        let at = self
            .detached_renewal_after(hold, loss.period.end)
            .or_else(|| {
                Some(self.detection_time(hold, loss)).filter(|at| *at < self.held_until(hold))
            })?;
        Some((
            at,
            "still holds after the store has lost its lock".to_owned(),
        ))
    }

    /// The data losses up to `at` that did not end before the store granted the hold's claim.
    fn losses_of(&self, hold: &HoldRecord, at: Duration) -> impl Iterator<Item = &DataLoss> {
        self.history.data_losses.iter().filter(move |loss| {
            loss.period.start <= at
                && self.includes(loss, hold.lock)
                && self.earliest_grant(hold, loss) <= loss.period.end
        })
    }

    /// True if a data loss can affect this lock. A deleted record is always that of the first lock.
    /// A Cluster uses the initial slot map, since no scenario that migrates a slot loses data.
    fn includes(&self, loss: &DataLoss, lock: usize) -> bool {
        match self.scenario.store {
            StoreKind::Cluster => redis::initial_shard(&lock_name(lock)) == loss.cause.server,
            _ => loss.cause.kind != FaultKind::DeleteRecord || lock == 0,
        }
    }

    /// The earliest time at which the store can have confirmed the grant of a hold's claim.
    fn earliest_grant(&self, hold: &HoldRecord, loss: &DataLoss) -> Duration {
        let host = self.attempt(hold).job.host;
        let first = self
            .history
            .holds
            .iter()
            .find(|other| other.claim == hold.claim)
            .unwrap_or(hold);
        let sent = first.granted.saturating_sub(self.slack());
        // A set holds its first lock while it waits, and may pass it on to another task.
        let has_set = self
            .scenario
            .jobs
            .iter()
            .any(|job| job.host == host && job.kind == LockKind::Set);
        let mut faults = self.delivery_faults(host, sent..first.granted);
        let is_timely = !has_set && faults.all(|fault| *fault == loss.cause);
        // Normally the store's reply is at most `slack` old when the job gets its guard. A lock set
        // or another fault can delay that, and then only the start of the request is certain.
        if is_timely {
            sent.max(first.requested)
        } else {
            first.requested
        }
    }

    /// A holder detects a data loss at its next renewal, or at the latest when its lease expires.
    fn detection_time(&self, hold: &HoldRecord, loss: &DataLoss) -> Duration {
        let job = self.attempt(hold).job;
        let expiry = loss.period.end + job.options.ttl.mul_f64(1.005);
        let reconnect_delay = match loss.cause.kind {
            // The old primary may keep confirming renewals, so only the expiry is certain.
            FaultKind::SplitBrain => return expiry,
            FaultKind::Flush | FaultKind::DeleteRecord => Duration::ZERO,
            _ => SECOND + self.reconnect_time(),
        };
        let renewal = self.next_renewal(hold, loss.period.end + reconnect_delay);
        let has_reply = |at: &Duration| {
            self.delivery_faults(job.host, loss.period.start..*at)
                .all(|fault| *fault == loss.cause)
        };
        renewal
            .filter(has_reply)
            .map_or(expiry, |at| at.min(expiry))
    }
}
