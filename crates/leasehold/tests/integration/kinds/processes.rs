//! Read-write locks and semaphores in many processes, of which some are killed.

use super::*;
use leasehold_testkit::child;
use leasehold_testkit::clock;
use std::collections::HashMap;
use std::env;
use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, Command, Stdio};

/// The job of a child process, and the URL.
const JOB_VAR: &str = "LEASEHOLD_TEST_KINDS";

/// How long the processes contend. `cargo xtask test --long` sets a longer time.
fn test_duration() -> Duration {
    let seconds = env::var("LEASEHOLD_CONTENTION_SECONDS")
        .ok()
        .and_then(|text| text.parse().ok());
    Duration::from_secs(seconds.unwrap_or(5))
}

/// Permits that were held: between the return of the acquire and a successful check.
#[derive(Clone, Debug)]
struct Hold {
    claim: ClaimId,
    token: u64,
    start: u64,
    end: u64,
    permits: i64,
}

impl Hold {
    /// Returns `None` for a line that a killed process left incomplete.
    fn parse(line: &str) -> Option<Hold> {
        // The test harness writes to the same stream, sometimes on the same line.
        let fields: Vec<&str> = line.split("held ").nth(1)?.split(' ').collect();
        let [claim, token, start, end, permits, "."] = fields[..] else {
            return None;
        };
        Some(Hold {
            claim: claim.parse().ok()?,
            token: token.parse().ok()?,
            start: start.parse().ok()?,
            end: end.parse().ok()?,
            permits: permits.parse().ok()?,
        })
    }
}

#[test]
#[ignore = "the entry point of a child process"]
fn worker() {
    let Ok(job) = env::var(JOB_VAR) else { return };
    let (job, url) = job.split_once(' ').unwrap();

    runtime().block_on(async {
        let client = Client::connect(url).await.unwrap();
        let locks: Vec<(Lock, i64)> = match job {
            "read-write" => {
                let lock = client.rw_lock("l").unwrap();
                let readers = (0..16).map(|_| (lock.read(), 1));
                readers.chain([(lock.write(), WRITER)]).collect()
            }
            _ => return hold_until_killed(&client).await,
        };

        let deadline = clock::now() + test_duration().as_nanos() as u64;
        let tasks = locks
            .into_iter()
            .map(|lock| tokio::spawn(contend(lock, deadline)));
        for task in tasks.collect::<Vec<_>>() {
            task.await.unwrap();
        }
        client.shutdown().await;
    });
}

async fn contend((lock, permits): (Lock, i64), deadline: u64) {
    while clock::now() < deadline {
        let guard = lock.acquire().await.unwrap();
        let start = clock::now();
        sleep(Duration::from_millis(1)).await;
        // In this order, the hold lasted until `end`, even if the process is paused in between.
        let end = clock::now();
        if guard.check(Duration::ZERO).is_ok() {
            let claim = guard.claim();
            let token = guard.token();
            print_line(&format!("held {claim} {token} {start} {end} {permits} ."));
        }
        // After a loss there is nothing to release.
        let _ = guard.release().await;
    }
}

fn print_line(line: &str) {
    let mut out = std::io::stdout().lock();
    writeln!(out, "{line}").unwrap();
    out.flush().unwrap();
}

async fn hold_until_killed(client: &Client) {
    let lock = client
        .semaphore("s", 40)
        .unwrap()
        .ttl(Duration::from_secs(1));
    let mut guards = Vec::new();
    for _ in 0..10 {
        guards.push(lock.acquire().await.unwrap());
    }
    print_line("\nholds");
    std::future::pending::<()>().await;
}

fn spawn_worker(job: &str, url: &str) -> Child {
    Command::new(env::current_exe().unwrap())
        .args(child::arguments(module_path!(), "worker"))
        .args(["--nocapture", "--test-threads=1"])
        .env(JOB_VAR, format!("{job} {url}"))
        .stdout(Stdio::piped())
        .spawn()
        .unwrap()
}

/// Reads the output of a process to its end, on a thread of its own.
fn collect_holds(worker: &mut Child) -> std::thread::JoinHandle<Vec<Hold>> {
    let mut output = worker.stdout.take().unwrap();
    std::thread::spawn(move || {
        let mut text = Vec::new();
        output.read_to_end(&mut text).unwrap();
        String::from_utf8_lossy(&text)
            .lines()
            .filter_map(Hold::parse)
            .collect()
    })
}

