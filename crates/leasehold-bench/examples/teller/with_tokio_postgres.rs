//! The scenarios with tokio-postgres.

use crate::commands::{BoxError, READ, SAVEPOINT_ENDS, Scenario, write_statement};
use leasehold::{LockSet as Lock, fence::Dialect};
use tokio_postgres::{Client, NoTls, Transaction};

pub(crate) async fn play(scenario: Scenario, lock: Lock, url: String) -> Result<(), BoxError> {
    let (mut database, connection) = tokio_postgres::connect(&url, NoTls).await?;
    tokio::spawn(connection);

    match scenario {
        Scenario::Example => transact(&lock, &mut database).await,
        Scenario::Pay { order } => Err(format!("this layer cannot pay order {order}").into()),
        Scenario::Savepoints => withdraw_in_savepoints(&lock, &mut database).await,
        Scenario::Outside => {
            let guard = lock.acquire().await?;
            let execute = async |sql: String| database.batch_execute(&sql).await;
            Ok(guard.fence_with(Dialect::Postgres, execute).await?)
        }
    }
}

async fn transact(lock: &Lock, database: &mut Client) -> Result<(), BoxError> {
    lock.using(None, async |guard| {
        let tx = database.transaction().await?;
        guard
            .fence_with(Dialect::Postgres, async |sql| tx.batch_execute(&sql).await)
            .await?;
        withdraw(&tx).await?;
        Ok(tx.commit().await?)
    })
    .await
}

async fn withdraw_in_savepoints(lock: &Lock, database: &mut Client) -> Result<(), BoxError> {
    let guard = lock.acquire().await?;
    let tx = database.transaction().await?;

    for end in SAVEPOINT_ENDS {
        tx.batch_execute("SAVEPOINT own").await?;
        guard
            .fence_with(Dialect::Postgres, async |sql| tx.batch_execute(&sql).await)
            .await?;
        withdraw(&tx).await?;
        tx.batch_execute(end).await?;
    }
    Ok(tx.commit().await?)
}

async fn withdraw(tx: &Transaction<'_>) -> Result<(), tokio_postgres::Error> {
    let balance: i32 = tx.query_one(READ, &[]).await?.get(0);
    tx.batch_execute(&write_statement(balance - 10)).await
}
