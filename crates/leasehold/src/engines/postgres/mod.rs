//! The store for PostgreSQL 12 or newer.
//!
//! Each lock is one row, which has the lock's record: its holders and waiters as text. `Postgres`
//! passes the record engine's reads and writes to a `Batcher`, which groups them into commits. Most
//! of this file is `PgOpener`, which finds the primary, connects, and prepares a session.
//!
//! A *pooler* is a proxy such as PgBouncer. A server's *timeline* is a number that increases with
//! each promotion of a standby.

mod config;
#[cfg(feature = "diagnose")]
pub(crate) mod diagnose;
mod edit;
mod error_codes;
mod errors;
mod hand_off;
mod location;
mod pgpass;
mod products;
mod publications;
mod session;
mod sql;
mod statements;
#[cfg(all(test, unix, feature = "_servers"))]
mod tests;
#[cfg(feature = "tls")]
mod tls;

use crate::engine::{Context, Engine};
use crate::engines::record::RecordEngine;
use crate::engines::record::claims::Claims;
use crate::engines::record::store::{
    Change, EditSupport, Page, PageRequest, RecordStore, Scheduler, StoreProperties, Stored, Write,
};
use crate::engines::record::support::batch::{Batcher, MAX_BATCH_SIZE};
use crate::engines::record::support::batch_statement::Statement;
use crate::engines::record::support::link::{IoTask, Opener, STEP_TIMEOUT, drive, max_retry_delay};
use crate::error::Error;
use crate::net::dial;
use crate::net::hosts::HostAttempts;
use crate::runtime::Runtime;
use crate::url::CredentialSource;
use async_trait::async_trait;
use config::{Host, Target};
use futures_util::FutureExt;
use futures_util::future::{poll_fn, try_join_all};
use leasehold_core::ResourceName;
use leasehold_core::hand_off::HandOff;
use leasehold_core::table::Edit;
use session::Session;
use sql::Sql;
use statements::{column_error, notify_channel, parse_row};
use std::cmp::Reverse;
use std::io::ErrorKind as IoErrorKind;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
#[cfg(feature = "tls")]
use tokio_postgres::config::SslMode;
use tokio_postgres::{AsyncMessage, Client, Config, Connection, NoTls};

const NAME: &str = "postgres";

/// Connects to the database at `url`:
/// `postgres://[user[:password]@]host[:port][,host…]/database[?schema=…]`, or `postgres+tls://…`
/// (also `?ca=FILE`, `?cert=FILE&key=FILE`). A URL for `psql` works too. If it has no user or
/// password, they come from `PGUSER`, `PGPASSWORD` and `~/.pgpass`.
///
/// # Errors
/// `Config` for an invalid URL, `Permission` for a rejected login or missing privileges (including
/// the one to create missing tables), otherwise `Unavailable`. This makes one attempt; a connection
/// lost later is reopened in the background.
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
) -> Result<(Postgres, Claims), Error> {
    let mut target = Target::parse(url).map_err(|error| error.with_engine(NAME))?;
    target.credentials = credentials;
    let target = Arc::new(target);

    let claims = Claims::new(context.events.clone(), context.runtime());
    let is_direct = Arc::new(AtomicBool::new(false));
    let cancelled_commits = Arc::new(AtomicU64::new(0));
    let opener = |listens| {
        let target = Arc::clone(&target);
        let claims = claims.clone();
        let is_direct = Arc::clone(&is_direct);
        let client = context.client;
        let runtime = context.runtime().clone();
        let (schemas, created) = Default::default();
        Arc::new(PgOpener {
            target,
            claims,
            client,
            listens,
            is_direct,
            cancelled_commits: Arc::clone(&cancelled_commits),
            schemas,
            created,
            publications: OnceLock::new(),
            version: OnceLock::new(),
            runtime,
        })
    };

    let store = Postgres {
        batcher: Batcher::new(opener(true), opener(false), context.runtime(), &claims),
    };
    store
        .batcher
        .link()
        .session()
        .await
        .map_err(|error| error.with_engine(NAME))?;

    Ok((store, claims))
}

/// Returns the servers and databases that a URL resolves to, without connecting.
#[cfg(any(test, fuzzing))]
pub(crate) fn destination(url: &str) -> Result<String, Error> {
    let target = Target::parse(url)?;
    let hosts = target.hosts.iter().map(
        |Host {
             endpoint, config, ..
         }| { format!("{endpoint}/{}", config.get_dbname().unwrap_or_default()) },
    );
    Ok(hosts.collect::<Vec<_>>().join(", "))
}

