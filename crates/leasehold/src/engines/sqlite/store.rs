//! The connection to a lock database: opening, checking, and one transaction for each operation.

use super::config::Config;
use super::file::{Files, Identity, io_error};
use super::record::Transaction;
use super::rows::{Here, Nanos, Rows, until};
use super::sweep::Sweep;
use crate::engine::Context;
use crate::engine::labels::Labels;
use crate::error::{Error, ErrorKind};
use crate::world::system::files;
use crate::world::{self, World};
use leasehold_core::Token;
use rusqlite::config::DbConfig;
use rusqlite::{Connection, ErrorCode, OpenFlags, Result as SqlResult};
use std::io;
use std::path::Path;
use std::time::Duration;

/// "Lshd": distinguishes a lock database from any other SQLite file.
pub const APPLICATION_ID: i32 = 0x4C73_6864;

/// The only schema version so far.
pub const SCHEMA: i32 = 1;

/// How often a transaction restarts on a file that has just been replaced.
const REPLACEMENTS: u32 = 3;

/// How long opening waits for other processes' transactions.
const OPEN_PATIENCE: Duration = Duration::from_secs(5);

/// Waits briefly for other processes. Fails if the caller's deadline has passed.
pub(super) type Pause<'p> = &'p mut dyn FnMut() -> Result<(), Error>;

/// One client's access to one lock database.
#[derive(Debug)]
pub(super) struct Store {
    config: Config,
    world: World,
    boot: String,
    about: String,
    labels: Labels,
    sweep: Sweep,
    open: Option<Open>,
    replaced: bool,
}

#[derive(Debug)]
struct Open {
    db: Connection,
    files: Files,
    identity: Identity,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    Read,
    Write,
}

/// Why an attempt at a transaction failed.
enum Setback {
    /// Another process has the database locked.
    Busy,
    /// The path points to a different file than the open one.
    Replaced,
    /// It was not executed, unless the error says so.
    Failed(Error),
}

/// The error for a host that cannot distinguish its leases from those before a reboot.
pub(super) fn unknown_boot(error: std::io::Error) -> Error {
    let why = "the system does not provide a boot id; on Linux it does in /proc";
    Error::unsupported(why).caused_by(error)
}

impl Store {
    /// Opens the database, or creates it.
    pub(super) fn open(config: Config, context: &Context) -> Result<Store, Error> {
        let boot = world::boot_id().map_err(unknown_boot)?;
        let about =
            serde_json::to_string(&context.about).expect("strings and a number are always JSON");
        let mut store = Store {
            config,
            world: context.world.clone(),
            boot,
            about,
            labels: context.events.labels().clone(),
            sweep: Sweep::default(),
            open: None,
            replaced: false,
        };
        store.opened()?;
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
        pause: Pause<'_>,
        verb: impl Fn(&Transaction<'_>) -> SqlResult<T>,
    ) -> Result<T, Error> {
        let wall = self.world.wall_micros().min(Token::MAX_COUNTER / 2);
        let wall_micros = i64::try_from(wall).expect("half of 2^53 is a positive i64");
        let sweep = &mut std::mem::take(&mut self.sweep);
        let (about, labels) = (self.about.clone(), self.labels.clone());
        let done = self.transact(Mode::Write, pause, &mut |rows, here| {
            sweep.run(rows, here)?;
            verb(&Transaction { rows, here, wall_micros, about: &about, labels: &labels })
        });
        self.sweep = std::mem::take(sweep);
        done
    }

    pub(super) fn read<T>(
        &mut self,
        pause: Pause<'_>,
        verb: impl Fn(Rows<'_>, Here<'_>) -> SqlResult<T>,
    ) -> Result<T, Error> {
        self.transact(Mode::Read, pause, &mut |rows, here| verb(rows, here))
    }

    fn transact<T>(
        &mut self,
        mode: Mode,
        pause: Pause<'_>,
        body: &mut dyn FnMut(Rows<'_>, Here<'_>) -> SqlResult<T>,
    ) -> Result<T, Error> {
        let mut replacements = 0;
        loop {
            let (world, boot) = (self.world.clone(), self.boot.clone());
            let here = || Here { boot: &boot, now: now(&world) };
            match self.opened()?.attempt(mode, &here, body) {
                Ok(value) => return Ok(value),
                Err(Setback::Busy) => pause()?,
                Err(Setback::Replaced) => {
                    self.forget();
                    self.replaced = true;
                    replacements += 1;
                    if replacements > REPLACEMENTS {
                        return Err(Error::unavailable("the lock database keeps being replaced"));
                    }
                }
                Err(Setback::Failed(error)) => return Err(error),
            }
        }
    }

    fn opened(&mut self) -> Result<&mut Open, Error> {
        if self.open.is_none() {
            self.open = Some(Open::new(&self.config, &self.world)?);
        }
        Ok(self.open.as_mut().expect("opened above"))
    }

    /// Drops the connection to a file that the path no longer names.
    fn forget(&mut self) {
        if let Some(open) = self.open.take() {
            // The last connection deletes the WAL by name, which may be the new database's by now.
            open.db.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true).ok();
        }
    }
}

