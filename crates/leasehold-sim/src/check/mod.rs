//! Checks a run against the guarantees in `docs/reference/guarantees.md`.

mod data_loss;
mod health;
mod leases;
mod limits;
mod liveness;
mod order;
pub(crate) mod safety;

pub(crate) use health::is_fast_enough;

use crate::guarantee::{Guarantee, Violation};
use crate::history::{Attempt, History, HoldRecord};
use crate::scene::Scene;
use std::cell::OnceCell;
use std::ops::Range;
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);

const MAX_TIME: Duration = Duration::from_secs(1_000_000);

/// The time and description of a violation, or `None` if the check passes.
type Breach = Option<(Duration, String)>;

type Period = Range<Duration>;

/// Checks the history of a run, which may still be in progress.
struct Checker<'a> {
    scene: &'a Scene,
    history: &'a History,
    min_heartbeat: Duration,
    max_heartbeat: Duration,
    /// How far the slowest gateway's clock is behind.
    max_gateway_lag: Duration,
    end_of_quarantine: OnceCell<Duration>,
}

/// Checks a finished run. The checks in [`safety`] have already reported their violations.
pub(crate) fn find_violations(scene: &Scene, history: &History) -> Vec<Violation> {
    let checker = Checker::new(scene, history);
    let mut violations = Vec::new();
    let mut report = |job: usize, guarantee, breach: Breach| {
        let violation = |(at, text)| Violation { guarantee, at, details: format!("#{job} {text}") };
        violations.extend(breach.map(violation));
    };
    let checks_liveness = is_fast_enough(scene);
    for hold in &history.holds {
        report(hold.job, Guarantee::MinHold, checker.check_min_hold(hold));
        report(hold.job, Guarantee::LockDelay, checker.check_lock_delay(hold));
        report(hold.job, Guarantee::MaxHold, checker.check_max_hold(hold));
        report(hold.job, Guarantee::LoweredLimit, checker.check_lowered_limit(hold));
        report(hold.job, Guarantee::ExpiryIsFinal, checker.check_expiry_is_final(hold));
        if checks_liveness {
            report(hold.job, Guarantee::MaxHold, checker.check_early_expiry(hold));
            report(hold.job, Guarantee::Revocation, checker.check_revocation(hold));
            report(hold.job, Guarantee::DataLossIsNoticed, checker.check_flush_is_noticed(hold));
            report(hold.job, Guarantee::HolderKeepsLock, checker.check_detached_hold(hold));
            report(hold.job, Guarantee::ArrivalOrder, checker.check_arrival_order(hold));
            report(hold.job, Guarantee::BoundedOvertaking, checker.check_overtaking(hold));
        }
    }
    for (job, attempt) in history.attempts.iter().enumerate().filter(|_| checks_liveness) {
        report(job, Guarantee::HolderKeepsLock, checker.check_keeps_lock(attempt));
        report(job, Guarantee::HolderSurvivesOutage, checker.check_survives_outage(attempt));
        report(job, Guarantee::LockIsFreeInTime, checker.check_busy_outcome(attempt));
        report(job, Guarantee::LockIsFreeInTime, checker.check_hand_off_time(attempt));
        report(job, Guarantee::RaisedLimit, checker.check_raised_limit(attempt));
        report(job, Guarantee::AcquireSucceeds, checker.check_acquire_succeeds(attempt));
        report(job, Guarantee::WaiterIsServed, checker.check_finishes(attempt));
        report(job, Guarantee::Cost, checker.check_request_count(attempt));
    }
    violations
}

impl Checker<'_> {
    fn new<'a>(scene: &'a Scene, history: &'a History) -> Checker<'a> {
        let min_heartbeat = health::heartbeats(scene).min().unwrap_or(MAX_TIME);
        let max_heartbeat = health::heartbeats(scene).max().unwrap_or_default();
        let lags = scene.hosts.iter().map(|host| host.gateway_offset_s.min(0).unsigned_abs());
        let max_gateway_lag = Duration::from_secs(lags.max().unwrap_or(0));
        Checker {
            scene,
            history,
            min_heartbeat,
            max_heartbeat,
            max_gateway_lag,
            end_of_quarantine: OnceCell::new(),
        }
    }

    fn attempt(&self, hold: &HoldRecord) -> &Attempt {
        &self.history.attempts[hold.job]
    }

    /// When a hold was released, was lost or reached its last deadline, whichever came first.
    fn held_until(&self, hold: &HoldRecord) -> Duration {
        let Attempt { released, loss, .. } = self.attempt(hold);
        [*released, loss.map(|(at, _)| at)].into_iter().flatten().fold(hold.deadline, Duration::min)
    }

    fn contenders<'a>(&'a self, attempt: &'a Attempt) -> impl Iterator<Item = &'a Attempt> {
        let others = self.history.attempts.iter().filter(move |it| !std::ptr::eq(*it, attempt));
        others.filter(|other| other.job.contends_with(&attempt.job))
    }

    fn crash_time(&self, attempt: &Attempt) -> Option<Duration> {
        // The release of a dropped guard or a withdrawn claim continues in the background.
        let interrupts =
            |crash: &Duration| attempt.finished.is_none_or(|at| *crash < at + self.min_heartbeat);
        self.history.crashes[attempt.job.host].filter(interrupts)
    }

    fn wait_period(&self, attempt: &Attempt) -> Option<Period> {
        let returned = attempt.outcome.as_ref().map(|(at, _)| *at);
        Some(attempt.started?..returned.or(self.crash_time(attempt)).unwrap_or(self.history.end))
    }
}

fn overlap(one: &Period, other: &Period) -> bool {
    one.start <= other.end && other.start <= one.end
}
