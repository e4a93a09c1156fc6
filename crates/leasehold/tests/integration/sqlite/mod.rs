//! The SQLite engine in several processes: exclusion, hand-off, kills, damaged files, reboots.
#![cfg(feature = "sqlite")]

mod processes;

use leasehold::engine::{Event, Operation, Reach, Request};
use leasehold::{ClaimId, ErrorKind, PermitRequest};
use leasehold_core::{
    ClaimOptions, ClaimReply, LeaseSpan, ReleaseMode, ReleaseReply, RenewReply, ReqNo,
};
use processes::{
    Client, Process, TestDb, as_waiter, block_on, is_root, long_terms, name, release_request,
    run_job, short_terms,
};
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant as StdInstant};

/// A generous upper bound: on an idle machine, the awaited events are immediate.
const MAX_WAIT: Duration = Duration::from_secs(30);

fn renew_request(resource: &str, claim: ClaimId) -> Request {
    let operation = Operation::Renew {
        detached: false,
        tokens: 0,
    };
    Request::new(name(resource), claim, long_terms(), operation)
}

/// The module of the child processes' entry point.
const MODULE: &str = module_path!();

/// Child processes run this function, with a job in their environment.
#[test]
#[ignore = "the entry point of a child process"]
fn child_runs_job() {
    run_job();
}

#[test]
fn processes_exclude_each_other() {
    let db = TestDb::new();
    let mut workers: Vec<Process> = (0..4).map(|_| db.spawn("contend", "2000")).collect();
    let turns: Vec<u64> = workers
        .iter_mut()
        .map(|worker| worker.read_number("turns"))
        .collect();
    assert!(
        workers.iter_mut().all(Process::wait_success),
        "no two workers held at once"
    );
    assert!(
        turns.iter().all(|turns| *turns > 0),
        "every worker had a turn: {turns:?}"
    );
    db.assert_no_residue();
}

#[test]
fn concurrently_created_database_is_shared() {
    for _ in 0..5 {
        let db = TestDb::new();
        let mut workers: Vec<Process> = (0..6).map(|_| db.spawn("try", "a")).collect();
        let replies: Vec<String> = workers
            .iter_mut()
            .map(|worker| worker.read_report("reply"))
            .collect();
        assert_eq!(
            replies.iter().filter(|reply| *reply == "granted").count(),
            1,
            "{replies:?}"
        );
        assert!(workers.iter_mut().all(Process::wait_success));
    }
}

#[test]
fn kill_at_any_point_does_not_affect_other_processes() {
    let db = TestDb::new();
    let mut survivors = [db.spawn("contend", "6000"), db.spawn("contend", "6000")];
    let end = StdInstant::now() + Duration::from_secs(4);
    let mut pause = 1;
    while StdInstant::now() < end {
        let mut victim = db.spawn("contend", "60000");
        victim.read_report("ready");
        pause = pause * 7 % 97;
        std::thread::sleep(Duration::from_millis(pause * 3));
        victim.kill();
    }

    for survivor in &mut survivors {
        assert!(survivor.read_number("turns") > 0);
        assert!(survivor.wait_success(), "no two workers held at once");
    }

    let integrity: String = db
        .raw()
        .query_row("PRAGMA integrity_check", [], |row| row.get(0))
        .unwrap();
    assert_eq!(integrity, "ok");
}

