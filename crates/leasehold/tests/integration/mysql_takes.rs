//! On MySQL and MariaDB, the waiters of a hot lock take their permits with their polls.

use crate::support::databases::Database;
use futures_util::future::join_all;
use leasehold::Client;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// Long beside the time that a slow machine needs for a request.
const DELAY: Duration = Duration::from_millis(20);

const CLIENTS: usize = 5;
const ROUNDS: usize = 6;

/// Lets distant clients take turns at a lock, and returns the tokens in the order of their holds.
async fn take_turns(database: &Database, permits: u32) -> Vec<leasehold::Token> {
    let (proxy, url) = database.proxy();
    let clients = join_all((0..CLIENTS).map(|_| Client::connect(&url))).await;
    proxy.set_delay(DELAY);
    let holders = AtomicU32::new(0);
    let tokens = Mutex::new(Vec::new());

    let work = async |client: &Client| {
        let lock = match permits {
            1 => client.mutex("hot").unwrap(),
            _ => client.semaphore("hot", permits).unwrap(),
        };
        for _ in 0..ROUNDS {
            let guard = lock.acquire().await.unwrap();
            assert!(holders.fetch_add(1, Ordering::SeqCst) < permits);
            tokens.lock().unwrap().push(guard.token());
            tokio::time::sleep(DELAY * permits).await;
            holders.fetch_sub(1, Ordering::SeqCst);
            guard.release().await.unwrap();
        }
    };
    join_all(clients.iter().map(|client| work(client.as_ref().unwrap()))).await;
    tokens.into_inner().unwrap()
}

fn polls_that_could_take(database: &Database) -> u64 {
    let status = database.query("SHOW GLOBAL STATUS LIKE 'Com_execute_sql'");
    status[0].split_once('\t').unwrap().1.parse().unwrap()
}

#[tokio::test]
async fn hot_mutex_is_taken_with_rising_tokens() {
    let database = Database::mysql();

    let tokens = take_turns(&database, 1).await;

    assert!(tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");
    assert!(polls_that_could_take(&database) > 0);
    let bodies = database.query("SELECT LENGTH(body) FROM {table} WHERE name = 'hot'");
    assert_eq!(bodies, ["0"]);
}

#[tokio::test]
async fn hot_semaphore_is_taken_within_its_limit() {
    let database = Database::mysql();

    let mut tokens = take_turns(&database, 2).await;

    tokens.sort();
    tokens.dedup();
    assert_eq!(tokens.len(), CLIENTS * ROUNDS);
    assert!(polls_that_could_take(&database) > 0);
}

/// With this setting, each write locks the whole table.
#[tokio::test]
async fn polls_only_read_where_a_write_blocks_other_locks() {
    let database = Database::mysql_with(&["--innodb-autoinc-lock-mode=0"]);

    let tokens = take_turns(&database, 1).await;

    assert!(tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");
    assert_eq!(polls_that_could_take(&database), 0);
}
