//! Decides when the store counts as healthy, and what each fault excuses.

use super::{Checker, NEVER, Period, SECOND, overlap};
use crate::history::Attempt;
use crate::scene::{Fault, FaultKind, Job, JobEnd, OperatorAction, Scene, StoreKind};
use crate::stores::MAX_TTL;
use std::time::Duration;

/// How long after the end of its fault a message may still arrive.
const MAX_MESSAGE_DELAY: Duration = Duration::from_secs(25);

/// How often a client of a healthy Cluster refreshes its slot map.
const SLOT_REFRESH_INTERVAL: Duration = Duration::from_secs(10);

/// How long a restarted Redlock server does not vote: `1.01 × max_ttl + 1 s`.
const QUARANTINE: Duration = Duration::from_millis(MAX_TTL.as_secs() * 1010 + 1000);

/// A store is healthy only if this many round trips fit into a heartbeat interval.
const ROUND_TRIPS_PER_HEARTBEAT: u32 = 12;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Impact {
    None,
    /// A minority of Redlock's servers fails. Locks are kept, and waiters may be delayed.
    Minority,
    /// The store is unreachable, and then returns with its data.
    Outage,
    /// Any failure, until the last delayed message has arrived.
    Disruption,
    /// Any failure, until the quarantine of the Redlock servers is over.
    Quarantine,
    /// Any failure, for the rest of the scene.
    Lasting,
}

/// False if the store is too slow for a TTL of the scene, so that only safety is guaranteed.
pub(crate) fn is_fast_enough(scene: &Scene) -> bool {
    heartbeats(scene).all(|heartbeat| scene.round_trip * ROUND_TRIPS_PER_HEARTBEAT <= heartbeat)
}

pub(super) fn heartbeats(scene: &Scene) -> impl Iterator<Item = Duration> {
    scene.jobs.iter().map(|job| scene.store.heartbeat(job.options.ttl))
}

