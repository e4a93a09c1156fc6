//! The connection to a lock database: opening, checking, and one transaction for each operation.
//!
//! The database may be deleted or replaced while it is open, and other clients would then use a
//! different file. So each transaction checks that the path still names the open file, and
//! otherwise opens the new one and starts again.
//!
//! The database uses a write-ahead log (WAL), which SQLite keeps in two more files beside it. Lease
//! times are on a clock that restarts with each *boot* of the host, so each row names its boot.

use super::config::Config;
use super::file::{FileIds, Files, io_error};
use super::origin::LocalClient;
use super::reboot;
use super::record::Transaction;
use super::rows::Rows;
use super::sweep::Sweep;
use crate::engine::labels::Labels;
use crate::engine::{Context, Monitoring};
use crate::error::{Error, ErrorKind};
use crate::runtime::system::files;
use crate::runtime::{self, BootClock, Runtime};
use leasehold_core::Token;
use rusqlite::config::DbConfig;
use rusqlite::{Connection, ErrorCode, OpenFlags, Result as SqlResult};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// "Lshd": distinguishes a lock database from any other SQLite file.
pub const APPLICATION_ID: i32 = 0x4C73_6864;

/// The only schema version so far.
pub const SCHEMA: i32 = 1;

/// How many times a transaction restarts because the file has been replaced.
const MAX_REOPENS: u32 = 3;

/// How long opening waits for other processes' transactions.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);

/// Waits briefly for other processes. Fails if the caller's deadline has passed.
pub(super) type BackOff<'p> = &'p mut dyn FnMut() -> Result<(), Error>;

/// One client's access to one lock database.
#[derive(Debug)]
pub(super) struct Store {
    config: Config,
    runtime: Runtime,
    boot: BootClock,
    client_info: String,
    labels: Labels,
    monitoring: Arc<Monitoring>,
    /// Removes expired rows of all locks, as part of this client's write transactions.
    sweep: Sweep,
    database: Option<OpenDatabase>,
    replaced: bool,
}

#[derive(Debug)]
struct OpenDatabase {
    db: Connection,
    files: Files,
    file_ids: FileIds,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TransactionMode {
    Read,
    Write,
}

/// Why an attempt at a transaction failed.
enum AttemptError {
    /// Another process has the database locked. Nothing was changed, so a retry is safe.
    Busy,
    /// The path points to a different file than the open one.
    Replaced,
    /// It was not executed, unless the error says so.
    Failed(Error),
}

/// The error for a host that cannot distinguish its leases from those before a reboot.
pub(super) fn unknown_boot_error(error: std::io::Error) -> Error {
    let message = "the system does not provide a boot id; on Linux, /proc must be mounted";
    Error::unsupported(message).caused_by(error)
}

impl Store {
    /// Opens the database, or creates it.
    pub(super) fn open(config: Config, context: &Context) -> Result<Store, Error> {
        let boot = runtime::boot_clock().map_err(unknown_boot_error)?;
        let client_info = serde_json::to_string(&context.client_info)
            .expect("strings and a number are always JSON");

        let mut store = Store {
            config,
            runtime: context.runtime.clone(),
            boot,
            client_info,
            labels: context.labels.clone(),
            monitoring: Arc::clone(context.events.monitoring()),
            sweep: Sweep::default(),
            database: None,
            replaced: false,
        };

        store.ensure_open()?;
        Ok(store)
    }

    pub(super) fn files(&self) -> Result<Files, Error> {
        Files::prepare(&self.config)
    }

    /// True once after the file was found replaced. Then all holds are lost, and waiters must
    /// repeat their requests.
    pub(super) fn take_replaced(&mut self) -> bool {
        std::mem::take(&mut self.replaced)
    }

