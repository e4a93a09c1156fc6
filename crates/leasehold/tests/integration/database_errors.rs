//! A database's permanent errors end a wait at once, and its conflicts never reach the caller.

use crate::support::databases::Database;
use crate::support::scenarios::open_error;
use futures_util::future::join_all;
use leasehold::{Client, Error, ErrorKind, Lock};
use leasehold_testkit::postgres::PostgresServer;
use std::time::Duration;

/// Returns the error with which waiting for a lock must fail.
async fn wait_error(lock: Lock) -> Error {
    let result = tokio::time::timeout(Duration::from_secs(20), lock.acquire()).await;
    result
        .expect("the error is treated as an outage")
        .expect_err("the lock must not be granted")
}

#[tokio::test]
async fn postgres_text_outside_encoding_fails_only_its_lock() {
    let server = PostgresServer::start();
    server.query("CREATE DATABASE latin ENCODING 'LATIN1' TEMPLATE template0");
    let url = format!("postgres://postgres@127.0.0.1:{}/latin", server.port());
    let client = Client::connect(&url).await.unwrap();
    let mutex = |name: &str| client.mutex(name).unwrap();

    // These requests share a batch.
    let valid = [
        mutex("a"),
        mutex("café"),
        mutex("labelled").label("Łódź 🔒"),
    ];
    let invalid = [mutex("łódź"), mutex("锁")];
    let (guards, errors) = tokio::join!(
        join_all(valid.iter().map(Lock::acquire)),
        join_all(invalid.into_iter().map(wait_error))
    );

    assert!(guards.iter().all(Result::is_ok), "{guards:?}");
    let holders = client.inspect("labelled").await.unwrap().holders;
    assert_eq!(
        holders[0].client_info().unwrap().label.as_deref(),
        Some("Łódź 🔒")
    );
    for error in errors {
        assert_eq!(error.kind(), ErrorKind::Config, "{error:?}");
        assert!(error.to_string().contains("encoding"), "{error}");
        assert!(format!("{error:?}").contains("LATIN1"), "{error:?}");
    }
}

async fn assert_altered_table_ends_wait(database: Database) {
    let client = Client::connect(&database.url()).await.unwrap();
    database.query("ALTER TABLE {table} RENAME COLUMN body TO content");

    let error = wait_error(client.mutex("a").unwrap()).await;

    assert_eq!(error.kind(), ErrorKind::Unsupported, "{error:?}");
    assert!(format!("{error:?}").contains("body"), "{error:?}");
}

#[tokio::test]
async fn postgres_altered_table_ends_a_wait() {
    assert_altered_table_ends_wait(Database::postgres()).await;
}

#[tokio::test]
async fn mysql_altered_table_ends_a_wait() {
    assert_altered_table_ends_wait(Database::mysql()).await;
}

#[tokio::test]
async fn pooled_login_errors_are_permanent() {
    let database = Database::pooled();

    let (unknown_user, _) = open_error(&database.url().replace("postgres@", "stranger@")).await;
    let (unknown_database, message) = open_error(&format!("{}2", database.url())).await;

    assert_eq!(unknown_user, ErrorKind::Permission);
    assert_eq!(unknown_database, ErrorKind::Config, "{message}");
}

#[tokio::test]
async fn mysql_locked_or_expired_account_is_permanent() {
    let database = Database::mysql();

    for (user, state, reason) in [
        ("locked", "ACCOUNT LOCK", "locked"),
        ("expired", "PASSWORD EXPIRE", "expired"),
    ] {
        database.query(&format!(
            "CREATE USER {user} IDENTIFIED BY 'right' {state}; GRANT ALL ON app.* TO {user}"
        ));

        let url = database.url().replace("root@", &format!("{user}:right@"));
        let (kind, message) = open_error(&url).await;

        assert!(
            kind == ErrorKind::Permission && message.contains(reason),
            "{kind:?}: {message}"
        );
    }
}

/// A sequence is not rolled back, so only the first write fails.
#[tokio::test]
async fn postgres_serialization_failure_is_retried() {
    let database = Database::postgres();
    let client = Client::connect(&database.url()).await.unwrap();
    database.query(
        "CREATE SEQUENCE writes;
         CREATE FUNCTION conflict() RETURNS trigger LANGUAGE plpgsql AS
           'BEGIN IF nextval(''writes'') = 1 THEN RAISE serialization_failure; END IF; RETURN NEW; END';
         CREATE TRIGGER conflict BEFORE INSERT ON {table} FOR EACH ROW EXECUTE FUNCTION conflict()",
    );

    let guard = client.mutex("a").unwrap().try_acquire().await.unwrap();

    assert!(guard.is_some());
    assert_eq!(database.query("SELECT last_value FROM writes"), ["2"]);
}

/// A user variable is not rolled back, so only the first write of each connection fails.
#[tokio::test]
async fn mysql_conflicts_are_retried() {
    let database = Database::mysql();
    let conflicts = [
        (1213, "a deadlock, or a conflict in Galera"),
        (3101, "a conflict in Group Replication"),
        (1180, "Got error 149 - Lock deadlock during COMMIT"),
    ];

    for (code, message) in conflicts {
        let client = Client::connect(&database.url()).await.unwrap();
        database.query(&format!(
            "DELIMITER //
             CREATE TRIGGER app.conflict BEFORE INSERT ON {{table}} FOR EACH ROW IF @failed IS NULL THEN
               SET @failed = 1; SIGNAL SQLSTATE '40001' SET MYSQL_ERRNO = {code}, MESSAGE_TEXT = '{message}';
             END IF//"
        ));

        let guard = client.mutex(message).unwrap().try_acquire().await.unwrap();

        assert!(guard.is_some(), "{message}");
        database.query("DROP TRIGGER app.conflict");
    }
}
