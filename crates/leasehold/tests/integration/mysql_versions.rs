//! On MySQL and MariaDB, each write has a version of its own, from the auto-increment counter.
//!
//! Triggers force the interleavings that concurrent clients produce only rarely.

use crate::support::databases::Database;
use crate::support::scenarios::until;
use futures_util::future::join_all;
use leasehold::{Client, Guard, Lock};
use leasehold_testkit::sqlx::{Connection, Executor, MySqlConnection};
use std::assert_matches;
use std::time::Duration;

const LONG_TTL: Duration = Duration::from_mins(10);

/// Returns `count` locks per prefix. The prefixes alternate, so that each batch has some of each.
fn mutexes(client: &Client, prefixes: &[&str], count: usize) -> Vec<Lock> {
    let mut locks = Vec::new();
    for number in 0..count {
        for prefix in prefixes {
            let lock = client.mutex(format!("{prefix}:{number}")).unwrap();
            locks.push(lock.ttl(LONG_TTL));
        }
    }
    locks
}

async fn acquire_all(locks: &[Lock]) -> Vec<Guard> {
    join_all(locks.iter().map(async |lock| lock.acquire().await.unwrap())).await
}

/// Ignores errors, since a paused attempt may time out on a slow machine.
async fn acquire_free(locks: &[Lock]) -> Vec<Guard> {
    let results = join_all(locks.iter().map(Lock::try_acquire)).await;
    results.into_iter().flatten().flatten().collect()
}

async fn assert_all_held(client: &Client, guards: &[Guard]) {
    for guard in guards {
        let holders = client.inspect(guard.resource()).await.unwrap().holders;
        let claims: Vec<_> = holders.iter().map(|holder| holder.claim).collect();
        assert_eq!(claims, [Some(guard.claim())], "{}", guard.resource());
    }
}

/// A batch reserves its versions and pauses, while another client acquires some of its locks.
/// MariaDB would then continue the batch with the versions of that client.
async fn overtake_batch(database: &Database) {
    let slow = Client::connect(&database.url()).await.unwrap();
    let fast = Client::connect(&database.url()).await.unwrap();

    // The first requests leave alone, so the pause belongs to a later one.
    let mut admin = MySqlConnection::connect(&database.url()).await.unwrap();
    admin.execute("DO GET_LOCK('pause', 0)").await.unwrap();
    let pause_trigger = "
        CREATE TRIGGER pause AFTER INSERT ON leasehold_lock FOR EACH ROW
        IF NEW.name = 'a:20' THEN DO GET_LOCK('pause', 600); DO RELEASE_LOCK('pause'); END IF";
    admin.execute(pause_trigger).await.unwrap();

    let locks = mutexes(&slow, &["a", "b", "c"], 30);
    let attempts = tokio::spawn(async move { acquire_free(&locks).await });
    let paused_sql = "SELECT id FROM information_schema.processlist WHERE state = 'User lock'";
    until("the batch pauses", async || {
        !database.query(paused_sql).is_empty()
    })
    .await;

    let held = acquire_free(&mutexes(&fast, &["b", "d"], 30)).await;
    admin.execute("DO RELEASE_LOCK('pause')").await.unwrap();
    let granted = attempts.await.unwrap();

    assert!(!held.is_empty());
    assert_all_held(&fast, &held).await;
    assert_all_held(&slow, &granted).await;
    let shared = database.query("SELECT version FROM {table} GROUP BY version HAVING COUNT(*) > 1");
    assert!(shared.is_empty(), "rows share the versions {shared:?}");
}

#[tokio::test]
async fn overtaken_batch_replaces_no_holder() {
    overtake_batch(&Database::mysql()).await;
}

/// These are the settings of a Galera cluster with three nodes.
#[tokio::test]
async fn overtaken_batch_replaces_no_holder_with_interleaved_counters() {
    let options = [
        "--innodb-autoinc-lock-mode=2",
        "--auto-increment-increment=3",
    ];
    overtake_batch(&Database::mysql_with(&options)).await;
}

/// A stored row can have the version that another write has drawn.
async fn draw_current_version(lock_count: usize) {
    let database = Database::mysql();
    let former = Client::connect(&database.url()).await.unwrap();
    let holder = Client::connect(&database.url()).await.unwrap();
    let contender = Client::connect(&database.url()).await.unwrap();

    let stale = acquire_all(&mutexes(&former, &["a"], lock_count)).await;
    database.query("DELETE FROM {table} WHERE name LIKE 'a:%'");
    let held = acquire_all(&mutexes(&holder, &["a"], lock_count)).await;

    // The variable survives a rollback, so this happens once per connection.
    let reuse_trigger = "
        CREATE TRIGGER reuse_version BEFORE INSERT ON leasehold_lock FOR EACH ROW
        IF NEW.name LIKE 'a:%' AND @is_reused IS NULL THEN
          SET NEW.version = (SELECT version FROM leasehold_lock WHERE name = NEW.name);
          SET @is_reused = TRUE;
        END IF";
    let mut admin = MySqlConnection::connect(&database.url()).await.unwrap();
    admin.execute(reuse_trigger).await.unwrap();

    let locks = mutexes(&contender, &["a"], lock_count);
    for result in join_all(locks.iter().map(Lock::try_acquire)).await {
        assert_matches!(result, Ok(None));
    }
    assert_all_held(&holder, &held).await;

    join_all(stale.into_iter().map(Guard::release)).await;
    assert_all_held(&holder, &held).await;
}

#[tokio::test]
async fn write_that_draws_current_version_replaces_no_holder() {
    draw_current_version(1).await;
}

#[tokio::test]
async fn batch_that_draws_current_version_replaces_no_holder() {
    draw_current_version(10).await;
}
