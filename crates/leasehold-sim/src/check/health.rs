//! Decides when the store counts as healthy, and what each fault excuses.
//!
//! The other checks promise progress only while a client can use the store. This file gives each
//! fault an `Impact`, and computes how long that lasts after the fault has ended. Most bounds are
//! those of `docs/reference/timing.md`. A heartbeat interval counts 1.1 times, for its jitter.
//!
//! A *host* is one client, and a *job* is one acquire. A
//! fault *excuses* a failure if the checks must not report that failure. A Redlock server that may
//! have lost its data is in *quarantine*: it does not vote until its old leases have expired.

use super::{Checker, MAX_TIME, Period, SECOND, overlap};
use crate::fault::{Fault, FaultKind};
use crate::network::{KEEPALIVE_TIMEOUT, MAX_DELAY};
use crate::scenario::{Job, OperatorAction, Scenario, StoreKind};
use crate::stores::MAX_TTL;
use std::time::Duration;

/// How long after the end of its fault a message may still arrive.
const MAX_MESSAGE_DELAY: Duration = Duration::from_secs(25);

/// How often a client of a healthy Cluster refreshes its slot map.
pub(super) const SLOT_REFRESH_INTERVAL: Duration = Duration::from_secs(10);

/// How long a client waits for the reply to a request that was lost.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// How long idle clients take to move back from a fallback: the first store must respond for a
/// minute, and the last access lease for the database lasts another.
pub(super) const FAILBACK_DELAY: Duration = Duration::from_secs(140);

/// How long a restarted Redlock server does not vote: `1.01 × max_ttl + 1 s`.
pub(super) const QUARANTINE_DELAY: Duration =
    Duration::from_millis(MAX_TTL.as_secs() * 1010 + 1000);

/// A request has the time to win its write conflicts if this many round trips fit into a heartbeat.
const ROUND_TRIPS_PER_HEARTBEAT: u32 = 12;

/// How badly a fault may affect the clients, and so what it excuses.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Impact {
    None,
    /// A minority of Redlock's servers fails. Locks are kept, and waiters may be delayed.
    MinorityDown,
    /// The store is unreachable, and then returns with its data.
    Outage,
    /// Any failure, until the last delayed message has arrived.
    Disruption,
    /// Any failure, until the quarantine of the Redlock servers is over.
    Quarantine,
    /// Any failure, of every client: one host's fault may move all locks to the other store.
    StoreSwitch,
}

/// False if the requests of some job time out although the store has no fault.
pub(crate) fn is_fast_enough(scenario: &Scenario) -> bool {
    !scenario
        .jobs
        .iter()
        .any(|job| is_too_slow_for(scenario, job))
}

/// True if the round trip is so long that this job's requests time out without any fault.
pub(super) fn is_too_slow_for(scenario: &Scenario, job: &Job) -> bool {
    // A fallback's probe of its first store times out after a second.
    let probe_timeout = if scenario.store.has_fallback() {
        SECOND
    } else {
        MAX_TIME
    };
    let timeout = scenario.store.heartbeat(job.options.ttl).min(probe_timeout);

    // A claim may also have to connect and read the store's clock, or wait for a replica.
    let is_confirmed = job.options.is_durable || scenario.confirms_grants();
    let round_trips = if scenario.store.is_http() || is_confirmed {
        8
    } else {
        3
    };
    scenario.round_trip * round_trips > timeout
}

/// False if the writes of other clients can make a request time out.
pub(crate) fn has_time_for_conflicts(scenario: &Scenario) -> bool {
    heartbeats(scenario)
        .all(|heartbeat| scenario.round_trip * ROUND_TRIPS_PER_HEARTBEAT <= heartbeat)
}

/// How long a request may queue behind those of other locks. A server that is busy for
/// `service_time` with each request may have one request of each lock ahead. A database with more
/// locks than fit into one batch may have two of each, and needs a commit for every batch.
pub(super) fn backlog_delay(scenario: &Scenario) -> Duration {
    // See "How slow may a store be?" in `DESIGN.md`.
    const RENEWALS_PER_BATCH: usize = 224;

    let locks = scenario
        .jobs
        .iter()
        .map(|job| job.lock + 1)
        .max()
        .unwrap_or(0);
    if scenario.store != StoreKind::Database || locks <= RENEWALS_PER_BATCH {
        return scenario.service_time * locks as u32;
    }

    let batches = 2 * locks.div_ceil(RENEWALS_PER_BATCH);
    (scenario.round_trip + scenario.commit_latency) * batches as u32
}

