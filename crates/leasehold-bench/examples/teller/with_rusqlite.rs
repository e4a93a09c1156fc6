//! The scenes with rusqlite.

use crate::commands::{BoxError, SAVEPOINT_ENDS, Scene};
use leasehold::{GuardSet as Guard, LockSet, fence::Dialect};
use rusqlite::Connection;
use tokio::task::spawn_blocking;

pub(crate) async fn play(scene: Scene, locks: LockSet, url: String) -> Result<(), BoxError> {
    let work = async |guard| spawn_blocking(move || play_blocking(scene, &guard, &url)).await?;
    locks.using(None, work).await
}

fn play_blocking(scene: Scene, guard: &Guard, url: &str) -> Result<(), BoxError> {
    let mut database = Connection::open(url.trim_start_matches("sqlite:///"))?;

    match scene {
        Scene::Example => transact(guard, &mut database),
        Scene::Pay { order } => Err(format!("this layer cannot pay order {order}").into()),
        Scene::Savepoints => withdraw_in_savepoints(guard, &mut database),
        Scene::Outside => {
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
