//! Eight processes increment a counter under a lock while its servers fail.
//!
//! Servers are killed, frozen, restarted empty and cut off. The counter has no other protection,
//! except where a failover can lose locks: see `fenced`.
#![cfg(all(feature = "redis", feature = "postgres"))]

mod fenced;
mod workers;

use crate::support::redis::RedisServer;
use crate::support::redlock::Servers;
use leasehold::Client;
use leasehold::world::World;
use leasehold_testkit::clock;
use leasehold_testkit::postgres::PostgresServer;
use leasehold_testkit::proxy::Proxy;
use std::env;
use std::ops::Range;
use std::path::Path;
use std::thread::sleep;
use std::time::Duration;
use workers::{Held, WORKER, Workers, count, count_fenced};

const PROCESSES: usize = 8;
const TTL: Duration = Duration::from_secs(1);
/// How long a server that lost its data does not vote: the `max_ttl` below, its drift, and a
/// second.
const QUARANTINE: Duration = Duration::from_millis(2_050);
const STORM: Duration = Duration::from_secs(4);
const QUIET: Duration = Duration::from_secs(4);

/// The results of the processes.
struct Outcome {
    holds: Vec<Held>,
    counted: usize,
    quiet: Vec<Quiet>,
    left: Vec<String>,
}

/// A time in which each of the first so many processes must be granted the lock.
type Quiet = (Range<u64>, usize);

impl Outcome {
    /// Returns the first error in the results.
    fn fault(&self) -> Option<String> {
        for pair in self.holds.windows(2) {
            if pair[0].to > pair[1].from || pair[0].token >= pair[1].token {
                return Some(format!("two held at once, or a token did not rise: {pair:?}"));
            }
        }
        if let Some(fault) = starved(&self.holds, &self.quiet) {
            return Some(fault);
        }
        if self.counted != self.holds.len() {
            return Some(format!(
                "{} increments are counted, of {}",
                self.counted,
                self.holds.len()
            ));
        }
        (!self.left.is_empty()).then(|| format!("left behind: {:?}", self.left))
    }
}

/// Names a process that was not granted the lock in a quiet phase.
fn starved(holds: &[Held], quiet: &[Quiet]) -> Option<String> {
    let mut all = quiet
        .iter()
        .flat_map(|(quiet, processes)| (0..*processes).map(move |worker| (worker, quiet)));
    let (worker, quiet) = all.find(|(worker, quiet)| {
        !holds.iter().any(|held| held.worker == *worker && quiet.contains(&held.from))
    })?;
    Some(format!("process {worker} was not granted the lock in the quiet phase {quiet:?}"))
}

fn seconds() -> u64 {
    env::var("LEASEHOLD_CHAOS_SECONDS").ok().and_then(|text| text.parse().ok()).unwrap_or(30)
}

#[test]
fn a_counter_under_a_quorum_lock_stays_exact_while_servers_fail() {
    let outcome = run(Duration::from_secs(seconds()), false);
    println!("{} grants", outcome.holds.len());
    assert_eq!(outcome.fault(), None);
}

/// The control: servers that vote at once after they lost their data.
#[test]
fn without_a_quarantine_two_hold_at_once() {
    for _ in 0..6 {
        if let Some(fault) = run(Duration::from_secs(12), true).fault() {
            return println!("caught: {fault}");
        }
    }
    panic!("servers that vote twice must be caught");
}

fn run(lasts: Duration, forgetful: bool) -> Outcome {
    let mut servers = Servers::start(3);
    // Half of the processes reach the servers through proxies.
    let proxies: Vec<Proxy> = servers.0.iter().map(|server| Proxy::to(server.port())).collect();
    let hosts: Vec<String> =
        proxies.iter().map(|proxy| format!("127.0.0.1:{}", proxy.port())).collect();
    let urls = [servers.url("?max_ttl=1s"), format!("redlock://{}?max_ttl=1s", hosts.join(","))];
    let workers = Workers::start(lasts, |worker| urls[worker % 2].clone());
    let (end, mut quiet) = (workers.end, Vec::new());
    let mut chaos = Chaos { world: World::with_thread("chaos").unwrap(), forgetful };
    sleep(TTL);
    while clock::now() + (STORM + QUARANTINE + QUIET).as_nanos() as u64 <= end {
        let calm_at = clock::now() + STORM.as_nanos() as u64;
        while clock::now() < calm_at {
            chaos.strike(&mut servers.0, &proxies);
        }
        servers.0.iter_mut().for_each(RedisServer::thaw_if_frozen);
        sleep(QUARANTINE);
        quiet.push(stay_quiet(QUIET, PROCESSES));
    }
    let (holds, counted) = workers.wait();
    sleep(TTL);
    let left = servers.residue(&leasehold::ResourceName::new("counter").unwrap());
    Outcome { holds, counted, quiet, left }
}

