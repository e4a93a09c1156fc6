//! The scenarios with sqlx.

/// Defines a module with the scenarios for one database.
macro_rules! scenarios {
    ($module:ident, $pool:ident, $connection:ident, $dialect:ident) => {
        pub(crate) mod $module {
            use crate::commands::{BoxError, READ, SAVEPOINT_ENDS, Scenario, write_statement};
            use leasehold::{LockSet as Lock, fence::Dialect};
            use sqlx::{AssertSqlSafe, Executor, $connection, $pool};

            pub(crate) async fn play(
                scenario: Scenario,
                lock: Lock,
                url: String,
            ) -> Result<(), BoxError> {
                // The payment test expects a new connection for each command.
                let pool = $pool::connect_lazy(&url)?;

                match scenario {
                    Scenario::Example => transact(&lock, &pool).await,
                    Scenario::Pay { order } => transact_with_key(&lock, &pool, order).await,
                    Scenario::Savepoints => withdraw_in_savepoints(&lock, &pool).await,
                    Scenario::Outside => {
                        let guard = lock.acquire().await?;
                        let execute = |sql| pool.execute(AssertSqlSafe(sql));
                        Ok(guard.fence_with(Dialect::$dialect, execute).await?)
                    }
                }
            }

            async fn transact(lock: &Lock, pool: &$pool) -> Result<(), BoxError> {
                lock.using(None, async |guard| {
                    let mut tx = pool.begin().await?;
                    guard
                        .fence_with(Dialect::$dialect, |sql| tx.execute(AssertSqlSafe(sql)))
                        .await?;
                    withdraw(&mut tx).await?;
                    Ok(tx.commit().await?)
                })
                .await
            }

            async fn transact_with_key(
                lock: &Lock,
                pool: &$pool,
                order: i64,
            ) -> Result<(), BoxError> {
                lock.using(None, async |guard| {
                    let mut tx = pool.begin().await?;
                    guard
                        .fence_with(Dialect::$dialect, |sql| tx.execute(AssertSqlSafe(sql)))
                        .await?;
                    pay(&mut tx, order).await?;
                    Ok(tx.commit().await?)
                })
                .await
            }

            /// Its statement is for PostgreSQL, on which the payment test runs.
            async fn pay(tx: &mut $connection, order: i64) -> sqlx::Result<()> {
                let insert = sqlx::query("INSERT INTO payment VALUES ($1) ON CONFLICT DO NOTHING");
                if insert.bind(order).execute(&mut *tx).await?.rows_affected() == 1 {
                    withdraw(tx).await?;
                }
                Ok(())
            }

            async fn withdraw_in_savepoints(lock: &Lock, pool: &$pool) -> Result<(), BoxError> {
                let guard = lock.acquire().await?;
                let mut tx = pool.begin().await?;

                for end in SAVEPOINT_ENDS {
                    tx.execute("SAVEPOINT own").await?;
                    guard
                        .fence_with(Dialect::$dialect, |sql| tx.execute(AssertSqlSafe(sql)))
                        .await?;
                    withdraw(&mut tx).await?;
                    tx.execute(end).await?;
                }
                Ok(tx.commit().await?)
            }

            async fn withdraw(tx: &mut $connection) -> sqlx::Result<()> {
                let balance: i32 = sqlx::query_scalar(READ).fetch_one(&mut *tx).await?;
                tx.execute(AssertSqlSafe(write_statement(balance - 10)))
                    .await?;
                Ok(())
            }
        }
    };
}

scenarios!(postgres, PgPool, PgConnection, Postgres);
scenarios!(mysql, MySqlPool, MySqlConnection, MySql);
