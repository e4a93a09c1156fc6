//! Fencing: databases, Redis and services reject the writes of a stale holder.
#![cfg(all(
    feature = "mysql",
    feature = "postgres",
    feature = "redis",
    feature = "sqlite"
))]

use crate::support::redis::RedisServer;
use leasehold::fence::{Checker, Dialect, Fence, FenceError, SqlFence};
use leasehold::{ClaimId, Client, ErrorKind, Guard, LockSet, Token};
use leasehold_testkit::mysql::MysqlServer;
use leasehold_testkit::postgres::PostgresServer;
#[cfg(feature = "_servers")]
use leasehold_testkit::sqlx::{self, MySqlPool, PgPool};
use std::assert_matches;
use std::time::Duration;

fn fence(token: u64, claim: u64) -> Fence {
    Fence {
        token: Token::new(0, token).unwrap(),
        claim: ClaimId::new(7, claim),
    }
}

/// Writers in order of arrival, and whether each may write. The largest tokens differ by less than
/// the precision of an `f64`.
fn writers() -> [(Fence, bool); 9] {
    let large = Token::MAX_COUNTER;
    [
        (fence(5, 1), true),
        (fence(5, 1), true),
        (fence(5, 2), false),
        (fence(4, 3), false),
        (fence(10, 3), true),
        (fence(9, 4), false),
        (fence(large, 5), true),
        (fence(large - 1, 6), false),
        (fence(large, 5), true),
    ]
}

/// Runs one transaction per writer, on PostgreSQL or MySQL.
macro_rules! assert_fencing {
    ($pool:expr, $call:ident) => {
        let pool = $pool;
        sqlx::query(fence(1, 1).$call("stock").create_table)
            .execute(&pool)
            .await
            .unwrap();
        for (fence, may_write) in writers() {
            let SqlFence {
                sql,
                resource,
                token,
                claim,
                ..
            } = fence.$call("stock");
            let mut transaction = pool.begin().await.unwrap();
            let checked = sqlx::query(sql).bind(resource).bind(token).bind(claim);
            let checked = checked.execute(&mut *transaction).await;
            assert_eq!(checked.is_ok(), may_write, "{fence}: {checked:?}");
            if let Err(error) = checked {
                assert!(
                    error.to_string().contains("a_newer_holder_has_written"),
                    "{error}"
                );
                continue;
            }
            transaction.commit().await.unwrap();
        }
    };
}

#[tokio::test]
#[cfg(feature = "_servers")]
async fn postgres_rejects_stale_holder() {
    let server = PostgresServer::start();
    assert_fencing!(PgPool::connect(&server.url()).await.unwrap(), sql);
}

#[tokio::test]
#[cfg(feature = "_servers")]
async fn mysql_rejects_stale_holder() {
    // Without strict mode, the server stores some invalid values instead of rejecting them.
    let server = MysqlServer::start_with(&["--sql-mode="]);
    server.query("CREATE DATABASE app");
    assert_fencing!(MySqlPool::connect(&server.url("app")).await.unwrap(), mysql);
}

/// Returns a server whose database `app` has the table that MySQL 5.7 creates: without `CHECK`.
#[cfg(feature = "_servers")]
fn mysql_without_check() -> MysqlServer {
    let server = MysqlServer::start_with(&["--sql-mode="]);
    let create_table = Dialect::MySql.create_table();
    let (columns, _) = create_table.split_once(",\n  CONSTRAINT").unwrap();
    server.query(&format!("CREATE DATABASE app; USE app;\n{columns})"));
    server
}

#[tokio::test]
#[cfg(feature = "_servers")]
async fn statement_with_a_read_back_needs_no_check_on_mysql() {
    let server = mysql_without_check();
    let pool = MySqlPool::connect(&server.url("app")).await.unwrap();

    for (fence, may_write) in writers() {
        let write = fence.mysql("stock");
        let mut transaction = pool.begin().await.unwrap();
        let query = sqlx::query(write.sql)
            .bind(&write.resource)
            .bind(write.token)
            .bind(&write.claim);
        query.execute(&mut *transaction).await.unwrap();

        let read_back = "SELECT token FROM leasehold_fence WHERE resource = ? FOR UPDATE";
        let query = sqlx::query_scalar(read_back).bind(&write.resource);
        let stored: i64 = query.fetch_one(&mut *transaction).await.unwrap();

        if may_write {
            assert_eq!(stored, write.token, "{fence}");
            transaction.commit().await.unwrap();
        } else {
            assert_eq!(stored, 0, "{fence}");
        }
    }
}

