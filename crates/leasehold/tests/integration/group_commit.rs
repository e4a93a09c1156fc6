//! Many locks of one client share a commit on PostgreSQL and MySQL, without affecting each other.

use crate::support::databases::Database;
use crate::support::scenarios::{assert_no_locks, until};
use futures_util::future::join_all;
use leasehold::{Client, Guard, GuardState, Lock, Token};
use leasehold_testkit::sqlx::postgres::PgListener;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::JoinSet;

const LONG_TTL: Duration = Duration::from_mins(10);

macro_rules! on_each_database {
    ($($test:ident),* $(,)?) => {
        on_each_database!(@on postgres: $($test)*);
        on_each_database!(@on pooled: $($test)*);
        on_each_database!(@on mysql: $($test)*);
    };
    (@on $database:ident: $($test:ident)*) => {
        mod $database {
            $(#[tokio::test]
            async fn $test() {
                super::$test(&super::Database::$database()).await;
            })*
        }
    };
}

on_each_database!(
    concurrent_requests_share_commits,
    each_lock_in_batch_gets_its_own_result,
    overlapping_batches_exclude_each_other,
    blocked_rows_delay_no_other_renewal,
    blocked_rows_delay_no_other_claim,
    lost_batch_reply_leaves_no_lock_behind,
);

fn mutexes(client: &Client, prefix: &str, count: usize) -> Vec<Lock> {
    let mutex = |number| {
        client
            .mutex(format!("{prefix}:{number}"))
            .unwrap()
            .ttl(LONG_TTL)
    };
    (0..count).map(mutex).collect()
}

async fn acquire_all(locks: &[Lock]) -> Vec<Guard> {
    join_all(locks.iter().map(async |lock| lock.acquire().await.unwrap())).await
}

async fn release_all(guards: Vec<Guard>) {
    for released in join_all(guards.into_iter().map(Guard::release)).await {
        released.unwrap();
    }
}

async fn concurrent_requests_share_commits(database: &Database) {
    let (proxy, url) = database.proxy();
    let client = Client::connect(&url).await.unwrap();
    let locks = mutexes(&client, "o'?;\\ é {names}", 300);
    proxy.set_delay(Duration::from_millis(50));
    let before = database.commit_count();

    // The first round inserts the rows, and the second updates them.
    let mut tokens = BTreeSet::new();
    for _ in 0..2 {
        let guards = acquire_all(&locks).await;
        assert!(
            guards
                .iter()
                .all(|guard| tokens.last() < Some(&guard.token()))
        );
        tokens.extend(guards.iter().map(Guard::token));
        release_all(guards).await;
    }

    let commits = database.commit_count() - before;
    assert!(commits <= 120, "{commits} commits for 1,200 requests");
    assert_eq!(tokens.len(), 600, "no two grants have the same token");
    assert_eq!(client.list().await.unwrap(), []);
}

async fn each_lock_in_batch_gets_its_own_result(database: &Database) {
    let client = Client::connect(&database.url()).await.unwrap();
    let contender = Client::connect(&database.url()).await.unwrap();
    let _held = acquire_all(&mutexes(&contender, "held", 10)).await;
    release_all(acquire_all(&mutexes(&contender, "used", 10)).await).await;
    database.query("ALTER TABLE {table} ADD CONSTRAINT rejects CHECK (name NOT LIKE 'bad:%')");
    let locks = ["new", "used", "held", "bad"]
        .map(|prefix| mutexes(&client, prefix, 10))
        .concat();

    let results = join_all(locks.iter().map(Lock::try_acquire)).await;

    for (number, result) in results.iter().enumerate() {
        match (number / 10, result) {
            (0 | 1, Ok(Some(guard))) => {
                let holders = contender.inspect(guard.resource()).await.unwrap().holders;
                assert_eq!(holders[0].claim, Some(guard.claim()));
                assert_eq!(holders[0].token, Some(guard.token()));
            }
            (2, Ok(None)) => {}
            (3, Err(error)) => assert!(format!("{error:?}").contains("rejects"), "{error:?}"),
            _ => panic!("{number}: {result:?}"),
        }
    }
}

