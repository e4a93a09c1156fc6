//! The record of a run, for the checkers and the timeline.
//!
//! The tasks of a run write to one thread-local `History`. It has an `Attempt` for each job of the
//! scenario, and a `HoldRecord` for each lock that a job was granted. All times count from the start
//! of the scenario, on the simulation's own clock.
//!
//! A *host* is one client, and a *job* is one acquire with its
//! work and release. An *intervention* is an operator's force-release or resize.

use crate::executor::now;
use crate::fault::Fault;
use crate::guarantee::{Guarantee, Violation};
use crate::scenario::{Intervention, Job, OperatorAction, Scenario};
use crate::waiting::WaitingTime;
use crate::writes::Writes;
use leasehold::{ClaimId, LossReason, Token};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;
use std::time::Duration;

/// The record of one run.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// The attempt of each job in the scenario.
    pub attempts: Vec<Attempt>,
    /// The entries of the timeline.
    pub events: Vec<HostEvent>,
    /// The number of requests that each host has sent.
    pub requests: Vec<u64>,
    /// When each host crashed.
    pub crashes: Vec<Option<Duration>>,
    /// The store's write counters.
    pub writes: Writes,
    /// The guarantees that were violated.
    pub violations: Vec<Violation>,
    /// The scenario's faults, and those that were added during the run, such as the *aimed* ones,
    /// which start at a certain request.
    pub faults: Vec<Fault>,
    /// How long jobs have waited, and how much of that the checkers have excused.
    pub waiting: WaitingTime,
    /// When the run ended.
    pub end: Duration,
    /// The guards that jobs received before their deadlines, in grant order.
    pub(crate) holds: Vec<HoldRecord>,
    pub(crate) interventions: Vec<InterventionRecord>,
    /// When a network that was too slow became fast.
    pub(crate) fast_since: Option<Duration>,
    /// When etcd deleted the expired record of a lock.
    pub(crate) expired_records: Vec<(Duration, String)>,
    /// When the store lost writes, or had two primaries.
    pub(crate) data_losses: Vec<DataLoss>,
    /// The recoveries of Redis, in the order of their opening.
    pub(crate) recoveries: Vec<RecoveryRecord>,
    /// The claims that have kept their locks in a recovery.
    pub(crate) restored: BTreeSet<ClaimId>,
    /// How many jobs have neither finished nor crashed.
    pub(crate) unfinished: usize,
    /// How many operators have a request to make or to finish.
    pub(crate) busy_operators: usize,
    is_traced: bool,
    hasher: DefaultHasher,
}

/// A time in which a Redis server has paused its grants.
#[derive(Clone, Debug)]
pub(crate) struct RecoveryRecord {
    /// The server's host and the recovery's ID.
    pub(crate) name: (String, String),
    /// Until `Duration::MAX` while it is open.
    pub(crate) period: Range<Duration>,
    /// When a client last restored holds in it.
    pub(crate) restored_at: Option<Duration>,
}

/// The progress and result of a job.
#[derive(Clone, Debug)]
pub struct Attempt {
    /// The job, whose start counts from that of the scenario.
    pub job: Job,
    /// When the job, already connected, started to acquire the lock.
    pub started: Option<Duration>,
    /// When the acquire returned, and its outcome.
    pub outcome: Option<(Duration, AcquireOutcome)>,
    /// How many requests the job's host sent during the acquire.
    pub requests: u64,
    /// When and why the job lost the lock.
    pub loss: Option<(Duration, LossReason)>,
    /// When another client renewed the detached hold, and whether the store still had it.
    pub detached_renewal: Option<(Range<Duration>, bool)>,
    /// When the job stopped using the lock.
    pub released: Option<Duration>,
    /// True if the job has awaited its release, and the store has replied.
    pub is_release_confirmed: bool,
    /// When the job finished.
    pub finished: Option<Duration>,
}

/// One lock that a job has acquired. All times are in true time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HoldRecord {
    pub(crate) job: usize,
    pub(crate) lock: usize,
    pub(crate) claim: ClaimId,
    pub(crate) token: Token,
    /// The earliest time at which its client can have requested the claim.
    pub(crate) requested: Duration,
    pub(crate) granted: Duration,
    /// The last deadline that the holder knew.
    pub(crate) deadline: Duration,
    /// When the store confirmed that the hold is detached.
    pub(crate) detached: Option<Duration>,
}

#[derive(Clone, Debug)]
pub(crate) struct DataLoss {
    pub(crate) cause: Fault,
    /// Lasts until a single primary serves all clients again.
    pub(crate) period: Range<Duration>,
}

#[derive(Clone, Debug)]
pub(crate) struct InterventionRecord {
    pub(crate) intervention: Intervention,
    /// From the call to its result. Ends at [`Duration::MAX`] while the call is pending.
    pub(crate) period: Range<Duration>,
    /// True if it revoked all holds, or resized a semaphore that was in use.
    pub(crate) has_succeeded: bool,
}

