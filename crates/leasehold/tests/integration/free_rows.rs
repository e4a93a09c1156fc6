//! The free rows of a SQL store: `list` skips them, and the sweep deletes the old ones.

use crate::support::databases::Database;
use leasehold::{Client, ErrorKind, Released, Token};
use std::time::{Duration, Instant};

const LONG_TTL: Duration = Duration::from_mins(10);

async fn lock_once(client: &Client, name: &str) -> Token {
    let guard = client.mutex(name).unwrap().acquire().await.unwrap();
    let token = guard.token();
    guard.release().await.unwrap();
    token
}

/// Adds `2^doublings - 1` copies of the row `name`, whose names start with it.
fn multiply_row(database: &Database, name: &str, doublings: usize) {
    for suffix in ('a'..='z').take(doublings) {
        database.query(&format!(
            "INSERT INTO {{table}} (name, version, time_base, body)
             SELECT concat(name, '{suffix}'), version, time_base, body FROM {{table}} WHERE name LIKE '{name}%'"
        ));
    }
}

/// The free rows exceed the limit of one scan, and the held locks that of one page.
async fn check_list_skips_free_rows(database: Database) {
    let client = Client::connect(&database.url()).await.unwrap();
    lock_once(&client, "order:").await;
    multiply_row(&database, "order:", 16);
    let mut guards = Vec::new();
    for name in ["first", "order:b-held", "shard:"] {
        let lock = client.mutex(name).unwrap().ttl(LONG_TTL);
        guards.push(lock.acquire().await.unwrap());
    }
    multiply_row(&database, "shard:", 11);
    let (proxy, url) = database.proxy();
    let reader = Client::builder()
        .read_only(true)
        .connect(&url)
        .await
        .unwrap();
    let before = proxy.round_trips();

    let locks = reader.list().await.unwrap();

    assert_eq!(locks.len(), 2 + 2048);
    let trips = proxy.round_trips() - before;
    assert!(trips < 40, "{trips} round trips");
}

/// A sweep has passed the rows while they were young, and ever larger names follow.
async fn check_sweep_returns_to_old_rows(database: Database) {
    let client = Client::connect(&database.url()).await.unwrap();
    let lock = client.mutex("held").unwrap().ttl(Duration::from_secs(6));
    let held = lock.acquire().await.unwrap();
    let old_token = lock_once(&client, "order:0").await;
    multiply_row(&database, "order:0", 13);
    let mut names = (1_000_000..).map(|number| format!("order:{number}"));
    let start = Instant::now();
    while start.elapsed() < Duration::from_secs(2) {
        lock_once(&client, &names.next().unwrap()).await;
    }

    database.age_rows("order:0");
    while database.count_rows("order:0") > 0 {
        assert!(
            start.elapsed() < Duration::from_secs(150),
            "old rows remain"
        );
        for name in names.by_ref().take(100) {
            lock_once(&client, &name).await;
        }
    }

    assert!(database.count_rows("order:1000000") > 0, "young rows stay");
    assert!(lock_once(&client, "order:0").await > old_token);
    assert_eq!(held.release().await.unwrap(), Released::Released);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn postgres_list_skips_free_rows() {
    check_list_skips_free_rows(Database::postgres()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pooled_list_skips_free_rows() {
    check_list_skips_free_rows(Database::pooled()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mysql_list_skips_free_rows() {
    check_list_skips_free_rows(Database::mysql()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn postgres_sweep_returns_to_old_rows() {
    check_sweep_returns_to_old_rows(Database::postgres()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mysql_sweep_returns_to_old_rows() {
    check_sweep_returns_to_old_rows(Database::mysql()).await;
}

/// Emptying a whole page of rows would occupy this store for longer than the TTL.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sweep_leaves_room_for_renewals_in_a_slow_store() {
    const TTL: Duration = Duration::from_secs(8);
    let database = Database::mysql();
    let (proxy, url) = database.proxy();
    let client = Client::connect(&url).await.unwrap();
    let job = client.mutex("job:").unwrap().min_hold(LONG_TTL / 2);
    job.acquire().await.unwrap().release().await.unwrap();
    multiply_row(&database, "job:", 11);
    let held = client.mutex("held").unwrap().ttl(TTL);
    let held = held.acquire().await.unwrap();

    proxy.throttle().set_rate(30_000);
    database.age_rows("job:");
    let emptied = "SELECT count(*) FROM {table} WHERE body = ''";
    let start = Instant::now();
    while start.elapsed() < TTL * 2 || database.query(emptied)[0].parse::<u32>().unwrap() < 300 {
        assert!(start.elapsed() < TTL * 20, "expired rows remain");
        lock_once(&client, "order").await;
        tokio::time::sleep(Duration::from_millis(200)).await;
    }

    assert_eq!(held.release().await.unwrap(), Released::Released);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn list_fails_early_on_a_silent_store() {
    let database = Database::postgres();
    let (proxy, url) = database.proxy();
    let client = Client::connect(&url).await.unwrap();
    proxy.black_hole(true);
    let start = Instant::now();

    let error = client.list().await.unwrap_err();

    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert!(start.elapsed() < Duration::from_secs(25));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sweep_warns_for_as_long_as_it_keeps_failing() {
    let database = Database::postgres();
    let client = Client::connect(&database.url()).await.unwrap();
    lock_once(&client, "order:0").await;
    // The reference makes each attempt to delete the row fail.
    database.query("CREATE TABLE pin AS SELECT name FROM {table}");
    database.query("ALTER TABLE pin ADD FOREIGN KEY (name) REFERENCES {table}");
    let has_warning = || client.warnings().concat().contains("not being removed");
    assert!(!has_warning());

    database.age_rows("order:0");

    let sweep_until_warning_is = async |expected: bool| {
        let start = Instant::now();
        while has_warning() != expected {
            assert!(start.elapsed() < Duration::from_secs(100), "not {expected}");
            lock_once(&client, "order:1").await;
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    sweep_until_warning_is(true).await;

    database.query("DROP TABLE pin");

    sweep_until_warning_is(false).await;
}
