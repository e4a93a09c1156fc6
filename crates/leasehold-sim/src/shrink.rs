//! Reduces a failing scene to a small one that violates the same guarantee.
//!
//! A *scene* describes one simulated run. Each step makes one simplification, runs the scene again,
//! and keeps the simplification if the violation remains.

use crate::executor::HostClock;
use crate::guarantee::Guarantee;
use crate::scene::{Host, LockOptions, Phase, Scene};
use std::time::Duration;

/// Shrinking stops once its runs have sent this many requests.
const MAX_REQUESTS: u64 = 200_000;

/// Removes jobs and faults, and resets options and clocks, while the scene still fails.
pub fn shrink(scene: Scene, guarantee: Guarantee) -> Scene {
    let mut shrinker = Shrinker {
        scene,
        guarantee,
        requests: 0,
    };
    loop {
        let before = shrinker.scene.clone();
        shrinker.remove_chunks(|scene| &mut scene.faults);
        shrinker.remove_chunks(|scene| &mut scene.aimed_faults);
        shrinker.remove_chunks(|scene| &mut scene.interventions);
        shrinker.remove_chunks(|scene| &mut scene.jobs);
        shrinker.try_change(|scene| scene.batch_interruption = None);
        shrinker.try_change(|scene| scene.handshake_rtts = 0);
        shrinker.try_change(|scene| {
            scene.round_trip = scene.round_trip.min(Duration::from_millis(1));
            scene.commit_latency = Duration::ZERO;
        });
        shrinker.try_change(|scene| {
            scene.jobs.iter_mut().for_each(|job| {
                job.options = LockOptions {
                    is_durable: job.options.is_durable,
                    ..LockOptions::default()
                }
            })
        });
        shrinker.reset_hosts(|host| host.clock = HostClock::default());
        shrinker.reset_hosts(|host| host.gateway_offset_s = 0);
        shrinker.reset_hosts(|host| host.is_one_shot = false);
        if shrinker.scene == before {
            return before;
        }
    }
}

struct Shrinker {
    scene: Scene,
    guarantee: Guarantee,
    requests: u64,
}

impl Shrinker {
    /// Keeps a change if the scene still fails with it.
    fn try_change(&mut self, change: impl FnOnce(&mut Scene)) -> bool {
        let mut smaller = self.scene.clone();
        change(&mut smaller);

        // The last (calm) phase excuses no earlier fault, and relies on the recovery jobs to wait
        // out leftover leases. Removing one of those could cause a violation that is not the
        // library's.
        let count =
            |scene: &Scene, phase| scene.jobs.iter().filter(|job| job.phase == phase).count();
        let lacks_recovery = count(&smaller, Phase::Calm) > 0
            && count(&smaller, Phase::Faults) + smaller.faults.len() > 0
            && count(&smaller, Phase::Recovery) < count(&self.scene, Phase::Recovery);
        if lacks_recovery || smaller == self.scene || self.requests > MAX_REQUESTS {
            return false;
        }
        let history = crate::run(&smaller);
        self.requests += history.requests.iter().sum::<u64>();
        let fails = history
            .violations
            .iter()
            .any(|violation| violation.guarantee == self.guarantee);
        if fails {
            self.scene = smaller;
        }
        fails
    }

    /// Removes halves of a list, then quarters, and so on.
    fn remove_chunks<T>(&mut self, list: fn(&mut Scene) -> &mut Vec<T>) {
        let mut size = list(&mut self.scene).len();
        while size > 0 {
            let mut start = 0;
            while start < list(&mut self.scene).len() {
                let end = (start + size).min(list(&mut self.scene).len());
                if !self.try_change(|scene| drop(list(scene).drain(start..end))) {
                    start = end;
                }
            }
            size /= 2;
        }
    }

    fn reset_hosts(&mut self, reset: fn(&mut Host)) {
        self.try_change(|scene| scene.hosts.iter_mut().for_each(reset));
    }
}
