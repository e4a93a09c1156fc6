//! The scenarios with SeaORM.

use crate::commands::{BoxError, READ, SAVEPOINT_ENDS, Scenario, write_statement};
use leasehold::{LockSet as Lock, fence::Dialect};
use sea_orm::{
    ConnectionTrait, Database, DatabaseTransaction, DbConn, Statement, TransactionTrait,
};

pub(crate) async fn play(scenario: Scenario, lock: Lock, url: String) -> Result<(), BoxError> {
    let database = Database::connect(url).await?;

    match scenario {
        Scenario::Example => transact(&lock, &database).await,
        Scenario::Pay { order } => Err(format!("this layer cannot pay order {order}").into()),
        Scenario::Savepoints => withdraw_in_savepoints(&lock, &database).await,
        Scenario::Outside => {
            let guard = lock.acquire().await?;
            let execute = async |sql: String| database.execute_unprepared(&sql).await;
            Ok(guard.fence_with(Dialect::Postgres, execute).await?)
        }
    }
}

async fn transact(lock: &Lock, database: &DbConn) -> Result<(), BoxError> {
    lock.using(None, async |guard| {
        let tx = database.begin().await?;
        let execute = async |sql: String| tx.execute_unprepared(&sql).await;
        guard.fence_with(Dialect::Postgres, execute).await?;
        withdraw(&tx).await?;
        Ok(tx.commit().await?)
    })
    .await
}

async fn withdraw_in_savepoints(lock: &Lock, database: &DbConn) -> Result<(), BoxError> {
    let guard = lock.acquire().await?;
    let tx = database.begin().await?;

    for end in SAVEPOINT_ENDS {
        tx.execute_unprepared("SAVEPOINT own").await?;
        guard
            .fence_with(Dialect::Postgres, async |sql| {
                tx.execute_unprepared(&sql).await
            })
            .await?;
        withdraw(&tx).await?;
        tx.execute_unprepared(end).await?;
    }
    Ok(tx.commit().await?)
}

async fn withdraw(tx: &DatabaseTransaction) -> Result<(), BoxError> {
    let read = Statement::from_string(tx.get_database_backend(), READ);
    let row = tx.query_one_raw(read).await?.ok_or("no account")?;
    let balance: i32 = row.try_get("", "balance")?;

    tx.execute_unprepared(&write_statement(balance - 10))
        .await?;
    Ok(())
}