#[tokio::test]
async fn rows_of_killed_process_are_swept_by_unrelated_claim() {
    let db = TestDb::new();
    let mut killed = db.spawn("hold", "forgotten");
    killed.read_report("granted");
    killed.kill();
    assert_eq!(db.row_count(), 1);
    let deadline = StdInstant::now() + MAX_WAIT;
    while db.row_count() > 0 {
        assert!(StdInstant::now() < deadline, "the row was not swept");
        let client = db.client();
        let claim = client.must_claim("another", short_terms()).await;
        client.release("another", claim).await;
        client.engine.close().await.unwrap();
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test]
async fn release_wakes_waiter_in_other_process() {
    let db = TestDb::new();
    let mut holder = db.spawn("hold", "a");
    holder.read_report("granted");
    let mut client = db.client();
    let request = as_waiter(client.new_claim("a", long_terms()), ReqNo(7));

    let claim = request.claim;
    assert!(matches!(
        client.engine.claim(request).await,
        Ok(ClaimReply::Queued(_))
    ));

    holder.close_stdin();
    let grant = client.recv_grant().await;
    assert_eq!(
        (grant.claim, grant.bound),
        (claim, LeaseSpan::FromClaim(ReqNo(7)))
    );
    assert_eq!(client.release("a", claim).await, ReleaseReply::Released);
}

#[tokio::test]
async fn revocation_notifies_holder_in_other_process() {
    let db = TestDb::new();
    let mut holder = db.spawn("hold", "a");
    let claim = holder.read_report("granted").parse().unwrap();
    let client = db.client();
    let request = release_request("a", claim, ReleaseMode::Revoke);
    assert_eq!(
        client.engine.release(request).await.unwrap(),
        ReleaseReply::Released
    );
    assert_eq!(holder.read_report("revoked"), claim.to_string());
}

#[tokio::test]
async fn inspect_shows_pid_and_label_of_holder() {
    let db = TestDb::new();
    let mut holder = db.spawn("hold", "a");
    holder.read_report("granted");
    let client = db.client();
    let inspection = client
        .engine
        .inspect(name("a"), client.deadline())
        .await
        .unwrap();
    let info = inspection.holders[0].client_info().unwrap();
    assert_eq!(
        (info.pid, info.label.as_deref()),
        (holder.id(), Some("worker"))
    );
}

#[tokio::test]
async fn socket_of_killed_waiter_is_removed_on_wake_up() {
    let db = TestDb::new();
    let client = db.client();
    let claim = client.must_claim("a", long_terms()).await;
    let mut waiter = db.spawn("queue", "a");
    waiter.read_report("queued");
    assert_eq!(db.socket_count(), 2);
    waiter.kill();
    client.release("a", claim).await;
    // The reply arrives before the wake-up is sent.
    db.eventually("the dead socket is gone", || db.socket_count() == 1);
}

#[test]
fn no_process_starves_under_file_contention() {
    let db = TestDb::new();
    let mut workers: Vec<Process> = (0..4).map(|_| db.spawn("hammer", "3000")).collect();
    let cycles: Vec<u64> = workers
        .iter_mut()
        .map(|worker| worker.read_number("cycles"))
        .collect();
    let mean = cycles.iter().sum::<u64>() / 4;
    println!("cycles in 3 s by four processes: {cycles:?}");
    assert!(
        cycles.iter().all(|cycles| cycles * 4 >= mean),
        "a process starved: {cycles:?}"
    );
}

#[tokio::test]
async fn deleted_database_is_reported_as_loss_and_recreated() {
    let db = TestDb::new();
    let holder = db.client();
    let mut waiter = db.client();
    let claim = holder.must_claim("a", long_terms()).await;

    let request = as_waiter(waiter.new_claim("a", long_terms()), ReqNo(1));
    assert!(matches!(
        waiter.engine.claim(request.clone()).await,
        Ok(ClaimReply::Queued(_))
    ));

    fs::remove_file(db.path()).unwrap();
    let renewal = renew_request("a", claim);
    assert_eq!(
        holder.engine.renew(renewal).await.unwrap(),
        RenewReply::Lost
    );

    let request = as_waiter(request, ReqNo(2));
    assert!(matches!(
        waiter.engine.claim(request).await,
        Ok(ClaimReply::Granted(_))
    ));
    assert!(
        matches!(waiter.events.recv().await, Some(Event::AskAgain(_))),
        "waiters must retry"
    );
    // Both are on the same new file.
    assert!(matches!(
        holder.try_claim("a", long_terms()).await,
        ClaimReply::Busy(_)
    ));
    assert_eq!(db.file_mode(&db.path()), 0o600);
}

#[tokio::test]
async fn replaced_database_never_keeps_two_holders() {
    let db = TestDb::new();
    let other = TestDb::new();
    other.client().engine.close().await.unwrap();
    let holder = db.client();
    let claim = holder.must_claim("a", long_terms()).await;
    fs::rename(other.path(), db.path()).unwrap();
    assert_single_holder(&db, &holder, claim).await;
}

#[tokio::test]
async fn deleted_wal_or_shm_file_never_keeps_two_holders() {
    for suffix in ["-wal", "-shm"] {
        let db = TestDb::new();
        let holder = db.client();
        let claim = holder.must_claim("a", long_terms()).await;
        fs::remove_file(format!("{}{suffix}", db.path().display())).unwrap();
        assert_single_holder(&db, &holder, claim).await;
    }
}

/// Checks that a new client finds the lock busy, or gets it while the holder's renewal reports a
/// loss. Afterwards all clients see the same locks.
async fn assert_single_holder(db: &TestDb, holder: &Client, claim: ClaimId) {
    let is_granted = db.spawn("try", "a").read_report("reply") == "granted";
    let renewal = renew_request("a", claim);
    let is_lost = holder.engine.renew(renewal).await.unwrap() == RenewReply::Lost;
    assert_eq!(is_granted, is_lost, "exactly one of them holds");
    assert!(matches!(
        holder.try_claim("a", long_terms()).await,
        ClaimReply::Busy(_)
    ));
    assert_eq!(db.spawn("try", "a").read_report("reply"), "busy");
}

/// SQLite deletes the WAL when it closes a database on which no other process has a file lock.
#[cfg(feature = "diagnose")]
#[tokio::test]
async fn diagnosis_keeps_file_locks_of_own_process() {
    let db = TestDb::new();
    let holder = db.client();
    let claim = holder.must_claim("a", long_terms()).await;
    let url = format!("sqlite:{}", db.path().display());

    leasehold::diagnose::diagnose_read_only(&url, None)
        .await
        .unwrap();
    let mut other = db.spawn("try", "a");

    assert_eq!(other.read_report("reply"), "busy");
    assert!(other.wait_success());
    assert!(Path::new(&format!("{}-wal", db.path().display())).exists());
    assert_single_holder(&db, &holder, claim).await;
}

#[tokio::test]
async fn emptied_database_is_reported_as_loss() {
    let db = TestDb::new();
    let holder = db.client();
    let claim = holder.must_claim("a", long_terms()).await;
    fs::File::options()
        .write(true)
        .open(db.path())
        .unwrap()
        .set_len(0)
        .unwrap();
    let renewal = renew_request("a", claim);
    assert_eq!(
        holder.engine.renew(renewal).await.unwrap(),
        RenewReply::Lost
    );
    holder.must_claim("a", long_terms()).await;
}

#[test]
fn non_database_file_is_rejected_with_advice() {
    let db = TestDb::new();
    fs::write(db.path(), "these are no locks\n".repeat(400)).unwrap();
    let error = db.try_open().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Config);
    assert!(error.to_string().contains("move it away"), "{error}");
    assert!(error.to_string().starts_with("sqlite: "), "{error}");
    fs::remove_file(db.path()).unwrap();
    fs::create_dir(db.path()).unwrap();
    assert_eq!(db.try_open().unwrap_err().kind(), ErrorKind::Config);
}

