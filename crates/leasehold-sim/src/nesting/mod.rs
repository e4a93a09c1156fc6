//! Nested workloads: tasks that wait for a lock while they hold others, and so can deadlock.
//!
//! `generate` draws a workload from a seed, out of the `shapes`. `tasks` runs it and records each
//! wait. `cycles` finds the deadlocks in that record, and `check` compares the victims and the
//! warnings with them. None of this shares code with the library's detector.

mod check;
mod cycles;
mod generate;
mod program;
mod record;
mod shapes;
mod tasks;

pub use program::{Acquire, Limit, NestedTask, Step, Target};
pub use record::{HeldLock, NestedHistory, WaitOutcome, WaitRecord};

use crate::controls::Control;
use crate::guarantee::Violation;
use crate::scenario::Scenario;
use clap::ValueEnum;
use std::fmt::Write;
use std::ops::Range;

/// Everything that determines one run of nested tasks.
#[derive(Clone, Debug)]
pub struct NestedWorkload {
    /// The store, the clients and the faults. It has no jobs.
    pub scenario: Scenario,
    /// The tasks of all clients.
    pub tasks: Vec<NestedTask>,
}

/// What a range of seeds has shown.
#[derive(Debug, Default)]
pub struct NestedSearch {
    /// The failing seeds in order, with their first violations.
    pub failures: Vec<(u64, Violation)>,
    /// How much the seeds have exercised.
    pub counts: NestedCounts,
}

/// Sums over several runs.
#[derive(Clone, Copy, Debug, Default)]
pub struct NestedCounts {
    /// The runs.
    pub workloads: usize,
    /// Those with a fault.
    pub with_faults: usize,
    /// The waits that failed with a deadlock.
    pub victims: usize,
    /// The warnings of a likely deadlock.
    pub cycle_warnings: usize,
    /// The waits that blocked a hold, were long enough for the detector, and did not fail.
    pub spared_waits: usize,
}

impl NestedWorkload {
    /// Simulates the workload and checks the guarantees.
    pub fn run(&self) -> NestedHistory {
        self.run_with(false)
    }

    /// Like [`NestedWorkload::run`], but also records each request as an event.
    pub fn run_traced(&self) -> NestedHistory {
        self.run_with(true)
    }

    fn run_with(&self, is_traced: bool) -> NestedHistory {
        let mut history = tasks::run(self, is_traced);
        let violations = self.check(&history);
        history.run.violations.extend(violations);
        history
    }

    /// Runs the workloads of these seeds.
    pub fn search(seeds: Range<u64>, control: Option<Control>) -> NestedSearch {
        let mut search = NestedSearch::default();
        for seed in seeds {
            let workload = NestedWorkload::generate(seed, control);
            let history = workload.run();
            search.counts.add(&workload, &history);

            let violation = history.run.violations.into_iter().next();
            search.failures.extend(violation.map(|first| (seed, first)));
        }
        search
    }

    /// Returns the command that replays a generated workload.
    pub fn replay_command(seed: u64, control: Option<Control>) -> String {
        let mut command = format!("cargo xtask sim --deadlocks --seed {seed}");
        if let Some(value) = control.and_then(|control| control.to_possible_value()) {
            command += &format!(" --control {}", value.get_name());
        }
        command
    }

    /// Formats a run as text.
    pub fn timeline(&self, history: &NestedHistory) -> String {
        let Scenario {
            store,
            round_trip,
            is_polled,
            ..
        } = self.scenario;
        let mut text = format!("{store:?}, round trip {round_trip:?}, polled: {is_polled}\n");

        for fault in &self.scenario.faults {
            let _ = writeln!(text, "{fault:?}");
        }
        for event in &history.run.events {
            let at = event.at.as_secs_f64();
            let _ = writeln!(text, "{at:9.3} client {} | {}", event.host, event.text);
        }
        for violation in &history.run.violations {
            let at = violation.at.as_secs_f64();
            let Violation {
                guarantee, details, ..
            } = violation;
            let _ = writeln!(text, "{at:9.3} VIOLATION {guarantee:?}: {details}");
        }
        text
    }
}

impl NestedCounts {
    fn add(&mut self, workload: &NestedWorkload, history: &NestedHistory) {
        self.workloads += 1;
        self.with_faults += usize::from(!workload.scenario.faults.is_empty());

        for wait in &history.waits {
            let is_victim = wait.outcome == WaitOutcome::Deadlock;
            let is_long = wait.ended.saturating_sub(wait.began) > tasks::DESCRIPTION_DELAY * 2;
            self.victims += usize::from(is_victim);
            self.cycle_warnings += wait.cycle_warnings().count();
            self.spared_waits += usize::from(is_long && !is_victim && !wait.holds.is_empty());
        }
    }
}
