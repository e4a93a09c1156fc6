//! A transaction fails if the lock was lost, and delays the lock's next holder until it ends.

use crate::support::scenarios::acquire;
use leasehold::{Client, ErrorKind, Guard, TransactionCheck};
use leasehold_testkit::mysql::MysqlServer;
use leasehold_testkit::postgres::PostgresServer;
use leasehold_testkit::process::wait_until;
use leasehold_testkit::sqlx::{self, AssertSqlSafe, MySqlPool, PgPool};
use rusqlite::Connection;
use std::time::Duration;

/// Sells one piece under a lock, with a PostgreSQL or MySQL pool.
macro_rules! sell {
    ($pool:expr, $check:expr, $before_commit:expr) => {
        async {
            let mut transaction = $pool.begin().await?;
            sqlx::query("UPDATE stock SET pieces = pieces - 1")
                .execute(&mut *transaction)
                .await?;
            let TransactionCheck {
                sql,
                resource,
                claim,
                ..
            } = $check;
            sqlx::query(AssertSqlSafe(sql))
                .bind(resource)
                .bind(claim)
                .execute(&mut *transaction)
                .await?;
            $before_commit.await;
            transaction.commit().await
        }
    };
}

/// Checks that a sale under the lock commits, and that a sale after its loss fails.
macro_rules! check_transactions {
    ($url:expr, $pool:expr) => {
        let url = $url;
        let pool = $pool;
        sqlx::query("CREATE TABLE stock (pieces int)")
            .execute(&pool)
            .await
            .unwrap();
        sqlx::query("INSERT INTO stock VALUES (10)")
            .execute(&pool)
            .await
            .unwrap();
        let client = Client::connect(url).await.unwrap();
        let other = Client::connect(url).await.unwrap();
        let guard = acquire(&client, "it's one").await;

        sell!(pool, guard.transaction_check().unwrap(), async {})
            .await
            .unwrap();

        let revoke = assert_revoke_blocks(&other, &guard);
        sell!(pool, guard.transaction_check().unwrap(), revoke)
            .await
            .unwrap();

        other.revoke_now("it's one").await.unwrap();
        let next = acquire(&other, "it's one").await;
        sell!(pool, guard.transaction_check().unwrap(), async {})
            .await
            .expect_err("the lock was lost");
        sell!(pool, next.transaction_check().unwrap(), async {})
            .await
            .unwrap();
        let stock: (i32,) = sqlx::query_as("SELECT pieces FROM stock")
            .fetch_one(&pool)
            .await
            .unwrap();
        assert_eq!(stock, (7,));
    };
}

/// While a transaction is open, even an operator cannot revoke the lock.
async fn assert_revoke_blocks(other: &Client, guard: &Guard) {
    let revoke = other.revoke(guard.resource(), true);
    let result = tokio::time::timeout(Duration::from_millis(500), revoke).await;
    assert!(
        !matches!(result, Ok(Ok(_))),
        "the lock was revoked during the transaction"
    );
}

