//! One client keeps thousands of locks on a slow database, with the default options.

use crate::support::databases::Database;
use leasehold::{Client, Guard, GuardState};
use leasehold_testkit::postgres::PostgresServer;
use std::slice::from_ref;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

const MAX_LOAD_TIME: Duration = Duration::from_mins(2);

/// Holds `count` locks while other tasks acquire and release. For a minute, a transaction blocks the
/// row of one more lock.
async fn assert_keeps_locks(database: &Database, url: &str, count: usize) {
    let client = Client::connect(url).await.unwrap();
    let mut acquiring = JoinSet::new();
    for number in 0..count {
        let lock = client.mutex(format!("shard:{number}")).unwrap();
        acquiring.spawn(async move { lock.acquire().await.unwrap() });
    }
    let guards = acquiring.join_all().await;
    // Keeps the new names of the tasks out of the gap that the transaction locks on MySQL.
    let _after_gap = client.mutex("gap:end").unwrap().acquire().await.unwrap();
    let start = Instant::now();
    let mut tasks = JoinSet::new();
    for task in 0..16 {
        tasks.spawn(cycle_until(client.clone(), task, start + MAX_LOAD_TIME));
    }

    tokio::time::sleep(MAX_LOAD_TIME / 4).await;
    let blocked = client.mutex("blocked").unwrap().acquire().await.unwrap();
    let transaction = database.lock_rows(from_ref(&blocked)).await;
    tokio::time::sleep(MAX_LOAD_TIME / 2).await;
    assert_eq!(blocked.state(), GuardState::Lost);
    drop(transaction);
    let results = tasks.join_all().await;

    let cycles: u32 = results.iter().map(|(cycles, _)| cycles).sum();
    let slowest = results.iter().map(|(_, slowest)| slowest).max().unwrap();
    println!("{count} locks held during {cycles} cycles; the slowest took {slowest:.2?}");
    let is_lost = |guard: &&Guard| guard.state() == GuardState::Lost;
    assert_eq!(guards.iter().filter(is_lost).count(), 0);
    assert!(
        *slowest < MAX_LOAD_TIME / 8,
        "a cycle waited {slowest:?} for the transaction"
    );
    client
        .mutex("blocked")
        .unwrap()
        .acquire()
        .await
        .unwrap()
        .release()
        .await
        .unwrap();
}

/// Acquires and releases a new lock each time. Returns the number of cycles, and the longest one.
async fn cycle_until(client: Client, task: u32, end: Instant) -> (u32, Duration) {
    let mut cycles = 0;
    let mut slowest = Duration::ZERO;
    while Instant::now() < end {
        let start = Instant::now();
        let lock = client.mutex(format!("order:{task}:{cycles}")).unwrap();
        lock.acquire().await.unwrap().release().await.unwrap();
        cycles += 1;
        slowest = slowest.max(start.elapsed());
    }
    (cycles, slowest)
}

async fn assert_keeps_locks_with_latency(database: &Database) {
    let (proxy, url) = database.proxy();
    proxy.set_delay(Duration::from_millis(50));
    assert_keeps_locks(database, &url, 1000).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask test --long`"]
async fn postgres_keeps_10000_locks_with_25_ms_commits() {
    let settings = ["fsync=on", "commit_delay=25000", "commit_siblings=0"];
    let database = Database::Postgres(PostgresServer::start_with(&settings));
    assert_keeps_locks(&database, &database.url(), 10_000).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask test --long`"]
async fn mariadb_keeps_10000_locks_with_25_ms_commits() {
    let options = [
        "--log-bin",
        "--binlog-commit-wait-count=1000",
        "--binlog-commit-wait-usec=25000",
    ];
    let database = Database::mysql_with(&options);
    assert_keeps_locks(&database, &database.url(), 10_000).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask test --long`"]
async fn postgres_keeps_1000_locks_at_100_ms_round_trip() {
    assert_keeps_locks_with_latency(&Database::postgres()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask test --long`"]
async fn mariadb_keeps_1000_locks_at_100_ms_round_trip() {
    assert_keeps_locks_with_latency(&Database::mysql()).await;
}