/// One database. Notifications arrive on the first connection.
struct Postgres {
    batcher: Arc<Batcher<PgOpener>>,
}

#[async_trait]
impl RecordStore for Postgres {
    fn properties(&self) -> StoreProperties {
        StoreProperties {
            has_cheap_conflicts: true,
            has_costly_edits: true,
            hands_off_mutexes: true,
            can_arbitrate_fallback: true,
            timeline_marker: sql::TIMELINE_MARKER,
            max_poll_size: MAX_BATCH_SIZE,
            ..StoreProperties::new(NAME)
        }
    }

    fn transaction_check(&self) -> Option<String> {
        Some(self.batcher.database.target.sql.check_hold.clone())
    }

    async fn location(&self) -> Result<String, Error> {
        location::describe(self).await
    }

    fn warnings(&self) -> Vec<String> {
        let PgOpener {
            target,
            schemas,
            created,
            publications,
            version,
            ..
        } = &*self.batcher.database;
        let all = schemas
            .get()
            .filter(|all| all.contains(',') && !target.has_lock_schema);
        let current = &target.sql.schema_name;
        let describe = |all: &String| {
            let common = location::common_schema(all);
            format!(
                "this URL's locks are in the schema {current}, and there are locks in {all}, which do not exclude each other: add lock_schema={common} to the URL of every client"
            )
        };

        let public_warning = "creating the table lock in the schema public: Flyway and Prisma refuse to migrate a new database whose schema is not empty; add lock_schema=leasehold to the URL of all clients at once";
        let public_warning = (current == "public" && created.load(Ordering::Relaxed))
            .then(|| public_warning.to_owned());

        let publication_warning = publications
            .get()
            .map(|names| publications::warning(names, &target.sql));

        let product_warning = version
            .get()
            .and_then(|version| products::unsupported_product(version))
            .map(|product| product.to_string());

        all.map(describe)
            .into_iter()
            .chain(product_warning)
            .chain(public_warning)
            .chain(publication_warning)
            .collect()
    }

    fn notifies(&self) -> bool {
        self.batcher.database.is_direct.load(Ordering::Acquire)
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
        EditSupport::HoldersAndWaiters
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

    async fn hand_off(
        &self,
        name: &ResourceName,
        hand_off: HandOff,
    ) -> Result<Option<Write>, Error> {
        let statement = Statement::hand_off(name, hand_off);
        self.batcher.execute_solo(statement, Duration::ZERO).await
    }

    async fn load(&self, name: &ResourceName) -> Result<Stored, Error> {
        self.batcher.load(name).await
    }

    async fn inspect(&self, name: &ResourceName) -> Result<Stored, Error> {
        self.batcher.inspect(name).await
    }

    fn overlaps_requests(&self) -> bool {
        self.batcher.database.is_direct.load(Ordering::Acquire)
    }

    async fn list(&self, request: PageRequest<'_>) -> Result<Page, Error> {
        let min_free_age = request.min_free_age_micros();
        let max_scanned = request.max_scanned as i64;
        let max_records = request.max_records as i64;
        let rows = self
            .batcher
            .database
            .query(
                self.batcher.polling_link(),
                sql::LIST,
                &[&request.after, &min_free_age, &max_scanned, &max_records],
            )
            .await?;

        let records = rows
            .iter()
            .map(|row| Ok((statements::row_name(row)?.to_owned(), parse_row(row)?)))
            .collect::<Result<_, Error>>()?;
        let is_at_scan_limit = rows
            .last()
            .is_some_and(|row| matches!(row.try_get(0), Ok(true)));
        if is_at_scan_limit || rows.len() == request.max_records {
            return Ok(Page::partial(records));
        }
        Ok(Page::last(records))
    }

    async fn load_changed(
        &self,
        versions: &[(ResourceName, u64)],
    ) -> Result<Vec<(ResourceName, Stored)>, Error> {
        self.batcher
            .database
            .load_changed(self.batcher.polling_link(), versions)
            .await
    }

    async fn remove(&self, records: &[(&str, u64)]) -> Result<(), Error> {
        let (names, versions): (Vec<&str>, Vec<i64>) = records
            .iter()
            .map(|(name, version)| (*name, *version as i64))
            .unzip();
        let link = self.batcher.polling_link();
        self.batcher
            .database
            .query(link, sql::REMOVE, &[&names, &versions])
            .await
            .map(drop)
    }

    async fn raise_counter(&self) -> Result<u64, Error> {
        let session = self.batcher.polling_link().session().await?;
        let rows = session.query(&session.sql.raise_and_read, &[]).await;
        let rows = rows.map_err(|error| errors::statement_error(error, &session.sql))?;

        let version: i64 = statements::only_row(&rows)?
            .try_get(0)
            .map_err(column_error)?;
        Ok(version.cast_unsigned())
    }

    fn on_timeout(&self, _: &ResourceName) {
        self.batcher.scheduler.check_connections();
    }

    fn close(&self) {
        self.batcher.close();
    }
}

struct PgOpener {
    target: Arc<Target>,
    claims: Claims,
    client: u64,
    /// True for the connection that receives this client's notifications.
    listens: bool,
    /// True if there is no pooler. A pooler may run each transaction on a different connection, and
    /// lose notifications and prepared statements.
    is_direct: Arc<AtomicBool>,
    /// How often a commit of this client has stopped waiting for its synchronous standby. The
    /// server reports such a commit as a success with a warning, although a failover may undo it.
    /// So a write during which this count changes has an unknown outcome.
    cancelled_commits: Arc<AtomicU64>,
    /// The schemas that contain lock tables, as the first connection found them.
    schemas: OnceLock<String>,
    /// True if this client has created the tables.
    created: AtomicBool,
    /// The publications that include the lock table, if this client has created it.
    publications: OnceLock<String>,
    /// The server's `version()`, as the first connection found it.
    version: OnceLock<String>,
    runtime: Runtime,
}

impl Opener for PgOpener {
    type Session = Session;

