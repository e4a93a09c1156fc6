//! Checks the content of a lock database: its type, its WAL, its integrity, and transactions.
//!
//! While a database is in use, SQLite keeps a write-ahead log (WAL, `-wal`) and its index (`-shm`)
//! beside it. A *checkpoint* copies the WAL into the main file.

use super::header;
use crate::engines::sqlite::file::with_suffix;
use crate::engines::sqlite::store::{APPLICATION_ID, SCHEMA};
use crate::finding::text;
use crate::finding::{Finding, FindingCause};
use crate::runtime::Runtime;
use rusqlite::config::DbConfig;
use rusqlite::{Connection, ErrorCode, OpenFlags};
use std::path::Path;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

const BUSY_TIMEOUT: Duration = Duration::from_secs(2);
const QUICK_CHECK_TIMEOUT: Duration = Duration::from_secs(3);

/// Runs all content checks, or none if the file does not exist yet.
pub(super) fn check_all(path: &Path, runtime: &Runtime) -> Vec<Finding> {
    let Ok(path) = crate::runtime::system::files::canonical(path) else {
        return Vec::new();
    };
    // Opening anything but a regular file, such as a pipe, could wait forever.
    if !path.is_file() {
        return Vec::new();
    }

    let (schema, is_ours) = check_schema(&path);
    let mut findings = vec![schema];
    if is_ours {
        findings.push(check_wal(&path));
        findings.push(check_integrity(&path, runtime));
        findings.extend(check_transaction(&path, runtime));
    }
    findings
}

pub(super) fn quoted(path: &Path) -> String {
    text::quoted(&path.display().to_string())
}

/// Checks the file's header. The flag is true if it is a lock database of this version.
fn check_schema(path: &Path) -> (Finding, bool) {
    let id = "sqlite.schema";
    let header = match header::read(path) {
        Ok(header) => header,
        Err(error) => {
            let finding =
                Finding::danger(id, "the lock database cannot be read", error.to_string())
                    .means("locks do not work for this user")
                    .remedy(format!("ls -l {}", quoted(path)));
            return (finding, false);
        }
    };

    if header.is_empty() {
        return (
            Finding::note(id, "the lock database is empty", "0 bytes")
                .means("nothing: it is initialized on first use"),
            false,
        );
    }

    let int_at = |offset: usize| {
        header
            .get(offset..offset + 4)
            .map(|bytes| i32::from_be_bytes(bytes.try_into().expect("four bytes")))
    };

    // These offsets are fixed by SQLite's file format: 68 has `application_id`, and 60 has
    // `user_version`.
    let mut application = int_at(68).unwrap_or(0);
    let mut version = int_at(60).unwrap_or(0);
    let is_sqlite = header.starts_with(b"SQLite format 3\0");

    // Until its first checkpoint, which a reader can delay, a new database has these two values
    // only in its WAL. So ask SQLite if the header lacks them.
    if is_sqlite
        && application == 0
        && let Ok(schema) = read_schema(path)
    {
        application = schema.application;
        version = schema.version;
        if application == 0 && version == 0 && !schema.has_tables {
            let finding = Finding::note(id, "the database has no tables", quoted(path)).means(
                "the first lock makes it a lock database, so it must not be another application's",
            );
            return (finding.caused_by(FindingCause::NoTables), false);
        }
    }

    if !is_sqlite || application != APPLICATION_ID || version != SCHEMA {
        let observed = if !is_sqlite {
            "it has no SQLite header".into()
        } else if application != APPLICATION_ID {
            format!("application id 0x{application:08x}, not 0x{APPLICATION_ID:08x}")
        } else {
            format!("schema {version}, but this version supports {SCHEMA}")
        };
        let finding = Finding::danger(
            id,
            "the file is not a lock database of this version",
            observed,
        )
        .means("locks do not work: the file is rejected")
        .remedy(format!(
            "file {}    # choose another path, or move it away",
            quoted(path)
        ));
        return (finding, false);
    }

    // These bytes are the file format's write and read versions: 1 for a journal, 2 for a WAL.
    let is_wal_mode = header[18] == 2 && header[19] == 2;
    if !is_wal_mode {
        let finding = Finding::warning(id, "the lock database is not in WAL mode", "its header says rollback journal")
            .means("locks stay safe, but the journal mode was changed. The next client changes it back, which fails while others have the file open")
            .remedy(format!("sqlite3 {} 'PRAGMA journal_mode=WAL'    # while it is not in use", quoted(path)));
        return (finding, true);
    }

    (
        Finding::ok(
            id,
            "the file is a lock database",
            format!(
                "schema {version}, WAL mode, read by SQLite {}",
                rusqlite::version()
            ),
        ),
        true,
    )
}