/// Clients acquire the same new and existing names concurrently, in opposite orders.
async fn overlapping_batches_exclude_each_other(database: &Database) {
    // By name: whether it is held, and its last token.
    let grants: Arc<Mutex<BTreeMap<String, (bool, Token)>>> = Arc::default();
    let mut tasks = JoinSet::new();
    for is_reversed in [false, true, false] {
        let client = Client::connect(&database.url()).await.unwrap();
        for task in 0..16 {
            let client = client.clone();
            let grants = Arc::clone(&grants);
            let number = if is_reversed { 15 - task } else { task };
            tasks.spawn(async move {
                for round in 0..12 {
                    let name = format!("{}:{number}", round / 3);
                    let guard = client.mutex(&name).unwrap().acquire().await.unwrap();
                    let last = grants
                        .lock()
                        .unwrap()
                        .insert(name.clone(), (true, guard.token()));
                    assert!(last.is_none_or(|(is_held, token)| !is_held && token < guard.token()));
                    tokio::task::yield_now().await;
                    grants.lock().unwrap().insert(name, (false, guard.token()));
                    guard.release().await.unwrap();
                }
            });
        }
    }

    tasks.join_all().await;

    assert_no_locks(&database.url()).await;
}

/// Waiting for the blocked rows in sequence would outlast the TTL of the healthy locks.
async fn blocked_rows_delay_no_other_renewal(database: &Database) {
    let client = Client::connect(&database.url()).await.unwrap();
    let with_ttl = |prefix, seconds| -> Vec<Lock> {
        let locks = mutexes(&client, prefix, 30).into_iter();
        locks
            .map(|lock| lock.ttl(Duration::from_secs(seconds)))
            .collect()
    };
    let healthy = acquire_all(&with_ttl("healthy", 8)).await;
    let blocked = acquire_all(&with_ttl("blocked", 6)).await;
    let first_deadline = healthy.iter().map(Guard::deadline).max().unwrap();

    let transaction = database.lock_rows(&blocked).await;
    let in_gap = client.mutex("gap:").unwrap();
    let in_gap = tokio::spawn(async move { in_gap.acquire().await });

    let is_lost = |guard: &Guard| guard.state() == GuardState::Lost;
    let is_renewed = |guard: &Guard| guard.deadline() > first_deadline + Duration::from_secs(4);
    until("two renewals of each lock", async || {
        assert!(!healthy.iter().any(is_lost));
        healthy.iter().all(is_renewed) && blocked.iter().all(is_lost)
    })
    .await;
    release_all(healthy).await;
    drop(transaction);
    in_gap.await.unwrap().unwrap().release().await.unwrap();
    acquire_all(&with_ttl("blocked", 6)).await;
}

async fn blocked_rows_delay_no_other_claim(database: &Database) {
    let holder = Client::connect(&database.url()).await.unwrap();
    let client = Client::connect(&database.url()).await.unwrap();
    // On MySQL, this row exists already, so no claim for it runs into a locked gap.
    let free = client.mutex("free").unwrap();
    drop(free.acquire().await.unwrap());
    let blocked = acquire_all(&mutexes(&holder, "blocked", 300)).await;
    let _transaction = database.lock_rows(&blocked).await;
    let waiters = mutexes(&client, "blocked", 300);

    let acquired = tokio::select! {
        biased;
        _ = acquire_all(&waiters) => panic!("the locks are held"),
        acquired = free.acquire_timeout(Duration::from_secs(30)) => acquired,
    };

    assert!(acquired.unwrap().is_some());
}

#[tokio::test]
async fn postgres_retries_for_blocked_rows_starve_no_claim() {
    let database = Database::postgres();
    let (proxy, url) = database.proxy();
    let holder = Client::connect(&database.url()).await.unwrap();
    let client = Client::connect(&url).await.unwrap();
    let blocked = acquire_all(&mutexes(&holder, "blocked", 200)).await;
    let _transaction = database.lock_rows(&blocked).await;
    let waiters = mutexes(&client, "blocked", 200);
    let free = client.mutex("free").unwrap();
    proxy.set_delay(Duration::from_millis(40));

    let later_acquire = async {
        // Until then, the waits for the rows shrink the client's window to its minimum.
        tokio::time::sleep(Duration::from_secs(7)).await;
        free.acquire_timeout(Duration::from_secs(90)).await
    };
    let acquired = tokio::select! {
        _ = acquire_all(&waiters) => panic!("the locks are held"),
        acquired = later_acquire => acquired,
    };

    assert!(acquired.unwrap().is_some());
}

async fn lost_batch_reply_leaves_no_lock_behind(database: &Database) {
    let (proxy, url) = database.proxy();
    let client = Client::connect(&url).await.unwrap();
    let row_count = || {
        database
            .query("SELECT name FROM {table} WHERE body <> ''")
            .len()
    };
    proxy.lose_replies(true);
    let mut waiting = JoinSet::new();
    for lock in mutexes(&client, "a", 50) {
        waiting.spawn(async move { lock.acquire().await });
    }
    until("a batch is committed", async || row_count() > 0).await;

    waiting.shutdown().await;
    proxy.lose_replies(false);
    proxy.reset_connections();

    until("the claims are withdrawn", async || {
        client.list().await.is_ok_and(|locks| locks.is_empty())
    })
    .await;
}