    async fn open(self: &Arc<Self>) -> Result<(Session, IoTask), Error> {
        let (session, mut io) = self
            .target
            .credentials
            .on_login(self.find_primary().await)?;
        let prepared = drive(self.prepare(session), &mut io)
            .await
            .ok_or_else(closed_error)?;
        Ok((prepared?, io))
    }

    async fn responds(session: &Session) -> bool {
        session.query("SELECT 1", &[]).await.is_ok()
    }

    fn endpoint(&self) -> String {
        self.target.endpoints()
    }
}

fn closed_error() -> Error {
    Error::unavailable("the server closed the connection")
}

/// Once a writable host is found, the others get as long again as that took, but at least this.
const MIN_HOST_TIMEOUT: Duration = Duration::from_millis(200);

/// How long after the start of an attempt a host that has failed in it can win, while others are
/// pending. A lookup takes 5 s while the first name server is down.
const RETURNED_HOST_DELAY: Duration = Duration::from_millis(5500);

/// What a host that has accepted the connection turns out to be.
enum Role<T> {
    /// It accepts writes, or the client needs none.
    Primary(T),
    /// The error says why it accepts no writes.
    Standby(Error),
}

/// A connection to a host that accepts writes.
struct Candidate {
    timeline: String,
    host_index: usize,
    session: Session,
    io: IoTask,
}

impl Candidate {
    /// The candidate with the largest rank wins.
    fn rank(&self) -> (&str, Reverse<usize>) {
        (&self.timeline, Reverse(self.host_index))
    }
}

impl PgOpener {
    /// Connects to all hosts at once, so that a frozen host causes little delay. After a failover,
    /// the old primary may also accept writes. Among writable hosts, the one with the newest
    /// timeline wins, then the one that the URL names first.
    async fn find_primary(self: &Arc<Self>) -> Result<(Session, IoTask), Error> {
        if let [host] = &self.target.hosts[..] {
            return match self.connect(host).await? {
                Role::Primary(connection) => Ok(connection),
                Role::Standby(error) => Err(error),
            };
        }

        let hosts = &self.target.hosts;
        let mut attempts = HostAttempts::start(
            &self.runtime,
            hosts.iter().map(Host::name),
            max_retry_delay(&self.claims),
            |index| self.connect_candidate(index).boxed(),
        );

        let began_at = self.runtime.now();
        let mut has_failed = vec![false; hosts.len()];
        let mut last_error = None;
        let (mut best, started_at) = loop {
            let Some(outcome) = attempts.next().await else {
                return Err(last_error.expect("a URL names a host"));
            };

            has_failed[outcome.host_index] |= outcome.result.is_err();
            match outcome.result {
                Ok(Role::Primary(candidate)) => break (candidate, outcome.started_at),
                Ok(Role::Standby(error)) => {
                    has_failed[outcome.host_index] = false;
                    last_error = Some(error);
                }
                Err(error) => last_error = Some(error),
            }
        };

        // A standby that now accepts writes has just been promoted. But a host that was down may be
        // the old primary, and must not win because the name of the new one is slow.
        let min_deadline = if has_failed[best.host_index] {
            began_at + RETURNED_HOST_DELAY
        } else {
            began_at
        };

        loop {
            let now = self.runtime.now();
            let deadline = min_deadline.max(now + MIN_HOST_TIMEOUT.max(now.since(started_at)));
            let next = attempts.next_without_retry();
            let Some(Some(outcome)) = self.runtime.timeout_at(deadline, next).await else {
                return Ok((best.session, best.io));
            };

            if let Ok(Role::Primary(candidate)) = outcome.result
                && candidate.rank() > best.rank()
            {
                best = candidate;
            }
        }
    }