/// What clients look at when they decide whether to accept a file.
struct Schema {
    application: i32,
    version: i32,
    has_tables: bool,
}

fn read_schema(path: &Path) -> rusqlite::Result<Schema> {
    let is_unused = !with_suffix(path, "-wal").exists();
    let sql = "SELECT application_id, user_version, EXISTS (SELECT 1 FROM sqlite_schema)
               FROM pragma_application_id, pragma_user_version";

    open(path, is_unused)?.query_row(sql, [], |row| {
        Ok(Schema {
            application: row.get(0)?,
            version: row.get(1)?,
            has_tables: row.get(2)?,
        })
    })
}

/// Checks that the WAL and its index belong together.
fn check_wal(path: &Path) -> Finding {
    let id = "sqlite.log";
    let exists = |suffix: &str| with_suffix(path, suffix).exists();
    let has_wal = exists("-wal");
    let has_shm = exists("-shm");
    let has_journal = exists("-journal");
    let observed = match (has_wal, has_shm) {
        (true, true) => "-wal and -shm exist: the database is in use, or its last user was killed",
        (false, false) => "neither -wal nor -shm exists: the database is not in use",
        (true, false) => "-wal without -shm",
        (false, true) => "-shm without -wal",
    };

    if has_journal {
        return Finding::warning(id, "the lock database has a rollback journal", format!("{}-journal", path.display()))
        .means("the next client applies the journal: if it belongs to another file, two may hold the lock")
            .remedy(format!("ls -l {}*", quoted(path)));
    }

    if has_shm && !has_wal {
        return Finding::warning(id, "the log of the lock database was deleted", observed)
            .means("its content is lost: if it had holds, two may hold the lock until their next renewal, and tokens depend on the wall clock")
            .remedy(format!("fuser -v {}    # who has it open? It is fixed when the next client opens it", quoted(path)));
    }

    Finding::ok(
        id,
        "the log and its index belong to the lock database",
        observed,
    )
}

/// Checks every page, with a timeout. Changes nothing.
fn check_integrity(path: &Path, runtime: &Runtime) -> Finding {
    let id = "sqlite.integrity";
    let started = runtime.now();
    let backup = quoted(&with_suffix(path, ".damaged"));
    let move_away = format!(
        "mv {} {backup}    # once it is not in use: a new one is created",
        quoted(path)
    );

    match quick_check(path) {
        Ok(lines) if lines == ["ok"] => {
            Finding::ok(id, "the lock database is intact", format!("quick_check: ok, in {:?}", whole_micros(runtime.now().since(started))))
        }
        Ok(lines) => Finding::danger(id, "the lock database is damaged", lines.join("; "))
            .means("two may hold the lock: holds may be missing, and the token counter may be older than it was")
            .remedy(move_away),
        Err(error) => match error.sqlite_error_code() {
            Some(ErrorCode::OperationInterrupted) => {
                Finding::note(id, "the integrity check did not finish", format!("quick_check took more than {QUICK_CHECK_TIMEOUT:?}"))
                    .means("nothing by itself")
                    .remedy(format!("sqlite3 {} 'PRAGMA quick_check'", quoted(path)))
            }
            Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase) => {
                Finding::danger(id, "the lock database is damaged", error.to_string())
                    .means("locks do not work, and two may hold the lock: holds may be missing")
                    .remedy(move_away)
            }
            _ => Finding::warning(id, "the lock database cannot be checked", error.to_string())
            .means("unknown: clients may not be able to read it either")
                .remedy(format!("ls -l {}*", quoted(path))),
        },
    }
}

