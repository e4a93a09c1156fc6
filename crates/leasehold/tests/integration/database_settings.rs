//! Locks work with the server settings that administrators change.
//!
//! Each test starts a server with several such settings. It runs the conformance suites, a crowd,
//! and a transaction check, which uses the application's session and so all of its settings.

use crate::support::databases::Database;
use crate::support::scenarios::assert_no_locks;
use futures_util::{StreamExt, stream};
use leasehold::conformance::differential::differential;
use leasehold::conformance::{Pending, SUITES, Store};
use leasehold::engine::{Context, Engine};
use leasehold::engines;
use leasehold::runtime::Runtime;
use leasehold::{Client, Guard, Token};
use leasehold_testkit::postgres::{Pooler, PostgresServer};
use std::collections::BTreeMap;
use std::slice::from_ref;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::JoinSet;

/// Generates a test for each name, on the database that `$start` returns for its settings.
macro_rules! tests {
    ($start:path: $($name:ident = $settings:expr,)*) => {
        $(#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        #[ignore = "run by `cargo xtask test --long`"]
        async fn $name() {
            super::assert_locks_work(&$start(&$settings)).await;
        })*
    };
}

/// The encoding of a database, and the settings of its server.
struct PostgresSetup {
    encoding: &'static str,
    settings: &'static [&'static str],
}

const REPEATABLE_READ: PostgresSetup = PostgresSetup {
    encoding: "UTF8",
    settings: &[
        "default_transaction_isolation=repeatable read",
        "timezone=Pacific/Chatham",
        "datestyle=German",
        "standard_conforming_strings=off",
        "search_path=nowhere",
    ],
};

const SERIALIZABLE: PostgresSetup = PostgresSetup {
    encoding: "UTF8",
    settings: &["default_transaction_isolation=serializable"],
};

/// `SQL_ASCII` is the other encoding that can store all names of the suites.
const SHORT_TIMEOUTS: PostgresSetup = PostgresSetup {
    encoding: "SQL_ASCII",
    settings: &[
        "statement_timeout=5s",
        "lock_timeout=100ms",
        "idle_in_transaction_session_timeout=5s",
        "client_encoding=LATIN1",
    ],
};

const LATIN1: PostgresSetup = PostgresSetup {
    encoding: "LATIN1",
    settings: &["timezone=America/St_Johns"],
};

fn start_server(setup: &PostgresSetup) -> PostgresServer {
    PostgresServer::start_with_encoding(setup.encoding, setup.settings)
}

fn start_direct(setup: &PostgresSetup) -> Database {
    Database::Postgres(start_server(setup))
}

fn start_pooled(setup: &PostgresSetup) -> Database {
    let server = start_server(setup);
    Database::Pooled(Pooler::start(&server), server)
}

mod direct {
    tests! { super::start_direct:
        works_with_repeatable_read = super::REPEATABLE_READ,
        works_with_serializable = super::SERIALIZABLE,
        works_with_short_timeouts = super::SHORT_TIMEOUTS,
        works_with_latin1 = super::LATIN1,
    }
}

mod pooled {
    tests! { super::start_pooled:
        works_with_repeatable_read = super::REPEATABLE_READ,
        works_with_serializable = super::SERIALIZABLE,
        works_with_short_timeouts = super::SHORT_TIMEOUTS,
        works_with_latin1 = super::LATIN1,
    }
}

/// A server ignores an option with the prefix `loose` if only MySQL or only MariaDB has it.
mod mysql_server {
    tests! { super::Database::mysql_with:
        works_with_serializable_without_autocommit = [
            "--transaction-isolation=SERIALIZABLE",
            "--autocommit=0",
            "--completion-type=CHAIN",
            "--loose-innodb-snapshot-isolation=ON",
            "--default-time-zone=+13:00",
        ],
        works_with_ansi_mode_and_latin1 = [
            "--sql-mode=ANSI,NO_BACKSLASH_ESCAPES,NO_AUTO_VALUE_ON_ZERO,TRADITIONAL",
            "--character-set-server=latin1",
            "--loose-skip-character-set-client-handshake",
            "--transaction-isolation=READ-UNCOMMITTED",
            "--default-time-zone=-09:30",
        ],
        works_with_short_timeouts_and_small_limits = [
            "--loose-max-statement-time=5",
            "--loose-max-execution-time=5000",
            "--innodb-lock-wait-timeout=1",
            "--innodb-rollback-on-timeout",
            "--lock-wait-timeout=1",
            "--wait-timeout=10",
            "--max-allowed-packet=64K",
            "--innodb-autoinc-lock-mode=0",
        ],
        works_with_lax_mode_and_replication = [
            "--sql-mode=",
            "--character-set-server=utf8mb3",
            "--loose-skip-character-set-client-handshake",
            "--log-bin",
            "--sync-binlog=0",
            "--binlog-format=ROW",
            "--auto-increment-increment=3",
            "--auto-increment-offset=2",
            "--innodb-autoinc-lock-mode=2",
        ],
    }
}

