//! The store for MySQL and MariaDB.
//!
//! Each lock is one row of `leasehold_lock`, whose `body` is the lock's record: its holders and
//! waiters as text. Each write draws a new number from the table's auto-increment counter. That
//! number times `TOKENS_PER_WRITE` is the record's version, and the write's tokens count from it.
//!
//! `Mysql` passes the record engine's reads and writes to a `Batcher`, which groups them into
//! commits. `MysqlOpener` opens and checks the connections, and executes those batches.

mod batch;
mod config;
mod database;
#[cfg(feature = "diagnose")]
pub(crate) mod diagnose;
mod edit;
mod error_codes;
mod errors;
mod literals;
mod location;
mod lone_write;
mod outcome;
mod page;
mod products;
mod put;
mod quit;
mod session;
mod settings;
#[cfg(target_os = "linux")]
mod socket;
#[cfg(feature = "tls")]
mod tls;

use crate::engine::{Context, Engine};
use crate::engines::record::RecordEngine;
use crate::engines::record::claims::Claims;
use crate::engines::record::store::{
    Change, EditSupport, Page, PageRequest, RecordStore, Scheduler, StoreProperties, Stored, Write,
};
use crate::engines::record::support::batch::{BatchDatabase, BatchError, Batcher, MAX_BATCH_SIZE};
use crate::engines::record::support::batch_statement::{Statement, StatementKind};
use crate::engines::record::support::link::{IoTask, Link, Opener};
use crate::error::Error;
use crate::net::dial;
use crate::runtime::{Runtime, Unpoisoned};
use crate::url::CredentialSource;
use async_trait::async_trait;
use config::Target;
use futures_util::future::join_all;
use leasehold_core::table::Edit;
use leasehold_core::{Instant, ResourceName};
use mysql_async::prelude::Queryable;
use mysql_async::{Conn, Error as MyError, OptsBuilder, Row, Value, from_row_opt};
use put::Texts;
use quit::QuitOnDrop;
use session::{IDLE_TIMEOUT, Session};
use settings::ServerSettings;
use std::io::ErrorKind as IoErrorKind;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

const NAME: &str = "mysql";

/// Connects to the database at `url`: `mysql://[user[:password]@]host[:port]/database`, or
/// `mysql+tls://…` (also `?ca=FILE`, `?cert=FILE&key=FILE`).
///
/// # Errors
/// `Config` for an invalid URL, `Permission` for a rejected login or missing privileges, otherwise
/// `Unavailable`. This makes one attempt; a connection lost later is reopened in the background.
///
/// # Cancel safety
/// Dropping the future leaves nothing behind.
pub async fn connect(url: &str, context: Context) -> Result<Arc<dyn Engine>, Error> {
    connect_with_credentials(url, CredentialSource::default(), context).await
}

/// Like [`connect`], with credentials that replace those of the URL.
pub(crate) async fn connect_with_credentials(
    url: &str,
    credentials: CredentialSource,
    context: Context,
) -> Result<Arc<dyn Engine>, Error> {
    let (store, claims) = open_store(url, credentials, &context).await?;
    Ok(RecordEngine::start(store, &context, claims))
}

async fn open_store(
    url: &str,
    credentials: CredentialSource,
    context: &Context,
) -> Result<(Mysql, Claims), Error> {
    let target = Target::parse(url).map_err(|error| error.with_engine(NAME))?;
    let target = Target {
        credentials,
        ..target
    };

    let claims = Claims::new(context.events.clone(), context.runtime());
    let opener = Arc::new(MysqlOpener::new(target, context.runtime(), claims.clone()));
    // The batcher takes one opener for its first connection, and one for the others. On MySQL, all
    // connections are alike.
    let store = Mysql {
        batcher: Batcher::new(Arc::clone(&opener), opener, context.runtime(), &claims),
    };

    store
        .batcher
        .link()
        .session()
        .await
        .map_err(|error| error.with_engine(NAME))?;

    Ok((store, claims))
}

