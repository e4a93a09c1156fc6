//! Busy applications and the limits of a database cost no healthy lock.

use crate::support::databases::Database;
use crate::support::scenarios::until;
use futures_util::future::join_all;
use leasehold::diagnose::{Severity, diagnose};
use leasehold::internal::ErrorCause;
use leasehold::{Client, Guard, GuardState, Lock, TransactionCheck};
use leasehold_testkit::mysql::MysqlServer;
use leasehold_testkit::postgres::{Pooler, PostgresServer};
use leasehold_testkit::sqlx::{
    self, AssertSqlSafe, Connection, Executor, MySqlConnection, PgConnection,
};
use std::io::Write;
use std::net::TcpStream;
use std::slice::from_ref;
use std::time::Duration;
use tokio::task::JoinSet;

/// For locks whose renewals are the subject. The first is due after a third of this.
const TTL: Duration = Duration::from_secs(12);

const LONG_TTL: Duration = Duration::from_mins(10);

fn mutexes(client: &Client, prefix: &str, count: usize, ttl: Duration) -> Vec<Lock> {
    let mutex = |number| client.mutex(format!("{prefix}:{number}")).unwrap().ttl(ttl);
    (0..count).map(mutex).collect()
}

async fn acquire_all(locks: &[Lock]) -> Vec<Guard> {
    join_all(locks.iter().map(async |lock| lock.acquire().await.unwrap())).await
}

/// Waits for the next renewal of each lock, and fails if one is lost.
async fn assert_renewed(guards: &[Guard]) {
    let deadlines: Vec<_> = guards.iter().map(Guard::deadline).collect();

    until("a lock is not renewed", async || {
        assert!(
            guards.iter().all(|guard| guard.state() != GuardState::Lost),
            "a lock was lost"
        );
        guards
            .iter()
            .zip(&deadlines)
            .all(|(guard, before)| guard.deadline() > *before)
    })
    .await;
}

/// Runs transactions with a check back to back. Each keeps the row locked for `duration`.
async fn check_forever(url: String, check: TransactionCheck, duration: Duration) {
    let mut connection = PgConnection::connect(&url).await.unwrap();
    loop {
        let mut transaction = connection.begin().await.unwrap();
        let query = sqlx::query(AssertSqlSafe(check.sql.clone()));
        query
            .bind(&check.resource)
            .bind(&check.claim)
            .execute(&mut *transaction)
            .await
            .unwrap();
        tokio::time::sleep(duration).await;
        transaction.commit().await.unwrap();
    }
}

/// Each transaction begins before the previous one ends, so the row is never free by chance.
async fn assert_checks_starve_no_write(database: Database, other_locks: usize) {
    let (Database::Postgres(server) | Database::Pooled(_, server)) = &database else {
        unreachable!("the checks of MySQL are exclusive");
    };
    let client = Client::connect(&database.url()).await.unwrap();
    let _others = acquire_all(&mutexes(&client, "other", other_locks, LONG_TTL)).await;
    let guard = client
        .rw_lock("prices")
        .unwrap()
        .read()
        .ttl(TTL)
        .acquire()
        .await
        .unwrap();

    let mut transactions = JoinSet::new();
    for millis in [53, 67, 79, 97, 113, 131] {
        let check = guard.transaction_check().unwrap();
        transactions.spawn(check_forever(
            server.url(),
            check,
            Duration::from_millis(millis),
        ));
    }

    assert_renewed(from_ref(&guard)).await;
    let newcomer = Client::connect(&database.url()).await.unwrap();
    let second_reader = newcomer.rw_lock("prices").unwrap().read();
    assert!(second_reader.acquire_timeout(TTL).await.unwrap().is_some());
    assert!(transactions.try_join_next().is_none(), "a check has failed");
}

#[tokio::test]
async fn postgres_checks_do_not_starve_a_single_lock() {
    assert_checks_starve_no_write(Database::postgres(), 0).await;
}

#[tokio::test]
async fn postgres_checks_do_not_starve_one_of_many_locks() {
    assert_checks_starve_no_write(Database::postgres(), 8).await;
}