    /// Connects to one of several hosts, and reads its timeline.
    async fn connect_candidate(
        self: &Arc<Self>,
        host_index: usize,
    ) -> Result<Role<Candidate>, Error> {
        let attempt = async {
            let (session, mut io) = match self.connect(&self.target.hosts[host_index]).await? {
                Role::Primary(connection) => connection,
                Role::Standby(error) => return Ok(Role::Standby(error)),
            };

            let timeline = drive(session.disclosed_text(sql::READ_TIMELINE), &mut io).await;
            Ok(Role::Primary(Candidate {
                timeline: timeline.flatten().unwrap_or_default(),
                host_index,
                session,
                io,
            }))
        };

        let timed_out = || dial::no_connection(&self.target.endpoints(), IoErrorKind::TimedOut);
        let connected = dial::with_stall_timeout(&self.runtime, STEP_TIMEOUT, attempt).await;
        connected.unwrap_or_else(|| Err(timed_out()))
    }

    /// Connects to one host, and finds out whether it accepts writes.
    async fn connect(self: &Arc<Self>, host: &Host) -> Result<Role<(Session, IoTask)>, Error> {
        let addresses = host.addresses(&self.runtime).await?;
        let host = &self.target.with_current_login(host).await;
        let connected = match self.connect_to_any(&host.config, &addresses).await {
            // A pooler may reject the settings, so the connection is retried without them.
            Err(error) if errors::rejects_settings(&error) => {
                self.connect_to_any(&host.minimal, &addresses).await
            }
            connected => connected,
        };

        let sql_for = |user: &str| Sql::new(&self.target.sql.schema_name, user);
        let login = host.config.get_user().unwrap_or_default();
        let to_error = |error| errors::connect_error(error, &sql_for(login), host);
        let (client, mut io) = connected.map_err(to_error)?;
        let row = drive(session::read_identity(&client, &self.runtime), &mut io).await;
        let row = row.ok_or_else(closed_error)?.map_err(to_error)?;
        let sql = sql_for(row.try_get(1).map_err(to_error)?);
        let version = row.try_get(2).map_err(to_error)?;
        let session = Session::new(client, sql, version, &self.runtime);

        match row.try_get(0).map_err(to_error)? {
            "off" => Ok(Role::Primary((session, io))),
            "on" if self.claims.events.is_read_only() => Ok(Role::Primary((session, io))),
            state => Ok(Role::Standby(errors::read_only_error(
                &host.endpoint,
                state,
            ))),
        }
    }

    /// Connects to the first address that responds.
    async fn connect_to_any(
        self: &Arc<Self>,
        config: &Config,
        addresses: &[SocketAddr],
    ) -> Result<(Client, IoTask), tokio_postgres::Error> {
        let attempts = addresses.iter().copied().map(|address| {
            let mut config = config.clone();
            config.hostaddr(address.ip());
            async move { self.connect_to(&config).await }
        });

        // There are no addresses for a Unix socket, or if the URL sets `hostaddr`.
        match dial::first_success(&self.runtime, attempts).await {
            Some(connected) => connected,
            None => self.connect_to(config).await,
        }
    }