/// The result of an acquire.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AcquireOutcome {
    /// The job holds the lock.
    Granted,
    /// Other claims held the lock until the timeout.
    Busy,
    /// The job dropped the future.
    Cancelled,
    /// An error, with its message.
    Failed(String),
}

/// An entry of the timeline.
#[derive(Clone, Debug)]
pub struct HostEvent {
    /// The true time.
    pub at: Duration,
    /// The index of the host.
    pub host: usize,
    /// What happened.
    pub text: String,
}

thread_local! {
    static HISTORY: RefCell<History> = RefCell::default();
}

impl History {
    /// A hash of all requests and events with their times. Equal runs have equal digests.
    pub fn digest(&self) -> u64 {
        self.hasher.finish()
    }

    /// The earliest time at which a client can have requested the claim that a job was just
    /// granted. Tasks that overlap in a local queue inherit each other's claims.
    pub(crate) fn earliest_request(
        &self,
        scenario: &Scenario,
        job: usize,
        lock: usize,
        claim: ClaimId,
    ) -> Duration {
        let current = &self.attempts[job];
        let is_sharer = |other: &Attempt| {
            other.job.uses(lock) && scenario.share_a_claim(&other.job, &current.job)
        };
        let sharers: Vec<&Attempt> = self
            .attempts
            .iter()
            .filter(|other| other.started.is_some() && is_sharer(other))
            .collect();

        // Step back through the tasks that were still active when the later one started.
        let earlier_start = |since: &Duration| {
            sharers
                .iter()
                .filter(|other| other.finished.is_none_or(|at| *since <= at))
                .filter_map(|other| other.started)
                .filter(|start| start < since)
                .min()
        };
        // A local queue has one claim at a time, so this claim was made after the last grant of the
        // previous one.
        let is_previous = |hold: &&HoldRecord| {
            hold.lock == lock && hold.claim != claim && is_sharer(&self.attempts[hold.job])
        };
        let previous_grant = self
            .holds
            .iter()
            .rfind(is_previous)
            .map(|hold| hold.granted);

        let mut start = current.started.unwrap_or_default();
        while Some(start) > previous_grant
            && let Some(earlier) = earlier_start(&start)
        {
            start = earlier;
        }
        start.max(previous_grant.unwrap_or_default())
    }

    /// The highest limit that a semaphore may have had up to `at`.
    pub(crate) fn max_permits(&self, scenario: &Scenario, at: Duration) -> u32 {
        let records = self
            .interventions
            .iter()
            .filter(|record| record.period.start <= at);
        records.fold(scenario.permits, |max, record| {
            match record.intervention.action {
                OperatorAction::Resize(permits) => max.max(permits),
                OperatorAction::Revoke => max,
            }
        })
    }
}

impl Attempt {
    /// When the job acquired the lock.
    pub fn granted(&self) -> Option<Duration> {
        self.outcome
            .as_ref()
            .filter(|(_, outcome)| *outcome == AcquireOutcome::Granted)
            .map(|(at, _)| *at)
    }
}

/// Starts an empty history. With `is_traced`, each request is logged as an event.
pub(crate) fn start(scenario: &Scenario, is_traced: bool) {
    let new_attempt = |job: &Job| Attempt {
        job: *job,
        started: None,
        outcome: None,
        requests: 0,
        loss: None,
        detached_renewal: None,
        released: None,
        is_release_confirmed: false,
        finished: None,
    };
    HISTORY.set(History {
        attempts: scenario.jobs.iter().map(new_attempt).collect(),
        requests: vec![0; scenario.hosts.len()],
        crashes: vec![None; scenario.hosts.len()],
        unfinished: scenario.jobs.len(),
        faults: scenario.faults.clone(),
        is_traced,
        ..History::default()
    });
}

pub(crate) fn finish() -> History {
    History {
        end: now(),
        ..HISTORY.take()
    }
}

pub(crate) fn with<T>(f: impl FnOnce(&mut History) -> T) -> T {
    HISTORY.with_borrow_mut(f)
}

pub(crate) fn log(host: usize, text: impl Into<String>) {
    let event = HostEvent {
        at: now(),
        host,
        text: text.into(),
    };
    with(|history| {
        (event.at, host, &event.text).hash(&mut history.hasher);
        history.events.push(event);
    });
}

pub(crate) fn count_request(host: usize, request: impl Hash) {
    with(|history| {
        history.requests[host] += 1;
        (now(), host, request).hash(&mut history.hasher);
    });
}

pub(crate) fn trace(host: usize, describe: impl FnOnce() -> String) {
    if with(|history| history.is_traced) {
        log(host, describe());
    }
}

pub(crate) fn record_data_loss(cause: Fault, period: Range<Duration>) {
    with(|history| history.data_losses.push(DataLoss { cause, period }));
}

/// Records a violation that happens now. One that lasts is recorded once.
pub(crate) fn report(guarantee: Guarantee, details: String) {
    with(|history| {
        if history
            .violations
            .iter()
            .all(|violation| violation.details != details)
        {
            history.violations.push(Violation {
                guarantee,
                at: now(),
                details,
            });
        }
    });
}
