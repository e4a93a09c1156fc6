//! The scenarios with rusqlite.

use crate::commands::{BoxError, SAVEPOINT_ENDS, Scenario};
use leasehold::{GuardSet as Guard, LockSet, fence::Dialect};
use rusqlite::Connection;
use tokio::task::spawn_blocking;

pub(crate) async fn play(scenario: Scenario, locks: LockSet, url: String) -> Result<(), BoxError> {
    let work = async |guard| spawn_blocking(move || play_blocking(scenario, &guard, &url)).await?;
    locks.using(None, work).await
}

fn play_blocking(scenario: Scenario, guard: &Guard, url: &str) -> Result<(), BoxError> {
    let mut database = Connection::open(url.trim_start_matches("sqlite:///"))?;

    match scenario {
        Scenario::Example => transact(guard, &mut database),
        Scenario::Pay { order } => Err(format!("this layer cannot pay order {order}").into()),
        Scenario::Savepoints => withdraw_in_savepoints(guard, &mut database),
        Scenario::Outside => {
            Ok(guard.blocking_fence_with(Dialect::Sqlite, |sql| database.execute_batch(sql))?)
        }
    }
}

fn transact(guard: &Guard, database: &mut Connection) -> Result<(), BoxError> {
    let tx = database.transaction()?;
    guard.blocking_fence_with(Dialect::Sqlite, |sql| tx.execute_batch(sql))?;
    tx.execute("UPDATE account SET balance = balance - 10 WHERE id = 7", [])?;
    Ok(tx.commit()?)
}

fn withdraw_in_savepoints(guard: &Guard, database: &mut Connection) -> Result<(), BoxError> {
    let tx = database.transaction()?;

    for end in SAVEPOINT_ENDS {
        tx.execute_batch("SAVEPOINT own")?;
        guard.blocking_fence_with(Dialect::Sqlite, |sql| tx.execute_batch(sql))?;
        tx.execute("UPDATE account SET balance = balance - 10 WHERE id = 7", [])?;
        tx.execute_batch(end)?;
    }
    Ok(tx.commit()?)
}