#[tokio::test]
async fn truncated_file_is_rejected_with_advice() {
    let db = TestDb::new();
    let client = db.client();
    client.must_claim("a", long_terms()).await;
    client.engine.close().await.unwrap();
    fs::File::options()
        .write(true)
        .open(db.path())
        .unwrap()
        .set_len(5000)
        .unwrap();
    let error = db.try_open().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Config);
    assert!(error.to_string().contains("move it away"), "{error}");
}

#[tokio::test]
async fn damaged_row_is_reported_and_affects_no_other_lock() {
    let db = TestDb::new();
    let client = db.client();
    client.must_claim("a", long_terms()).await;
    db.raw()
        .execute("UPDATE holder SET claim = 'nobody'", [])
        .unwrap();
    let error = client
        .engine
        .claim(client.new_claim("a", long_terms()))
        .await
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Config);
    assert!(error.to_string().contains("damaged"), "{error}");
    client.must_claim("b", long_terms()).await;

    // While the file is busy, these requests queue up for one transaction.
    let other = db.raw();
    other.execute_batch("BEGIN IMMEDIATE").unwrap();
    let claims =
        ["c", "d", "a", "e"].map(|name| client.engine.claim(client.new_claim(name, long_terms())));
    let commit = async { other.execute_batch("COMMIT").unwrap() };
    let (replies, ()) = tokio::join!(biased; futures_util::future::join_all(claims), commit);
    let succeeded: Vec<bool> = replies.iter().map(Result::is_ok).collect();
    assert_eq!(succeeded, [true, true, false, true]);
}