/// Returns the server and database that a URL resolves to, without connecting.
#[cfg(any(test, fuzzing))]
pub(crate) fn destination(url: &str) -> Result<String, Error> {
    let Target {
        options, endpoint, ..
    } = Target::parse(url)?;
    Ok(format!(
        "{endpoint}/{}",
        options.db_name().unwrap_or_default()
    ))
}

/// The server's time. `UNIX_TIMESTAMP` would be ambiguous for an hour each autumn.
const NOW: &str = "TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6))";

/// True on a server that accepts writes. MariaDB 12 reports a word, older servers a number.
const WRITABLE: &str = "CONCAT(@@global.read_only) IN ('0', 'OFF')";

/// Creates the table. Also shown to users who may not create it.
const SCHEMA: &str = include_str!("sql/schema.sql");

/// Advances the counter with a row, which `CLEAR` then removes.
const FLOOR: &str = include_str!("sql/floor.sql");
const CLEAR: &str = include_str!("sql/clear.sql");

const TOKENS_PER_WRITE: u64 = leasehold_core::table::Tokens::PER_WRITE as u64;

struct Mysql {
    batcher: Arc<Batcher<MysqlOpener>>,
}

impl BatchDatabase for MysqlOpener {
    /// A batch skips the rows that other transactions have locked. But an insert may also wait for
    /// a lock on the gap between two rows, which cannot be skipped. The batcher therefore keeps
    /// creates apart from renewals.
    const CREATES_CAN_BLOCK: bool = true;

    /// If the server may have closed the session while this process was suspended, it is replaced
    /// first, so that the next request does not fail.
    async fn session(link: &Link<Session>) -> Result<Arc<Session>, Error> {
        let session = link.session().await?;
        if session.has_expired() {
            link.replace(&session).await
        } else {
            Ok(session)
        }
    }

    /// An estimate is enough, since the session rejects a request that is really too large. It is a
    /// cautious one, because a rejected batch is built again for each halving, on the thread that
    /// also sends the renewals.
    fn max_batch_bytes(session: &Session) -> usize {
        // A name occurs up to eight times in the SQL, in hex.
        const MAX_EXPANSION: usize = 16;

        if !session.settings.skips_locked_rows {
            // Only the first statement of a batch always fits.
            return 0;
        }
        session.settings.max_packet / MAX_EXPANSION
    }

    fn is_conflict(error: &Error) -> bool {
        errors::is_conflict(error)
    }

    async fn execute(&self, link: &Link<Session>, statement: &Statement) -> Result<Write, Error> {
        let name = || vec![Value::from(statement.name.as_str())];
        if !statement.is_write() {
            let rows = self.query(link, &select_sql("name = ?"), name()).await?;
            let stored = rows.first().map_or(Ok(Stored::absent()), parse_row)?;
            // Reads share the result type of writes. `Conflict` is the variant for "nothing was
            // written, and this is the current record".
            return Ok(Write::Conflict(stored));
        }

        let session = MysqlOpener::session(link).await?;
        if session.settings.writes_lock_table {
            // With `innodb_autoinc_lock_mode = 0`, a write that waits for its row would keep the
            // whole table locked. So a locking read does the waiting first, which blocks no other
            // lock.
            session
                .run(include_str!("sql/await_row.sql"), name())
                .await?;
        }

        if let StatementKind::Edit(edit) = &statement.kind {
            return edit::execute(&session, &statement.name, edit).await;
        }
        if session.settings.returns_writes {
            return lone_write::execute(&session, statement, &self.claims).await;
        }
        batch::execute_alone(&session, statement, &self.claims).await
    }