    pub(super) fn write<T>(
        &mut self,
        back_off: BackOff<'_>,
        body: impl Fn(&Transaction<'_>) -> SqlResult<T>,
    ) -> Result<T, Error> {
        // The wall clock is the floor of the tokens. Capping it leaves room for more tokens even if
        // the clock is far in the future.
        let wall = self.runtime.wall_micros().min(Token::MAX_COUNTER / 2);
        let wall_micros = i64::try_from(wall).expect("half of 2^53 is a positive i64");
        // `transact` borrows all of `self`, so what its closure needs is moved or copied out first.
        let sweep = &mut std::mem::take(&mut self.sweep);
        let client_info = self.client_info.clone();
        let labels = self.labels.clone();
        let monitoring = Arc::clone(&self.monitoring);

        let result = self.transact(TransactionMode::Write, back_off, &mut |rows, local| {
            sweep.run(rows, local)?;
            body(&Transaction {
                rows,
                local,
                wall_micros,
                client_info: &client_info,
                labels: &labels,
                task_counts: &monitoring.task_counts,
            })
        });

        self.sweep = std::mem::take(sweep);
        result
    }

    pub(super) fn read<T>(
        &mut self,
        back_off: BackOff<'_>,
        body: impl Fn(Rows<'_>, LocalClient<'_>) -> SqlResult<T>,
    ) -> Result<T, Error> {
        self.transact(TransactionMode::Read, back_off, &mut |rows, local| {
            body(rows, local)
        })
    }

    fn transact<T>(
        &mut self,
        mode: TransactionMode,
        back_off: BackOff<'_>,
        body: &mut dyn FnMut(Rows<'_>, LocalClient<'_>) -> SqlResult<T>,
    ) -> Result<T, Error> {
        let mut reopens = 0;
        loop {
            let runtime = self.runtime.clone();
            let boot = self.boot.clone();
            let local = || LocalClient::read(&boot, &runtime);

            match self.ensure_open()?.attempt(mode, &local, body) {
                Ok(value) => return Ok(value),
                Err(AttemptError::Busy) => back_off()?,
                Err(AttemptError::Replaced) => {
                    self.discard_connection();
                    self.replaced = true;
                    reopens += 1;
                    if reopens > MAX_REOPENS {
                        return Err(Error::unavailable("the lock database keeps being replaced"));
                    }
                }
                Err(AttemptError::Failed(error)) => return Err(error),
            }
        }
    }

    fn ensure_open(&mut self) -> Result<&mut OpenDatabase, Error> {
        if self.database.is_none() {
            self.database = Some(OpenDatabase::new(&self.config, &self.boot, &self.runtime)?);
        }
        Ok(self.database.as_mut().expect("opened above"))
    }

    /// Drops the connection to a file that the path no longer names.
    fn discard_connection(&mut self) {
        if let Some(database) = self.database.take() {
            // On closing, the last connection would checkpoint and delete the WAL by name. That
            // name may belong to the new database by now, so turn this off.
            database
                .db
                .set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)
                .ok();
        }
    }
}

impl OpenDatabase {
    fn new(config: &Config, boot: &BootClock, runtime: &Runtime) -> Result<OpenDatabase, Error> {
        let files = Files::prepare(config)?;
        let lock = files.lock_for_opening(runtime)?;
        files.create_if_missing(&lock)?;

        let deadline = runtime.now() + OPEN_TIMEOUT;
        loop {
            match connect_and_recover(&files.db, boot, runtime) {
                Ok(db) => {
                    let Some(file_ids) = files.file_ids() else {
                        return Err(Error::unavailable(
                            "the lock database vanished while opening",
                        ));
                    };
                    return Ok(OpenDatabase {
                        db,
                        files,
                        file_ids,
                    });
                }
                Err(OpenError::Sql(error)) if is_busy(&error) && runtime.now() < deadline => {
                    Runtime::pause(Duration::from_millis(1))
                }
                Err(OpenError::Sql(error)) => return Err(sql_error(error, &files.db)),
                Err(OpenError::Other(error)) => return Err(error),
            }
        }
    }

    fn attempt<'h, T>(
        &mut self,
        mode: TransactionMode,
        local: &dyn Fn() -> LocalClient<'h>,
        body: &mut dyn FnMut(Rows<'_>, LocalClient<'_>) -> SqlResult<T>,
    ) -> Result<T, AttemptError> {
        let begin = if mode == TransactionMode::Write {
            "BEGIN IMMEDIATE"
        } else {
            "BEGIN"
        };
        self.execute(begin).map_err(|error| self.classify(error))?;

        // Check inside the transaction, so that nothing is written to an already replaced file.
        if self.files.file_ids() != Some(self.file_ids) {
            self.roll_back();
            return Err(AttemptError::Replaced);
        }

        // Read the clock only now, after the wait for the database, so that the time is not stale.
        match body(Rows(&self.db), local()) {
            Ok(value) => self.commit().map(|()| value),
            Err(error) => {
                self.roll_back();
                Err(self.classify(error))
            }
        }
    }