#[tokio::test]
async fn damaged_row_stops_neither_the_sweep_nor_the_list() {
    for damage in ["state = 99", "permits = -1", "rank = 'x'", "claim = X'ff'"] {
        let db = TestDb::new();
        let first = db.client();
        for name in ["a", "b", "c"] {
            first.must_claim(name, long_terms()).await;
        }
        let sql = format!(
            "UPDATE holder SET ends_ns = 0; UPDATE holder SET {damage} WHERE resource = 'b'"
        );
        db.raw().execute_batch(&sql).unwrap();

        // A client sweeps with its first write.
        let second = db.client();
        second.must_claim("d", long_terms()).await;

        let locks = second.engine.list(second.deadline()).await.unwrap();
        let names: Vec<&str> = locks.iter().map(|lock| lock.resource.as_str()).collect();
        assert_eq!(names, ["b", "d"], "{damage}");
        let rows: i64 = db
            .raw()
            .query_row("SELECT count(*) FROM holder", [], |row| row.get(0))
            .unwrap();
        assert_eq!(rows, 2, "{damage}");
    }
}

#[test]
fn database_of_other_application_is_not_modified() {
    let db = TestDb::new();
    db.raw()
        .execute_batch("CREATE TABLE orders (id INTEGER PRIMARY KEY)")
        .unwrap();
    let before = fs::read(db.path()).unwrap();
    let error = db.try_open().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Config);
    assert!(error.to_string().contains("another application"), "{error}");
    assert_eq!(fs::read(db.path()).unwrap(), before);
    db.raw()
        .execute_batch("DROP TABLE orders; PRAGMA application_id = 7")
        .unwrap();
    assert_eq!(db.try_open().unwrap_err().kind(), ErrorKind::Config);
}

#[tokio::test]
async fn database_of_newer_version_is_rejected() {
    let db = TestDb::new();
    db.client().engine.close().await.unwrap();
    db.raw().execute_batch("PRAGMA user_version = 2").unwrap();
    let error = db.try_open().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Config);
    assert!(
        error.to_string().contains("written by a newer leasehold"),
        "{error}"
    );
}

#[test]
fn hard_linked_file_is_rejected() {
    let db = TestDb::new();
    drop(db.try_open().unwrap());
    fs::hard_link(db.path(), db.directory().join("second.db")).unwrap();
    db.eventually("it is refused", || {
        db.try_open()
            .is_err_and(|error| error.kind() == ErrorKind::Config)
    });
}

#[tokio::test]
async fn unwritable_file_or_directory_is_permission_error() {
    // The last case needs two users, and therefore root.
    let cases = [(0o444, 0o777), (0o666, 0o555), (0o600, 0o777)];
    for (file, directory) in cases.into_iter().take(if is_root() { 3 } else { 2 }) {
        let db = TestDb::new();
        db.client().engine.close().await.unwrap();
        fs::remove_dir_all(db.wake_dir()).unwrap();
        fs::set_permissions(db.path(), Permissions::from_mode(file)).unwrap();
        fs::set_permissions(db.directory(), Permissions::from_mode(directory)).unwrap();
        let mut process = db.spawn_unprivileged("open");
        assert_eq!(
            process.read_report("error"),
            "Permission",
            "file {file:o}, directory {directory:o}"
        );
    }
}

#[tokio::test]
async fn created_files_are_private_to_user() {
    let db = TestDb::new();
    let nested = db.directory().join("state");
    fs::create_dir(&nested).unwrap();
    let client = db.client_at(&nested.join("locks.db"));

    client.must_claim("a", long_terms()).await;
    assert_eq!(db.file_mode(&nested.join("locks.db-wake")), 0o700);

    for file in ["locks.db", "locks.db-wal", "locks.db-shm"] {
        assert_eq!(db.file_mode(&nested.join(file)), 0o600, "{file}");
    }

    fs::set_permissions(db.directory(), Permissions::from_mode(0o755)).unwrap();
    db.client();
    assert_eq!(
        db.file_mode(db.directory()),
        0o755,
        "an existing directory keeps its mode"
    );
}

#[tokio::test]
async fn missing_directory_is_rejected_and_not_created() {
    let db = TestDb::new();
    let mistyped = db.directory().join("mistyped");

    let error = leasehold::Client::connect(&format!("sqlite:{}/locks.db", mistyped.display()))
        .await
        .unwrap_err();

    assert_eq!(error.kind(), ErrorKind::Config);
    assert!(
        error
            .to_string()
            .contains(&format!("{} does not exist", mistyped.display())),
        "{error}"
    );
    assert!(!mistyped.exists());
}

