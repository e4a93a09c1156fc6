//! Each statement commits synchronously if, and only if, it changes a record.
//!
//! The server's synchronous standby is absent, so such a commit waits until the test cancels it.

use super::{Postgres, open_store};
use crate::engine::EventSender;
use crate::engines::record::store::tests::context;
use crate::engines::record::store::{Change, RecordStore};
use crate::engines::record::support::batch::BatchDatabase;
use crate::engines::record::support::batch_statement::Statement;
use crate::runtime::Runtime;
use leasehold_core::hand_off::HandOff;
use leasehold_core::table::Edit;
use leasehold_core::{ClaimId, ResourceName};
use leasehold_testkit::postgres::{Pooler, PostgresServer};
use std::pin::pin;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

const HOLDER: ClaimId = ClaimId::new(1, 1);
const VERSION: u64 = 16;

/// A record that is open to edits, until the end of time.
const SEMAPHORE: &str =
    "1 2 e 9000000000000000 1\nh 00000000000000010000000000000001 1 +0 0 9000000000000000 0 l 0\n";
const MUTEX: &str = "1 1\nh 00000000000000010000000000000001 1 +0 0 9000000000000000 0 l 0\n";
const ENTRY: &str = "1 00000000000000020000000000000002 1 1 6000000 2000000 0\n";

/// A swap locks its row in vain only if another write commits while it waits. The trigger has that
/// effect on the row `contested`, without any timing.
const TRIGGER: &str = "
    CREATE FUNCTION skip() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
    CREATE TRIGGER skip BEFORE UPDATE ON leasehold.lock
    FOR EACH ROW WHEN (OLD.name = 'contested') EXECUTE FUNCTION skip()";

fn name(text: &str) -> ResourceName {
    ResourceName::new(text).unwrap()
}

fn create(row: &str) -> Statement {
    Statement::create(&name(row), MUTEX, "")
}

fn append(row: &str, entry: &str) -> Statement {
    Statement::create(&name(row), MUTEX, entry)
}

/// A read that waits for the row's earlier writes.
fn barrier(row: &str) -> Statement {
    Statement::create(&name(row), "", "")
}

fn swap(row: &str, version: u64) -> Statement {
    Statement::swap(&name(row), Change::new(version, ""))
}

fn edit(row: &str) -> Statement {
    let edit = Edit {
        capacity: 2,
        pause: Duration::from_secs(1),
        client_line: "i 0000000000000001 {}\n".into(),
        new_record: SEMAPHORE.into(),
        ..Edit::default()
    };
    Statement::edit(&name(row), &edit)
}

fn hand_off(row: &str, claim: ClaimId) -> Statement {
    let is_hot = true;
    Statement::hand_off(&name(row), HandOff { claim, is_hot })
}

fn reset_rows(server: &PostgresServer) {
    server.query(&format!(
        "SET synchronous_commit = off;
        DELETE FROM leasehold.lock;
        INSERT INTO leasehold.lock SELECT name, {VERSION}, NULL, 0, body FROM (VALUES
            ('free', ''), ('held', '{MUTEX}'), ('other', '{MUTEX}'), ('contested', '{MUTEX}'),
            ('queued', '{MUTEX}+8000000000000000 {ENTRY}'), ('shared', '{SEMAPHORE}')
        ) AS rows(name, body)"
    ));
}

/// Executes one statement, or several as a batch. Returns `None` if its commit was asynchronous, and
/// otherwise the existing rows that it had locked.
async fn locked_during_commit(
    server: &PostgresServer,
    store: &Postgres,
    statements: &[Statement],
) -> Option<Vec<String>> {
    let database = &store.batcher.database;
    let link = store.batcher.link();
    let batch: Vec<&Statement> = statements.iter().collect();
    let mut execution = pin!(async {
        match statements {
            [only] => database.execute(link, only).await.is_ok(),
            _ => database.execute_batch(link, &batch).await.is_ok(),
        }
    });

    let is_waiting = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
    while server.query(is_waiting).is_empty() {
        if let Some(is_ok) = Runtime::timeout(POLL_INTERVAL, execution.as_mut()).await {
            assert!(is_ok, "{statements:?}");
            return None;
        }
    }

    let locked = server.query(
        "SET synchronous_commit = off;
        SELECT name FROM leasehold.lock
        WHERE name NOT IN (SELECT name FROM leasehold.lock FOR UPDATE SKIP LOCKED) ORDER BY name",
    );
    server.cancel_commits();
    assert!(!execution.await, "a cancelled commit has counted");
    Some(locked)
}

async fn assert_only_changes_are_flushed(server: &PostgresServer, url: &str) {
    let url = format!("{url}?lock_schema=leasehold");
    let context = context(EventSender::new(drop));
    let (store, _) = open_store(
        &crate::url::Url::parse(&url).unwrap(),
        Default::default(),
        &context,
    )
    .await
    .unwrap();
    server.query(TRIGGER);
    server.set_synchronous_standby("absent");
    let with_timeline = format!("{}\n", super::sql::TIMELINE_MARKER);

    // All share one connection, so a setting that outlasted its statement would show too.
    let cases: [(&[Statement], Option<&[&str]>); 21] = [
        (&[create("held")], None),
        (&[create("new")], Some(&[])),
        (&[create("free")], Some(&["free"])),
        (&[barrier("held")], None),
        (&[append("held", ENTRY)], Some(&["held"])),
        (&[append("held", &with_timeline)], Some(&["held"])),
        (&[swap("held", VERSION + 1)], None),
        (&[swap("contested", VERSION)], None),
        (&[swap("held", VERSION)], Some(&["held"])),
        (&[edit("held")], None),
        (&[edit("new")], Some(&[])),
        (&[edit("shared")], Some(&["shared"])),
        (&[hand_off("held", ClaimId::new(7, 7))], None),
        (&[hand_off("held", HOLDER)], Some(&["held"])),
        (&[hand_off("queued", HOLDER)], Some(&["queued"])),
        (&[barrier("held"), create("other")], None),
        (&[barrier("held"), create("new")], Some(&["held"])),
        (
            &[barrier("held"), swap("other", VERSION)],
            Some(&["held", "other"]),
        ),
        (&[create("held"), swap("other", VERSION + 1)], None),
        (
            &[create("free"), create("held"), swap("other", VERSION + 1)],
            Some(&["free"]),
        ),
        (&[append("held", ENTRY), create("other")], Some(&["held"])),
    ];
    for (statements, expected) in cases {
        reset_rows(server);

        let locked = locked_during_commit(server, &store, statements).await;

        let changed = server.query(&format!(
            "SELECT name FROM leasehold.lock WHERE version <> {VERSION}"
        ));
        assert_eq!(changed.is_empty(), locked.is_none(), "{statements:?}");
        assert_eq!(
            format!("{locked:?}"),
            format!("{expected:?}"),
            "{statements:?}"
        );
    }
    store.close();
}

#[tokio::test]
async fn only_changes_wait_for_their_commit() {
    let server = PostgresServer::start();

    assert_only_changes_are_flushed(&server, &server.url()).await;
}

#[tokio::test]
async fn only_changes_wait_for_their_commit_behind_a_pooler() {
    let server = PostgresServer::start();
    // A pooler drops the client's own setting, so each write must override this one.
    server.query("ALTER ROLE postgres SET synchronous_commit = off");
    let pooler = Pooler::start(&server);

    assert_only_changes_are_flushed(&server, &pooler.url()).await;
}