    fn commit(&self) -> Result<(), AttemptError> {
        let Err(error) = self.execute("COMMIT") else {
            return Ok(());
        };

        // If the transaction is still open, it was not committed. Otherwise the outcome is unknown.
        let is_active = !self.db.is_autocommit();
        self.roll_back();
        match self.classify(error) {
            AttemptError::Failed(error) if !is_active => {
                Err(AttemptError::Failed(error.with_unknown_outcome()))
            }
            error => Err(error),
        }
    }

    fn roll_back(&self) {
        if !self.db.is_autocommit() {
            // It fails only if SQLite has rolled back by itself.
            self.execute("ROLLBACK").ok();
        }
    }

    fn classify(&self, error: rusqlite::Error) -> AttemptError {
        if is_busy(&error) {
            return AttemptError::Busy;
        }
        if self.files.file_ids() != Some(self.file_ids) {
            return AttemptError::Replaced;
        }
        AttemptError::Failed(sql_error(error, &self.files.db))
    }

    fn execute(&self, sql: &str) -> SqlResult<()> {
        self.db.prepare_cached(sql)?.execute([]).map(|_| ())
    }
}

/// Why a file cannot be used as a lock database.
pub(super) enum OpenError {
    Sql(rusqlite::Error),
    Other(Error),
}

impl From<rusqlite::Error> for OpenError {
    fn from(error: rusqlite::Error) -> OpenError {
        OpenError::Sql(error)
    }
}

/// Connects, after it has dated the holds that an earlier boot has left.
fn connect_and_recover(
    path: &Path,
    boot: &BootClock,
    runtime: &Runtime,
) -> Result<Connection, OpenError> {
    let db = connect(path)?;
    if !reboot::has_undated_holds(&db, boot).unwrap_or(false) {
        return Ok(db);
    }

    // This fails if the database is in use. The holds then count from when they are first seen.
    reboot::date_holds(db, path, boot, runtime).ok();
    connect(path)
}

fn connect(path: &Path) -> Result<Connection, OpenError> {
    // SQLite does not report that the process has reached its limit of open files.
    Runtime::check_files().map_err(|error| OpenError::Other(io_error(error, path)))?;
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let db = Connection::open_with_flags(path, flags)?;

    // SQLite's busy handler backs off up to 100 ms and starves clients that have waited long.
    db.busy_timeout(Duration::ZERO)?;
    db.set_prepared_statement_cache_capacity(64);
    // No query plan depends on a bound value. Without the query planner stability guarantee (QPSG),
    // SQLite prepares a statement again whenever a value changes.
    db.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_QPSG, true)?;

    if db.is_readonly("main")? {
        return Err(OpenError::Other(Error::permission(format!(
            "the lock database {} is read-only",
            path.display()
        ))));
    }

    let is_new = is_new(&db, path)?;
    db.pragma_update_and_check(None, "journal_mode", "wal", |_| Ok(()))?;
    // With `normal`, a commit survives a process crash, but a power loss may undo the last ones.
    // That is acceptable, since it also stops every holder on this host.
    db.pragma_update(None, "synchronous", "normal")?;

    if is_new {
        create_tables(&db)?;
    }

    // Opens the WAL and its index, so that their file ids can be recorded.
    db.query_row("SELECT token FROM counter", [], |_| Ok(()))?;
    Ok(db)
}

/// True if the file is empty. Fails if it is not a lock database of this version.
pub(super) fn is_new(db: &Connection, path: &Path) -> Result<bool, OpenError> {
    let reject =
        |message: &str| OpenError::Other(Error::config(format!("{} {message}", path.display())));

    let application: i32 = db.pragma_query_value(None, "application_id", |row| row.get(0))?;
    let schema: i32 = db.pragma_query_value(None, "user_version", |row| row.get(0))?;
    let tables: i64 = db.query_row("SELECT count(*) FROM sqlite_schema", [], |row| row.get(0))?;

    match (application, schema) {
        (0, 0) if tables == 0 => Ok(true),
        (APPLICATION_ID, SCHEMA) => Ok(false),
        (APPLICATION_ID, newer) if newer > SCHEMA => Err(reject(&format!(
            "was written by a newer leasehold (schema {newer}, not {SCHEMA}): upgrade this one"
        ))),
        (APPLICATION_ID, _) => Err(reject("has a schema that was never released: move it away")),
        _ => Err(reject(
            "is the database of another application: choose another path",
        )),
    }
}

