//! Checks a run against the guarantees in `docs/reference/guarantees.md`.

mod health;
mod leases;
mod limits;
mod liveness;
mod losses;
mod order;
pub(crate) mod safety;

pub(crate) use health::is_fast_enough;

use crate::history::{Attempt, History, HoldRecord};
use crate::promise::{Promise, Violation};
use crate::scene::Scene;
use std::cell::OnceCell;
use std::ops::Range;
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);

const NEVER: Duration = Duration::from_secs(1_000_000);

/// The time and description of a violation, or `None` if the check passes.
type Breach = Option<(Duration, String)>;

type Period = Range<Duration>;

/// Checks the history of a run, which may still be in progress.
struct Checker<'a> {
    scene: &'a Scene,
    history: &'a History,
    heartbeat: Duration,
    end_of_quarantine: OnceCell<Duration>,
}

/// Checks a finished run. The checks in [`safety`] have already reported their violations.
pub(crate) fn finished_run(scene: &Scene, history: &History) -> Vec<Violation> {
    let run = Checker::new(scene, history);
    let mut violations = Vec::new();
    let mut report = |job: usize, promise, breach: Breach| {
        let violation = |(at, what)| Violation { promise, at, details: format!("#{job} {what}") };
        violations.extend(breach.map(violation));
    };
    let is_fast_enough = is_fast_enough(scene);
    for hold in &history.holds {
        report(hold.job, Promise::MinHold, run.granted_during_min_hold(hold));
        report(hold.job, Promise::LockDelay, run.granted_during_lock_delay(hold));
        report(hold.job, Promise::MaxHold, run.held_too_long(hold));
        report(hold.job, Promise::LoweredLimit, run.exceeded_lowered_limit(hold));
        report(hold.job, Promise::ExpiryIsFinal, run.renewed_after_expiry(hold));
        if is_fast_enough {
            report(hold.job, Promise::MaxHold, run.ended_too_early(hold));
            report(hold.job, Promise::Revocation, run.outlived_revocation(hold));
            report(hold.job, Promise::DataLossIsNoticed, run.outlived_flush(hold));
            report(hold.job, Promise::HolderKeepsLock, run.lost_detached_lock(hold));
            report(hold.job, Promise::ArrivalOrder, run.overtook(hold));
            report(hold.job, Promise::BoundedOvertaking, run.was_passed_on_too_late(hold));
        }
    }
    for (job, attempt) in history.attempts.iter().enumerate().filter(|_| is_fast_enough) {
        report(job, Promise::HolderKeepsLock, run.lost_lock(attempt));
        report(job, Promise::HolderSurvivesOutage, run.lost_lock_in_short_outage(attempt));
        report(job, Promise::LockIsFreeInTime, run.refused_free_lock(attempt));
        report(job, Promise::LockIsFreeInTime, run.waited_for_free_lock(attempt));
        report(job, Promise::RaisedLimit, run.waited_despite_raised_limit(attempt));
        report(job, Promise::AcquireSucceeds, run.failed(attempt));
        report(job, Promise::WaiterIsServed, run.never_finished(attempt));
        report(job, Promise::Cost, run.sent_too_much(attempt));
    }
    violations
}

impl Checker<'_> {
    fn new<'a>(scene: &'a Scene, history: &'a History) -> Checker<'a> {
        let heartbeat = health::heartbeats(scene).min().unwrap_or(NEVER);
        Checker { scene, history, heartbeat, end_of_quarantine: OnceCell::new() }
    }

    fn attempt(&self, hold: &HoldRecord) -> &Attempt {
        &self.history.attempts[hold.job]
    }

    /// When a hold was released, was lost or reached its last deadline, whichever came first.
    fn held_until(&self, hold: &HoldRecord) -> Duration {
        let Attempt { released, lost, .. } = self.attempt(hold);
        [*released, lost.map(|(at, _)| at)].into_iter().flatten().fold(hold.deadline, Duration::min)
    }

    fn rivals<'a>(&'a self, attempt: &'a Attempt) -> impl Iterator<Item = &'a Attempt> {
        let others = self.history.attempts.iter().filter(move |it| !std::ptr::eq(*it, attempt));
        others.filter(|other| other.job.meets(&attempt.job))
    }

    fn crash(&self, attempt: &Attempt) -> Option<Duration> {
        // The release of a dropped guard or a withdrawn claim continues in the background.
        let is_cut_short =
            |crash: &Duration| attempt.finished.is_none_or(|at| *crash < at + self.heartbeat);
        self.history.crashes[attempt.job.host].filter(is_cut_short)
    }

    fn wait(&self, attempt: &Attempt) -> Option<Period> {
        let answered = attempt.answer.as_ref().map(|(at, _)| *at);
        Some(attempt.began?..answered.or(self.crash(attempt)).unwrap_or(self.history.end))
    }
}

fn overlap(one: &Period, other: &Period) -> bool {
    one.start <= other.end && other.start <= one.end
}
