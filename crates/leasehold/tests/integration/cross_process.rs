//! Many processes take turns: no overlap, rising tokens, the queue's order, and no keys left.

use leasehold::{Client, Inspection};
use leasehold_testkit::child;
use leasehold_testkit::clock;
use std::collections::HashMap;
use std::env;
use std::io::Write;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

const WORKER: &str = "LEASEHOLD_TEST_WORKER";
const PROCESSES: usize = 4;
const TASKS_EACH: usize = 16;

/// One hold as its holder saw it: between the return of the acquire and the call of the release.
#[derive(Clone, Debug)]
struct Held {
    claim: String,
    token: u64,
    from: u64,
    to: u64,
}

/// How long the processes contend. `cargo xtask test --long` sets a longer time.
fn contention() -> Duration {
    let seconds = env::var("LEASEHOLD_CONTENTION_SECONDS").ok().and_then(|text| text.parse().ok());
    Duration::from_secs(seconds.unwrap_or(5))
}

#[cfg(feature = "sqlite")]
#[test]
fn sixty_four_tasks_in_four_processes_take_turns_on_sqlite() {
    let directory = tempfile::tempdir().unwrap();
    take_turns(&format!("sqlite:{}", directory.path().join("locks.db").display()));
}

#[cfg(feature = "redis")]
#[test]
fn sixty_four_tasks_in_four_processes_take_turns_on_redis() {
    let server = crate::support::redis::RedisServer::start();
    take_turns(&server.url());
    assert_eq!(server.keys(), ["leasehold:\u{1}token"]);
}

#[cfg(feature = "postgres")]
#[test]
fn sixty_four_tasks_in_four_processes_take_turns_on_postgres() {
    take_turns(&crate::support::postgres::PostgresServer::start().url());
}

#[cfg(feature = "mysql")]
#[test]
fn sixty_four_tasks_in_four_processes_take_turns_on_mysql() {
    let server = leasehold_testkit::mysql::MysqlServer::start();
    server.query("CREATE DATABASE app");
    take_turns(&server.url("app"));
}

#[cfg(feature = "etcd")]
#[test]
fn sixty_four_tasks_in_four_processes_take_turns_on_etcd() {
    take_turns(&leasehold_testkit::etcd::EtcdServer::start().url());
}

#[cfg(feature = "zookeeper")]
#[test]
fn sixty_four_tasks_in_four_processes_take_turns_on_zookeeper() {
    take_turns(&leasehold_testkit::zookeeper::ZookeeperServer::start().url());
}

#[cfg(feature = "objects")]
#[test]
fn sixty_four_tasks_in_four_processes_take_turns_on_objects() {
    take_turns(&leasehold_testkit::minio::MinioServer::start().url());
}

#[cfg(feature = "kubernetes")]
#[test]
fn sixty_four_tasks_in_four_processes_take_turns_on_kubernetes() {
    take_turns(&leasehold_testkit::kubernetes::KubeServer::start().url());
}

fn take_turns(url: &str) {
    let workers: Vec<Child> = (0..PROCESSES).map(|_| spawn_worker(url)).collect();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let queues = runtime.block_on(watch_the_queue(url));
    let mut holds = Vec::new();
    for worker in workers {
        let output = worker.wait_with_output().unwrap();
        assert!(output.status.success(), "a worker failed: {}", output.status);
        holds.extend(String::from_utf8(output.stdout).unwrap().lines().filter_map(parse));
    }
    holds.sort_by_key(|held: &Held| held.from);
    println!("{} grants, {} queue snapshots", holds.len(), queues.len());
    assert!(holds.len() > PROCESSES * TASKS_EACH, "every task had its turn");
    check_no_overlap(&holds);
    check_order(&holds, &queues);
    runtime.block_on(check_nothing_left(url));
}

fn spawn_worker(url: &str) -> Child {
    Command::new(env::current_exe().unwrap())
        .args(child::arguments(module_path!(), "worker"))
        .args(["--nocapture", "--test-threads=1"])
        .env(WORKER, url)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap()
}