#[tokio::test]
#[cfg(feature = "_servers")]
async fn script_needs_no_check_on_mysql() {
    use mysql_async::prelude::Queryable;

    let server = mysql_without_check();
    let mut connection = mysql_async::Conn::from_url(server.url("app"))
        .await
        .unwrap();
    let [stale, newest] = stale_and_newest("a").await;

    // The plain statement stores 0 for a stale holder, whose claim a later hold can share.
    let claim = newest.claim();
    server.query(&format!(
        "INSERT INTO app.leasehold_fence VALUES ('a', 0, '{claim}')"
    ));

    let mut tx = connection
        .start_transaction(Default::default())
        .await
        .unwrap();
    let mut results = Vec::new();
    for guard in [&newest, &stale, &stale] {
        let result = guard.fence_with(Dialect::MySql, |sql| tx.query_drop(sql));
        results.push(result.await);
    }
    tx.commit().await.unwrap();

    assert_matches!(
        results[..],
        [Ok(()), Err(FenceError::Stale), Err(FenceError::Stale)]
    );
    let stored = connection.query_first("SELECT token FROM leasehold_fence");
    assert_eq!(stored.await.unwrap(), Some(newest.token().as_u64()));
}

#[test]
fn sqlite_rejects_stale_holder() {
    let database = rusqlite::Connection::open_in_memory().unwrap();
    database
        .execute(fence(1, 1).sql("stock").create_table, [])
        .unwrap();
    for (fence, may_write) in writers() {
        let SqlFence {
            sql,
            resource,
            token,
            claim,
            ..
        } = fence.sql("stock");
        let result = database.execute(sql, (resource, token, claim));
        assert_eq!(result.is_ok(), may_write, "{fence}: {result:?}");
    }
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn redis_rejects_stale_holder() {
    let server = RedisServer::start();
    let mut connection = server.connection();

    for (fence, may_write) in writers() {
        let script = fence.redis("stock");
        let mut set = redis::cmd("EVAL");
        set.arg(script.script)
            .arg(2)
            .arg(script.value_key)
            .arg(script.fence_key);
        let set = set
            .arg(script.token)
            .arg(script.claim)
            .arg(fence.to_string());

        let reply = set.exec(&mut connection);
        assert_eq!(reply.is_ok(), may_write, "{fence}: {reply:?}");

        if let Err(error) = reply {
            assert_eq!(error.code(), Some("STALE"));
        }
        let value: String = server.query(&["GET", "stock"]);
        assert_eq!(value == fence.to_string(), may_write);
    }
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn redis_read_shuts_out_older_holders() {
    let server = RedisServer::start();
    let mut connection = server.connection();
    let () = server.query(&["SET", "stock", "1"]);

    for (fence, is_newest) in writers() {
        let call = fence.redis("stock");
        let mut get = redis::cmd("EVAL");
        get.arg(call.read_script)
            .arg(2)
            .arg(call.value_key)
            .arg(call.fence_key);
        let stock = get
            .arg(call.token)
            .arg(call.claim)
            .query::<u32>(&mut connection);

        let expected = if is_newest {
            Ok(&1)
        } else {
            Err(Some("STALE"))
        };
        assert_eq!(
            stock.as_ref().map_err(redis::RedisError::code),
            expected,
            "{fence}"
        );
    }
}

#[tokio::test]
async fn only_exclusive_holders_of_a_set_can_fence() {
    let client = Client::connect("memory:").await.unwrap();
    let writer = client.rw_lock("b").unwrap().write();
    let set = LockSet::new([writer, client.mutex("a").unwrap()])
        .unwrap()
        .acquire()
        .await
        .unwrap();
    let [a, b] = set.guards() else {
        panic!("{set:?}")
    };

    assert_eq!(set.fences().unwrap(), [("a", a.fence()), ("b", b.fence())]);

    b.downgrade().await.unwrap();
    assert_eq!(set.fences().unwrap_err().kind(), ErrorKind::Config);
}

#[tokio::test]
async fn checker_rejects_stale_holder() {
    let checker = Checker::new();
    for (fence, may_write) in writers() {
        let result = checker.enter("stock", fence).await;
        assert_eq!(result.is_ok(), may_write, "{fence}: {result:?}");
        if let Err(error) = result {
            assert_eq!(error.kind(), ErrorKind::Lost);
        }
    }
    assert!(checker.enter("another", fence(1, 1)).await.is_ok());
}

#[tokio::test]
async fn newer_holder_waits_for_write_in_progress() {
    let checker = Checker::new();
    let writing = checker.enter("stock", fence(1, 1)).await.unwrap();

    let newer = checker.enter("stock", fence(2, 2));
    assert!(
        tokio::time::timeout(Duration::from_millis(10), newer)
            .await
            .is_err()
    );
    drop(writing);

    assert!(checker.enter("stock", fence(2, 2)).await.is_ok());
}

#[tokio::test]
async fn fence_of_guard_round_trips_as_text() {
    let client = Client::connect("memory:").await.unwrap();
    let guard = client.mutex("a").unwrap().acquire().await.unwrap();
    let fence: Fence = guard.fence().to_string().parse().unwrap();
    assert_eq!((fence.token, fence.claim), (guard.token(), guard.claim()));
}

/// Returns a holder that has lost its lock, and its successor.
async fn stale_and_newest(name: &str) -> [Guard; 2] {
    let client = Client::connect("memory:").await.unwrap();
    let lock = client.mutex(name).unwrap().local_queue(false);

    let stale = lock.acquire().await.unwrap();
    client.revoke_now(name).await.unwrap();
    [stale, lock.acquire().await.unwrap()]
}

#[tokio::test]
async fn script_and_statement_share_a_row_in_sqlite() {
    let name = format!("'账\u{1f600};{}", "x".repeat(500));
    let [stale, newest] = stale_and_newest(&name).await;

    for encoding in ["UTF-8", "UTF-16"] {
        let mut database = rusqlite::Connection::open_in_memory().unwrap();
        database.pragma_update(None, "encoding", encoding).unwrap();
        let write = newest.fence().sql(&name);
        database.execute(write.create_table, []).unwrap();
        database
            .execute(write.sql, (write.resource, write.token, write.claim))
            .unwrap();

        let tx = database.transaction().unwrap();
        let results = [&stale, &newest]
            .map(|guard| guard.blocking_fence_with(Dialect::Sqlite, |sql| tx.execute_batch(sql)));

        assert_matches!(results, [Err(FenceError::Stale), Ok(())]);
    }
}

#[tokio::test]
#[cfg(feature = "_servers")]
async fn script_runs_through_mysql_async() {
    use mysql_async::prelude::Queryable;

    // The result must not depend on the language of the server's messages.
    let server = MysqlServer::start_with(&["--lc-messages=de_DE", "--sql-mode=ANSI"]);
    server.query("CREATE DATABASE app");
    let mut connection = mysql_async::Conn::from_url(server.url("app"))
        .await
        .unwrap();
    connection
        .query_drop(Dialect::MySql.create_table())
        .await
        .unwrap();
    let [stale, newest] = stale_and_newest("a").await;

    let mut results = Vec::new();
    for guard in [newest, stale] {
        let mut tx = connection
            .start_transaction(Default::default())
            .await
            .unwrap();
        results.push(
            guard
                .fence_with(Dialect::MySql, |sql| tx.query_drop(sql))
                .await,
        );
        tx.commit().await.unwrap();
    }

    assert_matches!(results[..], [Ok(()), Err(FenceError::Stale)]);
}

#[tokio::test]
#[cfg(feature = "_servers")]
async fn only_a_snapshot_from_before_the_last_commit_fails_on_mysql() {
    let server = mysql_without_check();
    let pool = MySqlPool::connect(&server.url("app")).await.unwrap();
    let client = Client::connect("memory:").await.unwrap();
    let lock = client.mutex("a").unwrap();
    let begin = async |has_read: bool| {
        let mut tx = pool.begin().await.unwrap();
        if has_read {
            let read = sqlx::query("SELECT count(*) FROM leasehold_fence");
            read.execute(&mut *tx).await.unwrap();
        }
        tx
    };
    let fence = async |mut tx: sqlx::Transaction<'_, sqlx::MySql>| {
        let guard = lock.acquire().await.unwrap();
        guard
            .fence_with(Dialect::MySql, |sql| {
                sqlx::Executor::execute(&mut *tx, sqlx::AssertSqlSafe(sql))
            })
            .await?;
        tx.commit().await.map_err(FenceError::Driver)
    };

    // The first round creates the fence's row after the snapshot, and the second changes it.
    for _ in 0..2 {
        let (early_reader, early_without_read) = (begin(true).await, begin(false).await);
        fence(begin(false).await).await.unwrap();

        let error = fence(early_reader).await.unwrap_err();
        assert!(error.to_string().contains("retry in a new transaction"));
        fence(early_without_read).await.unwrap();
        fence(begin(true).await).await.unwrap();
    }
}

#[tokio::test]
async fn function_that_executes_nothing_is_rejected() {
    let [_, guard] = stale_and_newest("a").await;

    for dialect in [Dialect::MySql, Dialect::Sqlite] {
        let result = guard.fence_with(dialect, async |_| Ok::<(), ()>(())).await;

        assert!(result.unwrap_err().to_string().contains("execute all"));
    }
}

#[tokio::test]
async fn error_that_quotes_the_script_stays_a_driver_error() {
    let [_, guard] = stale_and_newest("a_newer_holder_has_written").await;

    for dialect in [Dialect::Postgres, Dialect::MySql, Dialect::Sqlite] {
        let result = guard
            .fence_with(dialect, async |sql| Err::<(), _>(sql))
            .await;

        assert_matches!(result, Err(FenceError::Driver(_)));
    }
}

#[tokio::test]
async fn reader_cannot_run_the_script() {
    let client = Client::connect("memory:").await.unwrap();
    let reader = client.rw_lock("a").unwrap().read().acquire().await.unwrap();

    let result = reader.blocking_fence_with(Dialect::Postgres, |_| Err::<(), _>("executed"));

    assert_matches!(result, Err(FenceError::Invalid(_)));
}
