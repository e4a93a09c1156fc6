//! Checks a run against the guarantees in `docs/reference/guarantees.md`.
//!
//! `safety` and `audit` check while the scenario runs. The other modules add methods to `Checker`,
//! which `check_run` applies to the history afterwards: `leases`, `limits`, `liveness` and `order`
//! have the checks, and `health`, `recovery` and `data_loss` decide what a fault excuses.
//!
//! A scenario describes one simulated run, and the *history* records it. A *job* is one acquire with
//! its work and release, and an *attempt* is its record. A scenario ends with a *calm phase* without
//! faults. Liveness is checked separately for that phase, so that no earlier fault excuses it.

pub(crate) mod audit;
mod data_loss;
mod excuses;
mod failovers;
mod health;
mod leases;
mod limits;
mod liveness;
mod order;
mod pauses;
mod phases;
mod recovery;
pub(crate) mod safety;

pub(crate) use health::{has_time_for_conflicts, is_fast_enough};
pub(crate) use phases::{end_of_faults, settling_time};

use crate::guarantee::{Guarantee, Violation};
use crate::history::{Attempt, History, HoldRecord};
use crate::scenario::{Phase, Scenario};
use crate::waiting::WaitingTime;
use phases::PhaseView;
use std::cell::OnceCell;
use std::ops::Range;
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);

/// Stands for "never". Unlike `Duration::MAX`, it can be added to without an overflow.
const MAX_TIME: Duration = Duration::from_secs(1_000_000);

/// The time and description of a violation, or `None` if the check passes.
type Breach = Option<(Duration, String)>;

type Period = Range<Duration>;

/// Checks the history of a run, which may still be in progress.
struct Checker<'a> {
    scenario: &'a Scenario,
    history: &'a History,
    min_heartbeat: Duration,
    max_heartbeat: Duration,
    /// How far the `Date` header of any host's HTTP gateway is behind, at most.
    max_gateway_lag: Duration,
    /// How long a request may wait for the earlier batches of its client.
    backlog_delay: Duration,
    /// When restarted Redlock servers vote again. Computed on first use.
    end_of_quarantine: OnceCell<Duration>,
}

/// Checks a finished run. The checks in [`safety`] have already reported their violations.
pub(crate) fn check_run(scenario: &Scenario, history: &mut History) {
    let mut violations = Checker::new(scenario, history).lease_violations();
    let mut waiting = WaitingTime::default();

    let before_calm = PhaseView::before_calm(scenario, history);
    for view in before_calm
        .into_iter()
        .chain([PhaseView::calm(scenario, history)])
    {
        let checker = Checker::new(&view.scenario, &view.history);
        violations.extend(checker.liveness_violations(view.first_job));
        waiting += checker.waiting_time();
    }

    history.violations.extend(violations);
    history.waiting = waiting;
}

fn violation(job: usize, guarantee: Guarantee, breach: Breach) -> Option<Violation> {
    breach.map(|(at, text)| Violation {
        guarantee,
        at,
        details: format!("#{job} {text}"),
    })
}