    async fn connect_to(
        self: &Arc<Self>,
        config: &Config,
    ) -> Result<(Client, IoTask), tokio_postgres::Error> {
        #[cfg(feature = "tls")]
        if let Some(tls) = &self.target.tls
            && config.get_ssl_mode() != SslMode::Disable
        {
            let tls_error = match config.connect(tls.clone()).await {
                Ok((client, connection)) => {
                    return Ok((client, Arc::clone(self).io_task(connection)));
                }
                Err(error) => error,
            };
            if config.get_ssl_mode() != SslMode::Prefer || !errors::rejects_tls(&tls_error) {
                return Err(tls_error);
            }

            // If the server requires TLS, the first attempt has the cause, such as a wrong password.
            return self.connect_in_plain_text(config).await.map_err(|error| {
                if errors::rejects_plain_text(&error) {
                    tls_error
                } else {
                    error
                }
            });
        }

        self.connect_in_plain_text(config).await
    }

    async fn connect_in_plain_text(
        self: &Arc<Self>,
        config: &Config,
    ) -> Result<(Client, IoTask), tokio_postgres::Error> {
        let (client, connection) = config.connect(NoTls).await?;
        Ok((client, Arc::clone(self).io_task(connection)))
    }

    /// Returns the task that drives a connection and handles its notifications and warnings.
    fn io_task<S, T>(self: Arc<Self>, mut connection: Connection<S, T>) -> IoTask
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
        T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        Box::pin(async move {
            while let Some(Ok(message)) = poll_fn(|context| connection.poll_message(context)).await
            {
                match message {
                    AsyncMessage::Notification(message) => {
                        self.claims.on_notification(message.payload());
                    }
                    AsyncMessage::Notice(notice) if errors::is_cancelled_commit(&notice) => {
                        self.cancelled_commits.fetch_add(1, Ordering::AcqRel);
                    }
                    _ => {}
                }
            }
        })
    }

    /// Advances the token sequence to the server's clock. Creates missing tables, if permitted.
    async fn prepare_tables(&self, session: &Session) -> Result<(), Error> {
        let sql = &session.sql;
        let to_error = |error| errors::setup_error(error, session);
        match session.execute(&sql.raise_sequence).await {
            Err(error) if errors::is_missing_table(&error) => {}
            raised => return raised.map_err(to_error),
        }

        let mut created = session.execute(&sql.create_tables()).await;
        if created.as_ref().is_err_and(errors::is_missing_schema) {
            created = session.execute(&sql.create_schema()).await;
            // Another client won the race, and this connection had cached the schema as missing.
            if created.as_ref().is_err_and(errors::is_duplicate) {
                created = session.execute(&sql.create_tables()).await;
            }
        }

        created.map_err(|error| errors::create_error(error, session))?;
        self.created.store(true, Ordering::Relaxed);
        if let Some(names) = publications::find(session).await {
            self.publications.get_or_init(|| names);
        }

        session.execute(&sql.raise_sequence).await.map_err(to_error)
    }

    async fn prepare(&self, mut session: Session) -> Result<Session, Error> {
        let read_only = self.claims.events.is_read_only();
        if !read_only {
            self.prepare_tables(&session).await?;
        }

        let rows = session.query(include_str!("sql/is_direct.sql"), &[]).await;
        let rows = rows.map_err(|error| errors::setup_error(error, &session))?;
        let row = statements::only_row(&rows)?;
        let is_direct = row.try_get::<_, Option<bool>>(0).map_err(column_error)? == Some(true);
        let schemas: Option<String> = row.try_get(1).map_err(column_error)?;

        self.schemas.get_or_init(|| schemas.unwrap_or_default());
        self.version.get_or_init(|| session.version.clone());
        let is_standard = products::unsupported_product(&session.version).is_none();
        self.claims.versions.set_ordered(is_standard);
        self.is_direct.store(is_direct, Ordering::Release);
        if is_direct {
            session.set_direct();
        }

        // Prepare nothing for a read-only client, whose table may not exist, or behind a pooler,
        // which loses prepared statements and notifications.
        if read_only {
            return Ok(session);
        }
        if !is_direct {
            statements::try_swap(&session).await?;
            return Ok(session);
        }

        let to_error = |error| errors::setup_error(error, &session);
        if self.listens {
            let listen = format!("LISTEN {}", notify_channel(self.client));
            session.execute(&listen).await.map_err(to_error)?;
        }

        let client = session.direct_client();
        let statements = session.sql.statements.iter();
        let prepared =
            try_join_all(statements.map(|(text, types)| client.prepare_typed(text, types))).await;
        session.statements = prepared.map_err(to_error)?;
        Ok(session)
    }
}