    async fn execute_batch(
        &self,
        link: &Link<Session>,
        statements: &[&Statement],
    ) -> Result<Vec<Option<Write>>, BatchError> {
        let session = MysqlOpener::session(link).await?;
        if !session.settings.skips_locked_rows {
            // A batch has more than one statement here only if it was formed for another server.
            let mut results = vec![None; statements.len()];
            results[0] = Some(self.execute(link, statements[0]).await?);
            return Ok(results);
        }

        match batch::execute(&session, statements, &self.claims).await {
            // A read-only client creates no table, and without one every lock is free. A load
            // returns its record as a `Conflict`.
            Err(BatchError::RolledBack(error))
                if self.read_only && errors::is_missing_table(&error) =>
            {
                Ok(vec![
                    Some(Write::Conflict(Stored::absent()));
                    statements.len()
                ])
            }
            // Report the statement as skipped. It is then sent alone, with its texts as parameters
            // instead of hex literals, which need twice the room.
            Err(BatchError::RolledBack(error))
                if errors::is_too_large(&error) && statements.len() == 1 =>
            {
                Ok(vec![None])
            }
            results => results,
        }
    }
}

fn select_sql(condition: &str) -> String {
    format!(
        "{} {condition}",
        include_str!("sql/select.sql").replace("{now}", NOW)
    )
}

#[async_trait]
impl RecordStore for Mysql {
    fn properties(&self) -> StoreProperties {
        StoreProperties {
            rejection_cause: "this server's auto-increment counter is probably behind that of another server, as on TiDB if the table lacks AUTO_ID_CACHE=1; send all clients to one server, and run `leasehold doctor`",
            has_cheap_conflicts: true,
            // A *fallback* uses this database while Redis is down, and keeps a record here that decides
            // which of the two is in use. That needs the server's time with each read, and rows that do
            // not expire.
            can_arbitrate_fallback: true,
            max_poll_size: MAX_BATCH_SIZE,
            ..StoreProperties::new(NAME)
        }
    }

    /// Returns a statement for the user's own transaction. It fails unless the claim holds the
    /// lock, and locks the row, so that no other client acquires the lock before that transaction
    /// ends.
    fn transaction_check(&self) -> Option<String> {
        Some(include_str!("sql/holds.sql").replace("{writable}", WRITABLE))
    }

    async fn location(&self) -> Result<String, Error> {
        location::describe(self).await
    }

    fn warnings(&self) -> Vec<String> {
        let opener = &self.batcher.database;
        let mut warnings = Vec::from_iter(opener.warning.get().cloned());
        if !opener.read_only {
            warnings.extend_from_slice(&opener.server_warnings.locked());
        }
        warnings
    }

    fn notifies(&self) -> bool {
        false
    }

    fn scheduler(&self) -> Option<&dyn Scheduler> {
        Some(&self.batcher.scheduler)
    }

    async fn create(&self, name: &ResourceName, text: &str, entry: &str) -> Result<Write, Error> {
        self.batcher
            .execute(Statement::create(name, text, entry))
            .await
    }

    async fn swap(&self, name: &ResourceName, change: Change<'_>) -> Result<Write, Error> {
        self.batcher.execute(Statement::swap(name, change)).await
    }

    fn edit_support(&self) -> EditSupport {
        EditSupport::Holders
    }

    async fn edit(
        &self,
        name: &ResourceName,
        edit: &Edit,
        max_delay: Duration,
    ) -> Result<Option<Write>, Error> {
        let statement = Statement::edit(name, edit);
        self.batcher.execute_solo(statement, max_delay).await
    }

    async fn load(&self, name: &ResourceName) -> Result<Stored, Error> {
        self.batcher.load(name).await
    }

    async fn inspect(&self, name: &ResourceName) -> Result<Stored, Error> {
        self.batcher.inspect(name).await
    }

    fn overlaps_requests(&self) -> bool {
        false
    }

    async fn list(&self, request: PageRequest<'_>) -> Result<Page, Error> {
        let session = MysqlOpener::session(self.batcher.polling_link()).await?;
        match page::read(&session, request).await {
            // A read-only client creates no table.
            Err(error) if self.batcher.database.read_only && errors::is_missing_table(&error) => {
                Ok(Page::default())
            }
            page => page,
        }
    }