impl Open {
    fn new(config: &Config, world: &World) -> Result<Open, Error> {
        let files = Files::prepare(config)?;
        let lock = files.lock_for_opening(world)?;
        files.make(&lock)?;
        let patience = world.now() + OPEN_PATIENCE;
        loop {
            match connect(&files.db) {
                Ok(db) => {
                    let Some(identity) = files.identity() else {
                        return Err(Error::unavailable("the lock database vanished while opening"));
                    };
                    return Ok(Open { db, files, identity });
                }
                Err(Refusal::Sql(error)) if is_busy(&error) && world.now() < patience => {
                    World::pause(Duration::from_millis(1))
                }
                Err(Refusal::Sql(error)) => return Err(sql_error(error, &files.db)),
                Err(Refusal::Other(error)) => return Err(error),
            }
        }
    }

    fn attempt<'h, T>(
        &mut self,
        mode: Mode,
        here: &dyn Fn() -> Here<'h>,
        body: &mut dyn FnMut(Rows<'_>, Here<'_>) -> SqlResult<T>,
    ) -> Result<T, Setback> {
        let begin = if mode == Mode::Write { "BEGIN IMMEDIATE" } else { "BEGIN" };
        self.statement(begin).map_err(|error| self.setback(error))?;
        // Check inside the transaction, so that nothing is written to an already replaced file.
        if self.files.identity() != Some(self.identity) {
            self.roll_back();
            return Err(Setback::Replaced);
        }
        match body(Rows(&self.db), here()) {
            Ok(value) => self.commit().map(|()| value),
            Err(error) => {
                self.roll_back();
                Err(self.setback(error))
            }
        }
    }

    fn commit(&self) -> Result<(), Setback> {
        let Err(error) = self.statement("COMMIT") else { return Ok(()) };
        // If the transaction is still open, it was not committed. Otherwise the outcome is unknown.
        let open = !self.db.is_autocommit();
        self.roll_back();
        match self.setback(error) {
            Setback::Failed(error) if !open => Err(Setback::Failed(error.maybe_done())),
            setback => Err(setback),
        }
    }

    fn roll_back(&self) {
        if !self.db.is_autocommit() {
            // It fails only if SQLite has rolled back by itself.
            self.statement("ROLLBACK").ok();
        }
    }

    fn setback(&self, error: rusqlite::Error) -> Setback {
        if is_busy(&error) {
            return Setback::Busy;
        }
        if self.files.identity() != Some(self.identity) {
            return Setback::Replaced;
        }
        Setback::Failed(sql_error(error, &self.files.db))
    }

    fn statement(&self, sql: &str) -> SqlResult<()> {
        self.db.prepare_cached(sql)?.execute([]).map(|_| ())
    }
}

/// Why a file cannot be used as a lock database.
pub(super) enum Refusal {
    Sql(rusqlite::Error),
    Other(Error),
}

impl From<rusqlite::Error> for Refusal {
    fn from(error: rusqlite::Error) -> Refusal {
        Refusal::Sql(error)
    }
}

fn connect(path: &Path) -> Result<Connection, Refusal> {
    // SQLite does not report that the process has reached its limit of open files.
    World::check_files().map_err(|error| Refusal::Other(io_error(error, path)))?;
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let db = Connection::open_with_flags(path, flags)?;
    // SQLite's busy handler backs off up to 100 ms and starves clients that have waited long.
    db.busy_timeout(Duration::ZERO)?;
    db.set_prepared_statement_cache_capacity(64);
    // No query plan depends on a bound value. Without QPSG, SQLite prepares a statement again
    // whenever a value changes.
    db.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_QPSG, true)?;
    if db.is_readonly("main")? {
        return Err(Refusal::Other(Error::permission(format!(
            "the lock database {} is read-only",
            path.display()
        ))));
    }
    let is_new = is_new(&db, path)?;
    db.pragma_update_and_check(None, "journal_mode", "wal", |_| Ok(()))?;
    // A commit survives a process crash. A power loss means a new boot, in which no lease of this
    // boot is valid.
    db.pragma_update(None, "synchronous", "normal")?;
    if is_new {
        make_tables(&db)?;
    }
    // Opens the WAL and its index, so that their file ids can be recorded.
    db.query_row("SELECT token FROM counter", [], |_| Ok(()))?;
    Ok(db)
}

