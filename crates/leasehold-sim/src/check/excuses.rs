//! Adds up the waiting time of a run, and the part of it that faults excuse.

use super::{Checker, Period};
use crate::history::Attempt;
use crate::waiting::WaitingTime;
use std::time::Duration;

impl Checker<'_> {
    pub(super) fn waiting_time(&self) -> WaitingTime {
        let mut sum = WaitingTime::default();

        for attempt in &self.history.attempts {
            let Some(wait) = self.wait_period(attempt) else {
                continue;
            };
            let recovery = self.recovery_periods(attempt);
            let disturbed: Vec<_> = self.disturbed_periods(attempt).collect();
            let held = self.periods_held_by_others(attempt);

            // A waiter behind a live holder needs no excuse, unless its own requests fail.
            let without_holder =
                covered(&wait, [&recovery, &held]) - covered(&wait, [&disturbed, &held]);

            sum.total += wait.end - wait.start;
            sum.in_recovery += covered(&wait, [&recovery]);
            sum.excused += covered(&wait, [&disturbed]) + without_holder;
        }
        sum
    }

    fn periods_held_by_others(&self, attempt: &Attempt) -> Vec<Period> {
        let holds = self
            .history
            .holds
            .iter()
            .filter(|hold| attempt.job.uses(hold.lock));
        holds
            .map(|hold| hold.granted..self.held_until(hold))
            .collect()
    }
}

/// How much of `wait` lies in at least one of the periods.
fn covered<const N: usize>(wait: &Period, lists: [&Vec<Period>; N]) -> Duration {
    let mut periods: Vec<&Period> = lists.into_iter().flatten().collect();
    periods.sort_by_key(|period| period.start);

    let mut total = Duration::ZERO;
    let mut counted_until = wait.start;
    for period in periods {
        total += period
            .end
            .min(wait.end)
            .saturating_sub(period.start.max(counted_until));
        counted_until = counted_until.max(period.end);
    }
    total
}
