//! Reduces a failing scenario to a small one that violates the same guarantee.
//!
//! Each step makes one simplification, runs the scenario again,
//! and keeps the simplification if the violation remains.

use crate::executor::HostClock;
use crate::guarantee::Guarantee;
use crate::scenario::{Host, LockOptions, Phase, Scenario};
use std::time::Duration;

/// Shrinking stops once its runs have sent this many requests.
const MAX_REQUESTS: u64 = 200_000;

/// Removes jobs and faults, and resets options and clocks, while the scenario still fails.
pub fn shrink(scenario: Scenario, guarantee: Guarantee) -> Scenario {
    let mut shrinker = Shrinker {
        scenario,
        guarantee,
        requests: 0,
    };
    loop {
        let before = shrinker.scenario.clone();
        shrinker.remove_chunks(|scenario| &mut scenario.faults);
        shrinker.remove_chunks(|scenario| &mut scenario.aimed_faults);
        shrinker.remove_chunks(|scenario| &mut scenario.interventions);
        shrinker.remove_chunks(|scenario| &mut scenario.jobs);
        shrinker.try_change(|scenario| scenario.batch_interruption = None);
        shrinker.try_change(|scenario| scenario.handshake_rtts = 0);
        shrinker.try_change(|scenario| {
            scenario.round_trip = scenario.round_trip.min(Duration::from_millis(1));
            scenario.commit_latency = Duration::ZERO;
        });
        shrinker.try_change(|scenario| {
            scenario.jobs.iter_mut().for_each(|job| {
                job.options = LockOptions {
                    is_durable: job.options.is_durable,
                    ..LockOptions::default()
                }
            })
        });
        shrinker.reset_hosts(|host| host.clock = HostClock::default());
        shrinker.reset_hosts(|host| host.gateway_offset_s = 0);
        shrinker.reset_hosts(|host| host.is_one_shot = false);
        if shrinker.scenario == before {
            return before;
        }
    }
}

struct Shrinker {
    scenario: Scenario,
    guarantee: Guarantee,
    requests: u64,
}

impl Shrinker {
    /// Keeps a change if the scenario still fails with it.
    fn try_change(&mut self, change: impl FnOnce(&mut Scenario)) -> bool {
        let mut smaller = self.scenario.clone();
        change(&mut smaller);

        // The last (calm) phase excuses no earlier fault, and relies on the recovery jobs to wait
        // out leftover leases. Removing one of those could cause a violation that is not the
        // library's.
        let count = |scenario: &Scenario, phase| {
            scenario
                .jobs
                .iter()
                .filter(|job| job.phase == phase)
                .count()
        };
        let lacks_recovery = count(&smaller, Phase::Calm) > 0
            && count(&smaller, Phase::Faults) + smaller.faults.len() > 0
            && count(&smaller, Phase::Recovery) < count(&self.scenario, Phase::Recovery);
        if lacks_recovery || smaller == self.scenario || self.requests > MAX_REQUESTS {
            return false;
        }
        let history = crate::run(&smaller);
        self.requests += history.requests.iter().sum::<u64>();
        let fails = history
            .violations
            .iter()
            .any(|violation| violation.guarantee == self.guarantee);
        if fails {
            self.scenario = smaller;
        }
        fails
    }

    /// Removes halves of a list, then quarters, and so on.
    fn remove_chunks<T>(&mut self, list: fn(&mut Scenario) -> &mut Vec<T>) {
        let mut size = list(&mut self.scenario).len();
        while size > 0 {
            let mut start = 0;
            while start < list(&mut self.scenario).len() {
                let end = (start + size).min(list(&mut self.scenario).len());
                if !self.try_change(|scenario| drop(list(scenario).drain(start..end))) {
                    start = end;
                }
            }
            size /= 2;
        }
    }

    fn reset_hosts(&mut self, reset: fn(&mut Host)) {
        self.try_change(|scenario| scenario.hosts.iter_mut().for_each(reset));
    }
}
