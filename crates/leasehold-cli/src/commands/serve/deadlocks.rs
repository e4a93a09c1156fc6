//! The deadlocks that clients have found and posted, as the dashboard shows them.

use super::bars::ClaimBar;
use super::incidents::{IncidentKind, Observation};
use crate::monitor::ClaimRole;
use leasehold::internal::{Cycle, CycleStep};
use serde::Serialize;
use std::collections::HashSet;
use std::time::Duration;

/// The cycles of the last poll.
#[derive(Debug, Default)]
pub struct Deadlocks {
    /// The likely ones, which last. Each starts with the lock whose name sorts first.
    pub cycles: Vec<Vec<DeadlockStep>>,
    /// How many cycles have ended with a victim since startup.
    pub victims: u64,
    /// The cycles with a victim. Each stays in the store for many polls, and must count once.
    counted: HashSet<u64>,
}

/// A lock in the cycle of a deadlock. Its holder cannot finish until the waiter of the next step
/// gets its lock.
#[derive(Debug, Serialize)]
pub struct DeadlockStep {
    /// The lock.
    pub name: String,
    waiter: ClaimBar,
    /// Its role is that of a waiter if it is only ahead in the queue.
    holder: ClaimBar,
}

impl Deadlocks {
    /// Applies the cycles of a poll, and returns the incidents that they show.
    pub fn update(&mut self, cycles: &[Cycle], now: Duration) -> Vec<Observation> {
        let counted = std::mem::take(&mut self.counted);
        let mut observed = Vec::new();
        self.cycles.clear();

        for cycle in cycles {
            let mut steps: Vec<_> = cycle.steps.iter().map(|step| to_step(step, now)).collect();
            if cycle.has_victim {
                self.counted.insert(cycle.id);
                if !counted.contains(&cycle.id) {
                    self.victims += 1;
                    observed.push(observe_victim(&steps, now));
                }
                continue;
            }

            let first = (0..steps.len()).min_by_key(|&index| &steps[index].name);
            steps.rotate_left(first.unwrap_or(0));
            observed.push(observe_cycle(&steps));
            self.cycles.push(steps);
        }

        observed
    }
}

fn to_step(step: &CycleStep, now: Duration) -> DeadlockStep {
    // The waiter's clock may be ahead.
    let since = Duration::from_millis(step.since).min(now);
    let blocker_role = match step.hold() {
        Some(_) => ClaimRole::Holds,
        None => ClaimRole::Waits,
    };

    DeadlockStep {
        name: step.name.clone(),
        waiter: ClaimBar::of_process(ClaimRole::Waits, &step.waiter, since),
        holder: ClaimBar::of_process(blocker_role, &step.blocker, since),
    }
}

fn observe_cycle(steps: &[DeadlockStep]) -> Observation {
    let since = steps.iter().map(|step| step.waiter.from).max();
    Observation {
        kind: IncidentKind::Deadlock,
        name: steps[0].name.clone(),
        since: Duration::from_millis(since.unwrap_or_default()),
        text: format!("the holders wait in a cycle: {}", path(steps)),
    }
}

fn observe_victim(steps: &[DeadlockStep], now: Duration) -> Observation {
    let victim = steps[0].waiter.client_text();
    Observation {
        kind: IncidentKind::DeadlockVictim,
        name: steps[0].name.clone(),
        since: now,
        text: format!(
            "a deadlock ended with a failed wait; cycle: {}; victim: {victim}",
            path(steps)
        ),
    }
}

fn path(steps: &[DeadlockStep]) -> String {
    let names = steps.iter().chain(&steps[..1]);
    Vec::from_iter(names.map(|step| step.name.as_str())).join(" → ")
}
