//! Decides for how long a fault excuses that a free lock is not granted.

use super::health::{Impact, SLOT_REFRESH_INTERVAL, has_time_for_conflicts, max_blocking_time};
use super::{Checker, MAX_TIME, Period, SECOND, overlap};
use crate::fault::{Fault, FaultKind};
use crate::history::Attempt;
use crate::scene::{JobEnd, LockKind, StoreKind};
use std::time::Duration;

impl Checker<'_> {
    /// The periods in which a fault, or a lease that it has left behind, may block an attempt.
    pub(super) fn recovery_periods(&self, attempt: &Attempt) -> Vec<Period> {
        let faults = self.faults().filter(|fault| fault.kind != FaultKind::Crash);
        let mut periods: Vec<_> =
            faults.filter_map(|it| Some(it.from..self.end_of_recovery(attempt, it)?)).collect();

        if !has_time_for_conflicts(self.scene) {
            periods
                .extend(self.contenders(attempt).filter_map(|it| self.failed_release(attempt, it)));
        }
        periods
    }

    /// The parts of the recovery periods in which the attempt's own requests may fail.
    pub(super) fn disturbed_periods(&self, attempt: &Attempt) -> impl Iterator<Item = Period> {
        let affects = |it: &&Fault| it.affects(attempt.job.host) || self.scene.store.has_fallback();

        self.faults().filter(affects).filter(|it| it.kind != FaultKind::Crash).filter_map(|fault| {
            Some(fault.from..self.end_of_recovery(attempt, fault)?.min(self.end_of_impact(fault)))
        })
    }

    /// On a slow store, a release can lose all of its write conflicts, and leave its lease behind.
    fn failed_release(&self, waiter: &Attempt, other: &Attempt) -> Option<Period> {
        let end = other.finished.filter(|_| !other.is_release_confirmed)?;
        Some(end..self.end_of_leftovers(waiter, end + self.slack(), max_blocking_time(&other.job)))
    }

    /// Returns `None` if the fault has hit no claim on the attempt's lock.
    fn end_of_recovery(&self, attempt: &Attempt, fault: &Fault) -> Option<Duration> {
        let impact = self.impact(fault);
        if impact == Impact::Outage
            && let Some(end) = self.end_of_harmless_outage(attempt, fault)
        {
            return Some(end);
        }

        let quiet = match impact {
            Impact::MinorityDown => fault.from + self.retry_time(),
            _ => self.end_of_messages(fault),
        };
        let hits = |other: &Attempt| {
            (fault.affects(other.job.host) || impact == Impact::StoreSwitch)
                && self.request_period(other).is_some_and(|it| overlap(&it, &(fault.from..quiet)))
        };

        // If the store has no clock, a waiter cannot time the leases of others during its fault.
        let is_blind = !self.scene.store.has_clock() && hits(attempt);
        let is_unseen = |other: &Attempt| {
            other.started.is_some_and(|start| start < quiet)
                && fault.from < self.blocks_until(other, attempt.started)
        };

        let claims = self.contenders(attempt).chain([attempt]);
        let hit = claims.filter(|other| hits(other) || is_blind && is_unseen(other));
        let lease = hit.map(|other| self.leftover_lease(other, fault, quiet)).max();
        let expiry = lease.map(|lease| self.end_of_leftovers(attempt, quiet, lease));

        expiry.max((impact == Impact::Quarantine).then(|| self.end_of_impact(fault)))
    }

    /// For how long after `quiet` a claim that a fault has hit can block others without a holder.
    fn leftover_lease(&self, attempt: &Attempt, fault: &Fault, quiet: Duration) -> Duration {
        use FaultKind::{DeleteRecord, Flush, RestartEmpty};

        let end = attempt.finished.or(self.crash_time(attempt)).unwrap_or(MAX_TIME);
        let outlives_fault = quiet < end && attempt.loss.is_none();

        if matches!(fault.kind, DeleteRecord | Flush | RestartEmpty)
            && self.scene.store != StoreKind::Redlock
        {
            Duration::ZERO
        } else if outlives_fault && attempt.job.kind != LockKind::Set {
            // A grant that never arrived may have expired.
            attempt.job.options.lock_delay
        } else {
            max_blocking_time(&attempt.job)
        }
    }

    /// When the leases that were left behind before `quiet` no longer block an attempt.
    fn end_of_leftovers(&self, attempt: &Attempt, quiet: Duration, lease: Duration) -> Duration {
        let expiry = self.expiry_seen_by(attempt.started, quiet, lease);
        if attempt.job.kind == LockKind::Set || self.scene.store == StoreKind::Redlock {
            return expiry;
        }

        // An exclusive hold proves that no other lease is left.
        let proofs = self.history.holds.iter().filter(|hold| {
            hold.lock == attempt.job.lock
                && self.attempt(hold).job.kind.is_exclusive()
                && self.attempt(hold).loss.is_none()
                && quiet < self.held_until(hold)
                && !self.may_be_erased(hold, quiet)
        });
        proofs.map(|hold| hold.granted.max(quiet)).fold(expiry, Duration::min)
    }

    /// When a client may have sent requests for an attempt. A failed release is retried.
    fn request_period(&self, attempt: &Attempt) -> Option<Period> {
        let end = attempt.finished.or(self.crash_time(attempt)).unwrap_or(MAX_TIME);
        let is_clean = self.is_undisturbed(attempt.job.host, &(end..end + self.slack()));
        let retry_time = if is_clean { Duration::ZERO } else { max_blocking_time(&attempt.job) };

        Some(attempt.started?..end + self.slack() + retry_time)
    }

    /// Returns `None` if the outage may leave a claim behind.
    fn end_of_harmless_outage(&self, attempt: &Attempt, fault: &Fault) -> Option<Duration> {
        // An idle Cluster client notices only at its next request or slot refresh.
        let is_silent =
            self.scene.store == StoreKind::Cluster && fault.kind == FaultKind::PrimaryVanishes;
        let stale_period = fault.until..fault.until + SLOT_REFRESH_INTERVAL;
        let started = attempt.started.filter(|at| is_silent && stale_period.contains(at));
        let retry_time = SECOND + self.max_heartbeat.mul_f64(1.1) + self.reconnect_time();
        let period = fault.from..started.unwrap_or(fault.until) + retry_time;

        let may_leave_claim = |other: &Attempt| {
            let end = other.finished.or(self.crash_time(other)).unwrap_or(MAX_TIME) + self.slack();

            // A client that keeps running retries its releases.
            let host = other.job.host;
            let lives_on =
                !self.scene.hosts[host].is_one_shot && self.history.crashes[host].is_none();
            let retries = lives_on && !matches!(other.job.end, JobEnd::Detach(_));

            !retries
                && fault.affects(host)
                && other.started.is_some_and(|start| overlap(&(start..end), &period))
        };

        // A Redlock server that misses a release keeps its vote, and such votes can add up.
        let fails_in_turn = self.scene.store == StoreKind::Redlock
            && self.faults().any(|it| {
                it.kind == FaultKind::Unreachable
                    && it.server != fault.server
                    && it.from != fault.from
            });

        let is_harmless = self.scene.store.has_clock()
            && !fails_in_turn
            && !self.loses_data(fault)
            && !self.contenders(attempt).any(may_leave_claim);
        is_harmless.then_some(period.end)
    }
}
