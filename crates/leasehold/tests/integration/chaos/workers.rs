//! The processes that count under a lock.

use super::fenced::Fenced;
use super::{PROCESSES, TTL};
use leasehold::Client;
use leasehold_testkit::child;
use leasehold_testkit::clock;
use std::env;
use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// Tells a process its task.
pub const WORKER: &str = "LEASEHOLD_CHAOS_WORKER";

/// A file beside the counter that keeps the processes going: on a slow machine, the last fault and
/// its quiet phase last beyond the planned end.
const UNFINISHED: &str = "unfinished";

/// One hold as its holder saw it: between the return of the acquire and the last look at the guard.
#[derive(Clone, Debug)]
pub struct Held {
    pub worker: usize,
    pub token: u64,
    pub from: u64,
    pub to: u64,
}

/// The processes that count.
pub struct Workers {
    processes: Vec<Child>,
    directory: tempfile::TempDir,
    pub end: u64,
}

impl Workers {
    /// Starts them with the URL of each, and that of its fallback behind a space.
    pub fn start(lasts: Duration, url: impl Fn(usize) -> String) -> Workers {
        let directory = tempfile::tempdir().unwrap();
        let counter = directory.path().join("counter");
        fs::write(&counter, "0").unwrap();
        fs::write(directory.path().join(UNFINISHED), "").unwrap();
        let end = clock::now() + lasts.as_nanos() as u64;
        let processes =
            (0..PROCESSES).map(|worker| spawn(&url(worker), &counter, (worker, end))).collect();
        Workers { processes, directory, end }
    }

    /// Waits for the processes. Returns their holds in order, and the value of the counter.
    pub fn wait(self) -> (Vec<Held>, usize) {
        fs::remove_file(self.directory.path().join(UNFINISHED)).unwrap();
        let mut holds = Vec::new();
        for (worker, process) in self.processes.into_iter().enumerate() {
            let output = process.wait_with_output().unwrap();
            assert!(output.status.success(), "a worker failed: {}", output.status);
            holds.extend(
                String::from_utf8_lossy(&output.stdout)
                    .lines()
                    .filter_map(|line| parse(worker, line)),
            );
        }
        holds.sort_by_key(|held: &Held| held.from);
        let text = fs::read_to_string(self.directory.path().join("counter")).unwrap();
        // A fence keeps its token before the value.
        let value = text.rsplit(' ').next().unwrap_or_default();
        (holds, value.parse().unwrap())
    }
}

fn spawn(url: &str, counter: &Path, (worker, end): (usize, u64)) -> Child {
    let errors = if worker == 0 { Stdio::inherit() } else { Stdio::null() };
    Command::new(env::current_exe().unwrap())
        .args(child::arguments(super::MODULE, "worker"))
        .args(["--nocapture", "--test-threads=1"])
        .env(WORKER, format!("{} {end} {url}", counter.display()))
        .stdout(Stdio::piped())
        .stderr(errors)
        .spawn()
        .unwrap()
}

fn is_over(counter: &Path, end: u64) -> bool {
    clock::now() >= end && !counter.with_file_name(UNFINISHED).exists()
}

pub async fn count(client: &Client, counter: &Path, end: u64) {
    let lock = client.mutex("counter").unwrap().ttl(TTL);
    for turn in 0.. {
        if is_over(counter, end) {
            return;
        }
        // Without a majority this fails, and is tried again.
        let Ok(Some(guard)) = lock.acquire_timeout(Duration::from_secs(1)).await else { continue };
        let from = clock::now();
        // Empty while another process writes: then the count is wrong, as it should be.
        let seen: u64 = fs::read_to_string(counter).unwrap().parse().unwrap_or(0);
        tokio::time::sleep(Duration::from_millis(if turn % 8 == 0 { 300 } else { 2 })).await;
        // The rest of the lease is for the write, on however busy a machine.
        if guard.check(TTL / 5).is_ok() {
            let to = clock::now();
            fs::write(counter, (seen + 1).to_string()).unwrap();
            println!("held {} {from} {to}", guard.token());
        }
        drop(guard);
    }
}

/// Counts with nothing but the token to tell a lost lock: the guard is never asked.
pub async fn count_fenced(client: &Client, path: &Path, end: u64) {
    let lock = client.mutex("counter").unwrap().ttl(TTL);
    let mut counter = Fenced::open(path);
    for turn in 0.. {
        if is_over(path, end) {
            return;
        }
        // While no primary answers this fails, and is tried again.
        let Ok(Some(guard)) = lock.acquire_timeout(Duration::from_secs(1)).await else { continue };
        let (token, from) = (guard.token().counter(), clock::now());
        if let Some(seen) = counter.with(token, |seen| seen) {
            tokio::time::sleep(Duration::from_millis(if turn % 8 == 0 { 300 } else { 2 })).await;
            if counter.with(token, |_| seen + 1).is_some() {
                println!("held {token} {from} {}", clock::now());
            }
        }
        drop(guard);
    }
}

fn parse(worker: usize, line: &str) -> Option<Held> {
    // The harness writes to the same stream, now and then on the same line.
    let fields: Vec<u64> =
        line.split("held ").nth(1)?.split(' ').map_while(|field| field.parse().ok()).collect();
    let [token, from, to] = fields[..] else { return None };
    Some(Held { worker, token, from, to })
}
