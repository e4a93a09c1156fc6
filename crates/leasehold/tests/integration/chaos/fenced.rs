//! A counter that stays exact though failovers lose locks.
//!
//! Two may hold at once for a moment. The counter refuses writes with an old token.

use super::workers::Workers;
use super::{PROCESSES, QUIET, Quiet, seconds, starved, stay_quiet};
use crate::support::cluster::RedisCluster;
use leasehold::world::World;
use leasehold_testkit::clock;
use leasehold_testkit::sentinel::Deployment;
use std::fs::File;
use std::io::{Read, Seek, Write};
use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

/// How long a fault and the quiet phase behind it may take.
const ROUND: Duration = Duration::from_secs(13);

/// A counter in a file, behind the largest token that was used for it.
pub struct Fenced(File);

impl Fenced {
    pub fn open(path: &Path) -> Fenced {
        Fenced(File::options().read(true).write(true).open(path).unwrap())
    }

    /// Reads and changes the counter. `None` if a larger token was used before.
    pub fn with(&mut self, token: u64, change: impl FnOnce(u64) -> u64) -> Option<u64> {
        self.0.lock().unwrap();
        let mut text = String::new();
        self.0.rewind().unwrap();
        self.0.read_to_string(&mut text).unwrap();
        let (last, value) = text.split_once(' ').unwrap_or(("0", &text));
        let (last, value): (u64, u64) = (last.parse().unwrap(), value.parse().unwrap());
        let changed = (token >= last).then(|| change(value));
        if let Some(value) = changed {
            self.0.rewind().unwrap();
            // Neither number gets shorter.
            write!(self.0, "{token} {value}").unwrap();
        }
        self.0.unlock().unwrap();
        changed
    }
}

fn spans(pause: u64) -> Duration {
    Duration::from_millis(World::unique() % pause)
}

/// Checks that each accepted write was counted once, with a token of its own, and that no
/// process starves while the servers are up.
fn check(workers: Workers, quiet: &[Quiet]) {
    let (writes, counted) = workers.wait();
    println!("{} writes", writes.len());
    assert_eq!(counted, writes.len());
    assert!(writes.windows(2).all(|pair| pair[0].token < pair[1].token), "a token did not rise");
    assert_eq!(starved(&writes, quiet), None);
}

#[test]
fn a_fenced_counter_stays_exact_while_sentinels_switch_primaries() {
    let mut deployment = Deployment::start(2);
    let url = deployment.url();
    let workers = Workers::start(Duration::from_secs(seconds()), |_| url.clone());
    let (mut quiet, mut switches) = (vec![stay_quiet(QUIET, PROCESSES)], 0);
    while clock::now() + ROUND.as_nanos() as u64 <= workers.end {
        let primary = deployment.primary().unwrap();
        let how = World::unique() % 3;
        if how == 0 {
            deployment.lose_last_writes(primary);
        }
        if how < 2 {
            deployment.server(primary).kill();
            sleep(spans(2_500));
            deployment.server(primary).restart();
        } else {
            deployment.server(primary).freeze();
            sleep(spans(2_500));
            deployment.server(primary).thaw();
        }
        deployment.wait_until_calm();
        switches += u32::from(deployment.primary() != Some(primary));
        quiet.push(stay_quiet(QUIET, PROCESSES));
    }
    println!("{} faults, {switches} switches", quiet.len() - 1);
    check(workers, &quiet);
}

#[test]
fn a_fenced_counter_stays_exact_while_a_cluster_fails_over_and_moves_the_slot() {
    let mut cluster = RedisCluster::start(1);
    let url = cluster.url();
    let workers = Workers::start(Duration::from_secs(seconds()), |_| url.clone());
    let slot = leasehold_wire::slot("leasehold:counter");
    let mut quiet = vec![stay_quiet(QUIET, PROCESSES)];
    while clock::now() + ROUND.as_nanos() as u64 <= workers.end {
        for _ in 0..4 {
            let owner = cluster.owner(slot);
            let target = cluster.primaries().into_iter().find(|primary| *primary != owner);
            cluster.move_slot(slot, owner, target.unwrap());
            // Redis itself can lose a slot that moves on before all nodes know where it is.
            sleep(Duration::from_millis(500));
            cluster.wait_until_calm();
        }
        let owner = cluster.owner(slot);
        if !World::unique().is_multiple_of(3) {
            cluster.nodes[owner].kill();
            sleep(spans(3_000));
            cluster.nodes[owner].restart();
        } else {
            cluster.nodes[owner].freeze();
            sleep(spans(3_000));
            cluster.nodes[owner].thaw();
        }
        cluster.wait_until_calm();
        quiet.push(stay_quiet(QUIET, PROCESSES));
    }
    println!("{} faults", quiet.len() - 1);
    check(workers, &quiet);
}