impl Checker<'_> {
    fn new<'a>(scenario: &'a Scenario, history: &'a History) -> Checker<'a> {
        let min_heartbeat = health::heartbeats(scenario).min().unwrap_or(MAX_TIME);
        let max_heartbeat = health::heartbeats(scenario).max().unwrap_or_default();
        let lags = scenario
            .hosts
            .iter()
            .map(|host| host.gateway_offset_s.min(0).unsigned_abs());
        let max_gateway_lag = Duration::from_secs(lags.max().unwrap_or(0));
        Checker {
            scenario,
            history,
            min_heartbeat,
            max_heartbeat,
            max_gateway_lag,
            backlog_delay: health::backlog_delay(scenario),
            end_of_quarantine: OnceCell::new(),
        }
    }

    /// Runs the checks that apply to the whole run.
    fn lease_violations(&self) -> Vec<Violation> {
        let mut violations = Vec::new();

        for hold in &self.history.holds {
            let mut report = |kind, breach| violations.extend(violation(hold.job, kind, breach));
            report(Guarantee::MinHold, self.check_min_hold(hold));
            report(Guarantee::LockDelay, self.check_lock_delay(hold));
            report(Guarantee::MaxHold, self.check_max_hold(hold));
            report(Guarantee::LoweredLimit, self.check_lowered_limit(hold));
            report(Guarantee::ExpiryIsFinal, self.check_expiry_is_final(hold));
        }
        violations
    }

    /// Runs the checks that apply to each phase separately. `first_job` converts the phase's job
    /// numbers to those of the whole scenario.
    fn liveness_violations(&self, first_job: usize) -> Vec<Violation> {
        let mut violations = Vec::new();
        let mut report =
            |job, kind, breach| violations.extend(violation(first_job + job, kind, breach));

        for hold in &self.history.holds {
            report(hold.job, Guarantee::MaxHold, self.check_early_expiry(hold));
            report(hold.job, Guarantee::Revocation, self.check_revocation(hold));
            report(
                hold.job,
                Guarantee::DataLossIsNoticed,
                self.check_data_loss_is_noticed(hold),
            );
            report(
                hold.job,
                Guarantee::HolderKeepsLock,
                self.check_detached_hold(hold),
            );
            report(
                hold.job,
                Guarantee::ArrivalOrder,
                self.check_arrival_order(hold),
            );
            report(
                hold.job,
                Guarantee::BoundedOvertaking,
                self.check_overtaking(hold),
            );
        }

        for (job, attempt) in self.history.attempts.iter().enumerate() {
            report(
                job,
                Guarantee::HolderKeepsLock,
                self.check_keeps_lock(attempt),
            );
            report(
                job,
                Guarantee::HolderSurvivesOutage,
                self.check_survives_outage(attempt),
            );
            report(
                job,
                Guarantee::LockIsFreeInTime,
                self.check_busy_outcome(attempt),
            );
            report(
                job,
                Guarantee::LockIsFreeInTime,
                self.check_hand_off_time(attempt),
            );
            report(
                job,
                Guarantee::RaisedLimit,
                self.check_raised_limit(attempt),
            );
            report(
                job,
                Guarantee::AcquireSucceeds,
                self.check_acquire_succeeds(attempt),
            );
            report(job, Guarantee::WaiterIsServed, self.check_finishes(attempt));
            report(job, Guarantee::Cost, self.check_request_count(attempt));
        }
        violations
    }

    /// The number of jobs that can compete with each other: those of the busier of the first two
    /// locks.
    fn job_count(&self) -> usize {
        let jobs = self
            .scenario
            .jobs
            .iter()
            .filter(|job| job.phase != Phase::Recovery);
        let users = |lock| jobs.clone().filter(|job| job.uses(lock)).count();
        users(0).max(users(1))
    }

    fn attempt(&self, hold: &HoldRecord) -> &Attempt {
        &self.history.attempts[hold.job]
    }

    /// When a hold was released, was lost or reached its last deadline, whichever came first.
    fn held_until(&self, hold: &HoldRecord) -> Duration {
        let Attempt { released, loss, .. } = self.attempt(hold);
        [*released, loss.map(|(at, _)| at)]
            .into_iter()
            .flatten()
            .fold(hold.deadline, Duration::min)
    }

    /// The other attempts that use one of this attempt's locks.
    fn contenders<'a>(&'a self, attempt: &'a Attempt) -> impl Iterator<Item = &'a Attempt> {
        let others = self
            .history
            .attempts
            .iter()
            .filter(move |other| !std::ptr::eq(*other, attempt));
        others.filter(|other| other.job.contends_with(&attempt.job))
    }

    /// When the job's host crashed, if that may have interrupted the job or its release.
    fn crash_time(&self, attempt: &Attempt) -> Option<Duration> {
        // The release of a dropped guard or a withdrawn claim continues in the background.
        let interrupts = |crash: &Duration| {
            attempt
                .finished
                .is_none_or(|at| *crash < at + self.min_heartbeat)
        };
        self.history.crashes[attempt.job.host].filter(interrupts)
    }

    /// From the start of the acquire until it returned, its host crashed, or the run ended.
    fn wait_period(&self, attempt: &Attempt) -> Option<Period> {
        let returned = attempt.outcome.as_ref().map(|(at, _)| *at);
        Some(
            attempt.started?
                ..returned
                    .or(self.crash_time(attempt))
                    .unwrap_or(self.history.end),
        )
    }
}

fn overlap(one: &Period, other: &Period) -> bool {
    one.start <= other.end && other.start <= one.end
}
