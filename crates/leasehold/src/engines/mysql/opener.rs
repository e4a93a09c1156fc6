//! Opens a connection, checks that its server is suitable, and creates the lock table.

use super::config::Target;
use super::put::{self, Texts};
use super::quit::QuitOnDrop;
use super::session::{IDLE_TIMEOUT, Session};
use super::settings::ServerSettings;
use super::{CLEAR, FLOOR, NOW, SCHEMA, TOKENS_PER_WRITE, fill_floor_sql, floor_name};
use super::{database, error_codes, errors, literals, login, lone_write};
use crate::engines::record::claims::Claims;
use crate::engines::record::store::Change;
use crate::engines::record::support::batch_statement::{Statement, StatementKind};
use crate::engines::record::support::link::{IoTask, Opener};
use crate::error::Error;
use crate::net::dial;
use crate::runtime::{Runtime, Unpoisoned};
use mysql_async::prelude::Queryable;
use mysql_async::{Conn, Error as MyError, Row, from_row_opt};
use std::io::ErrorKind as IoErrorKind;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

/// Opens the connections to one database, and remembers the warnings about it.
pub(super) struct MysqlOpener {
    pub target: Target,
    runtime: Runtime,
    pub claims: Claims,
    pub read_only: bool,
    /// Set if this client has created the table in a database that may be an application's.
    pub warning: OnceLock<String>,
    /// The warnings about the server of the latest connection.
    pub server_warnings: Mutex<Vec<String>>,
}

/// A client without work for this long stops its pings, which would keep a database from scaling
/// to zero.
const MAX_IDLE_TIME: Duration = Duration::from_mins(5);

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
    pub(super) fn new(target: Target, runtime: &Runtime, claims: Claims) -> MysqlOpener {
        MysqlOpener {
            target,
            runtime: runtime.clone(),
            read_only: claims.events.is_read_only(),
            claims,
            warning: OnceLock::new(),
            server_warnings: Mutex::default(),
        }
    }

    /// Returns the SQL that grants the user its privileges.
    pub(super) fn setup_sql(&self, settings: &ServerSettings) -> String {
        self.target.setup_sql(&settings.user, self.read_only)
    }

    /// Connects to the host's first address that responds and accepts writes.
    pub(super) async fn connect(&self) -> Result<(QuitOnDrop, ServerSettings), Error> {
        let endpoint = &self.target.endpoint;
        let connect = |mut conn: QuitOnDrop, address| async move {
            let mut settings = ServerSettings::read(&mut conn, address)
                .await
                .map_err(|error| errors::connect_error(error, &self.target))?;
            if !settings.is_writable {
                return Err(error_codes::read_only_error(endpoint));
            }

            let prepared = self.prepare(&mut conn, &mut settings).await;
            prepared.map_err(|error| error.with_server(endpoint))?;
            Ok((conn, settings))
        };
        self.try_addresses(connect).await
    }

    /// Logs in at the host's addresses, until `use_connection` succeeds for one.
    pub(super) async fn try_addresses<T, F: Future<Output = Result<T, Error>>>(
        &self,
        use_connection: impl Fn(QuitOnDrop, SocketAddr) -> F,
    ) -> Result<T, Error> {
        let options = &self.target.current_options().await;
        let endpoint = &self.target.endpoint;
        let addresses =
            dial::resolve(&self.runtime, options.ip_or_hostname(), options.tcp_port()).await;
        let addresses = addresses.map_err(|error| dial::connect_error(endpoint, error))?;

        let use_connection = &use_connection;
        let attempts = addresses.into_iter().map(|address| async move {
            let connected = login::connect(&self.target, options, address).await;
            let conn = connected.map_err(|error| errors::connect_error(error, &self.target))?;
            let conn = QuitOnDrop::new(conn);
            #[cfg(target_os = "linux")]
            super::socket::limit_retransmissions(&conn, address);

            use_connection(conn, address).await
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
        if !is_supported.map_err(to_error)? {
            return Err(Error::unsupported(message));
        }
        self.join_recovery(conn, settings).await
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
        let mut version = write_and_verify(conn, settings, &create).await?;
        if let Some(created) = version {
            let swap = Statement::swap(&reserved, Change::new(created, "2"));
            version = write_and_verify(conn, settings, &swap).await?;
        }

        if settings.returns_writes {
            settings.returns_writes = lone_write::is_supported(conn, &create).await?;
        }

        conn.query_drop(fill_floor_sql(CLEAR, &reserved)).await?;
        Ok(version.is_some())
    }
}

/// Executes a write. Returns its version, if that has increased and the server reports it correctly.
async fn write_and_verify(
    conn: &mut Conn,
    settings: &ServerSettings,
    write: &Statement,
) -> Result<Option<u64>, MyError> {
    for sql in put::script(&[write], Texts::Inline, settings) {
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