#[tokio::test]
async fn pooled_checks_do_not_starve_a_lock() {
    assert_checks_starve_no_write(Database::pooled(), 0).await;
}

#[tokio::test]
async fn postgres_checks_of_one_lock_can_overlap() {
    let database = Database::postgres();
    let client = Client::connect(&database.url()).await.unwrap();
    let guards = acquire_all(&mutexes(&client, "a", 1, LONG_TTL)).await;
    let _first = database.lock_rows(&guards).await;

    let second = tokio::time::timeout(Duration::from_secs(20), database.lock_rows(&guards)).await;

    assert!(
        second.is_ok(),
        "the second check waits for the first transaction"
    );
}

/// The renewal waits for the outer transaction, and that waits for the inner check.
#[tokio::test]
async fn postgres_nested_checks_do_not_starve_a_lock() {
    let database = Database::postgres();
    let client = Client::connect(&database.url()).await.unwrap();
    let guard = client
        .mutex("order")
        .unwrap()
        .ttl(TTL * 2)
        .acquire()
        .await
        .unwrap();
    let check = guard.transaction_check().unwrap();
    let mut outer = PgConnection::connect(&database.url()).await.unwrap();
    let mut inner = PgConnection::connect(&database.url()).await.unwrap();

    let transactions = async {
        let query = || {
            sqlx::query(AssertSqlSafe(check.sql.clone()))
                .bind(&check.resource)
                .bind(&check.claim)
        };
        loop {
            let mut transaction = outer.begin().await.unwrap();
            query().execute(&mut *transaction).await.unwrap();

            // The inner check always comes at the worst moment: while a renewal waits.
            let waiters = "SELECT 1 FROM pg_locks WHERE NOT granted";
            while inner.fetch_optional(waiters).await.unwrap().is_none() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }

            query().execute(&mut inner).await.unwrap();
            transaction.commit().await.unwrap();
        }
    };

    tokio::select! {
        () = assert_renewed(from_ref(&guard)) => {}
        () = transactions => {}
    }
}

/// The limit is below the size of a batch with all claims or all renewals.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mysql_batches_fit_max_allowed_packet() {
    let database = Database::mysql_with(&["--max-allowed-packet=64K"]);
    let client = Client::connect(&database.url()).await.unwrap();

    let guards = acquire_all(&mutexes(&client, &"x".repeat(500), 96, TTL * 2)).await;
    assert_renewed(&guards).await;

    // On a slow machine, a release times out and continues in the background.
    for released in join_all(guards.into_iter().map(Guard::release)).await {
        if let Err(error) = released {
            assert!(
                error.to_string().contains("did not answer in time"),
                "{error}"
            );
        }
    }
    until("a lock is not released", async || {
        let sql = "SELECT COUNT(*) FROM {table} WHERE body <> '' AND name NOT LIKE '_server'";
        database.query(sql) == ["0"]
    })
    .await;

    let Database::Mysql(server) = &database else {
        unreachable!()
    };
    assert!(
        !server.log().contains("Got a packet bigger"),
        "the server has closed a connection"
    );
}

/// Its hex literal exceeds the limit, whereas a parameter does not.
#[tokio::test]
async fn mysql_renews_record_too_large_for_a_batch() {
    let database = Database::mysql_with(&["--max-allowed-packet=16K"]);
    let client = Client::connect(&database.url()).await.unwrap();
    let _other = acquire_all(&mutexes(&client, "other", 1, LONG_TTL)).await;
    let permit = client
        .semaphore("pool", 1000)
        .unwrap()
        .ttl(TTL)
        .local_queue(false);

    let mut guards = Vec::new();
    let record_size = || database.query("SELECT MAX(LENGTH(body)) FROM {table}")[0].parse::<u32>();
    while record_size().unwrap() < 9000 {
        guards.extend(acquire_all(&vec![permit.clone(); 20]).await);
    }

    assert_renewed(&guards).await;
}

