//! Many processes take turns on one lock in the order of its queue, and leave no keys.
//!
//! PostgreSQL stands for all stores of the record engine. `leasehold verify` checks exclusion on each.

use leasehold::{Client, Inspection};
use leasehold_testkit::child;
use leasehold_testkit::clock;
use std::collections::HashMap;
use std::env;
use std::io::Write;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

const WORKER_URL_VAR: &str = "LEASEHOLD_TEST_WORKER";
const PROCESSES: usize = 4;
const TASKS_PER_PROCESS: usize = 16;

/// One hold as its holder saw it: between the return of the acquire and the call of the release.
#[derive(Clone, Debug)]
struct Hold {
    claim: String,
    token: u64,
    start: u64,
    end: u64,
}

/// How long the processes contend. `cargo xtask test --long` sets a longer time.
fn test_duration() -> Duration {
    let seconds = env::var("LEASEHOLD_CONTENTION_SECONDS")
        .ok()
        .and_then(|text| text.parse().ok());
    Duration::from_secs(seconds.unwrap_or(5))
}

#[cfg(feature = "sqlite")]
#[test]
fn processes_take_turns_on_sqlite() {
    let directory = tempfile::tempdir().unwrap();
    take_turns(&format!(
        "sqlite:{}",
        directory.path().join("locks.db").display()
    ));
}

#[cfg(feature = "redis")]
#[test]
fn processes_take_turns_on_redis() {
    let server = crate::support::redis::RedisServer::start();
    take_turns(&server.url());
    assert_eq!(server.keys(), ["leasehold:\u{1}token"]);
}

#[cfg(feature = "postgres")]
#[test]
fn processes_take_turns_on_postgres() {
    take_turns(&crate::support::postgres::PostgresServer::start().url());
}

fn take_turns(url: &str) {
    let workers: Vec<Child> = (0..PROCESSES).map(|_| spawn_worker(url)).collect();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let queues = runtime.block_on(sample_queue(url));
    let mut holds = Vec::new();
    for worker in workers {
        let output = worker.wait_with_output().unwrap();
        assert!(
            output.status.success(),
            "a worker failed: {}",
            output.status
        );
        holds.extend(
            String::from_utf8(output.stdout)
                .unwrap()
                .lines()
                .filter_map(parse_hold),
        );
    }
    holds.sort_by_key(|hold: &Hold| hold.start);
    println!("{} grants, {} queue snapshots", holds.len(), queues.len());
    assert!(
        holds.len() > PROCESSES * TASKS_PER_PROCESS,
        "every task had its turn"
    );
    check_no_overlap(&holds);
    check_order(&holds, &queues);
    runtime.block_on(check_store_is_empty(url));
}

fn spawn_worker(url: &str) -> Child {
    Command::new(env::current_exe().unwrap())
        .args(child::arguments(module_path!(), "worker"))
        .args(["--nocapture", "--test-threads=1"])
        .env(WORKER_URL_VAR, url)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap()
}

#[test]
#[ignore = "the entry point of a child process"]
fn worker() {
    let Ok(url) = env::var(WORKER_URL_VAR) else {
        return;
    };

    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .unwrap();

    let holds = runtime.block_on(async {
        let client = Client::connect(&url).await.unwrap();
        let deadline = clock::now() + test_duration().as_nanos() as u64;
        let tasks: Vec<_> = (0..TASKS_PER_PROCESS)
            .map(|n| tokio::spawn(contend(client.clone(), n % 2 == 0, deadline)))
            .collect();
        let mut holds = Vec::new();
        for task in tasks {
            holds.extend(task.await.unwrap());
        }
        client.shutdown().await;
        holds
    });

    let mut out = std::io::stdout().lock();
    for hold in holds {
        writeln!(
            out,
            "held {} {} {} {}",
            hold.claim, hold.token, hold.start, hold.end
        )
        .unwrap();
    }
}

/// Half of the tasks share a local queue. Each of the others has an entry in the store's queue.
async fn contend(client: Client, local_queue: bool, deadline: u64) -> Vec<Hold> {
    let lock = client
        .mutex("contended:by:all")
        .unwrap()
        .local_queue(local_queue);
    let mut holds = Vec::new();
    while clock::now() < deadline {
        let guard = lock.acquire().await.unwrap();
        let start = clock::now();
        tokio::task::yield_now().await;
        let claim = guard.claim().to_string();
        let token = guard.token().as_u64();
        guard.check(Duration::ZERO).unwrap();
        let end = clock::now();
        // An overloaded store may reply too late. The client then retries the release by itself.
        if let Err(error) = guard.release().await {
            assert_eq!(error.kind(), leasehold::ErrorKind::Unavailable, "{error}");
        }
        holds.push(Hold {
            claim,
            token,
            start,
            end,
        });
    }
    holds
}

fn parse_hold(line: &str) -> Option<Hold> {
    // The test harness writes to the same stream, sometimes on the same line.
    let fields: Vec<&str> = line.split("held ").nth(1)?.split(' ').collect();
    let number = |n: usize| fields[n].parse().unwrap();
    Some(Hold {
        claim: fields[0].into(),
        token: number(1),
        start: number(2),
        end: number(3),
    })
}

async fn sample_queue(url: &str) -> Vec<Vec<String>> {
    let client = Client::connect(url).await.unwrap();
    let deadline = clock::now() + test_duration().as_nanos() as u64;
    let mut queues = Vec::new();
    while clock::now() < deadline {
        if let Ok(inspection) = client.inspect("contended:by:all").await {
            queues.push(claim_ids(&inspection));
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    client.shutdown().await;
    queues
}

fn claim_ids(inspection: &Inspection) -> Vec<String> {
    let parties = inspection.holders.iter().chain(&inspection.waiters);
    parties
        .filter_map(|info| info.claim)
        .map(|claim| claim.to_string())
        .collect()
}

fn check_no_overlap(holds: &[Hold]) {
    for pair in holds.windows(2) {
        assert!(
            pair[0].end <= pair[1].start,
            "two holders at once: {pair:?}"
        );
        assert!(
            pair[0].token < pair[1].token,
            "a later grant has a smaller token: {pair:?}"
        );
    }
}

/// Checks that the claims in each snapshot were granted in queue order.
fn check_order(holds: &[Hold], queues: &[Vec<String>]) {
    let token_by_claim: HashMap<&str, u64> = holds
        .iter()
        .map(|hold| (hold.claim.as_str(), hold.token))
        .collect();
    let mut compared = 0;
    for queue in queues {
        let tokens: Vec<u64> = queue
            .iter()
            .filter_map(|claim| token_by_claim.get(claim.as_str()).copied())
            .collect();
        compared += tokens.len().saturating_sub(1);
        assert!(
            tokens.is_sorted(),
            "served out of order: {queue:?} had tokens {tokens:?}"
        );
    }
    assert!(
        compared > 100,
        "too few pairs of claims were compared: {compared}"
    );
}

async fn check_store_is_empty(url: &str) {
    let client = Client::connect(url).await.unwrap();
    let leftover = client.list().await.unwrap();
    assert!(leftover.is_empty(), "left behind: {leftover:?}");
    assert!(
        client
            .inspect("contended:by:all")
            .await
            .unwrap()
            .waiters
            .is_empty()
    );
    client.shutdown().await;
}
