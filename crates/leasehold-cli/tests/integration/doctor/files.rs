//! `leasehold doctor` on SQLite.

use super::{Report, doctor_at, run_remedy};
use crate::support::{Process, TestDir, code, wait_for};
use leasehold_testkit::tool::Tool;
use std::fs;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// Returns false for findings that depend on the temporary directory, not on the lock database.
fn is_about_database(id: &&str) -> bool {
    !["sqlite.file_system", "sqlite.directory", "sqlite.space"].contains(id)
}

pub fn run_doctor(dir: &TestDir) -> Report {
    Report::parse(&dir.output(&["doctor", "--json"]))
}

fn problems(dir: &TestDir) -> Vec<String> {
    run_doctor(dir)
        .problems()
        .into_iter()
        .filter(is_about_database)
        .map(String::from)
        .collect()
}

/// Runs `sql` on the lock database, in a connection that stays open.
fn start_sqlite3(dir: &TestDir, sql: &str) -> Process {
    Tool::Sqlite.require();
    let mut command = Command::new("sqlite3");
    command.arg(dir.path("locks.db")).stdin(Stdio::piped());
    let mut sqlite3 = dir.start_command("sqlite3", command);

    let stdin = sqlite3.0.stdin.as_mut().unwrap();
    writeln!(stdin, ".timeout 60000\n{sql}\n.print done").unwrap();
    wait_for("the statements", || {
        dir.read("sqlite3.out").contains("done").then_some(())
    });
    sqlite3
}

#[test]
fn healthy_database_passes_and_no_file_is_created() {
    let dir = TestDir::new();
    let list_files = || {
        let entries = fs::read_dir(dir.path(""))
            .unwrap()
            .map(|entry| entry.unwrap().path());
        entries.collect::<std::collections::BTreeSet<_>>()
    };
    let empty = list_files();

    let report = run_doctor(&dir);
    assert_eq!(
        (report.severity("sqlite.file"), list_files()),
        ("note", empty)
    );
    assert_eq!(
        (
            report.severity("lock.mutex"),
            report.severity("lock.semaphore")
        ),
        ("ok", "ok")
    );
    assert_eq!(code(&dir.output(&["run", "a", "--", "true"])), 0);

    let before = list_files();
    let report = run_doctor(&dir);
    assert_eq!(
        report
            .problems()
            .into_iter()
            .filter(is_about_database)
            .count(),
        0,
        "{}",
        report.json
    );
    assert_eq!(report.severity("sqlite.integrity"), "ok");
    assert_eq!(
        (
            report.severity("lock.mutex"),
            report.severity("lock.semaphore")
        ),
        ("ok", "ok")
    );
    assert_eq!(list_files(), before);

    // The checks also pass while the database is in use.
    let holder = dir.start("holder", &["run", "a", "--ttl", "10s", "--", "sleep", "60"]);
    wait_for("the lock", || {
        (dir.inspect("a")["holders"].as_array()?.len() == 1).then_some(())
    });
    let report = run_doctor(&dir);
    assert_eq!(
        (
            report.severity("sqlite.transaction"),
            report.severity("sqlite.integrity")
        ),
        ("ok", "ok"),
        "{}",
        report.json
    );
    assert_eq!(dir.inspect("a")["holders"].as_array().unwrap().len(), 1);

    drop(holder);
}

#[test]
fn unsafe_file_permissions_are_reported_with_remedy() {
    let dir = TestDir::new();
    dir.output(&["run", "a", "--", "true"]);
    let file = dir.path("locks.db");

    for (mode, severity) in [(0o666, "danger"), (0o660, "warning"), (0o644, "warning")] {
        fs::set_permissions(&file, fs::Permissions::from_mode(mode)).unwrap();
        let report = run_doctor(&dir);
        assert_eq!(report.severity("sqlite.mode"), severity);
        run_remedy(report.remedy("sqlite.mode"));
        assert_eq!(run_doctor(&dir).severity("sqlite.mode"), "ok");
    }

    fs::set_permissions(dir.path(""), fs::Permissions::from_mode(0o777)).unwrap();
    let report = run_doctor(&dir);
    assert_eq!(
        (report.code, report.severity("sqlite.directory")),
        (2, "danger")
    );

    run_remedy(report.remedy("sqlite.directory"));
    assert_ne!(run_doctor(&dir).severity("sqlite.directory"), "danger");

    fs::hard_link(&file, dir.path("other.db")).unwrap();
    assert_eq!(run_doctor(&dir).severity("sqlite.file"), "danger");
}

#[test]
fn unsuitable_file_system_is_reported() {
    let shm = tempfile::TempDir::new_in("/dev/shm").unwrap();
    let dir = TestDir::new();
    let url = format!("sqlite:{}/locks.db", shm.path().display());

    let report = Report::parse(&doctor_at(&dir, &url, &["--json"]));
    assert_eq!(report.severity("sqlite.file_system"), "warning");

    let procfs = Report::parse(&doctor_at(
        &dir,
        "sqlite:/proc/locks.db?fs=any",
        &["--json"],
    ));
    assert_eq!(
        (procfs.code, procfs.severity("sqlite.file_system")),
        (2, "danger")
    );

    let link = dir.path("link");
    std::os::unix::fs::symlink(dir.path(""), &link).unwrap();
    let linked = Report::parse(&doctor_at(
        &dir,
        &format!("sqlite:{}/sub/locks.db", link.display()),
        &["--json"],
    ));
    assert_ne!(
        linked.severity("sqlite.directory"),
        "danger",
        "{}",
        linked.json
    );
}

