//! The database's files: deleted, damaged, foreign, linked, unwritable, or on a full disk.

use super::*;
use std::assert_matches;

#[tokio::test]
async fn deleted_database_is_reported_as_loss_and_recreated() {
    let db = TestDb::new();
    let holder = db.client();
    let mut waiter = db.client();
    let claim = holder.must_claim("a", long_terms()).await;

    let request = as_waiter(waiter.new_claim("a", long_terms()), ReqNo(1));
    assert_matches!(
        waiter.engine.claim(request.clone()).await,
        Ok(ClaimReply::Queued(_))
    );

    fs::remove_file(db.path()).unwrap();
    let renewal = renew_request("a", claim);
    assert_eq!(
        holder.engine.renew(renewal).await.unwrap(),
        RenewReply::Lost
    );

    let request = as_waiter(request, ReqNo(2));
    assert_matches!(
        waiter.engine.claim(request).await,
        Ok(ClaimReply::Granted(_))
    );
    assert_matches!(
        waiter.events.recv().await,
        Some(Event::AskAgain(_)),
        "waiters must retry"
    );
    // Both are on the same new file.
    assert_matches!(
        holder.try_claim("a", long_terms()).await,
        ClaimReply::Busy(_)
    );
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
    assert_matches!(
        holder.try_claim("a", long_terms()).await,
        ClaimReply::Busy(_)
    );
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
    assert_matches!(
        db.client_at(&link).try_claim("a", long_terms()).await,
        ClaimReply::Busy(_)
    );
    assert!(!Path::new(&format!("{}-wake", link.display())).exists());
}