#[tokio::test]
async fn nothing_is_left_after_last_release_and_close() {
    let db = TestDb::new();
    let first = db.client();
    let second = db.client();
    let claim = first.must_claim("a", long_terms()).await;
    let request = as_waiter(second.new_claim("a", long_terms()), ReqNo(1));
    second.engine.claim(request.clone()).await.unwrap();
    first.release("a", claim).await;
    second.release("a", request.claim).await;
    first.engine.close().await.unwrap();

    second.engine.close().await.unwrap();
    db.assert_no_residue();

    let error = first
        .engine
        .claim(first.new_claim("a", long_terms()))
        .await
        .unwrap_err();
    assert_eq!(
        (error.kind(), error.outcome_unknown()),
        (ErrorKind::Unavailable, false)
    );

    first.engine.close().await.unwrap();
}

#[tokio::test]
async fn wake_ups_work_if_path_exceeds_socket_address_limit() {
    let db = TestDb::new();
    let path = db
        .directory()
        .join("long".repeat(20))
        .join("path".repeat(20))
        .join("locks.db");
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    let holder = db.client_at(&path);
    let mut waiter = db.client_at(&path);
    let claim = holder.must_claim("a", long_terms()).await;
    let request = as_waiter(waiter.new_claim("a", long_terms()), ReqNo(1));
    waiter.engine.claim(request).await.unwrap();
    holder.release("a", claim).await;
    waiter.recv_grant().await;
}

#[tokio::test]
async fn deleted_socket_is_recreated_and_waiters_retry() {
    let db = TestDb::new();
    let mut client = db.client();
    fs::remove_dir_all(db.wake_dir()).unwrap();
    let claim = client.must_claim("a", long_terms()).await;
    assert!(matches!(
        client.events.recv().await,
        Some(Event::AskAgain(_))
    ));
    assert_eq!(db.socket_count(), 1);
    client.release("a", claim).await;
}

#[tokio::test]
async fn busy_database_times_out_as_unavailable_without_effect() {
    let db = TestDb::new();
    let client = db.client();
    let raw = db.raw();
    raw.execute_batch("BEGIN IMMEDIATE").unwrap();
    let mut claim = client.new_claim("a", long_terms());
    claim.deadline = client.runtime.now() + Duration::from_secs(3);
    let mut release = processes::release_request("b", claim.claim, ReleaseMode::RevokeNow);
    release.deadline = client.runtime.now() + Duration::from_millis(100);
    let start = StdInstant::now();
    let claim = client.engine.claim(claim);
    let release = client.engine.release(release);

    let error = release.await.unwrap_err();
    assert_eq!(
        (error.kind(), error.outcome_unknown()),
        (ErrorKind::Unavailable, false)
    );
    assert!(
        start.elapsed() < Duration::from_secs(3),
        "the release waited for the earlier claim"
    );

    let error = claim.await.unwrap_err();
    assert_eq!(
        (error.kind(), error.outcome_unknown()),
        (ErrorKind::Unavailable, false)
    );

    raw.execute_batch("ROLLBACK").unwrap();
    client.must_claim("a", long_terms()).await;
}

#[tokio::test]
async fn dropped_claim_leaves_nothing_after_release() {
    let db = TestDb::new();
    let client = db.client();
    for _ in 0..200 {
        let request = client.new_claim("a", long_terms());
        let claim = request.claim;
        drop(client.engine.claim(request));
        let mode = ReleaseMode::Own {
            keep: Duration::ZERO,
        };
        drop(client.engine.release(release_request("a", claim, mode)));
    }
    assert_eq!(client.engine.list(client.deadline()).await.unwrap(), []);
    client.must_claim("a", long_terms()).await;
}

#[test]
fn engine_replies_without_runtime() {
    let db = TestDb::new();
    let client = db.client();
    let reply = futures_util::future::FutureExt::now_or_never(
        client.engine.claim(client.new_claim("a", long_terms())),
    );
    assert!(reply.is_none_or(|reply| reply.is_ok()));
    let inspection = block_on(client.engine.inspect(name("a"), client.deadline())).unwrap();
    assert!(inspection.holders.len() <= 1);
    let capabilities = client.engine.capabilities();
    assert_eq!(
        (capabilities.name, capabilities.reach),
        ("sqlite", Reach::Host)
    );
    assert!(capabilities.queue && capabilities.permits && capabilities.push);
}