pub(super) fn lease(job: &Job) -> Duration {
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
    pub(super) fn is_healthy(&self, host: usize, span: &Period) -> bool {
        self.faults_of(host, span).all(|fault| self.impact(fault) == Impact::Minority)
    }

    /// True if no fault can have delayed a host's requests in this period.
    pub(super) fn is_undisturbed(&self, host: usize, span: &Period) -> bool {
        self.faults_of(host, span).next().is_none()
    }

    /// The extent of all faults that affect a host in this period, if all of them are outages.
    pub(super) fn outage(&self, host: usize, span: &Period) -> Option<Period> {
        let faults: Vec<&Fault> = self.faults_of(host, span).collect();
        let hull =
            faults.iter().map(|it| it.from).min()?..faults.iter().map(|it| it.until).max()?;
        faults.iter().all(|fault| self.impact(fault) == Impact::Outage).then_some(hull)
    }

    /// The faults that may keep a host's requests or their replies from arriving in this period.
    pub(super) fn obstacles(&self, host: usize, span: Period) -> impl Iterator<Item = &Fault> {
        self.scene.faults.iter().filter(move |fault| {
            fault.affects(host)
                && fault.kind != FaultKind::Flush
                && self.impact(fault) != Impact::None
                && overlap(&(fault.from..fault.until + MAX_MESSAGE_DELAY), &span)
        })
    }

    pub(super) fn may_be_revoked(&self, job: &Job, span: &Period) -> bool {
        let mut sent =
            self.history.interventions.iter().filter(|it| job.uses(it.intervention.name));
        sent.any(|it| {
            let is_timely = self.is_undisturbed(it.intervention.host, &it.span);
            let end = it.span.end.saturating_add(if is_timely { self.slack() } else { NEVER });
            it.intervention.action == OperatorAction::Revoke && overlap(&(it.span.start..end), span)
        })
    }

    /// For each fault, the period from its start until the attempt can be served again.
    pub(super) fn recoveries(&self, attempt: &Attempt) -> impl Iterator<Item = Period> {
        let longest = self.scene.jobs.iter().map(lease).max().unwrap_or_default();
        let heartbeat = heartbeats(self.scene).max().unwrap_or_default().mul_f64(1.1);
        let faults = self.scene.faults.iter().filter(|fault| fault.kind != FaultKind::Crash);
        faults.filter_map(move |fault| {
            // An idle Cluster client notices only at its next request or slot refresh.
            let is_silent =
                self.scene.store == StoreKind::Cluster && fault.kind == FaultKind::PrimaryVanishes;
            let unnoticed = fault.until..fault.until + SLOT_REFRESH_INTERVAL;
            let began = attempt.began.filter(|at| is_silent && unnoticed.contains(at));
            let end = began.unwrap_or(fault.until);
            let span = fault.from..end + SECOND + heartbeat + self.reconnect_time();
            let may_leave_claim = |rival: &Attempt| {
                let end = rival.finished.or(self.crash(rival)).unwrap_or(NEVER) + self.slack();
                // A client that keeps running retries its releases.
                let host = rival.job.host;
                let stays =
                    !self.scene.hosts[host].is_one_shot && self.history.crashes[host].is_none();
                let retries = stays && !matches!(rival.job.end, JobEnd::Detach(_));
                !retries && rival.began.is_some_and(|began| overlap(&(began..end), &span))
            };
            let is_clean = !self.rivals(attempt).any(may_leave_claim) && !self.loses_data(fault);
            match self.impact(fault) {
                Impact::None => None,
                Impact::Outage if is_clean && self.scene.store.has_clock() => Some(span),
                _ => {
                    let expired = fault.until + MAX_MESSAGE_DELAY + self.recovery(longest);
                    Some(fault.from..expired.max(self.end_of_aftermath(fault)))
                }
            }
        })
    }

    fn faults_of(&self, host: usize, span: &Period) -> impl Iterator<Item = &Fault> {
        // With a fallback, one host's fault may move everyone's locks to the other store.
        let is_shared = self.scene.store.has_fallback();
        self.scene.faults.iter().filter(move |fault| {
            (is_shared || fault.affects(host))
                && self.impact(fault) != Impact::None
                && overlap(&(fault.from..self.end_of_aftermath(fault)), span)
        })
    }

    fn end_of_aftermath(&self, fault: &Fault) -> Duration {
        match self.impact(fault) {
            Impact::Lasting => NEVER,
            Impact::Minority | Impact::Quarantine if fault.kind != FaultKind::Unreachable => {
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
        let ends = faults.map(|fault| match fault.kind {
            DelayRequests | DelayReplies | LoseReplies => fault.until + MAX_MESSAGE_DELAY,
            _ => fault.until,
        });
        let calm = ends.max().unwrap_or_default();
        let heartbeat = heartbeats(self.scene).max().unwrap_or_default().mul_f64(1.1);
        let reached = self.history.attempts.iter().filter_map(|attempt| {
            let wait = self.wait(attempt)?;
            let at = wait.start.max(calm) + SECOND + heartbeat + self.reconnect_time();
            let is_running = self.history.crashes[attempt.job.host].is_none_or(|crash| at < crash);
            let is_served = calm <= wait.start && attempt.granted().is_some();
            (at <= wait.end || is_served && is_running).then_some(at)
        });
        reached.min().map_or(NEVER, |at| at + QUARANTINE + heartbeat + self.slack())
    }

    fn impact(&self, fault: &Fault) -> Impact {
        use FaultKind::{Flush, MigrateSlot, Partition, PrimaryKilled, PrimaryVanishes};
        use FaultKind::{ReplicationLag, Restart, RestartEmpty, SplitBrain, Unreachable};
        let is_durable = self.scene.jobs.iter().any(|job| job.options.is_durable);
        let hits_server =
            |it: &Fault| matches!(it.kind, Flush | Restart | RestartEmpty | Unreachable);
        let is_alone =
            self.scene.faults.iter().all(|it| !hits_server(it) || it.server == fault.server);
        match (fault.kind, self.scene.store) {
            (FaultKind::ForgetScripts, _) => Impact::None,
            // Locks move back to the first store some minutes later.
            (_, store) if store.has_fallback() => Impact::Lasting,
            (_, StoreKind::Redlock) if hits_server(fault) && is_alone => Impact::Minority,
            (Flush | Restart | RestartEmpty, StoreKind::Redlock) => Impact::Quarantine,
            (ReplicationLag, _) if !is_durable => Impact::None,
            (PrimaryKilled | PrimaryVanishes | SplitBrain, _) if is_durable => Impact::Outage,
            (PrimaryKilled | PrimaryVanishes, _) if !self.loses_data(fault) => Impact::Outage,
            (Partition | Unreachable | Restart | ReplicationLag | MigrateSlot, _) => Impact::Outage,
            _ => Impact::Disruption,
        }
    }

    fn loses_data(&self, fault: &Fault) -> bool {
        let span = fault.from..fault.until;
        self.history.data_losses.iter().any(|loss| overlap(&loss.span, &span))
    }
}