#[test]
fn corrupt_or_foreign_file_is_reported() {
    let dir = TestDir::new();
    dir.output(&["run", "a", "--", "true"]);
    let file = dir.path("locks.db");

    let mut bytes = fs::read(&file).unwrap();
    assert_eq!(problems(&dir), [""; 0]);

    let intact = bytes.clone();
    bytes[4096 * 2..4096 * 3].fill(0xa5);
    fs::write(&file, &bytes).unwrap();
    assert_eq!(problems(&dir), ["sqlite.integrity"]);

    bytes = intact;
    bytes[68..72].fill(7);
    fs::write(&file, &bytes).unwrap();
    assert_eq!(problems(&dir), ["sqlite.schema"]);

    fs::write(
        &file,
        "not a database, but long enough to be taken for one, if only its first bytes were right",
    )
    .unwrap();
    assert_eq!(problems(&dir), ["sqlite.schema"]);

    fs::write(&file, "").unwrap();
    assert_eq!(run_doctor(&dir).severity("sqlite.schema"), "note");

    fs::remove_file(&file).unwrap();
    fs::create_dir(&file).unwrap();
    assert_eq!(problems(&dir), ["sqlite.file"]);
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn blocking_transaction_is_reported_promptly() {
    let dir = TestDir::new();
    let holder = dir.start("holder", &["run", "a", "--ttl", "1m", "--", "sleep", "60"]);
    wait_for("the lock", || {
        (dir.inspect("a")["holders"].as_array()?.len() == 1).then_some(())
    });
    let mut sqlite3 = start_sqlite3(&dir, "BEGIN IMMEDIATE;");
    let started = Instant::now();

    let report = run_doctor(&dir);
    assert_eq!(
        (report.code, report.severity("sqlite.transaction")),
        (2, "danger"),
        "{}",
        report.json
    );
    assert!(started.elapsed() < Duration::from_secs(30));

    drop(sqlite3.0.stdin.take());
    sqlite3.wait();
    assert_eq!(run_doctor(&dir).severity("sqlite.transaction"), "ok");

    drop(holder);
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn new_database_is_recognized_before_its_first_checkpoint() {
    let dir = TestDir::new();
    let read_sql = "PRAGMA journal_mode = WAL; BEGIN; SELECT * FROM sqlite_schema;";
    let _reader = start_sqlite3(&dir, read_sql);
    assert_eq!(run_doctor(&dir).severity("sqlite.schema"), "note");
    assert_eq!(fs::metadata(dir.path("locks.db-wal")).unwrap().len(), 0);

    assert_eq!(code(&dir.output(&["run", "a", "--", "true"])), 0);

    let bytes = fs::read(dir.path("locks.db")).unwrap();
    assert_eq!(bytes[68..72], [0; 4], "the reader prevents a checkpoint");
    assert_eq!(run_doctor(&dir).severity("sqlite.schema"), "ok");
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn foreign_database_is_reported_before_its_first_checkpoint() {
    let dir = TestDir::new();
    let _owner = start_sqlite3(&dir, "PRAGMA journal_mode = WAL; CREATE TABLE orders (id);");

    assert_eq!(run_doctor(&dir).severity("sqlite.schema"), "danger");
}

#[test]
fn missing_directory_and_dangling_symlink_are_reported() {
    let dir = TestDir::new();
    let doctor_on = |name: &str| {
        let url = format!("sqlite:{}", dir.path(name).display());
        Report::parse(&doctor_at(&dir, &url, &["--json"]))
    };

    let report = doctor_on("mistyped dir/locks.db");
    assert_eq!(
        (report.code, report.severity("sqlite.file")),
        (2, "danger"),
        "{}",
        report.json
    );
    assert!(
        !dir.path("mistyped dir").exists(),
        "doctor must not create the directory"
    );

    run_remedy(report.remedy("sqlite.file"));
    assert_eq!(
        doctor_on("mistyped dir/locks.db").severity("lock.mutex"),
        "ok"
    );

    fs::create_dir(dir.path("blocked.db-wal")).unwrap();
    assert_eq!(doctor_on("blocked.db").severity("sqlite.file"), "danger");

    std::os::unix::fs::symlink("/nowhere/locks.db", dir.path("link.db")).unwrap();
    let report = doctor_on("link.db");
    assert_eq!(
        (report.code, report.severity("sqlite.file")),
        (2, "danger"),
        "{}",
        report.json
    );

    run_remedy(report.remedy("sqlite.file"));
    assert_eq!(doctor_on("link.db").severity("sqlite.file"), "note");
}
