//! Checks that a resized semaphore enforces its new limit while it stays in use.
//!
//! Each check returns the time and the text of a violation, or `None` if it passes or does not
//! apply. An unused semaphore forgets its limit, so both apply only while one holder outlasts the
//! resize.
//!
//! An *attempt* is the record of one acquire, and its *contenders* are the other attempts on its
//! lock. An *intervention* is an operator's request, such as a resize.

use super::{Breach, Checker, Period, overlap};
use crate::history::{Attempt, HoldRecord};
use crate::scenario::{LockKind, OperatorAction};
use std::time::Duration;

impl Checker<'_> {
    /// Checks that an acquire that started after the resize was granted only within the new limit.
    pub(super) fn check_lowered_limit(&self, hold: &HoldRecord) -> Breach {
        let attempt = self.attempt(hold);
        let at = hold.granted;
        let (resize, limit) = self.only_resize(hold.lock, at)?;
        let holds = self
            .history
            .holds
            .iter()
            .filter(|other| other.lock == hold.lock);
        let held = holds.filter(|other| {
            (other.granted..self.held_until(other)).contains(&at) && !self.may_be_stale(other, at)
        });
        let follows_resize =
            resize.end < attempt.started? && matches!(attempt.job.kind, LockKind::Permits(_));
        (follows_resize
            && !LockKind::can_coexist(held.map(|other| self.attempt(other).job.kind), limit))
        .then(|| (at, format!("holds beyond the new limit of {limit}")))
    }

    /// Checks that a waiter is granted its permit soon after the resize. Applies only if every
    /// claim that may be in the store requests one permit, and all fit.
    pub(super) fn check_raised_limit(&self, attempt: &Attempt) -> Breach {
        let wait = self.wait_period(attempt)?;
        let last_end = self
            .history
            .interventions
            .iter()
            .map(|record| record.period.end)
            .max()?;
        // The waiter must have its permit one hand-off after the last intervention.
        let at = last_end.checked_add(self.max_hand_off_time())?;
        let (resize, limit) = self.only_resize(attempt.job.lock, at)?;
        let period = resize.start..at;
        let is_active = |attempt: &&Attempt| {
            attempt
                .started
                .is_some_and(|start| overlap(&(start..self.blocks_until(attempt, None)), &period))
        };
        let claims: Vec<_> = self
            .contenders(attempt)
            .filter(is_active)
            .chain([attempt])
            .collect();
        let all_fit = claims.len() as u32 <= limit
            && claims
                .iter()
                .all(|attempt| attempt.job.kind == LockKind::Permits(1));
        let is_disturbed = self
            .recovery_periods(attempt)
            .iter()
            .any(|fault| overlap(fault, &period));
        (all_fit && !is_disturbed && wait.start < resize.start && at < wait.end).then(|| {
            (
                at,
                format!("still waits, though the limit was raised to {limit}"),
            )
        })
    }

    /// The period and limit of a semaphore's only resize, if one holder keeps it in use until `at`.
    fn only_resize(&self, lock: usize, at: Duration) -> Option<(Period, u32)> {
        let mut resizes = self.history.interventions.iter().filter_map(|record| {
            match record.intervention.action {
                OperatorAction::Resize(limit) if record.intervention.lock == lock => {
                    Some((record, limit))
                }
                _ => None,
            }
        });
        let (resize, limit) = resizes.next().filter(|(record, _)| record.has_succeeded)?;
        let keeps_in_use = |hold: &HoldRecord| {
            let is_permit = matches!(self.attempt(hold).job.kind, LockKind::Permits(_));
            is_permit
                && hold.lock == lock
                && hold.granted < resize.period.start
                && at < self.held_until(hold)
                && !self.may_be_erased(hold, at)
        };
        (resizes.next().is_none() && self.history.holds.iter().any(keeps_in_use))
            .then(|| (resize.period.clone(), limit))
    }
}
