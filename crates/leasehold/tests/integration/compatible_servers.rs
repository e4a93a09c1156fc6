//! On a pooler, or a server that only speaks a database's protocol, a lock works or says why not.

use crate::support::databases::Database;
use futures_util::future::join_all;
use leasehold::{Client, ErrorKind};
use leasehold_testkit::overlaps::OverlapCounter;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Returns a counter in front of the database, and a client that connects through it.
async fn counted_client(database: &Database) -> (OverlapCounter, Client) {
    // The errors for missing tables are followed by a fixed delay, which a stall could exceed.
    let url = database.url();
    Client::connect(&url).await.unwrap().shutdown().await;

    let port = url.rsplit([':', '/']).nth(1).unwrap();
    let counter = OverlapCounter::for_port(port.parse().unwrap());
    let url = url.replace(&format!(":{port}/"), &format!(":{}/", counter.port()));
    // The counter reads the messages, and knows no request for TLS.
    let client = Client::connect(&format!("{url}?sslmode=disable")).await;
    (counter, client.unwrap())
}

/// Takes turns with another client at several locks, beside reads that are cancelled or concurrent.
async fn contend(client: &Client, other: &Client) {
    let take_turns = async |client: &Client, number: usize| {
        let lock = client.mutex(format!("lock:{number}")).unwrap();
        for _ in 0..5 {
            let guard = lock.acquire().await.unwrap();
            sleep(Duration::from_millis(20)).await;
            guard.release().await.unwrap();
        }
    };
    let read = async {
        for _ in 0..10 {
            let _ = timeout(Duration::from_millis(1), client.list()).await;
            let (locks, location) = tokio::join!(client.list(), client.location());
            locks.unwrap();
            location.unwrap();
        }
    };

    tokio::join!(
        join_all((0..3).map(|number| take_turns(client, number))),
        join_all((0..3).map(|number| take_turns(other, number))),
        read
    );
}

#[tokio::test]
async fn statements_never_overlap_behind_a_pooler() {
    let database = Database::pooled();
    let (counter, client) = counted_client(&database).await;
    let other = Client::connect(&database.url()).await.unwrap();

    contend(&client, &other).await;

    assert_eq!(counter.overlaps(), 0);
}

#[tokio::test]
async fn failed_statement_keeps_its_turn_behind_a_pooler() {
    let database = Database::pooled();
    let (counter, client) = counted_client(&database).await;
    database.query(
        "CREATE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE disk_full; END';
         CREATE TRIGGER fail BEFORE INSERT ON {table} FOR EACH ROW EXECUTE FUNCTION fail()",
    );

    for _ in 0..5 {
        let lock = client.mutex("a").unwrap();
        assert!(lock.try_acquire().await.is_err());
        client.list().await.unwrap();
    }

    assert_eq!(counter.overlaps(), 0);
}

#[tokio::test]
async fn statements_overlap_on_a_direct_connection() {
    let database = Database::postgres();
    let (counter, client) = counted_client(&database).await;
    let before = counter.overlaps();

    contend(&client, &Client::connect(&database.url()).await.unwrap()).await;

    assert!(counter.overlaps() > before);
}

/// `trigger` makes the database reject each write to an existing row. Returns the errors of an
/// acquire and a resize.
async fn errors_of_rejected_writes(database: &Database, trigger: &str) -> [String; 2] {
    let holder = Client::connect(&database.url()).await.unwrap();
    let ttl = Duration::from_mins(10);
    let semaphore = holder.semaphore("pool", 2).unwrap().ttl(ttl);
    let _guard = semaphore.acquire().await.unwrap();
    let client = Client::connect(&database.url()).await.unwrap();
    database.query(trigger);
    let before = database.commit_count();

    let acquired = client.semaphore("pool", 2).unwrap().try_acquire().await;
    let resized = client.resize("pool", 3).await;

    let writes = database.commit_count() - before;
    assert!(writes < 40, "{writes} writes");
    [acquired.unwrap_err(), resized.unwrap_err()].map(|error| format!("{error:?}"))
}

