//! The scenarios with Diesel.

use crate::commands::{BoxError, SAVEPOINT_ENDS, Scenario};
use diesel::{connection::SimpleConnection, prelude::*};
use leasehold::{GuardSet as Guard, LockSet, fence::Dialect};
use tokio::task::spawn_blocking;

diesel::table! {
    account (id) {
        id -> Integer,
        balance -> Integer,
    }
}

pub(crate) async fn play(scenario: Scenario, locks: LockSet, url: String) -> Result<(), BoxError> {
    let work = async |guard| spawn_blocking(move || play_blocking(scenario, &guard, &url)).await?;
    locks.using(None, work).await
}

fn play_blocking(scenario: Scenario, guard: &Guard, url: &str) -> Result<(), BoxError> {
    let mut database = PgConnection::establish(url)?;

    match scenario {
        Scenario::Example => transact(guard, &mut database),
        Scenario::Pay { order } => Err(format!("this layer cannot pay order {order}").into()),
        Scenario::Savepoints => database.transaction(|tx| withdraw_in_savepoints(guard, tx)),
        Scenario::Outside => {
            Ok(guard.blocking_fence_with(Dialect::Postgres, |sql| database.batch_execute(sql))?)
        }
    }
}

fn transact(guard: &Guard, database: &mut PgConnection) -> Result<(), BoxError> {
    database.transaction(|tx| {
        guard.blocking_fence_with(Dialect::Postgres, |sql| tx.batch_execute(sql))?;
        withdraw(tx)
    })
}

fn withdraw_in_savepoints(guard: &Guard, tx: &mut PgConnection) -> Result<(), BoxError> {
    for end in SAVEPOINT_ENDS {
        tx.batch_execute("SAVEPOINT own")?;
        guard.blocking_fence_with(Dialect::Postgres, |sql| tx.batch_execute(sql))?;
        withdraw(tx)?;
        tx.batch_execute(end)?;
    }
    Ok(())
}

fn withdraw(tx: &mut PgConnection) -> Result<(), BoxError> {
    let row = account::table.find(7);
    let balance: i32 = row.select(account::balance).first(tx)?;
    diesel::update(row)
        .set(account::balance.eq(balance - 10))
        .execute(tx)?;
    Ok(())
}
