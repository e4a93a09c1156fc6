//! Decides when the store counts as healthy, and what each fault excuses.

use super::{Checker, MAX_TIME, Period, SECOND, overlap};
use crate::history::Attempt;
use crate::scene::{Fault, FaultKind, Job, JobEnd, OperatorAction, Scene, StoreKind};
use crate::stores::MAX_TTL;
use std::time::Duration;

/// How long after the end of its fault a message may still arrive.
const MAX_MESSAGE_DELAY: Duration = Duration::from_secs(25);

/// How often a client of a healthy Cluster refreshes its slot map.
const SLOT_REFRESH_INTERVAL: Duration = Duration::from_secs(10);

/// How long a restarted Redlock server does not vote: `1.01 × max_ttl + 1 s`.
const QUARANTINE_DELAY: Duration = Duration::from_millis(MAX_TTL.as_secs() * 1010 + 1000);

/// A store is healthy only if this many round trips fit into a heartbeat interval.
const ROUND_TRIPS_PER_HEARTBEAT: u32 = 12;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Impact {
    None,
    /// A minority of Redlock's servers fails. Locks are kept, and waiters may be delayed.
    MinorityDown,
    /// The store is unreachable, and then returns with its data.
    Outage,
    /// Any failure, until the last delayed message has arrived.
    Disruption,
    /// Any failure, until the quarantine of the Redlock servers is over.
    Quarantine,
    /// Any failure, for the rest of the scene.
    Permanent,
}

/// False if the store is too slow for a TTL of the scene, so that only safety is guaranteed.
pub(crate) fn is_fast_enough(scene: &Scene) -> bool {
    heartbeats(scene).all(|heartbeat| scene.round_trip * ROUND_TRIPS_PER_HEARTBEAT <= heartbeat)
}

pub(super) fn heartbeats(scene: &Scene) -> impl Iterator<Item = Duration> {
    scene.jobs.iter().map(|job| scene.store.heartbeat(job.options.ttl))
}

pub(super) fn max_blocking_time(job: &Job) -> Duration {
    (job.options.ttl + job.options.lock_delay).max(job.options.min_hold)
}