fn stay_quiet(lasts: Duration, processes: usize) -> Quiet {
    let begun = clock::now();
    sleep(lasts);
    (begun..clock::now(), processes)
}

/// Redis with a database as its fallback; an access lease lasts 4 s, not a minute.
#[test]
fn a_counter_stays_exact_while_locks_fall_back_to_a_database_and_return() {
    let (mut redis, database) = (RedisServer::start(), PostgresServer::start());
    let proxy = Proxy::to(redis.port());
    let fallback = format!("{}?access_lease_ms=4000&first_store=redis", database.url());
    // The first half reaches Redis directly.
    let first = [redis.url(), proxy.url()];
    let workers = Workers::start(Duration::from_secs(seconds()), |worker| {
        format!("{} {fallback}", first[worker * 2 / PROCESSES])
    });
    let mut quiet = vec![stay_quiet(QUIET, PROCESSES)];
    while clock::now() + Duration::from_secs(22).as_nanos() as u64 <= workers.end {
        redis.kill();
        // Holds end, and all processes notice.
        sleep(TTL * 3);
        quiet.push(stay_quiet(QUIET, PROCESSES));
        redis.restart();
        // It must answer for 4 s, and the next attempt to return may be 4 s later.
        quiet.push(stay_quiet(QUIET * 2, PROCESSES));
        proxy.refuse(true);
        proxy.cut();
        sleep(TTL);
        quiet.push(stay_quiet(QUIET / 2, PROCESSES / 2));
        proxy.refuse(false);
        sleep(TTL);
    }
    let (holds, counted) = workers.wait();
    let mut epochs: Vec<u64> = holds.iter().map(|held| held.token >> 53).collect();
    epochs.dedup();
    println!("{} grants in the epochs {epochs:?}", holds.len());
    assert_eq!(Outcome { holds, counted, quiet, left: Vec::new() }.fault(), None);
    assert!(epochs.len() > 2, "locks moved to the database and back");
}

/// The faults that the test causes.
struct Chaos {
    world: World,
    /// True if servers vote at once after they lost their data.
    forgetful: bool,
}

impl Chaos {
    fn below(&self, bound: u64) -> u64 {
        self.world.random() % bound
    }

    /// Causes a fault on one server. The first server never loses its data: if all servers do, they
    /// look like a new quorum.
    fn strike(&mut self, servers: &mut [RedisServer], proxies: &[Proxy]) {
        if self.forgetful {
            servers[1..].iter().for_each(forget_votes);
            return sleep(Duration::from_millis(self.below(200)));
        }
        let at = self.below(3) as usize;
        let pause = Duration::from_millis(self.below(400));
        match self.below(5) {
            0 => {
                servers[at].freeze();
                // Some of these are longer than a lease.
                sleep(pause * 4);
                servers[at].thaw();
            }
            1 => {
                // Bytes that were on their way arrive late.
                proxies[at].black_hole(true);
                sleep(pause * 4);
                proxies[at].black_hole(false);
            }
            2 => drop(servers[at].query::<u32>(&["CLIENT", "KILL", "TYPE", "normal"])),
            _ if at > 0 => {
                servers[at].kill();
                sleep(pause);
                servers[at].restart();
            }
            _ => {}
        }
        sleep(pause / 2);
    }
}

/// Makes a server forget its votes, like a restart without data, but lets it vote at once.
fn forget_votes(server: &RedisServer) {
    server.query::<u32>(&["DEL", "leasehold:counter", "leasehold:\u{1}ballots"]);
}

/// Where child processes find their entry point.
const MODULE: &str = module_path!();

/// This is the code of each process.
#[test]
#[ignore = "the entry point of a child process"]
fn worker() {
    let Ok(task) = env::var(WORKER) else { return };
    let [counter, end, url, fallback @ ..] = &task.split(' ').collect::<Vec<_>>()[..] else {
        panic!("{task}")
    };
    let (end, runtime) = (
        end.parse().unwrap(),
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap(),
    );
    runtime.block_on(async {
        let client = fallback.iter().fold(Client::builder(), |client, url| client.fallback(*url));
        let client = client.connect(url).await.unwrap();
        // Failovers lose locks, so the counter needs a fence.
        if url.starts_with("redis+") {
            count_fenced(&client, Path::new(counter), end).await;
        } else {
            count(&client, Path::new(counter), end).await;
        }
        client.shutdown().await;
    });
}