#[tokio::test]
#[ignore = "run by `cargo xtask test --long`"]
async fn slow_database_answers_as_the_reference() {
    const SEED_WITH_LONG_QUEUE: u64 = 0x9d87_6b31_8278_2ff4;
    let database = Database::pooled();
    let (proxy, url) = database.proxy();
    proxy.set_delay(Duration::from_millis(20));
    let runtime = Runtime::with_thread("suites").unwrap();

    differential(&Fixture { url, runtime }, SEED_WITH_LONG_QUEUE, 300).await;
}

async fn assert_locks_work(database: &Database) {
    assert_crowd_takes_turns(&database.url()).await;
    assert_check_passes(database).await;
    assert_suites_pass(database).await;
}

/// How many suites run at once. They mostly wait for leases to expire.
const CONCURRENT_SUITES: usize = 3;

async fn assert_suites_pass(database: &Database) {
    let has_all_characters = match database {
        Database::Mysql(_) => true,
        _ => database.query("SHOW server_encoding") != ["LATIN1"],
    };
    let suites = SUITES
        .iter()
        .filter(|(name, _)| has_all_characters || !name.starts_with("names::"));

    let store = &Fixture {
        url: database.url(),
        runtime: Runtime::with_thread("suites").unwrap(),
    };
    stream::iter(suites)
        .for_each_concurrent(CONCURRENT_SUITES, |(_, suite)| suite(store))
        .await;
}

struct Fixture {
    url: String,
    runtime: Runtime,
}

impl Store for Fixture {
    fn runtime(&self) -> &Runtime {
        &self.runtime
    }

    fn connect(&self, context: Context) -> Pending<'_, Arc<dyn Engine>> {
        Box::pin(async move {
            let connected = engines::open(&self.url, context).await;
            connected.unwrap_or_else(|error| panic!("the server must be reachable: {error:?}"))
        })
    }
}

const LONG_TTL: Duration = Duration::from_mins(10);

async fn assert_check_passes(database: &Database) {
    let client = Client::connect(&database.url()).await.unwrap();
    let guard = client
        .mutex("it's checked")
        .unwrap()
        .ttl(LONG_TTL)
        .acquire()
        .await
        .unwrap();

    // This panics if the check fails.
    drop(database.lock_rows(from_ref(&guard)).await);

    guard.release().await.unwrap();
}

/// Six clients with eight tasks each contend for shared locks, and use locks of their own.
async fn assert_crowd_takes_turns(url: &str) {
    let grants = Arc::new(Grants::default());
    let mut tasks = JoinSet::new();
    for client_number in 0..6 {
        let client = Client::connect(url).await.unwrap();
        for task in 0..8 {
            let own_name = format!("own:{client_number}:{task}");
            let shared_name = format!("shared:{}", task % 4);
            tasks.spawn(take_turns(
                client.clone(),
                own_name,
                shared_name,
                Arc::clone(&grants),
            ));
        }
    }

    let finished = tokio::time::timeout(Duration::from_mins(5), tasks.join_all()).await;

    assert!(finished.is_ok(), "a task of the crowd is stuck");
    assert_no_locks(url).await;
}

async fn take_turns(client: Client, own_name: String, shared_name: String, grants: Arc<Grants>) {
    for _ in 0..10 {
        for name in [&own_name, &shared_name] {
            let lock = client.mutex(name).unwrap().ttl(LONG_TTL).local_queue(false);
            let guard = lock.acquire().await.unwrap();

            grants.begin(&guard);
            tokio::time::sleep(Duration::from_millis(1)).await;
            grants.end(&guard);

            guard.release().await.unwrap();
        }
    }
}

/// The latest grant of each lock.
#[derive(Default)]
struct Grants(Mutex<BTreeMap<String, Grant>>);

struct Grant {
    token: Token,
    is_held: bool,
}

impl Grants {
    fn begin(&self, guard: &Guard) {
        let Some(previous) = self.replace(guard, true) else {
            return;
        };
        assert!(!previous.is_held, "{} has two holders", guard.resource());
        assert!(
            previous.token < guard.token(),
            "the token of {} fell",
            guard.resource()
        );
    }

    fn end(&self, guard: &Guard) {
        self.replace(guard, false);
    }

    fn replace(&self, guard: &Guard, is_held: bool) -> Option<Grant> {
        let grant = Grant {
            token: guard.token(),
            is_held,
        };
        self.0
            .lock()
            .unwrap()
            .insert(guard.resource().to_string(), grant)
    }
}
