//! A database that is restored, emptied or reset while a client stays connected.
#![cfg(all(feature = "postgres", feature = "mysql"))]

use crate::support::scenarios::acquire;
use futures_util::future::join_all;
use leasehold::{Client, Guard};
use leasehold_testkit::mysql::MysqlServer;
use leasehold_testkit::postgres::{Pooler, PostgresServer};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(30);

const RESET_SEQUENCE: &str = "TRUNCATE leasehold.lock; SELECT setval('leasehold.version', 1)";

/// A holder that finds its table emptied would reconnect, which also raises the counter.
async fn connect_without_recovery(url: &str) -> Client {
    Client::connect(&format!("{url}?recovery=off"))
        .await
        .unwrap()
}

fn start_mysql(options: &[&str]) -> MysqlServer {
    let server = MysqlServer::start_with(options);
    server.query("CREATE DATABASE leasehold");
    server
}

async fn release(guard: Guard) -> u64 {
    let token = guard.token().as_u64();
    guard.release().await.unwrap();
    token
}

async fn next_token(client: &Client) -> u64 {
    release(acquire(client, "a").await).await
}

async fn assert_tokens_increase(url: &str, restore: impl Fn()) {
    let client = connect_without_recovery(url).await;

    // A cooldown after the discarded grant would outlast the timeout.
    let before = next_token(&client).await;
    restore();
    let lock = client.mutex("cooldown").unwrap().min_hold(TIMEOUT * 10);
    let guard = lock.acquire_timeout(TIMEOUT).await.unwrap().unwrap();
    assert!(release(guard).await > before);

    let before = next_token(&client).await;
    restore();
    let guard = client.mutex("a").unwrap().try_acquire().await.unwrap();
    assert!(release(guard.unwrap()).await > before);

    let before = next_token(&client).await;
    restore();
    let burst = (0..30).map(async |number| {
        let lock = client.semaphore(format!("b{}", number / 3), 3).unwrap();
        lock.acquire_timeout(TIMEOUT).await.unwrap().unwrap()
    });
    for guard in join_all(burst).await {
        assert!(release(guard).await > before);
    }

    assert_eq!(client.warnings(), [""; 0]);
    assert!(client.list().await.unwrap().is_empty());
}

#[tokio::test]
async fn postgres_tokens_increase_after_a_restore() {
    let server = PostgresServer::start();
    let pooler = Pooler::start(&server);

    for url in [server.url(), pooler.url()] {
        assert_tokens_increase(&url, || drop(server.query(RESET_SEQUENCE))).await;
    }
}

#[tokio::test]
async fn mysql_tokens_increase_after_a_truncate() {
    let server = start_mysql(&[]);
    let truncate = || drop(server.query("TRUNCATE leasehold.leasehold_lock"));

    assert_tokens_increase(&server.url("leasehold"), truncate).await;
}

#[tokio::test]
async fn postgres_waiter_discards_a_notified_low_token() {
    let server = PostgresServer::start();
    let holder = Client::connect(&server.url()).await.unwrap();
    let waiter = Client::connect(&server.url()).await.unwrap();
    let before = next_token(&waiter).await;
    let held = acquire(&holder, "a").await;

    let lower_and_release = async {
        while holder.inspect("a").await.unwrap().waiters.is_empty() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        server.query("SELECT setval('leasehold.version', 1)");
        held.release().await.unwrap();
    };
    let (after, ()) = tokio::join!(next_token(&waiter), lower_and_release);

    assert!(after > before, "{after} follows {before}");
}

#[tokio::test]
async fn postgres_with_a_clock_behind_grants_no_lower_token() {
    let server = PostgresServer::start();
    let client = connect_without_recovery(&server.url()).await;
    server.query(
        "SELECT setval('leasehold.version', last_value + 86400000000) FROM leasehold.version",
    );
    let before = next_token(&client).await;

    server.query(RESET_SEQUENCE);
    assert_tokens_have_fallen(&client).await;

    server.query(&format!("SELECT setval('leasehold.version', {before})"));
    assert!(next_token(&client).await > before);
}

async fn assert_tokens_have_fallen(client: &Client) {
    for _ in 0..2 {
        let lock = client.mutex("a").unwrap();
        let failed = tokio::time::timeout(TIMEOUT, lock.acquire()).await;

        let error = failed.unwrap().unwrap_err();
        assert!(error.to_string().contains("tokens have fallen"), "{error}");
    }
}

#[cfg(feature = "etcd")]
#[tokio::test]
async fn recreated_etcd_grants_no_lower_token() {
    let servers = [(); 2].map(|()| leasehold_testkit::etcd::EtcdServer::start());
    let proxy = leasehold_testkit::proxy::Proxy::for_port(servers[0].port());
    let url = format!("etcd://127.0.0.1:{}", proxy.port());
    let client = Client::connect(&url).await.unwrap();
    for _ in 0..100 {
        next_token(&client).await;
    }

    proxy.redirect_to(servers[1].port());
    proxy.reset_connections();

    assert_tokens_have_fallen(&client).await;
    let restarted = Client::connect(&url).await.unwrap();
    release(acquire(&restarted, "a").await).await;
}

#[tokio::test]
async fn mysql_with_several_writers_accepts_a_lower_token() {
    let server = start_mysql(&["--auto-increment-increment=7"]);
    let client = Client::connect(&server.url("leasehold")).await.unwrap();
    let before = next_token(&client).await;

    server.query("TRUNCATE leasehold.leasehold_lock");

    assert!(next_token(&client).await < before);
    assert_eq!(client.warnings(), [""; 0]);
}

/// `query` executes SQL as an administrator.
async fn assert_error_repairs_tokens(url: &str, drop_sql: &str, query: impl Fn(&str)) {
    let before = next_token(&Client::connect(url).await.unwrap()).await;
    // This client has seen no token, so only the SQL can raise its next one.
    let client = Client::connect(url).await.unwrap();
    query(drop_sql);

    let error = client.mutex("a").unwrap().try_acquire().await.unwrap_err();
    let message = error.to_string();
    assert!(
        message.contains("any new client or `leasehold doctor` creates"),
        "{message}"
    );
    query(message.split_once("runs:\n").unwrap().1);

    assert!(next_token(&client).await > before);
}

#[tokio::test]
async fn postgres_sql_for_dropped_tables_raises_tokens() {
    let server = PostgresServer::start();
    let query = |sql: &str| drop(server.query(sql));

    assert_error_repairs_tokens(&server.url(), "DROP SCHEMA leasehold CASCADE", query).await;
}

#[tokio::test]
async fn mysql_sql_for_a_dropped_table_raises_tokens() {
    let server = start_mysql(&[]);
    server.query("CREATE USER app; GRANT ALL ON leasehold.* TO app");
    let url = server.url("leasehold").replace("root@", "app@");
    let query = |sql: &str| drop(server.query(sql));

    assert_error_repairs_tokens(&url, "DROP TABLE leasehold.leasehold_lock", query).await;
}
