//! The code of the fencing guide.

use leasehold::fence::SqlFence;
use leasehold::{Client, Guard};
use redis::{Connection, RedisResult};
use sqlx::PgPool;
use std::error::Error;

pub(crate) async fn withdraw(locks: &Client, pool: &PgPool) -> Result<(), Box<dyn Error>> {
    let guard = locks.mutex("account:7")?.acquire().await?;
    let mut transaction = pool.begin().await?;

    let SqlFence {
        sql,
        resource,
        token,
        claim,
        ..
    } = guard.fence().sql("account:7");
    sqlx::query(sql)
        .bind(resource)
        .bind(token)
        .bind(claim)
        .execute(&mut *transaction)
        .await?;

    let update = "UPDATE account SET balance = balance - 10 WHERE id = 7";
    sqlx::query(update).execute(&mut *transaction).await?;
    Ok(transaction.commit().await?)
}

pub(crate) fn withdraw_in_redis(guard: &Guard, connection: &mut Connection) -> RedisResult<()> {
    let fence = guard.fence().redis("balance:7");
    let eval = |script: &str| {
        let mut command = redis::cmd("EVAL");
        command
            .arg(script)
            .arg(2)
            .arg(&fence.value_key)
            .arg(&fence.fence_key);
        command.arg(&fence.token).arg(&fence.claim);
        command
    };

    let cents: i64 = eval(fence.read_script).query(connection)?;
    eval(fence.script).arg(cents - 10).exec(connection)
}
