//! The store for PostgreSQL 12 or newer.

mod config;
#[cfg(feature = "diagnose")]
pub(crate) mod diagnose;
mod errors;
mod pgpass;
mod sql;
mod statements;
#[cfg(feature = "tls")]
mod tls;

use crate::engine::{Context, Engine};
use crate::engines::record::RecordEngine;
use crate::engines::record::batch::{Batcher, Scheduler};
use crate::engines::record::batch_statement::Statement;
use crate::engines::record::link::{Opener, Work, driven};
use crate::engines::record::store::{Change, Claims, RecordStore, Stored, Write};
use crate::error::Error;
use crate::net::dial;
use crate::url::CredentialSource;
use crate::world::World;
use config::{Host, Target};
use futures_util::StreamExt;
use futures_util::future::{poll_fn, try_join_all};
use futures_util::stream::FuturesUnordered;
use leasehold_core::ResourceName;
use statements::{channel, stored};
use std::cmp::Reverse;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
#[cfg(feature = "tls")]
use tokio_postgres::config::SslMode;
use tokio_postgres::{AsyncMessage, Client, Config, Connection, NoTls};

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
    connect_as(url, CredentialSource::default(), context).await
}

/// Like [`connect`], with credentials that replace those of the URL.
pub(crate) async fn connect_as(
    url: &str,
    credentials: CredentialSource,
    context: Context,
) -> Result<Arc<dyn Engine>, Error> {
    let mut target = Target::read(url).map_err(|error| error.on(Postgres::NAME))?;
    target.credentials = credentials;
    let target = Arc::new(target);
    let claims = Claims::new(context.events.clone());
    let notifies = Arc::new(AtomicBool::new(false));
    let door = |listens| {
        let (target, claims, notifies) =
            (Arc::clone(&target), claims.clone(), Arc::clone(&notifies));
        let (client, world) = (context.client, context.world.clone());
        let (schemas, has_created) = Default::default();
        Arc::new(Door { target, claims, client, listens, notifies, schemas, has_created, world })
    };
    let store =
        Postgres { batcher: Batcher::new(door(true), door(false), &context.world, &claims) };
    store.batcher.link().session().await.map_err(|error| error.on(Postgres::NAME))?;
    Ok(RecordEngine::start(store, &context, claims))
}

/// Returns the servers and databases that a URL resolves to, without connecting.
#[cfg(any(test, fuzzing))]
pub(crate) fn destination(url: &str) -> Result<String, Error> {
    let target = Target::read(url)?;
    let hosts = target.hosts.iter().map(|Host { place, config, .. }| {
        format!("{place}/{}", config.get_dbname().unwrap_or_default())
    });
    Ok(hosts.collect::<Vec<_>>().join(", "))
}

/// One database. Notifications arrive on the first connection.
struct Postgres {
    batcher: Arc<Batcher<Door>>,
}

impl RecordStore for Postgres {
    const NAME: &'static str = "postgres";
    const DECIDES: bool = true;
    const HISTORY: &'static str = sql::TIMELINE;

    fn transaction_check(&self) -> Option<String> {
        Some(self.batcher.database.target.sql.holds.clone())
    }

    fn warnings(&self) -> Vec<String> {
        let Door { target, schemas, has_created, .. } = &*self.batcher.database;
        let all = schemas.get().filter(|all| all.contains(',') && !target.chooses_schema);
        let own = &target.sql.schema_name;
        let told = |all: &String| {
            format!(
                "this URL's locks are in the schema {own}, and there are locks in {all}, which do not exclude each other: add lock_schema={own} to the URL of every client"
            )
        };
        let harm = "creating the table lock in the schema public: Flyway and Prisma refuse to migrate a new database whose schema is not empty; add lock_schema=leasehold to the URL of all clients at once";
        let harm =
            (own == "public" && has_created.load(Ordering::Relaxed)).then(|| harm.to_owned());
        all.map(told).into_iter().chain(harm).collect()
    }

    fn notifies(&self) -> bool {
        self.batcher.database.notifies.load(Ordering::Acquire)
    }

    fn scheduler(&self) -> Option<&Scheduler> {
        Some(&self.batcher.scheduler)
    }

    async fn create(&self, name: &ResourceName, text: &str, place: &str) -> Result<Write, Error> {
        self.batcher.execute(Statement::create(name, text, place)).await
    }

    async fn swap(&self, name: &ResourceName, change: Change<'_>) -> Result<Write, Error> {
        self.batcher.execute(Statement::swap(name, change)).await
    }