#[test]
#[ignore = "the entry point of a child process"]
fn worker() {
    let Ok(url) = env::var(WORKER) else { return };
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let holds = runtime.block_on(async {
        let client = Client::connect(&url).await.unwrap();
        let end = clock::now() + contention().as_nanos() as u64;
        let tasks: Vec<_> = (0..TASKS_EACH)
            .map(|n| tokio::spawn(contend(client.clone(), n % 2 == 0, end)))
            .collect();
        let mut holds = Vec::new();
        for task in tasks {
            holds.extend(task.await.unwrap());
        }
        client.shutdown().await;
        holds
    });
    let mut out = std::io::stdout().lock();
    for held in holds {
        writeln!(out, "held {} {} {} {}", held.claim, held.token, held.from, held.to).unwrap();
    }
}

/// Half of the tasks share a local queue. Each of the others has an entry in the store's queue.
async fn contend(client: Client, shared: bool, end: u64) -> Vec<Held> {
    let lock = client.mutex("contended:by:all").unwrap().local_queue(shared);
    let mut holds = Vec::new();
    while clock::now() < end {
        let guard = lock.acquire().await.unwrap();
        let from = clock::now();
        tokio::task::yield_now().await;
        let (claim, token) = (guard.claim().to_string(), guard.token().as_u64());
        guard.check(Duration::ZERO).unwrap();
        let to = clock::now();
        // An overloaded store may reply too late. The client then retries the release by itself.
        if let Err(error) = guard.release().await {
            assert_eq!(error.kind(), leasehold::ErrorKind::Unavailable, "{error}");
        }
        holds.push(Held { claim, token, from, to });
    }
    holds
}

fn parse(line: &str) -> Option<Held> {
    // The test harness writes to the same stream, sometimes on the same line.
    let fields: Vec<&str> = line.split("held ").nth(1)?.split(' ').collect();
    let number = |n: usize| fields[n].parse().unwrap();
    Some(Held { claim: fields[0].into(), token: number(1), from: number(2), to: number(3) })
}

async fn watch_the_queue(url: &str) -> Vec<Vec<String>> {
    let client = Client::connect(url).await.unwrap();
    let end = clock::now() + contention().as_nanos() as u64;
    let mut queues = Vec::new();
    while clock::now() < end {
        if let Ok(seen) = client.inspect("contended:by:all").await {
            queues.push(claims(&seen));
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    client.shutdown().await;
    queues
}

fn claims(seen: &Inspection) -> Vec<String> {
    let parties = seen.holders.iter().chain(&seen.waiters);
    parties.filter_map(|party| party.claim).map(|claim| claim.to_string()).collect()
}

fn check_no_overlap(holds: &[Held]) {
    for pair in holds.windows(2) {
        assert!(pair[0].to <= pair[1].from, "two holders at once: {pair:?}");
        assert!(pair[0].token < pair[1].token, "a later grant has a smaller token: {pair:?}");
    }
}

/// Checks that the claims in each snapshot were granted in queue order.
fn check_order(holds: &[Held], queues: &[Vec<String>]) {
    let token: HashMap<&str, u64> =
        holds.iter().map(|held| (held.claim.as_str(), held.token)).collect();
    let mut compared = 0;
    for queue in queues {
        let tokens: Vec<u64> =
            queue.iter().filter_map(|claim| token.get(claim.as_str()).copied()).collect();
        compared += tokens.len().saturating_sub(1);
        assert!(tokens.is_sorted(), "served out of order: {queue:?} had tokens {tokens:?}");
    }
    assert!(compared > 100, "too few pairs of claims were compared: {compared}");
}

async fn check_nothing_left(url: &str) {
    let client = Client::connect(url).await.unwrap();
    let left = client.list().await.unwrap();
    assert!(left.is_empty(), "left behind: {left:?}");
    assert!(client.inspect("contended:by:all").await.unwrap().waiters.is_empty());
    client.shutdown().await;
}