    async fn load_changed(
        &self,
        versions: &[(ResourceName, u64)],
    ) -> Result<Vec<(ResourceName, Stored)>, Error> {
        let session = MysqlOpener::session(self.batcher.polling_link()).await?;
        let mut changed = Vec::new();
        for versions in versions.chunks(batch::max_names(&session)) {
            changed.extend(batch::load_changed(&session, versions).await?);
        }
        Ok(changed)
    }

    async fn remove(&self, records: &[(&str, u64)]) -> Result<(), Error> {
        let session = MysqlOpener::session(self.batcher.polling_link()).await?;
        for records in records.chunks(batch::max_names(&session)) {
            batch::remove(&session, records).await?;
        }
        Ok(())
    }

    async fn raise_counter(&self) -> Result<u64, Error> {
        let session = MysqlOpener::session(self.batcher.polling_link()).await?;
        let name = floor_name();
        let script = vec![
            format!("SELECT {NOW} DIV {TOKENS_PER_WRITE}"),
            fill_floor_sql(FLOOR, &name),
            fill_floor_sql(CLEAR, &name),
        ];

        let results = session.run_script(script).await;
        let results = results.map_err(|failure| failure.error)?;
        match results[0].rows.first() {
            Some(row) => Ok(column::<u64>(row, 0)? * TOKENS_PER_WRITE),
            None => Ok(0),
        }
    }

    fn on_timeout(&self, _: &ResourceName) {
        self.batcher.scheduler.check_connections();
    }

    async fn clean_up(&self) {
        let sessions = self.batcher.open_sessions();
        join_all(sessions.iter().map(|session| session.drain())).await;
    }

    fn close(&self) {
        self.batcher.close();
    }
}

/// Returns a name that no lock has. It is unique, since several connections may advance the counter
/// at the same time.
fn floor_name() -> ResourceName {
    ResourceName::reserved(&format!("{:016x}", Runtime::unique_id()))
}

/// Prepares a statement about the row that advances the counter for a script.
fn fill_floor_sql(template: &str, name: &ResourceName) -> String {
    let name = literals::literal(name.as_str());
    literals::fill(template, &[("{now}", NOW), ("?", &name)])
}

/// Reads a row of `select.sql`: version, time base, current time, record and token base. Column 5,
/// the name, is left to the caller.
fn parse_row(row: &Row) -> Result<Stored, Error> {
    let instant = |index| {
        column::<u64>(row, index).map(|micros| Instant::from_nanos(micros.saturating_mul(1000)))
    };
    let version = column::<u64>(row, 0)? * TOKENS_PER_WRITE;
    // A waiter can join the queue by appending a line to the record. That draws a new version, but
    // must not change the holders' tokens. So they count from the last write of the whole text.
    let token_base = column::<u64>(row, 4)? * TOKENS_PER_WRITE;

    Ok(Stored {
        version,
        token_base,
        time_base: instant(1)?,
        now: instant(2)?,
        text: column(row, 3)?,
        blocker: None,
    })
}

fn column<T: mysql_async::prelude::FromValue>(row: &Row, index: usize) -> Result<T, Error> {
    let wrong_type = || Error::config("the table leasehold_lock has unexpected column types");
    row.get_opt(index)
        .and_then(Result::ok)
        .ok_or_else(wrong_type)
}

struct MysqlOpener {
    target: Target,
    runtime: Runtime,
    claims: Claims,
    read_only: bool,
    /// Set if this client has created the table in a database that may be an application's.
    warning: OnceLock<String>,
    /// The warnings about the server of the latest connection.
    server_warnings: Mutex<Vec<String>>,
}

/// A client without work for this long stops its pings, which would keep a database from scaling
/// to zero.
const MAX_IDLE_TIME: Duration = Duration::from_secs(300);

impl Opener for MysqlOpener {
    type Session = Session;