#[tokio::test]
async fn row_of_other_boot_expires_if_unchanged_for_full_ttl() {
    let db = TestDb::new();
    let client = db.client();
    client.must_claim("a", short_terms()).await;
    db.mark_other_boot("holder");
    // The row's own expiry time is ignored, since it is from another boot.
    tokio::time::sleep(short_terms().ttl * 2).await;

    let first_seen = client.runtime.now();
    assert!(matches!(
        client.try_claim("a", short_terms()).await,
        ClaimReply::Busy(_)
    ));

    client.claim_until_granted("a", short_terms()).await;
    assert!(
        client.runtime.now().since(first_seen) >= short_terms().ttl,
        "the row expired too early"
    );
}

#[tokio::test]
async fn row_of_other_boot_expires_across_short_lived_clients() {
    let db = TestDb::new();
    let client = db.client();
    client.must_claim("a", short_terms()).await;
    client.engine.close().await.unwrap();
    db.mark_other_boot("holder");
    let short_lived = db.client();
    assert!(matches!(
        short_lived.try_claim("a", short_terms()).await,
        ClaimReply::Busy(_)
    ));
    short_lived.engine.close().await.unwrap();
    tokio::time::sleep(short_terms().ttl + Duration::from_millis(50)).await;
    db.client().must_claim("a", short_terms()).await;
}

#[tokio::test]
async fn update_restarts_expiry_of_row_of_other_boot() {
    let db = TestDb::new();
    let client = db.client();
    client.must_claim("a", short_terms()).await;
    db.mark_other_boot("holder");
    for _ in 0..8 {
        assert!(matches!(
            client.try_claim("a", short_terms()).await,
            ClaimReply::Busy(_)
        ));
        tokio::time::sleep(short_terms().ttl / 4).await;
        db.raw()
            .execute("UPDATE holder SET version = version + 1", [])
            .unwrap();
    }
    client.claim_until_granted("a", short_terms()).await;
}

#[tokio::test]
async fn waiter_of_other_boot_does_not_block_queue() {
    let db = TestDb::new();
    let holder = db.client();
    let dead = db.client();
    let mut waiter = db.client();
    let claim = holder.must_claim("a", long_terms()).await;
    let request = as_waiter(dead.new_claim("a", long_terms()), ReqNo(1));
    dead.engine.claim(request).await.unwrap();
    db.mark_other_boot("waiter");
    let request = as_waiter(waiter.new_claim("a", long_terms()), ReqNo(1));
    waiter.engine.claim(request.clone()).await.unwrap();
    holder.release("a", claim).await;
    assert_eq!(waiter.recv_grant().await.claim, request.claim);
}

/// A client that only knows mutexes renews 1 permit of 1, and must not end up with 1 of several.
#[tokio::test]
async fn mutex_granted_after_readers_is_stored_with_capacity_one() {
    let db = TestDb::new();
    let reader = db.client();
    let mut mutex = db.client();
    let read = Request {
        want: PermitRequest::new(1, 8).unwrap(),
        ..reader.new_claim("a", long_terms())
    };
    let claim = read.claim;
    assert!(matches!(
        reader.engine.claim(read).await,
        Ok(ClaimReply::Granted(_))
    ));
    let request = as_waiter(mutex.new_claim("a", long_terms()), ReqNo(1));
    assert!(matches!(
        mutex.engine.claim(request).await,
        Ok(ClaimReply::Queued(_))
    ));

    reader.release("a", claim).await;
    mutex.recv_grant().await;

    let columns = |row: &rusqlite::Row<'_>| Ok((row.get(0)?, row.get(1)?));
    let held: (u32, u32) = db
        .raw()
        .query_row("SELECT permits, capacity FROM holder", [], columns)
        .unwrap();
    assert_eq!(held, (1, 1));
}

#[tokio::test]
async fn full_disk_is_unavailable_and_loses_no_lock() {
    let db = TestDb::new();
    let mut worker = db.spawn_limited("fill", 200);
    assert_eq!(worker.read_report("error"), "Unavailable");
    let granted = worker.read_number("granted");
    assert!(worker.wait_success());
    let client = db.client();
    assert_eq!(
        client.engine.list(client.deadline()).await.unwrap().len() as u64,
        granted
    );
    client.must_claim("one more", long_terms()).await;
}