impl Checker<'_> {
    /// The time allowed for the requests of one operation, including new connections and conflicts.
    pub(super) fn slack(&self) -> Duration {
        self.scene.round_trip * ROUND_TRIPS_PER_HEARTBEAT + SECOND / 10
    }

    /// The time from the end of an outage to the first reply. Sentinels are queried first.
    pub(super) fn reconnect_time(&self) -> Duration {
        self.slack() * if self.scene.store.has_replicas() { 2 } else { 1 }
    }

    /// True if no fault can have made a host lose a lock or fail an acquire in this period.
    pub(super) fn is_healthy(&self, host: usize, period: &Period) -> bool {
        self.faults_during(host, period).all(|fault| self.impact(fault) == Impact::MinorityDown)
    }

    /// True if no fault can have delayed a host's requests in this period.
    pub(super) fn is_undisturbed(&self, host: usize, period: &Period) -> bool {
        self.faults_during(host, period).next().is_none()
    }

    /// The extent of all faults that affect a host in this period, if all of them are outages.
    pub(super) fn outage_period(&self, host: usize, period: &Period) -> Option<Period> {
        let faults: Vec<&Fault> = self.faults_during(host, period).collect();
        let extent =
            faults.iter().map(|it| it.from).min()?..faults.iter().map(|it| it.until).max()?;
        faults.iter().all(|fault| self.impact(fault) == Impact::Outage).then_some(extent)
    }

    /// The faults that may keep a host's requests or their replies from arriving in this period.
    pub(super) fn delivery_faults(
        &self,
        host: usize,
        period: Period,
    ) -> impl Iterator<Item = &Fault> {
        self.scene.faults.iter().filter(move |fault| {
            fault.affects(host)
                && fault.kind != FaultKind::Flush
                && self.impact(fault) != Impact::None
                && overlap(&(fault.from..fault.until + MAX_MESSAGE_DELAY), &period)
        })
    }

    pub(super) fn may_be_revoked(&self, job: &Job, period: &Period) -> bool {
        let mut records =
            self.history.interventions.iter().filter(|it| job.uses(it.intervention.lock));
        records.any(|record| {
            let is_timely = self.is_undisturbed(record.intervention.host, &record.period);
            let end =
                record.period.end.saturating_add(if is_timely { self.slack() } else { MAX_TIME });
            record.intervention.action == OperatorAction::Revoke
                && overlap(&(record.period.start..end), period)
        })
    }

    /// For each fault, the period from its start until the attempt can be served again.
    pub(super) fn recovery_periods(&self, attempt: &Attempt) -> impl Iterator<Item = Period> {
        let max_lease = self.scene.jobs.iter().map(max_blocking_time).max().unwrap_or_default();
        let heartbeat = self.max_heartbeat.mul_f64(1.1);
        let faults = self.scene.faults.iter().filter(|fault| fault.kind != FaultKind::Crash);
        faults.filter_map(move |fault| {
            // An idle Cluster client notices only at its next request or slot refresh.
            let is_silent =
                self.scene.store == StoreKind::Cluster && fault.kind == FaultKind::PrimaryVanishes;
            let stale_period = fault.until..fault.until + SLOT_REFRESH_INTERVAL;
            let started = attempt.started.filter(|at| is_silent && stale_period.contains(at));
            let end = started.unwrap_or(fault.until);
            let period = fault.from..end + SECOND + heartbeat + self.reconnect_time();
            let may_leave_claim = |other: &Attempt| {
                let end =
                    other.finished.or(self.crash_time(other)).unwrap_or(MAX_TIME) + self.slack();
                // A client that keeps running retries its releases.
                let host = other.job.host;
                let lives_on =
                    !self.scene.hosts[host].is_one_shot && self.history.crashes[host].is_none();
                let retries = lives_on && !matches!(other.job.end, JobEnd::Detach(_));
                !retries && other.started.is_some_and(|start| overlap(&(start..end), &period))
            };
            let is_benign =
                !self.contenders(attempt).any(may_leave_claim) && !self.loses_data(fault);
            match self.impact(fault) {
                Impact::None => None,
                Impact::Outage if is_benign && self.scene.store.has_clock() => Some(period),
                _ => {
                    let expiry = fault.until + MAX_MESSAGE_DELAY + self.recovery_time(max_lease);
                    Some(fault.from..expiry.max(self.end_of_impact(fault)))
                }
            }
        })
    }

    fn faults_during(&self, host: usize, period: &Period) -> impl Iterator<Item = &Fault> {
        // With a fallback, one host's fault may move everyone's locks to the other store.
        let affects_all = self.scene.store.has_fallback();
        self.scene.faults.iter().filter(move |fault| {
            (affects_all || fault.affects(host))
                && self.impact(fault) != Impact::None
                && overlap(&(fault.from..self.end_of_impact(fault)), period)
        })
    }

    fn end_of_impact(&self, fault: &Fault) -> Duration {
        match self.impact(fault) {
            Impact::Permanent => MAX_TIME,
            Impact::MinorityDown | Impact::Quarantine if fault.kind != FaultKind::Unreachable => {
                *self.end_of_quarantine.get_or_init(|| self.find_end_of_quarantine())
            }
            _ => fault.until + MAX_MESSAGE_DELAY,
        }
    }

    /// A server's quarantine starts when a client first reaches it. After the last fault, an
    /// acquire does so within one heartbeat interval.
    fn find_end_of_quarantine(&self) -> Duration {
        use FaultKind::{DelayReplies, DelayRequests, LoseReplies};
        let faults = self.scene.faults.iter().filter(|it| self.impact(it) != Impact::None);
        let end_times = faults.map(|fault| match fault.kind {
            DelayRequests | DelayReplies | LoseReplies => fault.until + MAX_MESSAGE_DELAY,
            _ => fault.until,
        });
        let faults_end = end_times.max().unwrap_or_default();
        let heartbeat = self.max_heartbeat.mul_f64(1.1);
        let contacts = self.history.attempts.iter().filter_map(|attempt| {
            let wait = self.wait_period(attempt)?;
            let at = wait.start.max(faults_end) + SECOND + heartbeat + self.reconnect_time();
            let is_running = self.history.crashes[attempt.job.host].is_none_or(|crash| at < crash);
            let is_served = faults_end <= wait.start && attempt.granted().is_some();
            (at <= wait.end || is_served && is_running).then_some(at)
        });
        contacts.min().map_or(MAX_TIME, |at| at + QUARANTINE_DELAY + heartbeat + self.slack())
    }

    fn impact(&self, fault: &Fault) -> Impact {
        use FaultKind::{Flush, MigrateSlot, Partition, PrimaryKilled, PrimaryVanishes};
        use FaultKind::{ReplicationLag, Restart, RestartEmpty, SplitBrain, Unreachable};
        let is_durable = self.scene.jobs.iter().any(|job| job.options.is_durable);
        let hits_server =
            |it: &Fault| matches!(it.kind, Flush | Restart | RestartEmpty | Unreachable);
        let hits_only_one =
            self.scene.faults.iter().all(|it| !hits_server(it) || it.server == fault.server);
        match (fault.kind, self.scene.store) {
            (FaultKind::ForgetScripts, _) => Impact::None,
            // Locks move back to the first store some minutes later.
            (_, store) if store.has_fallback() => Impact::Permanent,
            (_, StoreKind::Redlock) if hits_server(fault) && hits_only_one => Impact::MinorityDown,
            (Flush | Restart | RestartEmpty, StoreKind::Redlock) => Impact::Quarantine,
            (ReplicationLag, _) if !is_durable => Impact::None,
            (PrimaryKilled | PrimaryVanishes | SplitBrain, _) if is_durable => Impact::Outage,
            (PrimaryKilled | PrimaryVanishes, _) if !self.loses_data(fault) => Impact::Outage,
            (Partition | Unreachable | Restart | ReplicationLag | MigrateSlot, _) => Impact::Outage,
            _ => Impact::Disruption,
        }
    }

    fn loses_data(&self, fault: &Fault) -> bool {
        let period = fault.from..fault.until;
        self.history.data_losses.iter().any(|loss| overlap(&loss.period, &period))
    }
}