    async fn open(self: &Arc<Self>) -> Result<(Session, IoTask), Error> {
        let (conn, settings) = self.target.credentials.on_login(self.connect().await)?;
        *self.server_warnings.locked() = settings.warnings();
        self.claims.versions.set_ordered(settings.has_one_counter);

        let setup_sql = self.setup_sql(&settings);
        let claims = self.claims.clone();
        let needs_pings = move || claims.idle_time() < MAX_IDLE_TIME;
        Ok(Session::new(
            conn,
            settings,
            setup_sql,
            needs_pings,
            &self.runtime,
        ))
    }

    async fn responds(session: &Session) -> bool {
        session.ping().await
    }

    fn endpoint(&self) -> String {
        self.target.endpoint.clone()
    }
}

impl MysqlOpener {
    fn new(target: Target, runtime: &Runtime, claims: Claims) -> MysqlOpener {
        MysqlOpener {
            target,
            runtime: runtime.clone(),
            read_only: claims.events.is_read_only(),
            claims,
            warning: OnceLock::new(),
            server_warnings: Mutex::default(),
        }
    }

    /// Runs a read. A read-only client treats a missing table as empty.
    async fn query(
        &self,
        link: &Link<Session>,
        sql: &str,
        values: Vec<Value>,
    ) -> Result<Vec<Row>, Error> {
        match MysqlOpener::session(link).await?.run(sql, values).await {
            Err(error) if self.read_only && errors::is_missing_table(&error) => Ok(Vec::new()),
            executed => Ok(executed?.rows),
        }
    }

    /// Returns the SQL that grants the user its privileges.
    fn setup_sql(&self, settings: &ServerSettings) -> String {
        self.target.setup_sql(&settings.user, self.read_only)
    }

    /// Connects to the host's first address that responds and accepts writes.
    async fn connect(&self) -> Result<(QuitOnDrop, ServerSettings), Error> {
        let options = &self.target.current_options().await;
        let endpoint = &self.target.endpoint;
        let addresses =
            dial::resolve(&self.runtime, options.ip_or_hostname(), options.tcp_port()).await;
        let addresses = addresses.map_err(|error| dial::connect_error(endpoint, error))?;

        let attempts = addresses.into_iter().map(|address| async move {
            let options = OptsBuilder::from_opts(options.clone());
            let options = options.resolved_ips(Some(vec![address.ip()]));
            let to_error = |error| errors::connect_error(error, &self.target);
            let conn = self.target.connect(options).await.map_err(to_error)?;
            let mut conn = QuitOnDrop::new(conn);
            #[cfg(target_os = "linux")]
            socket::limit_retransmissions(&conn, address);

            let mut settings = ServerSettings::read(&mut conn, address)
                .await
                .map_err(to_error)?;
            if !settings.is_writable {
                return Err(error_codes::read_only_error(endpoint));
            }

            let prepared = self.prepare(&mut conn, &mut settings).await;
            prepared.map_err(|error| error.with_server(endpoint))?;
            Ok((conn, settings))
        });

        let connected = dial::first_success(&self.runtime, attempts).await;
        connected.unwrap_or_else(|| Err(dial::no_connection(endpoint, IoErrorKind::NotFound)))
    }