#[tokio::test]
async fn symlink_reaches_same_locks() {
    let db = TestDb::new();
    let client = db.client();
    client.must_claim("a", long_terms()).await;
    let link = db.directory().join("link.db");
    std::os::unix::fs::symlink(db.path(), &link).unwrap();
    assert!(matches!(
        db.client_at(&link).try_claim("a", long_terms()).await,
        ClaimReply::Busy(_)
    ));
    assert!(!Path::new(&format!("{}-wake", link.display())).exists());
}

/// The heartbeats of the waiters must not keep the holders from renewing and releasing.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn semaphore_serves_thousands_of_tasks() {
    let db = TestDb::new();
    let url = format!("sqlite:{}", db.path().display());
    let client = leasehold::Client::connect(&url).await.unwrap();
    let lock = client.semaphore("a", 10).unwrap();
    let holders = Arc::new(AtomicU32::new(0));
    let all_permits = lock.clone().permits(10).acquire().await.unwrap();
    let mut tasks = tokio::task::JoinSet::new();

    for _ in 0..3000 {
        let lock = lock.clone();
        let holders = Arc::clone(&holders);
        tasks.spawn(async move {
            let guard = lock.acquire().await.unwrap();
            assert!(holders.fetch_add(1, Ordering::SeqCst) < 10);
            tokio::task::yield_now().await;
            holders.fetch_sub(1, Ordering::SeqCst);
            assert_eq!(
                guard.release().await.unwrap(),
                leasehold::Released::Released
            );
        });
    }
    db.eventually("a long queue", || db.row_count() > 2500);
    all_permits.release().await.unwrap();

    tokio::time::timeout(MAX_WAIT * 4, tasks.join_all())
        .await
        .expect("every task is granted");
    assert_eq!(db.row_count(), 0);
}

/// An unreadable row reveals which rows a request reads, without relying on timing.
#[test]
fn request_does_not_read_middle_of_long_queue() {
    let db = TestDb::new();
    let client = db.client();
    let enqueue = |claim| {
        let options = ClaimOptions {
            no: ReqNo(1),
            first: false,
            wait: true,
            spare: 0,
        };
        let request = Request::new(name("a"), claim, long_terms(), Operation::Claim(options));
        assert!(matches!(
            block_on(client.engine.claim(request)),
            Ok(ClaimReply::Queued(_))
        ));
    };
    let holder = block_on(client.must_claim("a", long_terms()));
    let waiters: Vec<ClaimId> = (0..100).map(|_| client.fresh_claim()).collect();
    waiters.iter().copied().for_each(enqueue);
    db.raw()
        .execute(
            "UPDATE waiter SET ask = 'unreadable' WHERE arrival = 50",
            [],
        )
        .unwrap();

    enqueue(waiters[70]);
    enqueue(client.fresh_claim());
    assert_eq!(
        block_on(client.release("a", holder)),
        ReleaseReply::Released
    );

    let query = |sql: &str| {
        db.raw()
            .query_row(sql, [], |row| row.get::<_, String>(0))
            .unwrap()
    };
    assert_eq!(query("SELECT claim FROM holder"), waiters[0].to_string());
    assert_eq!(
        query("SELECT claim FROM waiter WHERE arrival = 71"),
        waiters[70].to_string()
    );
    assert_eq!(
        query("SELECT count(*) || ' ' || max(arrival) FROM waiter"),
        "100 101"
    );
}

#[test]
fn release_skips_any_number_of_late_waiters() {
    let db = TestDb::new();
    let client = db.client();
    let holder = block_on(client.must_claim("a", long_terms()));
    let waiters: Vec<ClaimId> = (0..100).map(|_| client.fresh_claim()).collect();
    for claim in &waiters {
        let options = ClaimOptions {
            no: ReqNo(1),
            first: true,
            wait: true,
            spare: 0,
        };
        let request = Request::new(name("a"), *claim, long_terms(), Operation::Claim(options));
        block_on(client.engine.claim(request)).unwrap();
    }
    db.raw()
        .execute(
            "UPDATE waiter SET margin_ns = 2 * span_ns WHERE arrival < 90",
            [],
        )
        .unwrap();

    block_on(client.release("a", holder));

    let next: String = db
        .raw()
        .query_row("SELECT claim FROM holder", [], |row| row.get(0))
        .unwrap();
    assert_eq!(next, waiters[89].to_string());
}