#[tokio::test]
async fn mysql_insert_into_locked_gap_locks_no_other_row() {
    let database = Database::mysql();
    let holder = Client::connect(&database.url()).await.unwrap();
    let _guards = acquire_all(&mutexes(&holder, "a", 10)).await;
    let contender = Client::connect(&database.url()).await.unwrap();
    let _transaction = database.lock_rows(&[]).await;

    let locks = [mutexes(&contender, "a", 10), mutexes(&contender, "gap", 10)].concat();
    let claims = tokio::spawn(async move { join_all(locks.iter().map(Lock::try_acquire)).await });

    let waits_sql = "SHOW GLOBAL STATUS LIKE 'Innodb_row_lock_current_waits'";
    until("an insert waits", async || {
        !database.query(waits_sql)[0].ends_with("\t0")
    })
    .await;
    database.query("SELECT name FROM {table} WHERE name = 'a:5' FOR UPDATE NOWAIT");
    claims.abort();
}

/// Otherwise the backend of each retry would wait until the transaction ends.
#[tokio::test]
async fn row_lock_wait_times_out_behind_pooler() {
    let database = Database::pooled();
    let holder = Client::connect(&database.url()).await.unwrap();
    let guards = acquire_all(&mutexes(&holder, "a", 1)).await;
    let _transaction = database.lock_rows(&guards).await;
    let contender = Client::connect(&database.url()).await.unwrap();

    let claim = mutexes(&contender, "a", 1)[0].try_acquire().await;
    let release = contender.revoke_now("a:0").await;

    assert!(claim.is_err() && release.is_err());
    contender.shutdown().await;
    let waits_sql = "SELECT pid FROM pg_stat_activity WHERE wait_event_type = 'Lock'";
    until("no backend waits", async || {
        database.query(waits_sql).is_empty()
    })
    .await;
}

/// The server sends rows before it commits, and a frozen client does not read them.
#[tokio::test]
async fn postgres_batch_reads_large_records_after_commit() {
    let database = Database::postgres();
    let holder = Client::connect(&database.url()).await.unwrap();
    let _guards = acquire_all(&mutexes(&holder, "a", 40)).await;
    database.query("UPDATE {table} SET body = body || 'i 0 ' || repeat('x', 30000) || E'\\n'");
    // Only a read that is not part of a write needs this statement.
    let reads_sql = "SELECT count(*) FROM pg_stat_activity WHERE query LIKE '-- Reads records%'";
    let contender = Client::connect(&database.url()).await.unwrap();
    let locks = mutexes(&contender, "a", 40);

    until("a batch is followed by a read", async || {
        let results = join_all(locks.iter().map(Lock::try_acquire)).await;
        assert!(
            results.iter().all(|result| matches!(result, Ok(None))),
            "{results:?}"
        );
        database.query(reads_sql) != ["0"]
    })
    .await;
}

#[tokio::test]
async fn postgres_batch_notifies_each_waiter() {
    let database = Database::postgres();
    let holder = Client::connect(&database.url()).await.unwrap();
    let waiter = Client::connect(&database.url()).await.unwrap();
    let guards = acquire_all(&mutexes(&holder, "a", 20)).await;
    let locks = mutexes(&waiter, "a", 20);
    let waiting = tokio::spawn(async move { acquire_all(&locks).await });
    let waiters = async || {
        holder
            .list()
            .await
            .unwrap()
            .into_iter()
            .flat_map(|lock| lock.waiters)
    };
    until("all wait", async || waiters().await.count() == 20).await;
    let client = waiters().await.next().unwrap().claim.unwrap().client();
    let mut listener = PgListener::connect(&database.url()).await.unwrap();
    listener
        .listen(&format!("leasehold_{client:016x}"))
        .await
        .unwrap();

    release_all(guards).await;

    let granted = waiting.await.unwrap();
    let mut notified = BTreeSet::new();
    while notified.len() < granted.len() {
        let next = tokio::time::timeout(Duration::from_secs(20), listener.recv()).await;
        let message = next.unwrap().unwrap();
        notified.insert(message.payload().split(' ').nth(1).unwrap().to_owned());
    }
    assert_eq!(
        notified,
        granted
            .iter()
            .map(|guard| guard.claim().to_string())
            .collect()
    );
}
