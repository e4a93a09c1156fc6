//! Compares the victims and the warnings of a nested workload with the cycles that really existed.

use super::NestedWorkload;
use super::cycles::{Certainty, Cycles};
use super::record::{NestedHistory, WaitOutcome, WaitRecord};
use crate::guarantee::{Guarantee, Violation};
use crate::scenario::Scenario;
use std::collections::BTreeSet;
use std::time::Duration;

/// The promised times hold up to this round trip.
const NEARBY_LIMIT: Duration = Duration::from_millis(20);

const DEADLOCK_LIMIT: Duration = Duration::from_secs(5);
const OWN_HOLD_LIMIT: Duration = Duration::from_secs(3);

/// 10 s, on a clock that runs fast.
const MIN_WARNING_DELAY: Duration = Duration::from_millis(9950);

/// The cycle must first be found, as a certain one is.
const MAX_WARNING_DELAY: Duration = Duration::from_secs(15);

impl NestedWorkload {
    /// Returns the guarantees that a run violates.
    pub fn check(&self, history: &NestedHistory) -> Vec<Violation> {
        let mut checker = NestedChecker {
            scenario: &self.scenario,
            waits: &history.waits,
            violations: Vec::new(),
        };
        checker.check_victims();
        for index in 0..history.waits.len() {
            checker.check_outcome(index);
            checker.check_warnings(index);
        }

        let mut violations = checker.violations;
        violations.extend(history.losses.iter().map(|(at, name)| Violation {
            guarantee: Guarantee::HolderKeepsLock,
            at: *at,
            details: format!("the holder of {name} lost it"),
        }));
        violations.extend(history.left_notices.iter().map(|notice| Violation {
            guarantee: Guarantee::NothingLeftBehind,
            at: history.run.end,
            details: format!("the notice {notice} is left"),
        }));
        violations.sort_by_key(|violation| violation.at);
        violations
    }
}

struct NestedChecker<'a> {
    scenario: &'a Scenario,
    waits: &'a [WaitRecord],
    violations: Vec<Violation>,
}

impl<'a> NestedChecker<'a> {
    /// Each victim needs a cycle that no earlier victim was in.
    fn check_victims(&mut self) {
        let is_victim = |index: &usize| self.waits[*index].outcome == WaitOutcome::Deadlock;
        let mut victims: Vec<usize> = (0..self.waits.len()).filter(is_victim).collect();
        victims.sort_by_key(|victim| self.waits[*victim].ended);

        let all = self.cycles(Certainty::Certain);
        let mut unbroken = self.cycles(Certainty::Certain);
        for victim in victims {
            let wait = &self.waits[victim];
            match unbroken.through(victim).next() {
                Some((closed_at, _)) => {
                    let members = all.members(victim, closed_at);
                    self.check_delay(wait, closed_at, &members);
                }
                None if all.through(victim).next().is_some() => {
                    let problem = "is the second victim of its cycle";
                    self.report(Guarantee::OneVictim, wait, wait.ended, problem);
                }
                None => {
                    let problem = "fails, but was in no cycle of certain waits";
                    self.report(Guarantee::NoFalseVictim, wait, wait.ended, problem);
                }
            }
            unbroken.ignored.insert(victim);
        }
    }

    fn check_delay(&mut self, victim: &WaitRecord, closed_at: Duration, members: &BTreeSet<usize>) {
        let limit = if members.len() == 1 {
            OWN_HOLD_LIMIT
        } else {
            DEADLOCK_LIMIT
        };

        // Cycles that share a wait get their victims one after another.
        let others = members.iter().map(|member| &self.waits[*member]);
        let earlier = others.filter(|other| other.outcome == WaitOutcome::Deadlock);
        let ends = earlier.map(|other| other.ended);
        let since = ends.filter(|end| *end < victim.ended).max();

        let delay = victim.ended - since.unwrap_or(closed_at);
        if self.is_calm() && delay > limit {
            let problem = format!("fails only after {delay:.2?}");
            self.report(
                Guarantee::DeadlockEndsInTime,
                victim,
                victim.ended,
                &problem,
            );
        }
    }

    fn check_outcome(&mut self, index: usize) {
        let wait = &self.waits[index];
        match &wait.outcome {
            WaitOutcome::Pending => {
                let cycles = self.cycles(Certainty::Certain);
                let guarantee = if cycles.through(index).next().is_some() {
                    Guarantee::OneVictim
                } else {
                    Guarantee::WaiterIsServed
                };
                self.report(guarantee, wait, wait.began, "never ends");
            }
            WaitOutcome::Failed(error) if self.scenario.faults.is_empty() => {
                self.report(Guarantee::AcquireSucceeds, wait, wait.ended, error);
            }
            _ => {}
        }
    }

    fn check_warnings(&mut self, index: usize) {
        let wait = &self.waits[index];
        let cycles = self.cycles(Certainty::AlsoLikely);
        let lasts = |closed_at: &Duration, duration: Duration| {
            !cycles.members(index, *closed_at + duration).is_empty()
        };
        let mut closings = cycles.through(index).map(|(at, _)| at);

        let warnings: Vec<Duration> = wait.cycle_warnings().collect();
        let problem = match warnings[..] {
            [] if self.is_calm() && closings.any(|at| lasts(&at, MAX_WARNING_DELAY)) => {
                "gets no warning of its cycle"
            }
            [] => return,
            [at] if closings.any(|closed_at| closed_at + MIN_WARNING_DELAY <= at) => return,
            [_] => "gets a warning of a cycle that has not lasted for 10 s",
            _ => "gets several warnings of a cycle",
        };

        let at = warnings.last().copied().unwrap_or(wait.began);
        self.report(Guarantee::LikelyCycleIsReported, wait, at, problem);
    }

    /// True if the run has no faults, and its store is nearby.
    fn is_calm(&self) -> bool {
        self.scenario.faults.is_empty() && self.scenario.round_trip <= NEARBY_LIMIT
    }

    fn cycles(&self, certainty: Certainty) -> Cycles<'a> {
        Cycles {
            scenario: self.scenario,
            waits: self.waits,
            certainty,
            ignored: BTreeSet::new(),
        }
    }

    fn report(&mut self, guarantee: Guarantee, wait: &WaitRecord, at: Duration, problem: &str) {
        let details = format!("the wait of #{} for {}: {problem}", wait.task, wait.name);
        self.violations.push(Violation {
            guarantee,
            at,
            details,
        });
    }
}