/// The trigger draws the versions of a server whose counter is behind.
#[tokio::test]
async fn futile_writes_end_with_their_cause_on_mysql() {
    let trigger = "USE app; CREATE TRIGGER behind BEFORE INSERT ON leasehold_lock FOR EACH ROW SET NEW.version = 1";

    for error in errors_of_rejected_writes(&Database::mysql(), trigger).await {
        assert!(error.contains("no other client has written"), "{error}");
        assert!(error.contains("auto-increment counter"), "{error}");
    }
}

#[tokio::test]
async fn futile_writes_end_with_their_cause_on_postgres() {
    let trigger =
        "CREATE FUNCTION skip() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
        CREATE TRIGGER skip BEFORE UPDATE ON {table} FOR EACH ROW EXECUTE FUNCTION skip()";

    for error in errors_of_rejected_writes(&Database::postgres(), trigger).await {
        assert!(error.contains("no other client has written"), "{error}");
        assert!(error.contains("a trigger"), "{error}");
    }
}

#[tokio::test]
async fn missing_function_fails_the_first_connection() {
    for database in [Database::postgres(), Database::pooled()] {
        database.query("ALTER FUNCTION pg_notify RENAME TO gone");

        let error = Client::connect(&database.url()).await.unwrap_err();

        assert_eq!(error.kind(), ErrorKind::Unsupported);
        let text = format!("{error:?}");
        assert!(text.contains("lacks SQL that locks need"), "{text}");
        assert!(text.contains("pg_notify"), "{text}");
    }
}

#[tokio::test]
async fn client_of_yugabyte_is_warned_of_falling_tokens() {
    let database = Database::postgres();
    database.query(
        "ALTER FUNCTION version RENAME TO gone;
         CREATE FUNCTION public.version() RETURNS text LANGUAGE sql AS $$SELECT 'PostgreSQL 15.12-YB-2025.1.0.0-b0 on x86_64'$$",
    );

    let client = Client::connect(&database.url()).await.unwrap();

    assert!(client.warnings().concat().contains("tokens can fall"));
}

#[tokio::test]
async fn user_who_may_not_call_version_takes_locks() {
    let database = Database::postgres();
    database.query(
        "REVOKE EXECUTE ON FUNCTION version FROM PUBLIC;
         CREATE ROLE app LOGIN;
         GRANT CREATE ON DATABASE postgres TO app",
    );
    let url = database.url().replace("//postgres@", "//app@");
    assert_ne!(url, database.url());

    let client = Client::connect(&url).await.unwrap();

    let guard = client.mutex("a").unwrap().acquire().await.unwrap();
    guard.release().await.unwrap();
}

#[tokio::test]
async fn client_of_vitess_is_warned() {
    let database = Database::mysql_with(&["--version=8.0.30-Vitess"]);

    let client = Client::connect(&database.url()).await.unwrap();

    let warnings = client.warnings().concat();
    assert!(warnings.contains("Vitess is not supported"), "{warnings}");
}

/// MariaDB drops the table's option, which a stored table may lack.
#[tokio::test]
async fn tidb_table_without_a_shared_counter_is_reported() {
    let database = Database::mysql_with(&["--version=8.0.11-TiDB-v8.5.0"]);
    let is_warned = async || {
        let client = Client::connect(&database.url()).await.unwrap();
        client.warnings().concat().contains("AUTO_ID_CACHE")
    };
    assert!(!is_warned().await, "the client creates the table itself");

    assert!(is_warned().await);

    database.query("ALTER TABLE {table} COMMENT 'AUTO_ID_CACHE=1'");
    assert!(!is_warned().await);
}

/// The long tests run this on MySQL 5.7, which cannot skip locked rows.
#[tokio::test]
async fn client_holds_many_locks_on_mysql() {
    let database = Database::mysql();
    let client = Client::connect(&database.url()).await.unwrap();
    let names: Vec<String> = (0..50).map(|number| format!("lock:{number}")).collect();
    let acquire = async |name| client.mutex(name).unwrap().acquire().await.unwrap();

    let guards = join_all(names.iter().map(acquire)).await;
    assert_eq!(client.list().await.unwrap().len(), names.len());

    for released in join_all(guards.into_iter().map(|guard| guard.release())).await {
        released.unwrap();
    }
    assert!(client.list().await.unwrap().is_empty());
}
