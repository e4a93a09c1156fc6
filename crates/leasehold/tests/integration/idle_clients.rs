//! An idle client lets a database that scales to zero sleep, and its next call wakes it.

use crate::support::databases::Database;
use crate::support::scenarios::until;
use futures_util::future::join_all;
use leasehold::{Client, Lock};
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::redis::RedisServer;
use std::time::Duration;
use tokio::time::sleep;

/// Longer than a client needs to count as idle.
const IDLE_TIME: Duration = Duration::from_secs(6);

/// Longer than the delay between two attempts to connect.
const QUIET_TIME: Duration = Duration::from_millis(1500);

fn mutex(client: &Client, name: &str) -> Lock {
    client.mutex(name).unwrap().ttl(Duration::from_mins(10))
}

/// Returns a client that has used several locks, and so has several connections.
async fn used_client(database: &Database, name: &str) -> (Proxy, Client) {
    let (proxy, url) = database.proxy();
    let client = Client::connect(&url).await.unwrap();

    let first = mutex(&client, name).acquire().await.unwrap();
    let second = mutex(&client, &format!("{name}:2")).acquire().await;
    second.unwrap().release().await.unwrap();
    first.release().await.unwrap();
    (proxy, client)
}

/// Closes the connections of an idle client, and makes new ones slower than a request may be.
async fn suspend(database: &Database, proxy: &Proxy) {
    sleep(IDLE_TIME).await;
    proxy.reset_connections();
    sleep(QUIET_TIME).await;
    assert_eq!(proxy.connection_count(), 0, "{}", database.url());

    // MySQL needs more round trips to connect.
    let is_mysql = matches!(database, Database::Mysql(_));
    proxy.set_delay(Duration::from_millis(if is_mysql { 90 } else { 220 }));
}

async fn assert_next_call_reconnects(database: &Database) {
    let non_blocking = async {
        let (proxy, client) = used_client(database, "a").await;
        suspend(database, &proxy).await;
        assert!(mutex(&client, "a").try_acquire().await.unwrap().is_some());
    };
    let with_timeout = async {
        let (proxy, client) = used_client(database, "b").await;
        suspend(database, &proxy).await;
        let lock = mutex(&client, "b");
        let guard = lock.acquire_timeout(Duration::from_secs(2)).await;
        assert!(guard.unwrap().is_some());
    };
    let read = async {
        let (proxy, client) = used_client(database, "c").await;
        suspend(database, &proxy).await;
        client.inspect("c").await.unwrap();
    };

    tokio::join!(
        non_blocking,
        with_timeout,
        read,
        assert_no_old_error(database)
    );
}

/// The client becomes idle during an outage, which ends before its next call.
async fn assert_no_old_error(database: &Database) {
    let (proxy, client) = used_client(database, "d").await;
    proxy.reject_connections(true);
    proxy.reset_connections();
    until("the outage is reported", async || {
        client.inspect("d").await.is_err()
    })
    .await;
    sleep(IDLE_TIME + QUIET_TIME).await;

    proxy.reject_connections(false);
    sleep(QUIET_TIME).await;

    assert_eq!(proxy.connection_count(), 0, "{}", database.url());
    assert!(mutex(&client, "d").try_acquire().await.unwrap().is_some());
}

#[tokio::test]
async fn idle_client_reconnects_only_at_its_next_call() {
    let databases = [Database::postgres(), Database::mysql()];

    join_all(databases.iter().map(assert_next_call_reconnects)).await;
}

async fn assert_reconnects(proxy: &Proxy) {
    sleep(IDLE_TIME).await;
    proxy.reset_connections();
    until("the client reconnects", async || {
        proxy.connection_count() > 0
    })
    .await;
}

async fn assert_work_reconnects(database: &Database) {
    let holder = async {
        let (proxy, client) = used_client(database, "a").await;
        let _guard = mutex(&client, "a").acquire().await.unwrap();
        assert_reconnects(&proxy).await;
    };
    let watch = async {
        let (proxy, client) = used_client(database, "b").await;
        let free = client.inspect("b").await.unwrap();
        tokio::select! {
            changed = client.changed("b", &free) => panic!("{changed:?}"),
            () = assert_reconnects(&proxy) => {}
        }
    };
    let pending_release = async {
        let (proxy, client) = used_client(database, "c").await;
        let guard = mutex(&client, "c").acquire().await.unwrap();
        proxy.reject_connections(true);
        proxy.reset_connections();
        drop(guard);
        sleep(IDLE_TIME).await;
        proxy.reject_connections(false);

        let other = Client::connect(&database.url()).await.unwrap();
        let lock = mutex(&other, "c");
        let guard = lock.acquire_timeout(Duration::from_mins(1)).await;
        assert!(guard.unwrap().is_some());
    };
    let fallback = async {
        let redis = RedisServer::start();
        let (proxy, url) = database.proxy();
        // The access lease is renewed only after this test.
        let builder = Client::builder().fallback(format!("{url}?access_lease_ms=600000"));
        let client = builder.connect(&redis.url()).await.unwrap();
        let _guard = mutex(&client, "d").acquire().await.unwrap();
        assert_reconnects(&proxy).await;
    };

    tokio::join!(holder, watch, pending_release, fallback);
}

#[tokio::test]
async fn client_with_work_reconnects_without_a_call() {
    let databases = [Database::postgres(), Database::mysql()];

    join_all(databases.iter().map(assert_work_reconnects)).await;
}

/// Longer than MySQL's pings go on.
const LONG_IDLE_TIME: Duration = Duration::from_secs(330);

async fn assert_forgotten_connections_are_replaced(database: &Database) {
    let (proxy, client) = used_client(database, "a").await;
    sleep(LONG_IDLE_TIME).await;

    proxy.forget_connections();

    assert!(mutex(&client, "a").try_acquire().await.unwrap().is_some());
}

#[tokio::test]
#[ignore = "run by `cargo xtask test --long`"]
async fn call_succeeds_after_a_nat_forgot_the_connections() {
    let databases = [Database::postgres(), Database::pooled(), Database::mysql()];

    join_all(
        databases
            .iter()
            .map(assert_forgotten_connections_are_replaced),
    )
    .await;
}