/// True if the file is empty. Fails if it is not a lock database of this version.
pub(super) fn is_new(db: &Connection, path: &Path) -> Result<bool, Refusal> {
    let refuse =
        |message: &str| Refusal::Other(Error::config(format!("{} {message}", path.display())));
    let application: i32 = db.pragma_query_value(None, "application_id", |row| row.get(0))?;
    let schema: i32 = db.pragma_query_value(None, "user_version", |row| row.get(0))?;
    let tables: i64 = db.query_row("SELECT count(*) FROM sqlite_schema", [], |row| row.get(0))?;
    match (application, schema) {
        (0, 0) if tables == 0 => Ok(true),
        (APPLICATION_ID, SCHEMA) => Ok(false),
        (APPLICATION_ID, newer) if newer > SCHEMA => Err(refuse(&format!(
            "was written by a newer leasehold (schema {newer}, not {SCHEMA}): upgrade this one"
        ))),
        (APPLICATION_ID, _) => Err(refuse("has a schema that was never released: move it away")),
        _ => Err(refuse("is the database of another application: choose another path")),
    }
}

fn make_tables(db: &Connection) -> SqlResult<()> {
    let schema = include_str!("sql/schema.sql");
    let marks =
        format!("PRAGMA application_id = {APPLICATION_ID}; PRAGMA user_version = {SCHEMA};");
    let made = db.execute_batch(&format!("BEGIN IMMEDIATE;\n{schema}\n{marks}\nCOMMIT;"));
    if made.is_err() && !db.is_autocommit() {
        db.execute_batch("ROLLBACK").ok();
    }
    made?;
    // Write the tables to the main file, in case the WAL gets lost.
    db.query_row("PRAGMA wal_checkpoint(PASSIVE)", [], |_| Ok(()))
}

pub(super) fn now(world: &World) -> Nanos {
    until(world.now())
}

pub(super) fn is_busy(error: &rusqlite::Error) -> bool {
    let busy =
        [ErrorCode::DatabaseBusy, ErrorCode::DatabaseLocked, ErrorCode::FileLockingProtocolFailed];
    error.sqlite_error_code().is_some_and(|code| busy.contains(&code))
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
        _ if is_busy(&error) => {
            (ErrorKind::Unavailable, format!("the lock database {name} is busy"))
        }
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
    const LEAST: u64 = 64 << 10;
    matches!(code, ErrorCode::SystemIoFailure | ErrorCode::CannotOpen)
        && files::free_space(path).is_ok_and(|free| free.has_size && free.bytes < LEAST)
}

fn is_accessible(path: &Path) -> bool {
    let is_denied = |error: io::Error| error.kind() == io::ErrorKind::PermissionDenied;
    path.ancestors().take(2).all(|path| !files::check_access(path).is_err_and(is_denied))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rusqlite::ffi;

    fn kind(code: i32) -> ErrorKind {
        sql_error(rusqlite::Error::SqliteFailure(ffi::Error::new(code), None), Path::new("/proc"))
            .kind()
    }

    #[test]
    fn each_error_of_sqlite_says_what_the_caller_can_do() {
        assert_eq!(kind(ffi::SQLITE_FULL), ErrorKind::Unavailable);
        assert_eq!(kind(ffi::SQLITE_IOERR), ErrorKind::Unavailable);
        assert_eq!(kind(ffi::SQLITE_BUSY), ErrorKind::Unavailable);
        assert_eq!(kind(ffi::SQLITE_READONLY), ErrorKind::Permission);
        assert_eq!(kind(ffi::SQLITE_PERM), ErrorKind::Permission);
        assert_eq!(kind(ffi::SQLITE_NOTADB), ErrorKind::Config);
        assert_eq!(kind(ffi::SQLITE_CORRUPT), ErrorKind::Config);
    }

    #[test]
    fn the_clock_of_this_boot_has_a_name() {
        let name = world::boot_id().unwrap();
        assert_eq!(name, world::boot_id().unwrap());
        assert!(name.len() > 20, "{name}");
    }
}