#[tokio::test]
async fn postgres_transaction_fails_if_lock_was_lost() {
    let server = PostgresServer::start();
    check_transactions!(&server.url(), PgPool::connect(&server.url()).await.unwrap());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_transaction_is_safe_and_blocks_no_other_lock() {
    let server = PostgresServer::start();
    let connections = |filter: &str| {
        let select = "SELECT pid FROM pg_stat_activity WHERE application_name = 'leasehold'";
        server.query(&format!("{select} {filter} ORDER BY pid"))
    };
    let client = Client::connect(&server.url()).await.unwrap();
    let lock = |name: &str| client.mutex(name).unwrap().ttl(Duration::from_secs(8));
    let guard = lock("a").acquire().await.unwrap();
    let pool = PgPool::connect(&server.url()).await.unwrap();
    let mut transaction = pool.begin().await.unwrap();
    let TransactionCheck {
        sql,
        resource,
        claim,
        ..
    } = guard.transaction_check().unwrap();
    sqlx::query(AssertSqlSafe(sql))
        .bind(resource)
        .bind(claim)
        .execute(&mut *transaction)
        .await
        .unwrap();

    // While the first lock is held, a second one uses its own connection.
    lock("b").acquire().await.unwrap().release().await.unwrap();
    let before = connections("");
    wait_until("no renewal waits for the transaction", || {
        connections("AND wait_event_type = 'Lock'").len() == 1
    });
    lock("c").acquire().await.unwrap().release().await.unwrap();

    assert_eq!(connections(""), before, "a connection was replaced");
    transaction.commit().await.unwrap();
}

#[tokio::test]
async fn mysql_transaction_fails_if_lock_was_lost() {
    let server = MysqlServer::start();
    server.query("CREATE DATABASE app");
    check_transactions!(
        &server.url("app"),
        MySqlPool::connect(&server.url("app")).await.unwrap()
    );
}

/// Bound parameters have the collation of the client's connection, and the record has none.
#[tokio::test]
async fn mysql_check_works_with_any_client_collation() {
    let server = MysqlServer::start();
    server.query("CREATE DATABASE app");
    let client = Client::connect(&server.url("app")).await.unwrap();
    let guard = acquire(&client, "a").await;

    for collation in ["utf8mb4_bin", "utf8mb4_general_ci", "utf8mb4_unicode_ci"] {
        let pool = MySqlPool::connect(&server.url("app")).await.unwrap();
        let mut connection = pool.acquire().await.unwrap();
        let set_names = format!("SET NAMES utf8mb4 COLLATE {collation}");
        sqlx::query(AssertSqlSafe(set_names))
            .execute(&mut *connection)
            .await
            .unwrap();

        let TransactionCheck {
            sql,
            resource,
            claim,
            ..
        } = guard.transaction_check().unwrap();
        let check = sqlx::query(AssertSqlSafe(sql)).bind(resource).bind(claim);
        check
            .execute(&mut *connection)
            .await
            .unwrap_or_else(|error| panic!("{collation}: {error}"));
    }
}

#[tokio::test]
async fn sqlite_transaction_fails_if_lock_was_lost() {
    let directory = tempfile::tempdir().unwrap();
    let locks = directory.path().join("locks.db");
    let app = directory.path().join("app.db");
    let url = format!("sqlite:{}", locks.display());
    let client = Client::connect(&url).await.unwrap();
    let other = Client::connect(&url).await.unwrap();
    let mut app = Connection::open(app).unwrap();
    app.execute("ATTACH DATABASE ?1 AS leasehold", [locks.to_str()])
        .unwrap();
    app.execute_batch("CREATE TABLE stock (pieces int); INSERT INTO stock VALUES (10)")
        .unwrap();
    let mut sell = |guard: &Guard| -> rusqlite::Result<()> {
        let transaction = app.transaction()?;
        transaction.execute("UPDATE stock SET pieces = pieces - 1", [])?;
        let check = guard.transaction_check().unwrap();
        transaction.execute(&check.sql, [check.resource, check.claim])?;
        transaction.commit()
    };
    let guard = acquire(&client, "it's one").await;

    sell(&guard).unwrap();
    other.revoke_now("it's one").await.unwrap();
    let next = acquire(&other, "it's one").await;
    sell(&guard).expect_err("the lock was lost");
    sell(&next).unwrap();

    assert_eq!(
        app.query_row("SELECT pieces FROM stock", [], |row| row.get(0)),
        Ok(8)
    );
}

#[tokio::test]
async fn released_hold_fails_check_beside_local_successor() {
    let server = PostgresServer::start();
    server.query("CREATE TABLE stock AS SELECT 10 AS pieces");
    let pool = PgPool::connect(&server.url()).await.unwrap();
    let client = Client::connect(&server.url()).await.unwrap();
    let lock = client.mutex("a").unwrap();
    let mut guard = lock.acquire().await.unwrap();

    // A client hands a lock off only once it has reserved tokens for its waiting tasks.
    for _ in 0..5 {
        let check = guard.transaction_check().unwrap();
        let (next, _) = tokio::join!(biased; lock.acquire(), guard.release());
        guard = next.unwrap();

        sell!(pool, check, async {})
            .await
            .expect_err("the lock was released");
    }
}

#[tokio::test]
async fn store_without_sql_suggests_fencing_token() {
    let client = Client::connect("memory:").await.unwrap();
    let error = acquire(&client, "a").await.transaction_check().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unsupported);
    assert!(error.to_string().contains("fencing token"), "{error}");
}