    async fn prepare(&self, conn: &mut Conn, settings: &mut ServerSettings) -> Result<(), Error> {
        let setup_sql = self.setup_sql(settings);
        let version = settings.version.clone();
        let to_error = |error| errors::setup_error(error, &setup_sql, &version);

        // A role or the server may have different defaults. The lock timeouts of one second limit
        // how long a blocked statement delays the other requests on this connection.
        conn.query_drop("SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED")
            .await
            .map_err(to_error)?;
        conn.query_drop(format!(
            "SET SESSION autocommit = 1, sql_mode = 'STRICT_ALL_TABLES', wait_timeout = {}, innodb_lock_wait_timeout = 1, lock_wait_timeout = 1",
            IDLE_TIMEOUT.as_secs()
        ))
        .await
        .map_err(to_error)?;
        if settings.is_galera {
            // A client's connections may reach different nodes of a Galera cluster, so each
            // statement must wait until its node has applied the earlier writes. The server must
            // also not retry a write by itself, which would reuse versions.
            let sql = literals::fill(include_str!("sql/galera.sql"), &[]);
            conn.query_drop(sql).await.map_err(to_error)?;
        }

        if self.read_only {
            return Ok(());
        }

        let is_supported = match self.raise_counter(conn, settings).await {
            Err(MyError::Server(error)) if error.code == error_codes::NO_SUCH_TABLE => {
                self.create_table(conn).await.map_err(to_error)?;
                self.raise_counter(conn, settings).await
            }
            raised => raised,
        };

        let message = "this server's auto-increment numbers are unsuitable for tokens; MariaDB and PostgreSQL work";
        if is_supported.map_err(to_error)? {
            Ok(())
        } else {
            Err(Error::unsupported(message))
        }
    }

    async fn create_table(&self, conn: &mut Conn) -> Result<(), MyError> {
        let name = self.target.database();
        if !database::is_dedicated(name) && database::list_tables(conn).await?.is_empty() {
            self.warning
                .get_or_init(|| database::empty_database_warning(name));
        }

        // Another client may be creating it, which takes longer than a write.
        conn.query_drop("SET SESSION lock_wait_timeout = 10")
            .await?;
        conn.query_drop(SCHEMA).await?;
        conn.query_drop("SET SESSION lock_wait_timeout = 1").await
    }

    /// Advances the auto-increment counter to the server's clock, so that tokens increase even if
    /// the table was lost. For that it writes a row under a name that no lock has.
    ///
    /// Returns whether the server is suitable. Tokens increase only if each upsert draws a larger
    /// auto-increment number, even when it updates an existing row. A create and a swap on the same
    /// row test this.
    async fn raise_counter(
        &self,
        conn: &mut Conn,
        settings: &mut ServerSettings,
    ) -> Result<bool, MyError> {
        let reserved = floor_name();
        let name = reserved.as_str();
        conn.exec_drop(FLOOR.replace("{now}", NOW), (name,)).await?;

        let create = Statement::create(&reserved, "1", "");
        let mut version = write_and_verify(conn, &create).await?;
        if let Some(created) = version {
            let swap = Statement::swap(&reserved, Change::new(created, "2"));
            version = write_and_verify(conn, &swap).await?;
        }

        if settings.returns_writes {
            settings.returns_writes = lone_write::is_supported(conn, &create).await?;
        }

        conn.exec_drop(CLEAR, (name,)).await?;
        Ok(version.is_some())
    }
}

/// Executes a write. Returns its version, if that has increased and the server reports it correctly.
async fn write_and_verify(conn: &mut Conn, write: &Statement) -> Result<Option<u64>, MyError> {
    for sql in put::script(&[write], Texts::Inline) {
        conn.query_drop(sql).await?;
    }

    let name = literals::literal(write.name.as_str());
    let read = literals::fill(include_str!("sql/read_probe.sql"), &[("{name}", &name)]);
    let row: Option<Row> = conn.query_first(read).await?;
    let Some(Ok((number, text, log))) = row.map(from_row_opt::<(u64, String, String)>) else {
        return Ok(None);
    };

    let version = number * TOKENS_PER_WRITE;
    // MySQL returns no result per row, so `put` reports each write's new version in a session
    // variable, the *log*. Its key is the write's index in the batch, and this batch has only one.
    let logged = put::parse_log(&log).and_then(|log| log.get(&0).copied());
    // The statement logs its outcome only for a row that exists. The create inserts a new one if
    // another client has just deleted the empty row as unused.
    let is_inserted = write.kind == StatementKind::Create && log.is_empty();
    let is_reported = (is_inserted || logged == Some(version)) && text == write.text;
    Ok((is_reported && version > write.version).then_some(version))
}