fn create_tables(db: &Connection) -> SqlResult<()> {
    let schema = include_str!("sql/schema.sql");
    let pragmas =
        format!("PRAGMA application_id = {APPLICATION_ID}; PRAGMA user_version = {SCHEMA};");
    let result = db.execute_batch(&format!("BEGIN IMMEDIATE;\n{schema}\n{pragmas}\nCOMMIT;"));
    if result.is_err() && !db.is_autocommit() {
        db.execute_batch("ROLLBACK").ok();
    }
    result?;

    // Write the tables to the main file, in case the WAL gets lost.
    db.query_row("PRAGMA wal_checkpoint(PASSIVE)", [], |_| Ok(()))
}

pub(super) fn is_busy(error: &rusqlite::Error) -> bool {
    let busy = [
        ErrorCode::DatabaseBusy,
        ErrorCode::DatabaseLocked,
        ErrorCode::FileLockingProtocolFailed,
    ];
    error
        .sqlite_error_code()
        .is_some_and(|code| busy.contains(&code))
}

pub(super) fn sql_error(error: rusqlite::Error, path: &Path) -> Error {
    let name = path.display();
    let (kind, message) = match error.sqlite_error_code() {
        Some(code) if code == ErrorCode::DiskFull || is_disk_full(code, path) => {
            // Callers detect a full disk by this error kind, as for other files.
            return io_error(io::Error::new(io::ErrorKind::StorageFull, error), path);
        }
        Some(ErrorCode::ReadOnly | ErrorCode::PermissionDenied) => (
            ErrorKind::Permission,
            format!("the lock database {name} cannot be written by this user"),
        ),
        Some(ErrorCode::CannotOpen) if !is_accessible(path) => (
            ErrorKind::Permission,
            format!("the lock database {name} cannot be opened by this user"),
        ),
        Some(
            ErrorCode::CannotOpen
            | ErrorCode::SystemIoFailure
            | ErrorCode::OutOfMemory
            | ErrorCode::OperationInterrupted,
        ) => (
            ErrorKind::Unavailable,
            format!("the lock database {name} cannot be read or written at present"),
        ),
        _ if is_busy(&error) => (
            ErrorKind::Unavailable,
            format!("the lock database {name} is busy"),
        ),
        _ => (
            ErrorKind::Config,
            format!(
                "{name} is not a lock database, or is damaged: stop its users and move it away, and a new one is created"
            ),
        ),
    };

    Error::new(kind, message).caused_by(error)
}

/// True if this error may come from a full disk, which SQLite does not always report as such.
fn is_disk_full(code: ErrorCode, path: &Path) -> bool {
    // The WAL and its index need 36 KB initially.
    const MIN_FREE_BYTES: u64 = 64 << 10;
    matches!(code, ErrorCode::SystemIoFailure | ErrorCode::CannotOpen)
        && files::free_space(path).is_ok_and(|free| free.has_size && free.bytes < MIN_FREE_BYTES)
}

/// False if this user is denied access to the file or to its directory.
fn is_accessible(path: &Path) -> bool {
    let is_denied = |error: io::Error| error.kind() == io::ErrorKind::PermissionDenied;
    path.ancestors()
        .take(2)
        .all(|path| !files::check_access(path).is_err_and(is_denied))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rusqlite::ffi;

    fn kind(code: i32) -> ErrorKind {
        sql_error(
            rusqlite::Error::SqliteFailure(ffi::Error::new(code), None),
            Path::new("/proc"),
        )
        .kind()
    }

    #[test]
    fn sqlite_errors_map_to_error_kinds() {
        assert_eq!(kind(ffi::SQLITE_FULL), ErrorKind::Unavailable);
        assert_eq!(kind(ffi::SQLITE_IOERR), ErrorKind::Unavailable);
        assert_eq!(kind(ffi::SQLITE_BUSY), ErrorKind::Unavailable);
        assert_eq!(kind(ffi::SQLITE_READONLY), ErrorKind::Permission);
        assert_eq!(kind(ffi::SQLITE_PERM), ErrorKind::Permission);
        assert_eq!(kind(ffi::SQLITE_NOTADB), ErrorKind::Config);
        assert_eq!(kind(ffi::SQLITE_CORRUPT), ErrorKind::Config);
    }

    #[test]
    fn boot_id_is_stable() {
        let name = runtime::boot_clock().unwrap().id;
        assert_eq!(name, runtime::boot_clock().unwrap().id);
        assert!(name.len() > 20, "{name}");
    }
}
