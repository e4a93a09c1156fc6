//! Finds the primary among a URL's hosts, connects to it, and prepares a session.
//!
//! A *pooler* is a proxy such as PgBouncer. A server's *timeline* is a number that increases with
//! each promotion of a standby.

use super::config::{Host, Target};
use super::session::{self, Session};
use super::sql::{self, Sql};
use super::statements::{self, column_error, notify_channel};
use super::{errors, products, publications};
use crate::engines::record::claims::Claims;
use crate::engines::record::support::link::{IoTask, Opener, STEP_TIMEOUT, drive, max_retry_delay};
use crate::error::Error;
use crate::net::dial;
use crate::net::hosts::HostAttempts;
use crate::runtime::Runtime;
use futures_util::FutureExt;
use futures_util::future::{poll_fn, try_join_all};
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

/// Opens the connections to one database, and remembers what they have found out about it.
pub(super) struct PgOpener {
    pub target: Arc<Target>,
    pub claims: Claims,
    pub client: u64,
    /// True for the connection that receives this client's notifications.
    pub listens: bool,
    /// True if there is no pooler. A pooler may run each transaction on a different connection, and
    /// lose notifications and prepared statements.
    pub is_direct: Arc<AtomicBool>,
    /// How often a commit of this client has stopped waiting for its synchronous standby. The
    /// server reports such a commit as a success with a warning, although a failover may undo it.
    /// So a write during which this count changes has an unknown outcome.
    pub cancelled_commits: Arc<AtomicU64>,
    /// The schemas that contain lock tables, as the first connection found them.
    pub schemas: OnceLock<String>,
    /// True if this client has created the tables.
    pub created: AtomicBool,
    /// The publications that include the lock table, if this client has created it.
    pub publications: OnceLock<String>,
    /// The server's `version()`, as the first connection found it.
    pub version: OnceLock<String>,
    pub runtime: Runtime,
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

pub(super) fn closed_error() -> Error {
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
    pub(super) async fn find_primary(self: &Arc<Self>) -> Result<(Session, IoTask), Error> {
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
            let tls = tls.for_attempt();
            let tls_error = match config.connect(tls.clone()).await {
                Ok((client, connection)) => {
                    return Ok((client, Arc::clone(self).io_task(connection)));
                }
                Err(error) => error,
            };
            // A server without TLS has already refused this login in plain text.
            let was_refused = tls_error.code().is_some() && !tls.is_offered();
            if config.get_ssl_mode() != SslMode::Prefer
                || was_refused
                || !errors::rejects_tls(&tls_error)
            {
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

        let published_by = publications::find(session).await;
        if let Some(names) = &published_by {
            publications::protect_subscribers(session, names).await?;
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
        if let Some(names) = published_by {
            self.publications.get_or_init(|| names);
        }

        session.execute(&sql.raise_sequence).await.map_err(to_error)
    }

    pub(super) async fn prepare(&self, mut session: Session) -> Result<Session, Error> {
        let read_only = self.claims.events.is_read_only();
        if !read_only {
            self.prepare_tables(&session).await?;
        }

        let row = match self.join_recovery(&mut session).await? {
            Some(row) => row,
            None => statements::query_row(&session, sql::IS_DIRECT).await?,
        };
        let is_direct: Option<bool> = row.try_get("is_direct").map_err(column_error)?;
        let is_direct = is_direct == Some(true);
        let schemas: Option<String> = row.try_get("schemas").map_err(column_error)?;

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