#[tokio::test]
async fn mysql_blocked_row_costs_no_other_lock_in_mode_0() {
    let database = Database::mysql_with(&["--innodb-autoinc-lock-mode=0"]);
    let owner = Client::connect(&database.url()).await.unwrap();
    let bystander = Client::connect(&database.url()).await.unwrap();
    let blocked = acquire_all(&mutexes(&owner, "blocked", 1, LONG_TTL)).await;
    let healthy = acquire_all(&mutexes(&bystander, "other", 10, TTL)).await;
    let mut contenders = Vec::new();
    for _ in 0..6 {
        contenders.push(Client::connect(&database.url()).await.unwrap());
    }

    let _transaction = database.lock_rows(&blocked).await;
    let mut waiting = JoinSet::new();
    for contender in &contenders {
        let lock = contender.mutex("blocked:0").unwrap();
        // Unlike a waiter's later requests, each of these writes.
        waiting.spawn(async move { while lock.try_acquire().await.is_err() {} });
    }

    assert_renewed(&healthy).await;
    assert_renewed(&healthy).await;
    assert!(waiting.try_join_next().is_none(), "the row was not blocked");
}

#[tokio::test]
async fn mysql_autoinc_mode_0_is_reported() {
    for (mode, expected) in [(0, Severity::Warning), (1, Severity::Ok)] {
        let server = MysqlServer::start_with(&[&format!("--innodb-autoinc-lock-mode={mode}")]);
        server.query("CREATE DATABASE leasehold");

        let warnings = Client::connect(&server.url("leasehold"))
            .await
            .unwrap()
            .warnings();
        let findings = diagnose(&server.url("leasehold"), None).await.unwrap();

        let names_setting = warnings.concat().contains("innodb_autoinc_lock_mode");
        assert_eq!(names_setting, mode == 0, "{warnings:?}");
        let finding = findings
            .iter()
            .find(|finding| finding.id == "mysql.autoinc")
            .unwrap();
        assert_eq!(finding.severity, expected);
    }
}

/// More locks than one poll reads.
const AWAITED_LOCKS: usize = 600;

/// Queues a new client for each of many locks that another one holds. Returns the holder's guards.
async fn wait_for_many(url: &str, waiting: &mut JoinSet<Guard>) -> Vec<Guard> {
    let active = Client::connect(url).await.unwrap();
    let guards = acquire_all(&mutexes(&active, "shard", AWAITED_LOCKS, LONG_TTL)).await;

    let standby = Client::connect(url).await.unwrap();
    for lock in mutexes(&standby, "shard", AWAITED_LOCKS, LONG_TTL) {
        waiting.spawn(async move { lock.acquire().await.unwrap() });
    }
    until("not all claims are queued", async || {
        // A listing has a fixed timeout, and competes with these claims for a pooler's connections.
        let listed = active.list().await;
        listed.is_ok_and(|locks| locks.iter().all(|lock| lock.waiters.len() == 1))
    })
    .await;
    guards
}