/// Checks that no more than `max_permits` were held at any time.
fn check_permits(holds: &[Hold], max_permits: i64) {
    let ends = holds.iter().map(|held| (held.end, -held.permits));
    let mut changes: Vec<_> = holds
        .iter()
        .map(|held| (held.start, held.permits))
        .chain(ends)
        .collect();
    changes.sort_unstable();
    let mut sum = 0;
    for (time, change) in changes {
        sum += change;
        assert!(sum <= max_permits, "{sum} permits were held at {time}");
    }
}

/// 64 readers and 4 writers in 4 processes: a writer excludes all others, and claims are granted in
/// queue order, so neither side starves.
fn check_rw_fairness(url: &str) {
    let mut workers: Vec<Child> = (0..4).map(|_| spawn_worker("read-write", url)).collect();
    let outputs: Vec<_> = workers.iter_mut().map(collect_holds).collect();
    let queues = runtime().block_on(async {
        let client = Client::connect(url).await.unwrap();
        let start = Instant::now();
        let mut queues = Vec::new();
        while start.elapsed() < test_duration() {
            let inspection = client.inspect("l").await.unwrap();
            let claims = inspection.holders.into_iter().chain(inspection.waiters);
            queues.push(claims.filter_map(|info| info.claim).collect::<Vec<_>>());
            sleep(Duration::from_millis(20)).await;
        }
        queues
    });
    let holds: Vec<Hold> = outputs
        .into_iter()
        .flat_map(|output| output.join().unwrap())
        .collect();
    assert!(
        workers
            .iter_mut()
            .all(|worker| worker.wait().unwrap().success())
    );

    let writes = holds.iter().filter(|held| held.permits == WRITER).count();
    println!("{} reads, {writes} writes", holds.len() - writes);
    assert!(writes >= 4 && holds.len() >= 68, "each task had its turn");
    check_permits(&holds, WRITER);
    let by_claim: HashMap<ClaimId, &Hold> = holds.iter().map(|held| (held.claim, held)).collect();
    // On a busy machine, a claim whose heartbeat is late is skipped until its next one.
    let mut overtaken = 0;
    let mut pairs = 0;
    for queue in queues {
        let queue: Vec<&Hold> = queue
            .iter()
            .filter_map(|claim| by_claim.get(claim).copied())
            .collect();
        for (pos, writer) in queue
            .iter()
            .enumerate()
            .filter(|(_, held)| held.permits == WRITER)
        {
            pairs += queue.len() - pos - 1;
            overtaken += queue[pos..]
                .iter()
                .filter(|later| later.token < writer.token)
                .count();
        }
    }
    assert!(
        pairs > 0 && overtaken * 5 < pairs,
        "{overtaken} of {pairs} overtook a writer"
    );
}

fn acquire_all_permits(url: &str, count: u32) {
    runtime().block_on(async {
        let lock = Client::connect(url)
            .await
            .unwrap()
            .semaphore("s", count)
            .unwrap();
        let acquired = timeout(MAX_WAIT, lock.acquire_many(count)).await;
        acquired
            .expect("permits were lost")
            .unwrap()
            .release()
            .await
            .unwrap();
    });
}

/// Kills processes that each hold ten permits.
fn kill_holders(url: &str) {
    for _ in 0..leasehold_testkit::rounds::run_count() {
        let mut holder = spawn_worker("hold", url);
        let lines = BufReader::new(holder.stdout.take().unwrap()).lines();
        assert!(
            lines.map_while(Result::ok).any(|line| line == "holds"),
            "the child exited early"
        );
        holder.kill().unwrap();
        holder.wait().unwrap();
    }
    acquire_all_permits(url, 40);
}

#[cfg(feature = "redis")]
#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn readers_and_writers_take_turns_on_redis() {
    check_rw_fairness(&crate::support::redis::RedisServer::start().url());
}

#[cfg(feature = "postgres")]
#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn readers_and_writers_take_turns_on_postgres() {
    check_rw_fairness(&crate::support::postgres::PostgresServer::start().url());
}

#[cfg(feature = "sqlite")]
#[test]
fn readers_and_writers_take_turns_on_sqlite() {
    check_rw_fairness(&crate::support::sqlite::open().url());
}

#[cfg(feature = "redis")]
#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn killed_holders_lose_no_permits_on_redis() {
    kill_holders(&crate::support::redis::RedisServer::start().url());
}

#[cfg(feature = "sqlite")]
#[test]
fn killed_holders_lose_no_permits_on_sqlite() {
    kill_holders(&crate::support::sqlite::open().url());
}
