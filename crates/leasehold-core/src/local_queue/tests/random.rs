//! Checks the invariants under thousands of random event orders in two processes.

use super::*;

const ORDERS: u64 = 10_000;

/// Prints the seed on a panic. To reproduce the failure, call [`run_seed`] with it.
struct Order(u64);

impl Drop for Order {
    fn drop(&mut self) {
        if std::thread::panicking() {
            std::eprintln!("failed with seed {}", self.0);
        }
    }
}

struct Dice(u64);

impl Dice {
    fn roll(&mut self, below: u64) -> u64 {
        self.0 =
            self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % below
    }
}

#[test]
fn the_laws_hold_in_any_order_of_events() {
    for seed in 0..ORDERS {
        let order = Order(seed);
        play(seed);
        drop(order);
    }
}

/// Runs sixty random events, and then checks that each waiting task gets the lock and nothing is
/// left. The simulation checks the invariants at each event.
fn play(seed: u64) {
    let mut dice = Dice(seed);
    let min_hold = ms(dice.roll(2) * dice.roll(100));
    let renew = if dice.roll(4) == 0 { Renewal::Off } else { Renewal::Auto };
    let mut world =
        World::with(&[options(HoldPolicy { min_hold, renew, ..HoldPolicy::with_ttl(TTL) }); 2]);
    for _ in 0..60 {
        happens(&mut world, &mut dice);
    }
    world.frozen = false;
    for _ in 0..1_000 {
        for process in 0..2 {
            while world.holder(process).is_some() {
                world.give_back(process);
            }
        }
        if world
            .processes
            .iter()
            .all(|process| process.waiting.is_empty() && process.holds.is_empty())
        {
            return world.nothing_is_left();
        }
        world.until("a task that holds", |world| {
            world.processes.iter().any(|process| !process.holds.is_empty())
                || world.processes.iter().all(|process| process.waiting.is_empty())
        });
    }
    panic!("some waiting tasks never got the lock");
}

fn happens(world: &mut World, dice: &mut Dice) {
    let process = dice.roll(2) as usize;
    match dice.roll(24) {
        0..=6 => drop(world.join(process)),
        7 => drop(world.join_until(process, world.now + ms(dice.roll(3_000)))),
        8 | 9 => {
            let waiting = &world.processes[process].waiting;
            let task = waiting.keys().nth(dice.roll(waiting.len().max(1) as u64) as usize).copied();
            task.into_iter().for_each(|task| world.leave(process, task));
        }
        10..=15 if world.holder(process).is_some() => drop(world.give_back(process)),
        16 => drop(world.messages.pop_last()),
        17 => drop(world.messages.pop_first()),
        18 => world.frozen = dice.roll(2) == 0,
        19 => {
            let holders = world.store.inspect(world.now, &lock()).holders;
            holders.first().into_iter().for_each(|holder| world.revoke(holder.claim));
        }
        20 => world.expire(),
        21 if dice.roll(4) == 0 => world.pass(ms(dice.roll(6_000))),
        _ => world.pass(Duration::from_micros(dice.roll(300))),
    }
}
