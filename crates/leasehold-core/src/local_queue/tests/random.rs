//! Checks the invariants under thousands of random event orders in two processes.

use super::*;

const SEED_COUNT: u64 = 10_000;

/// Prints the seed on a panic. To reproduce the failure, call [`run_seed`] with it.
struct SeedReporter(u64);

impl Drop for SeedReporter {
    fn drop(&mut self) {
        if std::thread::panicking() {
            std::eprintln!("failed with seed {}", self.0);
        }
    }
}

struct Rng(u64);

impl Rng {
    fn below(&mut self, limit: u64) -> u64 {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % limit
    }
}

#[test]
fn invariants_hold_for_random_event_orders() {
    for seed in 0..SEED_COUNT {
        let reporter = SeedReporter(seed);
        run_seed(seed);
        drop(reporter);
    }
}

/// Runs sixty random events, and then checks that each waiting task gets the lock and nothing is
/// left. The simulation checks the invariants at each event.
fn run_seed(seed: u64) {
    let mut rng = Rng(seed);
    let min_hold = ms(rng.below(2) * rng.below(100));
    let renew = if rng.below(4) == 0 {
        Renewal::Off
    } else {
        Renewal::Auto
    };
    let mut sim = Simulation::with_options(
        &[options(HoldPolicy {
            min_hold,
            renew,
            ..HoldPolicy::with_ttl(TTL)
        }); 2],
    );
    for _ in 0..60 {
        random_step(&mut sim, &mut rng);
    }
    sim.frozen = false;
    for _ in 0..1_000 {
        for process in 0..2 {
            while sim.holder(process).is_some() {
                sim.release(process);
            }
        }
        if sim
            .processes
            .iter()
            .all(|process| process.waiting.is_empty() && process.holds.is_empty())
        {
            return sim.assert_drained();
        }
        sim.run_until("a task that holds", |sim| {
            sim.processes
                .iter()
                .any(|process| !process.holds.is_empty())
                || sim
                    .processes
                    .iter()
                    .all(|process| process.waiting.is_empty())
        });
    }
    panic!("some waiting tasks never got the lock");
}

fn random_step(sim: &mut Simulation, rng: &mut Rng) {
    let process = rng.below(2) as usize;
    match rng.below(24) {
        0..=6 => drop(sim.join(process)),
        7 => drop(sim.join_until(process, sim.now + ms(rng.below(3_000)))),
        8 | 9 => {
            let waiting = &sim.processes[process].waiting;
            let task = waiting
                .keys()
                .nth(rng.below(waiting.len().max(1) as u64) as usize)
                .copied();
            task.into_iter().for_each(|task| sim.leave(process, task));
        }
        10..=15 if sim.holder(process).is_some() => drop(sim.release(process)),
        16 => drop(sim.messages.pop_last()),
        17 => drop(sim.messages.pop_first()),
        18 => sim.frozen = rng.below(2) == 0,
        19 => {
            let holders = sim.store.inspect(sim.now, &lock()).holders;
            holders
                .first()
                .into_iter()
                .for_each(|holder| sim.revoke(holder.claim));
        }
        20 => sim.expire(),
        21 if rng.below(4) == 0 => sim.advance(ms(rng.below(6_000))),
        _ => sim.advance(Duration::from_micros(rng.below(300))),
    }
}
