//! Decides for how long a fault excuses that a free lock is not granted.
//!
//! An *attempt* is one job's acquire, and its *contenders* are the other attempts on its lock. A
//! fault delays an attempt in two stages:
//!
//! 1. Requests fail, until the fault has ended and the clients have retried
//!    (`end_of_errors`).
//! 2. A claim whose requests failed may have left a lease in the store without a holder. That
//!    *leftover* blocks the lock until it expires (`end_of_leftovers`).
//!
//! The bounds are those of "Worst-case recovery time" in `docs/reference/timing.md`. Each
//! special case shortens an excuse where the manual promises more, or lengthens it where the manual
//! admits a limit.
//!
//! A *host* is one simulated client. `slack` is the time allowed for the requests of one operation,
//! and `MAX_TIME` stands for "never". `Impact` in `health` says how badly a fault affects clients.

use super::health::{Impact, SLOT_REFRESH_INTERVAL, has_time_for_conflicts, max_blocking_time};
use super::{Checker, MAX_TIME, Period, SECOND, overlap};
use crate::fault::{Fault, FaultKind};
use crate::history::{AcquireOutcome, Attempt};
use crate::redis;
use crate::scenario::{JobEnd, LockKind, StoreKind, lock_name};
use std::time::Duration;

impl Checker<'_> {
    /// The periods in which a fault, or a lease that it has left behind, may block an attempt.
    pub(super) fn recovery_periods(&self, attempt: &Attempt) -> Vec<Period> {
        let faults = self.faults().filter(|fault| fault.kind != FaultKind::Crash);
        let mut periods: Vec<_> = faults
            .filter_map(|fault| Some(fault.from..self.end_of_recovery(attempt, fault)?))
            .collect();

        periods.extend(self.pauses());

        if !has_time_for_conflicts(self.scenario) {
            periods.extend(
                self.contenders(attempt)
                    .filter_map(|other| self.failed_release(attempt, other)),
            );
        }
        periods
    }

    /// The parts of the recovery periods in which the attempt's own requests may fail.
    pub(super) fn disturbed_periods(&self, attempt: &Attempt) -> impl Iterator<Item = Period> {
        // On Redlock, the votes that any fault leaves behind make a waiter repeat its rounds.
        let is_redlock = self.scenario.store == StoreKind::Redlock;
        let own = self.faults().filter(move |fault| {
            (is_redlock || fault.affects(attempt.job.host)) && fault.kind != FaultKind::Crash
        });

        own.filter_map(move |fault| {
            let end = if is_redlock {
                MAX_TIME
            } else {
                self.end_of_errors(attempt, fault)
            };
            Some(fault.from..self.end_of_recovery(attempt, fault)?.min(end))
        })
        .chain(self.pauses())
    }

    /// When an attempt's requests succeed again. Clients can get around some faults before they end.
    fn end_of_errors(&self, attempt: &Attempt, fault: &Fault) -> Duration {
        // A client retries once per heartbeat interval, which has up to 10 % of jitter.
        let heartbeat = self.max_heartbeat.mul_f64(1.1);

        // When clients get through again, where that can be before the last delayed message.
        let bypassed_at = match (self.impact(fault), fault.kind) {
            (Impact::MinorityDown, _) => fault.from + self.retry_time(),
            (Impact::StoreSwitch, _) => self.takeover_time(attempt, fault),
            (Impact::Disruption, FaultKind::DeleteRecord | FaultKind::Flush) => {
                fault.from + heartbeat + self.slack()
            }
            (_, FaultKind::SplitBrain) if self.scenario.store == StoreKind::Sentinel => {
                fault.from + self.retry_time()
            }
            (
                Impact::Outage,
                FaultKind::Partition
                | FaultKind::Unreachable
                | FaultKind::Restart
                | FaultKind::PrimaryKilled,
            ) => {
                // Clients try to reconnect at least once per second.
                fault.until + SECOND + heartbeat + self.reconnect_time()
            }
            _ => MAX_TIME,
        };
        bypassed_at.min(self.end_of_messages(fault))
    }

    /// A failed shard of a Cluster affects only its own locks.
    fn is_on_other_shard(&self, attempt: &Attempt, fault: &Fault) -> bool {
        let has_set = self
            .scenario
            .jobs
            .iter()
            .any(|job| job.kind == LockKind::Set);

        self.scenario.store == StoreKind::Cluster
            && (fault.kind.is_in_store() || fault.kind == FaultKind::Unreachable)
            && fault.server != redis::initial_shard(&lock_name(attempt.job.lock))
            && !has_set
            && self
                .faults()
                .all(|other| other.kind != FaultKind::MigrateSlot)
    }

    /// On a slow store, a release can lose all of its write conflicts, and leave its lease behind.
    fn failed_release(&self, waiter: &Attempt, other: &Attempt) -> Option<Period> {
        let was_refused = other.job.timeout == Some(Duration::ZERO)
            && matches!(other.outcome, Some((_, AcquireOutcome::Busy)));
        let has_conflicts = !self.scenario.store.is_redis()
            || self.scenario.store.has_fallback()
            || self.scenario.jobs.iter().any(|job| !job.kind.is_mutex());

        // A holder that has lost its lock waits only briefly for its release.
        let may_fail = has_conflicts || other.loss.is_some();
        if !may_fail || was_refused || other.is_release_confirmed {
            return None;
        }

        let end = other.finished?;
        Some(end..self.end_of_leftovers(waiter, end + self.slack(), max_blocking_time(&other.job)))
    }

    /// When a fault and its leftovers no longer block an attempt. Returns `None` if the fault has
    /// hit no claim on the attempt's lock.
    fn end_of_recovery(&self, attempt: &Attempt, fault: &Fault) -> Option<Duration> {
        if self.is_on_other_shard(attempt, fault) {
            return None;
        }

        let impact = self.impact(fault);
        if impact == Impact::Outage
            && let Some(end) = self.end_of_harmless_outage(attempt, fault)
        {
            return Some(end);
        }

        let errors_end = self.end_of_errors(attempt, fault);

        // A failover also undoes the releases that its replicas have not received.
        let lags = self.history.faults.iter().filter(|other| {
            other.kind == FaultKind::ReplicationLag
                && fault.kind.is_failover()
                && fault.from <= other.until + SECOND
        });
        let first_hit = lags.map(|other| other.from).fold(fault.from, Duration::min);

        let is_hit = |other: &Attempt| {
            (fault.affects(other.job.host) || impact == Impact::StoreSwitch)
                && self
                    .request_period(other)
                    .is_some_and(|period| overlap(&period, &(first_hit..errors_end)))
        };

        // If the store has no clock, a waiter cannot time the leases of others during its fault.
        let cannot_time_leases = !self.scenario.store.has_clock() && is_hit(attempt);
        let has_untimed_lease = |other: &Attempt| {
            other.started.is_some_and(|start| start < errors_end)
                && fault.from < self.blocks_until(other, attempt.started)
        };

        // The longest leftover of the claims that the fault has affected decides.
        let claims = self.contenders(attempt).chain([attempt]);
        let affected =
            claims.filter(|other| is_hit(other) || cannot_time_leases && has_untimed_lease(other));
        let lease = affected
            .map(|other| self.leftover_lease(other, fault, errors_end))
            .max();
        let expiry = lease.map(|lease| self.end_of_leftovers(attempt, errors_end, lease));

        if impact == Impact::Quarantine {
            return expiry.max(Some(self.end_of_missing_majority(fault)));
        }
        expiry
    }

    /// A quarantined Redlock server blocks waiters only while a second server is missing too.
    fn end_of_missing_majority(&self, fault: &Fault) -> Duration {
        let others = self.faults().filter(|other| other.server != fault.server);
        let end = others
            .map(|other| self.end_of_impact(other))
            .max()
            .unwrap_or_default();
        end.min(self.end_of_impact(fault)).max(fault.from)
    }

    /// When a fallback serves an attempt, if the only fault is that its first store is down for all.
    fn takeover_time(&self, attempt: &Attempt, fault: &Fault) -> Duration {
        use FaultKind::{Restart, RestartEmpty, Unreachable};

        let is_outage = |other: &Fault| {
            matches!(other.kind, Restart | RestartEmpty | Unreachable)
                && other.host.is_none()
                && other.server == 0
        };
        let mut others = self
            .faults()
            .filter(|other| other.kind != FaultKind::Unavailable);
        if !is_outage(fault) || !others.all(is_outage) {
            return MAX_TIME;
        }

        // An idle client notices the outage only at its next acquire, within 10 s. The other
        // numbers are also from the manual's row "Redis dies, with a fallback".
        let noticed = attempt.started.unwrap_or_default().max(fault.from) + SECOND * 10;
        let ttl = self
            .scenario
            .jobs
            .iter()
            .map(|job| job.options.ttl)
            .max()
            .unwrap_or_default();
        let mut takeover = noticed.max(fault.from + ttl + SECOND * 3) + self.slack();

        // Each client has an *access lease*, its right to use the first store. A client that dies
        // before the switch cannot give it up, so the switch waits 60 s for it to expire.
        let mut deaths: Vec<Duration> = self.history.crashes.iter().flatten().copied().collect();
        deaths.sort_unstable();
        for death in deaths {
            if death <= takeover {
                takeover = takeover.max(death.max(fault.from) + SECOND * 60 + self.slack());
            }
        }
        takeover
    }

    /// For how long after `errors_end` a claim that a fault has hit can block others without a holder.
    fn leftover_lease(&self, attempt: &Attempt, fault: &Fault, errors_end: Duration) -> Duration {
        use FaultKind::{DeleteRecord, Flush, RestartEmpty};

        let end = attempt
            .finished
            .or(self.crash_time(attempt))
            .unwrap_or(MAX_TIME);
        // A job that still runs after the fault keeps using its claim, or releases it.
        let outlives_fault = errors_end < end && attempt.loss.is_none();

        // A confirmed release is final, unless the store forgets it or an older request follows.
        let has_cleaned_up = attempt.is_release_confirmed
            && attempt.job.options.min_hold.is_zero()
            && self.scenario.store != StoreKind::Redlock
            && !self.scenario.store.has_fallback()
            && !self.loses_data(fault)
            && fault.kind != FaultKind::DelayRequests;

        // A waiter also releases a grant that it cannot use, and that release can be lost too.
        let may_lose_release = fault.kind.is_failover() && self.loses_data(fault)
            || self.scenario.store == StoreKind::Redlock
                && self.may_be_revoked(&attempt.job, &(fault.from..errors_end));

        // Such a fault removes the leftover too, except from the other servers of Redlock.
        let erases_lock = matches!(fault.kind, DeleteRecord | Flush | RestartEmpty)
            && self.scenario.store != StoreKind::Redlock;

        if may_lose_release {
            max_blocking_time(&attempt.job)
        } else if erases_lock {
            Duration::ZERO
        } else if (outlives_fault || has_cleaned_up) && attempt.job.kind != LockKind::Set {
            // The client has cleaned up, or still runs and will. Only the `lock_delay` remains, of
            // a grant that expired before it reached the client.
            attempt.job.options.lock_delay
        } else {
            max_blocking_time(&attempt.job)
        }
    }

    /// When the leases that were left behind before `errors_end` no longer block an attempt.
    fn end_of_leftovers(
        &self,
        attempt: &Attempt,
        errors_end: Duration,
        lease: Duration,
    ) -> Duration {
        let expiry = self.expiry_seen_by(attempt.started, errors_end, lease);
        if attempt.job.kind == LockKind::Set || self.scenario.store == StoreKind::Redlock {
            return expiry;
        }

        // An exclusive hold proves that no other lease is left.
        let exclusive_holds = self.history.holds.iter().filter(|hold| {
            hold.lock == attempt.job.lock
                && self.attempt(hold).job.kind.is_exclusive()
                && self.attempt(hold).loss.is_none()
                && self.crash_time(self.attempt(hold)).is_none()
                && errors_end < self.held_until(hold)
                && !self.may_be_erased(hold, errors_end)
        });
        exclusive_holds
            .map(|hold| hold.granted.max(errors_end))
            .fold(expiry, Duration::min)
    }

    /// When a client may have sent requests for an attempt. A failed release is retried.
    fn request_period(&self, attempt: &Attempt) -> Option<Period> {
        let end = attempt
            .finished
            .or(self.crash_time(attempt))
            .unwrap_or(MAX_TIME);
        let is_clean = self.is_undisturbed(attempt.job.host, &(end..end + self.slack()));
        let retry_time = if is_clean {
            Duration::ZERO
        } else {
            max_blocking_time(&attempt.job)
        };

        Some(attempt.started?..end + self.slack() + retry_time)
    }

    /// When a lock is granted again after an outage that costs only the time to reconnect. Returns
    /// `None` if the outage may leave a claim behind.
    fn end_of_harmless_outage(&self, attempt: &Attempt, fault: &Fault) -> Option<Duration> {
        // An idle Cluster client notices only at its next request or slot refresh.
        let is_silent =
            self.scenario.store == StoreKind::Cluster && fault.kind == FaultKind::PrimaryVanishes;
        let stale_period = fault.until..fault.until + SLOT_REFRESH_INTERVAL;
        let started = attempt
            .started
            .filter(|at| is_silent && stale_period.contains(at));
        let retry_time = SECOND + self.max_heartbeat.mul_f64(1.1) + self.reconnect_time();
        let period = fault.from..started.unwrap_or(fault.until) + retry_time;

        let may_leave_claim = |other: &Attempt| {
            let end = other
                .finished
                .or(self.crash_time(other))
                .unwrap_or(MAX_TIME)
                + self.slack();

            // A client that keeps running retries its releases.
            let host = other.job.host;
            let lives_on =
                !self.scenario.hosts[host].is_one_shot && self.history.crashes[host].is_none();
            let retries = lives_on && !matches!(other.job.end, JobEnd::Detach(_));

            !retries
                && fault.affects(host)
                && other
                    .started
                    .is_some_and(|start| overlap(&(start..end), &period))
        };

        // A Redlock server that misses a release keeps its vote, and such votes can add up.
        let longest_lease = self
            .scenario
            .jobs
            .iter()
            .map(max_blocking_time)
            .max()
            .unwrap_or_default();
        let fails_in_turn = self.scenario.store == StoreKind::Redlock
            && self.faults().any(|other| {
                other.kind == FaultKind::Unreachable
                    && other.server != fault.server
                    && other.from != fault.from
                    && overlap(&(other.from..other.until + longest_lease), &period)
            });

        let is_harmless = self.scenario.store.has_clock()
            && !fails_in_turn
            && !self.loses_data(fault)
            && !self.contenders(attempt).any(may_leave_claim);
        is_harmless.then_some(period.end)
    }
}