/// Counts instead of measuring time: each poll is small, and none is ahead of a renewal.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mysql_polls_are_small_and_avoid_the_renewals() {
    let database = Database::mysql_with(&["--log-output=TABLE"]);
    let mut waiting = JoinSet::new();
    let guards = wait_for_many(&database.url(), &mut waiting).await;

    database.query("SET GLOBAL general_log = 1");
    let polls = "FROM mysql.general_log WHERE argument LIKE 'SELECT%version + 0 NOT IN%' \
                 AND argument NOT LIKE '%general_log%' OR argument LIKE '-- Reads%version + 0 NOT IN%'";
    let count = |sql: &str| database.query(sql)[0].parse::<usize>().unwrap();
    until("no polls", async || {
        count(&format!("SELECT COUNT(*) {polls}")) >= 10
    })
    .await;
    // A waiter's heartbeat is a swap, which uses the connection of the renewals.
    let swaps = "FROM mysql.general_log WHERE argument LIKE '%INSERT INTO%' AND argument NOT LIKE '%general_log%'";
    until("no heartbeats", async || {
        count(&format!("SELECT COUNT(*) {swaps}")) > 0
    })
    .await;
    database.query("SET GLOBAL general_log = 0");

    let name_count = "(LENGTH(argument) - LENGTH(REPLACE(argument, 'X''', ''))) DIV 2";
    assert!((1..=256).contains(&count(&format!("SELECT MAX({name_count}) {polls}"))));
    let polling = database.query(&format!("SELECT DISTINCT thread_id {polls}"));
    let renewing = database.query(&format!("SELECT DISTINCT thread_id {swaps}"));
    assert!(
        polling.iter().all(|id| !renewing.contains(id)),
        "{polling:?} {renewing:?}"
    );

    drop(guards);
    assert_eq!(waiting.join_all().await.len(), AWAITED_LOCKS);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pooled_client_polls_many_locks_in_one_statement() {
    let database = Database::pooled();
    let mut waiting = JoinSet::new();
    let guards = wait_for_many(&database.url(), &mut waiting).await;

    // A pooler's connections belong to no client, so the statement is all that can be seen.
    let polls = "SELECT pid FROM pg_stat_activity WHERE query LIKE '-- Reads records%'";
    until("no poll reads several records", async || {
        !database.query(polls).is_empty()
    })
    .await;

    drop(guards);
    assert_eq!(waiting.join_all().await.len(), AWAITED_LOCKS);
}

/// Runs a transaction in which the lock is renewed between the first read and the check.
async fn check_after_renewal(url: &str, guard: &Guard, isolation: &str) -> sqlx::Result<()> {
    let mut connection = MySqlConnection::connect(url).await?;
    let set_isolation = format!("SET TRANSACTION ISOLATION LEVEL {isolation}");
    connection.execute(AssertSqlSafe(set_isolation)).await?;

    let mut transaction = connection.begin().await?;
    transaction.execute("SELECT * FROM orders").await?;
    assert_renewed(from_ref(guard)).await;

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
        .await?;
    transaction.commit().await
}

/// The guide describes this error and its remedy.
#[tokio::test]
async fn mariadb_snapshot_isolation_needs_read_committed() {
    let database = Database::mysql_with(&["--innodb-snapshot-isolation=ON"]);
    database.query("CREATE TABLE app.orders (id int PRIMARY KEY)");
    let client = Client::connect(&database.url()).await.unwrap();
    let guard = client
        .mutex("order")
        .unwrap()
        .ttl(TTL)
        .acquire()
        .await
        .unwrap();

    let strict = check_after_renewal(&database.url(), &guard, "REPEATABLE READ").await;
    let remedied = check_after_renewal(&database.url(), &guard, "READ COMMITTED").await;

    let message = "Record has changed since last read";
    assert!(strict.unwrap_err().to_string().contains(message));
    remedied.unwrap();
    let guide = include_str!("../../../../docs/clients/rust.md");
    assert!(guide.contains("innodb_snapshot_isolation") && guide.contains(message));
}

#[tokio::test]
async fn full_pooler_is_reported_as_a_connection_limit() {
    let server = PostgresServer::start();
    let pooler = Pooler::start(&server);
    let url = pooler.url();
    let (_, address) = url.trim_end_matches("/postgres").split_once('@').unwrap();
    // PgBouncer accepts 100 clients by default, and counts each from its first byte.
    let mut clients = [(); 101].map(|()| TcpStream::connect(address).unwrap());
    for client in &mut clients {
        client.write_all(&[0]).unwrap();
    }

    let error = Client::connect(&url).await.unwrap_err();

    assert!(error.has_cause(ErrorCause::ConnectionLimit), "{error:?}");
}

#[tokio::test]
async fn full_server_behind_a_pooler_is_a_connection_limit() {
    let server = PostgresServer::start_with(&["max_connections=5"]);
    let mut sessions = Vec::new();
    while sessions.len() < 5 {
        // The session that checked the server's start may not have ended yet.
        sessions.extend(PgConnection::connect(&server.url()).await);
    }
    let pooler = Pooler::start(&server);

    let error = Client::connect(&pooler.url()).await.unwrap_err();

    assert!(error.has_cause(ErrorCause::ConnectionLimit), "{error:?}");
}
