//! Triggers on the lock table change what the server reports about a write, but never who holds.

use crate::support::databases::Database;
use crate::support::scenarios::until;
use futures_util::future::join_all;
use leasehold::{Client, Lock};
use std::time::Duration;

/// One lock's write is sent alone, and those of several share a batch.
const LOCK_COUNTS: [usize; 2] = [1, 8];

fn mutexes(client: &Client, count: usize) -> Vec<Lock> {
    let mutex = |number| client.mutex(format!("{count}:{number}")).unwrap();
    (0..count).map(mutex).collect()
}

#[tokio::test]
async fn waiter_is_not_granted_held_lock_with_audit_triggers() {
    let database = Database::mysql();
    let holder = Client::connect(&database.url()).await.unwrap();
    let waiter = Client::connect(&database.url()).await.unwrap();
    database.query(
        "USE app; CREATE TABLE changes (id serial, name varbinary(512));
         CREATE TRIGGER inserted AFTER INSERT ON leasehold_lock FOR EACH ROW INSERT INTO changes (name) VALUES (NEW.name);
         CREATE TRIGGER updated AFTER UPDATE ON leasehold_lock FOR EACH ROW INSERT INTO changes (name) VALUES (NEW.name)",
    );

    for count in LOCK_COUNTS {
        let held = join_all(mutexes(&holder, count).iter().map(Lock::acquire)).await;
        let locks = mutexes(&waiter, count);
        let waiting = tokio::spawn(async move { join_all(locks.iter().map(Lock::acquire)).await });

        until("the waiters are not queued", async || {
            assert!(!waiting.is_finished(), "two holders");
            let locks = holder.list().await.unwrap();
            locks.iter().filter(|lock| lock.waiters.len() == 1).count() == count
        })
        .await;
        tokio::time::sleep(Duration::from_millis(500)).await;
        assert!(!waiting.is_finished(), "two holders");

        let tokens: Vec<_> = held
            .into_iter()
            .map(|guard| guard.unwrap().token())
            .collect();
        for (next, token) in waiting.await.unwrap().into_iter().zip(tokens) {
            assert!(next.unwrap().token() > token);
        }
    }
}

/// The statement's log reports a success, while the row keeps its old record.
#[tokio::test]
async fn write_that_a_trigger_discards_is_no_grant() {
    let database = Database::mysql();
    let client = Client::connect(&database.url()).await.unwrap();
    for count in LOCK_COUNTS {
        for lock in mutexes(&client, count) {
            lock.acquire().await.unwrap().release().await.unwrap();
        }
    }
    database.query(
        "USE app; CREATE TRIGGER discard BEFORE UPDATE ON leasehold_lock FOR EACH ROW SET NEW.body = OLD.body",
    );

    for count in LOCK_COUNTS {
        let results = join_all(mutexes(&client, count).iter().map(Lock::try_acquire)).await;

        assert!(results.iter().all(Result::is_err), "{results:?}");
    }
}

/// MariaDB returns the written row before the statement ends.
#[tokio::test]
async fn write_that_a_trigger_rolls_back_is_no_grant() {
    let database = Database::mysql();
    let client = Client::connect(&database.url()).await.unwrap();
    let used = client.mutex("used").unwrap();
    used.acquire().await.unwrap().release().await.unwrap();
    database.query(
        "USE app; CREATE TRIGGER inserted AFTER INSERT ON leasehold_lock FOR EACH ROW SIGNAL SQLSTATE '45000';
         CREATE TRIGGER updated AFTER UPDATE ON leasehold_lock FOR EACH ROW SIGNAL SQLSTATE '45000'",
    );

    assert!(used.try_acquire().await.is_err());
    assert!(client.mutex("new").unwrap().try_acquire().await.is_err());
}