pub(super) fn heartbeats(scenario: &Scenario) -> impl Iterator<Item = Duration> {
    scenario
        .jobs
        .iter()
        .map(|job| scenario.store.heartbeat(job.options.ttl))
}

/// How long a job's claim can keep others out after its last request.
pub(super) fn max_blocking_time(job: &Job) -> Duration {
    (job.options.ttl + job.options.lock_delay).max(job.options.min_hold)
}

impl Checker<'_> {
    /// The time allowed for the requests of one operation, including new connections and conflicts.
    pub(super) fn slack(&self) -> Duration {
        self.scenario.round_trip * ROUND_TRIPS_PER_HEARTBEAT + SECOND / 10
    }

    /// The time from the loss of a message to the reply to the next attempt.
    pub(super) fn retry_time(&self) -> Duration {
        REQUEST_TIMEOUT + SECOND + self.max_heartbeat.mul_f64(1.1) + self.reconnect_time()
    }

    /// The time from the end of an outage to the first reply. Sentinels are queried first.
    pub(super) fn reconnect_time(&self) -> Duration {
        self.slack()
            * if self.scenario.store.has_replicas() {
                2
            } else {
                1
            }
    }

    /// True if no fault can have made a host lose a lock or fail an acquire in this period.
    pub(super) fn is_healthy(&self, host: usize, period: &Period) -> bool {
        self.faults_during(host, period)
            .all(|fault| self.impact(fault) == Impact::MinorityDown)
    }

    /// True if no fault can have delayed a host's requests in this period.
    pub(super) fn is_undisturbed(&self, host: usize, period: &Period) -> bool {
        self.faults_during(host, period).next().is_none()
    }

    /// The period that spans all faults that affect a host in `period`. `None` if there is no such
    /// fault, or if one does more than keep the host from the store for a while.
    pub(super) fn outage_period(&self, host: usize, period: &Period) -> Option<Period> {
        use FaultKind::{DeadConnections, Duplicate, LoseReplies, Pause, Unavailable};

        let outages =
            self.faults_during(host, period)
                .map(|fault| match (self.impact(fault), fault.kind) {
                    (Impact::Outage, _) => Some(fault.from..fault.until),
                    (
                        Impact::Disruption,
                        DeadConnections | Duplicate | LoseReplies | Pause | Unavailable,
                    ) => Some(fault.from..self.end_of_messages(fault)),
                    _ => None,
                });

        let outages: Vec<Period> = outages.collect::<Option<_>>()?;
        Some(
            outages.iter().map(|outage| outage.start).min()?
                ..outages.iter().map(|outage| outage.end).max()?,
        )
    }

    /// The faults that may keep a host's requests or their replies from arriving in this period.
    pub(super) fn delivery_faults(
        &self,
        host: usize,
        period: Period,
    ) -> impl Iterator<Item = &Fault> {
        self.history.faults.iter().filter(move |fault| {
            fault.affects(host)
                && !matches!(fault.kind, FaultKind::Flush | FaultKind::DeleteRecord)
                && self.impact(fault) != Impact::None
                && overlap(&(fault.from..self.end_of_messages(fault)), &period)
        })
    }

    /// True if an operator's force-release may have hit the job's lock in this period.
    pub(super) fn may_be_revoked(&self, job: &Job, period: &Period) -> bool {
        let mut records = self
            .history
            .interventions
            .iter()
            .filter(|record| job.uses(record.intervention.lock));
        records.any(|record| {
            // If a fault hit the operator's host, its request may arrive at any later time.
            let is_timely = self.is_undisturbed(record.intervention.host, &record.period);
            let end =
                record
                    .period
                    .end
                    .saturating_add(if is_timely { self.slack() } else { MAX_TIME });
            record.intervention.action == OperatorAction::Revoke
                && overlap(&(record.period.start..end), period)
        })
    }

    /// The faults that may have any effect on clients.
    pub(super) fn faults(&self) -> impl Iterator<Item = &Fault> {
        self.history
            .faults
            .iter()
            .filter(|fault| self.impact(fault) != Impact::None)
    }

    /// When a fault's last delayed message has arrived, and its clients have reconnected.
    pub(super) fn end_of_messages(&self, fault: &Fault) -> Duration {
        let delay = match fault.kind {
            FaultKind::DelayReplies | FaultKind::DelayRequests => MAX_DELAY,
            FaultKind::PrimaryVanishes => SLOT_REFRESH_INTERVAL,
            // An idle client notices only at its next request.
            FaultKind::DeadConnections if self.scenario.store.is_redis() => KEEPALIVE_TIMEOUT,
            // After a timeout, a client tests the connection before it replaces it.
            FaultKind::DeadConnections => REQUEST_TIMEOUT,
            _ => Duration::ZERO,
        };
        fault.until + (delay + self.retry_time()).min(MAX_MESSAGE_DELAY)
    }

    fn faults_during(&self, host: usize, period: &Period) -> impl Iterator<Item = &Fault> {
        // With a fallback, one host's fault may move everyone's locks to the other store.
        let affects_all = self.scenario.store.has_fallback();
        self.history.faults.iter().filter(move |fault| {
            (affects_all || fault.affects(host))
                && self.impact(fault) != Impact::None
                && overlap(&(fault.from..self.end_of_impact(fault)), period)
        })
    }

    /// When a fault no longer excuses anything. On Redlock, that may include the quarantine.
    pub(super) fn end_of_impact(&self, fault: &Fault) -> Duration {
        match self.impact(fault) {
            Impact::MinorityDown | Impact::Quarantine if fault.kind != FaultKind::Unreachable => {
                *self
                    .end_of_quarantine
                    .get_or_init(|| self.find_end_of_quarantine())
            }
            _ => self.end_of_messages(fault),
        }
    }

    /// Returns when the Redlock servers vote again. A server's quarantine starts when a client
    /// first reaches it. After the last fault, an acquire does so within one heartbeat interval.
    fn find_end_of_quarantine(&self) -> Duration {
        use FaultKind::{DelayReplies, DelayRequests, LoseReplies};

        let end_times = self.faults().map(|fault| match fault.kind {
            DelayRequests | DelayReplies | LoseReplies => self.end_of_messages(fault),
            _ => fault.until,
        });
        let faults_end = end_times.max().unwrap_or_default();
        let heartbeat = self.max_heartbeat.mul_f64(1.1);
        // `at` is when an acquire has certainly reached the servers. It counts if the acquire still
        // waits then, or if it started after the faults, was granted, and its host lives.
        let contacts = self.history.attempts.iter().filter_map(|attempt| {
            let wait = self.wait_period(attempt)?;
            let at = wait.start.max(faults_end) + SECOND + heartbeat + self.reconnect_time();
            let is_running = self.history.crashes[attempt.job.host].is_none_or(|crash| at < crash);
            let is_served = faults_end <= wait.start && attempt.granted().is_some();
            (at <= wait.end || is_served && is_running).then_some(at)
        });
        contacts.min().map_or(MAX_TIME, |at| {
            at + QUARANTINE_DELAY + heartbeat + self.slack()
        })
    }

    /// Classifies a fault. The first arm that matches decides.
    pub(super) fn impact(&self, fault: &Fault) -> Impact {
        use FaultKind::{Flush, MigrateSlot, Partition, PrimaryKilled, PrimaryVanishes};
        use FaultKind::{ReplicationLag, Restart, RestartEmpty, SplitBrain, Unreachable};
        let is_durable = self.scenario.jobs.iter().any(|job| job.options.is_durable);
        let hits_server =
            |other: &Fault| matches!(other.kind, Flush | Restart | RestartEmpty | Unreachable);
        // The simulated Redlock has three servers, so one of them is a minority.
        let hits_only_one = self
            .history
            .faults
            .iter()
            .all(|other| !hits_server(other) || other.server == fault.server);
        match (fault.kind, self.scenario.store) {
            (FaultKind::ForgetScripts | FaultKind::StaleSentinel, _) => Impact::None,
            (_, store) if store.has_fallback() => Impact::StoreSwitch,
            (_, StoreKind::Redlock) if hits_server(fault) && hits_only_one => Impact::MinorityDown,
            (Flush | Restart | RestartEmpty, StoreKind::Redlock) => Impact::Quarantine,
            // Only durable locks wait for the replicas, and no simulated failover loses one.
            (ReplicationLag, _) if !is_durable && !self.scenario.confirms_grants() => Impact::None,
            (PrimaryKilled | PrimaryVanishes | SplitBrain, _) if is_durable => Impact::Outage,
            (PrimaryKilled | PrimaryVanishes, _) if !self.loses_data(fault) => Impact::Outage,
            (Partition | Unreachable | Restart | ReplicationLag | MigrateSlot, _) => Impact::Outage,
            _ => Impact::Disruption,
        }
    }

    pub(super) fn loses_data(&self, fault: &Fault) -> bool {
        let period = fault.from..fault.until;
        self.history
            .data_losses
            .iter()
            .any(|loss| overlap(&loss.period, &period))
    }
}
