//! Turns the cumulative counts that clients report into the number of recent holds.

use super::lock_history::LockHistory;
use leasehold::{ClientUsage, LockUsage, ResourceName};
use std::collections::{HashMap, VecDeque};
use std::time::Duration;

/// A busy client reports within this time. After it, the client counts as idle.
const IDLE_TIMEOUT: Duration = Duration::from_millis(1500);

#[derive(Debug, Default)]
pub(super) struct Reports {
    last: ClientUsage,
    /// When `last` was first seen.
    pub seen: Duration,
    steps: VecDeque<Step>,
}

/// The holds between two reports. Times are on the client's clock.
#[derive(Debug)]
struct Step {
    from_ms: u64,
    to_ms: u64,
    holds: u64,
    locks: Vec<(ResourceName, u64)>,
}

type Locks = HashMap<ResourceName, LockHistory>;

impl Reports {
    /// Starts from this report, whose holds are not counted.
    pub fn after(last: ClientUsage, seen: Duration) -> Reports {
        Reports { last, seen, steps: VecDeque::new() }
    }

    /// Adds the holds that were reported between two `polls` to `locks`, and returns their number.
    pub fn absorb(&mut self, report: &ClientUsage, polls: [Duration; 2], locks: &mut Locks) -> u64 {
        let [before, now] = polls;
        if report.at_ms <= self.last.at_ms {
            return 0;
        }
        let (mut named, none) = (Vec::new(), LockUsage::default());
        for new in &report.locks {
            let is_same = |old: &&LockUsage| (&old.name, old.since_ms) == (&new.name, new.since_ms);
            let old = self.last.locks.iter().find(is_same).unwrap_or(&none);
            let holds = new.holds.saturating_sub(old.holds);
            let (Ok(resource), 1..) = (ResourceName::new(&new.name), holds) else { continue };
            let lock = locks.entry(resource.clone()).or_default();
            let add = |sum: u64, new: u64, old| sum.saturating_add(new.saturating_sub(old));
            lock.reported.holds = lock.reported.holds.saturating_add(holds);
            lock.reported.held_us = add(lock.reported.held_us, new.held_us, old.held_us);
            lock.reported.waited_us = add(lock.reported.waited_us, new.waited_us, old.waited_us);
            lock.seen = now;
            named.push((resource, holds));
        }
        let least = named.iter().fold(0_u64, |sum, (_, holds)| sum.saturating_add(*holds));
        let holds = report.holds.saturating_sub(self.last.holds).max(least);
        // The earlier poll would have shown older holds, so the client was idle until then.
        let active_ms = (now.saturating_sub(before) + IDLE_TIMEOUT).as_millis() as u64;
        let from_ms = self.last.at_ms.max(report.at_ms.saturating_sub(active_ms));
        self.steps.push_back(Step { from_ms, to_ms: report.at_ms, holds, locks: named });
        (self.last, self.seen) = (report.clone(), now);
        holds
    }

    /// Adds the holds of the last `period` to `recent_holds` in `locks`, and returns their total.
    pub fn add_recent(&mut self, now: Duration, window: Duration, locks: &mut Locks) -> f64 {
        let end =
            Duration::from_millis(self.last.at_ms) + now.saturating_sub(self.seen + IDLE_TIMEOUT);
        let start_ms = end.saturating_sub(window).as_millis() as u64;
        self.steps.retain(|step| step.to_ms > start_ms);
        let mut all = 0.0;
        for Step { from_ms, to_ms, holds, locks: named } in &self.steps {
            let share = (to_ms - start_ms.max(*from_ms)) as f64 / (to_ms - from_ms) as f64;
            all += *holds as f64 * share;
            for (resource, holds) in named {
                locks.entry(resource.clone()).or_default().recent += *holds as f64 * share;
            }
        }
        all
    }
}