fn whole_micros(duration: Duration) -> Duration {
    Duration::from_micros(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX))
}

fn quick_check(path: &Path) -> rusqlite::Result<Vec<String>> {
    // Without a WAL, no process has the database open. Opening it as immutable creates no files.
    let is_unused = !with_suffix(path, "-wal").exists();
    let db = open(path, is_unused)?;

    let handle = db.get_interrupt_handle();
    let (done_tx, done_rx) = channel::<()>();
    // If no thread can be started, the check runs without a timeout.
    let _ = Runtime::thread("leasehold-doctor", move || {
        if done_rx.recv_timeout(QUICK_CHECK_TIMEOUT) == Err(RecvTimeoutError::Timeout) {
            handle.interrupt();
        }
    });

    let lines = (|| {
        let mut statement = db.prepare("PRAGMA quick_check(5)")?;
        let lines = statement.query_map([], |row| row.get::<_, String>(0))?;
        lines.collect::<rusqlite::Result<Vec<_>>>()
    })();
    drop(done_tx);

    let opened_meanwhile = is_unused && with_suffix(path, "-wal").exists();
    match lines {
        // An immutable read takes no lock, so a concurrent write can look like damage. Retry.
        Ok(report) if report != ["ok"] && opened_meanwhile => quick_check(path),
        Err(_) if opened_meanwhile => quick_check(path),
        lines => lines,
    }
}

/// Opens the database so that closing it changes nothing: no checkpoint, no file removed.
fn open(path: &Path, is_unused: bool) -> rusqlite::Result<Connection> {
    let name: String = path
        .display()
        .to_string()
        .replace('%', "%25")
        .replace('?', "%3f")
        .replace('#', "%23");
    let flags = OpenFlags::SQLITE_OPEN_NO_MUTEX | OpenFlags::SQLITE_OPEN_URI;
    let (option, access) = if is_unused {
        ("?immutable=1", OpenFlags::SQLITE_OPEN_READ_ONLY)
    } else {
        ("", OpenFlags::SQLITE_OPEN_READ_WRITE)
    };

    let db = Connection::open_with_flags(format!("file:{name}{option}"), flags | access)?;
    db.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
    db.busy_timeout(BUSY_TIMEOUT)?;
    Ok(db)
}

/// Begins a write transaction, and rolls it back, to see whether another process blocks the
/// database. Skipped without a WAL, since no process has the database open then.
fn check_transaction(path: &Path, runtime: &Runtime) -> Option<Finding> {
    let id = "sqlite.transaction";
    if !with_suffix(path, "-wal").exists() {
        return None;
    }

    let started = runtime.now();
    let result = open(path, false).and_then(|db| db.execute_batch("BEGIN IMMEDIATE; ROLLBACK"));
    let Err(error) = result else {
        return Some(Finding::ok(
            id,
            "a transaction can begin",
            format!("after {:?}", whole_micros(runtime.now().since(started))),
        ));
    };

    Some(match error.sqlite_error_code() {
        Some(ErrorCode::DatabaseBusy | ErrorCode::DatabaseLocked) => {
            Finding::danger(id, "another process blocks the lock database", format!("no transaction could begin within {BUSY_TIMEOUT:?}"))
            .means("locks stay safe, but nothing is granted or renewed, so all leases expire. The cause is often a process that is stopped (T) inside a transaction")
                .remedy(format!("ps -o pid,stat,cmd -p \"$(fuser {} 2>/dev/null | tr -s ' ' ,)\"", quoted(path)))
        }
        Some(ErrorCode::ReadOnly | ErrorCode::CannotOpen | ErrorCode::PermissionDenied) => {
            Finding::danger(id, "this user cannot write to the lock database", error.to_string())
                .means("locks do not work for this user")
                .remedy(format!("ls -ld {0}* \"$(dirname {0})\"", quoted(path)))
        }
        _ => Finding::danger(id, "no transaction can begin", error.to_string())
            .means("locks do not work: nothing is granted or renewed")
            .remedy(format!("ls -l {}*", quoted(path))),
    })
}
