//! Checks that a resized semaphore enforces its new limit while it stays in use.

use super::{Breach, Checker, Period, overlap};
use crate::history::{Attempt, HoldRecord};
use crate::scene::{LockKind, OperatorAction};
use std::time::Duration;

impl Checker<'_> {
    pub(super) fn exceeded_lowered_limit(&self, hold: &HoldRecord) -> Breach {
        let (attempt, at) = (self.attempt(hold), hold.granted);
        let (resize, limit) = self.limit_at(hold.name, at)?;
        let holds = self.history.holds.iter().filter(|it| it.name == hold.name);
        let held = holds.filter(|it| {
            (it.granted..self.held_until(it)).contains(&at) && !self.may_be_stale(it, at)
        });
        let is_later =
            resize.end < attempt.began? && matches!(attempt.job.kind, LockKind::Permits(_));
        (is_later && !LockKind::fit(held.map(|it| self.attempt(it).job.kind), limit))
            .then(|| (at, format!("holds beyond the new limit of {limit}")))
    }

    /// Applies only if every claim that may be in the store requests one permit, and all fit.
    pub(super) fn waited_despite_raised_limit(&self, attempt: &Attempt) -> Breach {
        let wait = self.wait(attempt)?;
        let last_end = self.history.interventions.iter().map(|it| it.span.end).max()?;
        let at = last_end.checked_add(self.longest_hand_off())?;
        let (resize, limit) = self.limit_at(attempt.job.name, at)?;
        let span = resize.start..at;
        let is_claiming = |it: &&Attempt| {
            it.began.is_some_and(|began| overlap(&(began..self.end_of(it, None)), &span))
        };
        let claims: Vec<_> = self.rivals(attempt).filter(is_claiming).chain([attempt]).collect();
        let all_fit = claims.len() as u32 <= limit
            && claims.iter().all(|it| it.job.kind == LockKind::Permits(1));
        let is_disturbed = self.recoveries(attempt).any(|fault| overlap(&fault, &span));
        (all_fit && !is_disturbed && wait.start < resize.start && at < wait.end)
            .then(|| (at, format!("still waits, though the limit was raised to {limit}")))
    }

    /// The period and limit of a semaphore's only resize, if one holder keeps it in use until `at`.
    fn limit_at(&self, name: usize, at: Duration) -> Option<(Period, u32)> {
        let mut resizes =
            self.history.interventions.iter().filter_map(|it| match it.intervention.action {
                OperatorAction::Resize(limit) if it.intervention.name == name => Some((it, limit)),
                _ => None,
            });
        let (resize, limit) = resizes.next().filter(|(it, _)| it.has_succeeded)?;
        let keeps_it = |hold: &HoldRecord| {
            let is_permit = matches!(self.attempt(hold).job.kind, LockKind::Permits(_));
            is_permit
                && hold.name == name
                && hold.granted < resize.span.start
                && at < self.held_until(hold)
                && !self.may_be_forgotten(hold, at)
        };
        (resizes.next().is_none() && self.history.holds.iter().any(keeps_it))
            .then(|| (resize.span.clone(), limit))
    }
}