    async fn load(&self, name: &ResourceName) -> Result<Stored, Error> {
        self.batcher.load(name).await
    }

    async fn list(&self, after: &str) -> Result<Vec<(String, Stored)>, Error> {
        let rows = self.batcher.database.query(self.batcher.link(), sql::LIST, &[&after]).await?;
        rows.iter().map(|row| Ok((statements::name(row)?.to_owned(), stored(row)?))).collect()
    }

    async fn remove(&self, records: &[(&str, u64)]) -> Result<(), Error> {
        let (names, versions): (Vec<&str>, Vec<i64>) =
            records.iter().map(|(name, version)| (*name, *version as i64)).unzip();
        let link = self.batcher.link();
        self.batcher.database.query(link, sql::REMOVE, &[&names, &versions]).await.map(drop)
    }

    fn suspect(&self, _: &ResourceName) {
        self.batcher.scheduler.check_connections();
    }

    fn close(&self) {
        self.batcher.close();
    }
}

struct Session {
    client: Client,
    /// The prepared `Sql::statements`. Empty behind a pooler, which loses them, and if read-only.
    statements: Vec<tokio_postgres::Statement>,
}

struct Door {
    target: Arc<Target>,
    claims: Claims,
    client: u64,
    listens: bool,
    /// True if there is no pooler. A pooler may run each transaction on a different connection, and
    /// lose notifications and prepared statements.
    notifies: Arc<AtomicBool>,
    /// The schemas that contain lock tables, as the first connection found them.
    schemas: OnceLock<String>,
    /// True if this client has created the tables.
    has_created: AtomicBool,
    world: World,
}

impl Opener for Door {
    type Session = Session;

    async fn open(self: &Arc<Self>) -> Result<(Session, Work), Error> {
        let (client, mut work) = self.target.credentials.on_login(self.find_primary().await)?;
        let prepared = driven(self.prepare(client), &mut work).await.ok_or_else(closed)?;
        Ok((prepared?, work))
    }

    fn place(&self) -> String {
        self.target.places()
    }
}

fn closed() -> Error {
    Error::unavailable("the server closed the connection")
}

/// Once a writable host is found, the others get as long again as that took, but at least this.
const MIN_HOST_TIMEOUT: Duration = Duration::from_millis(200);

impl Door {
    /// Connects to all hosts at once, so that a frozen host causes little delay. After a failover,
    /// the old primary may also accept writes. Among writable hosts, the one with the newest
    /// timeline wins, then the one that the URL names first.
    async fn find_primary(self: &Arc<Self>) -> Result<(Client, Work), Error> {
        if let [host] = &self.target.hosts[..] {
            return self.connect(host).await;
        }
        let attempt = async |(at, host)| {
            let (client, mut work) = self.connect(host).await?;
            let row = driven(client.query_typed_one(sql::READ_TIMELINE, &[]), &mut work).await;
            // Some hosted servers do not disclose their timeline.
            let timeline: String =
                row.and_then(|row| row.ok()?.try_get(0).ok()).unwrap_or_default();
            Ok(((timeline, Reverse(at)), (client, work)))
        };
        let mut attempts: FuturesUnordered<_> =
            self.target.hosts.iter().enumerate().map(attempt).collect();
        let started = self.world.now();
        let mut connected = attempts.next().await.expect("a URL names a host");
        loop {
            let next = attempts.next();
            let next = if connected.is_ok() {
                World::within(MIN_HOST_TIMEOUT.max(self.world.now().since(started)), next)
                    .await
                    .flatten()
            } else {
                next.await
            };
            connected = match (next, connected) {
                (None, connected) => return connected.map(|(_, found)| found),
                (Some(Ok(next)), Ok(found)) if next.0 < found.0 => Ok(found),
                (Some(Err(_)), Ok(found)) => Ok(found),
                (Some(next), _) => next,
            };
        }
    }

    /// Connects to one host, which must accept writes.
    async fn connect(self: &Arc<Self>, host: &Host) -> Result<(Client, Work), Error> {
        let addresses = host.addresses().await?;
        let host = &self.target.with_current_login(host).await;
        let connected = match self.connect_with(&host.config, &addresses).await {
            Err(error) if errors::refuses_settings(&error) => {
                self.connect_with(&host.plain, &addresses).await
            }
            connected => connected,
        };
        let failed = |error| errors::of_connect(error, &self.target.sql, host);
        let (client, mut work) = connected.map_err(failed)?;
        let row = driven(client.query_typed_one(sql::READ_ONLY, &[]), &mut work).await;
        let asked = row.ok_or_else(closed)?.and_then(|row| row.try_get::<_, String>(0));
        match &*asked.map_err(failed)? {
            "off" => Ok((client, work)),
            "on" if self.claims.events.is_read_only() => Ok((client, work)),
            why => Err(errors::of_read_only(&host.place, why)),
        }
    }

    /// Connects to the first address that responds.
    async fn connect_with(
        self: &Arc<Self>,
        config: &Config,
        addresses: &[SocketAddr],
    ) -> Result<(Client, Work), tokio_postgres::Error> {
        let attempts = addresses.iter().copied().map(|address| {
            let mut config = config.clone();
            config.hostaddr(address.ip());
            async move { self.connect_to(&config).await }
        });
        match dial::first_success(&self.world, attempts).await {
            Some(connected) => connected,
            None => self.connect_to(config).await,
        }
    }

    async fn connect_to(
        self: &Arc<Self>,
        config: &Config,
    ) -> Result<(Client, Work), tokio_postgres::Error> {
        #[cfg(feature = "tls")]
        if let Some(tls) = &self.target.tls
            && config.get_ssl_mode() != SslMode::Disable
        {
            match config.connect(tls.clone()).await {
                Ok((client, connection)) => return Ok((client, Arc::clone(self).work(connection))),
                Err(error)
                    if config.get_ssl_mode() == SslMode::Prefer && errors::rejects_tls(&error) => {}
                Err(error) => return Err(error),
            }
        }
        let (client, connection) = config.connect(NoTls).await?;
        Ok((client, Arc::clone(self).work(connection)))
    }

    /// Returns the task that drives a connection and delivers its notifications.
    fn work<S, T>(self: Arc<Self>, mut connection: Connection<S, T>) -> Work
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
        T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        Box::pin(async move {
            while let Some(Ok(message)) = poll_fn(|context| connection.poll_message(context)).await
            {
                if let AsyncMessage::Notification(message) = message {
                    self.claims.notified(message.payload());
                }
            }
        })
    }

    /// Advances the token sequence to the server's clock. Creates missing tables, if permitted.
    async fn prepare_tables(&self, client: &Client) -> Result<(), Error> {
        let sql = &self.target.sql;
        let failed = |error| errors::of_statement(error, sql);
        match client.batch_execute(&sql.floor).await {
            Err(error) if errors::lacks_tables(&error) => {}
            raised => return raised.map_err(failed),
        }
        let mut created = client.batch_execute(&sql.create_tables()).await;
        if created.as_ref().is_err_and(errors::lacks_schema) {
            created = client.batch_execute(&sql.create_schema()).await;
            // Another client won the race, and this connection had cached the schema as missing.
            if created.as_ref().is_err_and(errors::is_duplicate) {
                created = client.batch_execute(&sql.create_tables()).await;
            }
        }
        created.map_err(|error| errors::of_schema(error, sql))?;
        self.has_created.store(true, Ordering::Relaxed);
        client.batch_execute(&sql.floor).await.map_err(failed)
    }

    async fn prepare(&self, client: Client) -> Result<Session, Error> {
        let (sql, read_only) = (&self.target.sql, self.claims.events.is_read_only());
        let failed = |error| errors::of_statement(error, sql);
        if !read_only {
            self.prepare_tables(&client).await?;
        }
        let found = client.query_typed_one(include_str!("sql/is_direct.sql"), &[]).await;
        let found = found.and_then(|row| {
            Ok((row.try_get::<_, Option<bool>>(0)?, row.try_get::<_, Option<String>>(1)?))
        });
        let (is_direct, schemas) = found.map_err(failed)?;
        self.schemas.get_or_init(|| schemas.unwrap_or_default());
        self.notifies.store(is_direct == Some(true), Ordering::Release);
        // A statement cannot be prepared while its table does not exist.
        if read_only || !self.notifies.load(Ordering::Acquire) {
            return Ok(Session { client, statements: Vec::new() });
        }
        if self.listens {
            client
                .batch_execute(&format!("LISTEN {}", channel(self.client)))
                .await
                .map_err(failed)?;
        }
        let prepared = try_join_all(
            sql.statements.iter().map(|(text, types)| client.prepare_typed(text, types)),
        )
        .await;
        let statements = prepared.map_err(failed)?;
        Ok(Session { client, statements })
    }
}
