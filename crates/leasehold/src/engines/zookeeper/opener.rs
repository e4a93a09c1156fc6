//! Opens sessions on the servers of a URL.

use super::messages::{Message, Stat, code, operation};
use super::session::{Session, ZooKeeperError, explain};
use super::{leader_time, write_number};
use crate::engine::Context;
use crate::engines::record::link::{IoTask, Opener, drive};
use crate::engines::record::servers::{Servers, host_and_port};
use crate::engines::record::store::Claims;
use crate::error::Error;
use crate::net::dial;
use crate::url::CredentialSource;
use crate::url::settings::StoreUrl;
use crate::world::{Unpoisoned, World};
use futures_util::future::select;
use leasehold_core::Instant;
use std::io;
use std::pin::pin;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::Notify;

/// After this long without a write, a client fetches the leader's time again.
const CLOCK_LIFE: Duration = Duration::from_secs(10);

/// The most passwords that one session logs in with.
const MOST_LOGINS: usize = 8;

/// A session, and the state that its requests need.
pub(super) struct Connection {
    pub(super) session: Session,
    /// The ACL for new nodes.
    pub(super) rights: Message,
    pub(super) clock: Clock,
    /// `None` for a read-only client.
    inbox: Option<String>,
}

/// This client's last write, which carries the leader's time, and the local time of its reply.
#[derive(Debug)]
pub(super) struct Clock(Mutex<(Stat, Instant)>);

impl Clock {
    fn read(&self) -> (Stat, Instant) {
        *self.0.locked()
    }

    pub(super) fn set(&self, stat: &Stat, world: &World) {
        *self.0.locked() = (*stat, world.now());
    }

    /// Returns a lower bound on the time since a node was written.
    pub(super) fn age(&self, written: &Stat, world: &World) -> Duration {
        let (last, seen) = self.read();
        let passed = world.now().since(seen);
        // A fast local clock must not expire a lease early. The server rounds its clock down to
        // milliseconds.
        let leader = leader_time(last.mtime) + passed.mul_f64(0.99);
        let age = leader.since(leader_time(written.mtime.saturating_add(1)));
        // The leader's clock may have been set back, but a write after ours is younger than ours.
        if written.written > last.written { age.min(passed) } else { age }
    }
}

impl Connection {
    /// Fetches the leader's time if the last reading is too old.
    pub(super) async fn refresh_clock(&self, world: &World) -> Result<(), Error> {
        if world.now().since(self.clock.read().1) > CLOCK_LIFE {
            let stat = match &self.inbox {
                Some(inbox) => self.session.write(inbox, "", -1).await.map_err(explain)?,
                None => local_time(world),
            };
            self.clock.set(&stat, world);
        }
        Ok(())
    }
}

/// Only a write reveals the leader's clock, so a read-only client uses the host's. This affects
/// what it displays, but no lease.
fn local_time(world: &World) -> Stat {
    Stat { written: i64::MAX, mtime: (world.wall_micros() / 1000).cast_signed(), version: 0 }
}

/// Returns the node in which a client receives its notifications.
pub(super) fn inbox(root: &str, client: u64) -> String {
    format!("{root}/.{client:016x}")
}

/// Connects to the first server that responds.
pub(super) struct ZookeeperOpener {
    servers: Servers,
    #[cfg(feature = "tls")]
    tls: Option<Arc<rustls::ClientConfig>>,
    pub(super) root: String,
    client: u64,
    /// The newest transaction that this client has seen. A server that lacks it is not used.
    latest: Arc<AtomicI64>,
    claims: Claims,
    world: World,
    attempts: AtomicUsize,
    /// Each `USER:PASSWORD` that this client has had, oldest first.
    logins: Mutex<Vec<String>>,
}

impl ZookeeperOpener {
    /// Validates the URL. Fails with `Config` if it is invalid.
    pub(super) fn new(
        own: &StoreUrl,
        credentials: CredentialSource,
        context: &Context,
        claims: Claims,
    ) -> Result<ZookeeperOpener, Error> {
        let servers = Servers::from_url(own, 2181, credentials).ok_or_else(|| {
            Error::config("the URL cannot be read: write zookeeper://HOST:PORT,HOST:PORT/PATH or zookeeper://USER:PASSWORD@HOST, and @ : / ? # % of a password as %40 %3A %2F %3F %23 %25")
        })?;
        own.reject_unknown("tls, ca, cert and key")?;
        if servers.path.split('/').skip(1).any(|node| ["", ".", ".."].contains(&node)) {
            return Err(Error::config(
                "the path in the URL is not a valid ZooKeeper path: write it without //, /./ and /../",
            ));
        }
        let encrypted = own.wants_tls(false)?;
        #[cfg(feature = "tls")]
        let tls = if encrypted {
            Some(crate::net::tls::client_config(
                own.ca_file().into(),
                own.verify,
                own.client_cert(),
            )?)
        } else {
            None
        };
        #[cfg(not(feature = "tls"))]
        if encrypted {
            return Err(Error::unsupported("TLS needs the feature tls, which this build lacks"));
        }
        let (root, latest) = (format!("{}/leasehold", servers.path), Arc::new(AtomicI64::new(0)));
        Ok(ZookeeperOpener {
            servers,
            #[cfg(feature = "tls")]
            tls,
            root,
            client: context.client,
            latest,
            claims,
            world: context.world.clone(),
            attempts: AtomicUsize::new(0),
            logins: Mutex::default(),
        })
    }

    async fn open_at(&self, host: &str) -> Result<(Connection, IoTask), Error> {
        let unreachable = |error: io::Error| dial::connect_error(host, error);
        let stream = self.dial(host).await.map_err(unreachable)?;
        #[cfg(feature = "tls")]
        if let Some(config) = &self.tls {
            let name = rustls::pki_types::ServerName::try_from(host_and_port(host).0.to_owned());
            let name = name.map_err(|error| {
                Error::config("the server's name cannot be used for TLS").caused_by(error)
            })?;
            let failed = |error: io::Error| {
                let failed = crate::net::tls::handshake_error(host, "zookeeper://", &error);
                failed.unwrap_or_else(|| unreachable(error))
            };
            let connector = tokio_rustls::TlsConnector::from(Arc::clone(config));
            let stream = connector.connect(name, stream).await.map_err(failed)?;
            return self.open_on(stream, host).await;
        }
        self.open_on(stream, host).await
    }

    /// Connects to the first of a host's addresses that responds. Each attempt starts with a
    /// different one, since a hung server still accepts connections.
    async fn dial(&self, host: &str) -> io::Result<TcpStream> {
        let (name, port) = host_and_port(host);
        let mut addresses = dial::resolve(name, port).await?;
        let first = self.attempts.fetch_add(1, Ordering::Relaxed) % addresses.len().max(1);
        addresses.rotate_left(first);
        let connected =
            dial::first_success(&self.world, addresses.into_iter().map(dial::connect)).await;
        connected.unwrap_or_else(|| Err(io::ErrorKind::NotFound.into()))
    }

    async fn open_on<S>(&self, stream: S, host: &str) -> Result<(Connection, IoTask), Error>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let changed = Arc::new(Notify::new());
        let opened = Session::open(
            stream,
            Arc::clone(&self.latest),
            Arc::clone(&changed),
            self.world.clone(),
        )
        .await;
        let (session, moving) = opened.map_err(|error| {
            let why = "refuses a session: it may be starting, or this host may have reached maxClientCnxns (60 connections by default)";
            Error::unavailable(format!("{host} {why}")).caused_by(error)
        })?;
        let mut moving = Box::pin(moving);
        let prepared = drive(self.prepare(session.clone()), &mut moving).await;
        let prepared = prepared.ok_or_else(|| Error::unavailable("the connection was lost"))?;
        let connection = prepared.map_err(|failure| explain(failure).with_server(host))?;
        let (claims, inbox) = (self.claims.clone(), connection.inbox.clone());
        let work = async move {
            let Some(inbox) = inbox else { return moving.await };
            select(moving, pin!(listen(&session, &inbox, &changed, &claims))).await;
        };
        Ok((connection, Box::pin(work)))
    }

    /// Logs in and creates the inbox. Its creation also brings the server up to date.
    async fn prepare(&self, session: Session) -> Result<Connection, ZooKeeperError> {
        let rights =
            |scheme: &str, id: &str| Message::default().int(1).int(31).bytes(scheme).bytes(id);
        let mut allowed = rights("world", "anyone");
        for login in self.logins().await {
            let login = Message::default().int(0).bytes("digest").bytes(login);
            session.send(operation::LOG_IN, login).await?;
            allowed = rights("auth", "");
        }
        if self.claims.events.is_read_only() {
            session.send(operation::SYNC, Message::default().bytes(&self.root)).await?;
            let clock = Clock(Mutex::new((local_time(&self.world), self.world.now())));
            return Ok(Connection { session, rights: allowed, clock, inbox: None });
        }
        let inbox = inbox(&self.root, self.client);
        let stat = loop {
            match session.create(&inbox, "", (&allowed, 1)).await {
                Ok(stat) => break stat,
                Err(ZooKeeperError::Refused(code::NO_NODE)) => {
                    self.create_root(&session, &allowed).await?
                }
                // Left over from an earlier session.
                Err(ZooKeeperError::Refused(code::NODE_EXISTS)) => {
                    let _ = session
                        .send(operation::DELETE, Message::default().bytes(&inbox).int(-1))
                        .await?;
                }
                Err(error) => return Err(error),
            }
        };
        session.read(&inbox, true).await?;
        let clock = Clock(Mutex::new((stat, self.world.now())));
        Ok(Connection { session, rights: allowed, clock, inbox: Some(inbox) })
    }

    /// Returns the current login and the earlier ones. The ACL of a node names the password that it
    /// was created with, so a holder needs its old password after a rotation.
    async fn logins(&self) -> Vec<String> {
        let current = self.servers.login.current().await;
        let current = current.map(|(name, password)| format!("{name}:{password}"));
        let mut logins = self.logins.locked();
        if let Some(current) = current.filter(|current| !logins.contains(current)) {
            if logins.len() == MOST_LOGINS {
                // The first one may have created the root.
                logins.remove(1);
            }
            logins.push(current);
        }
        logins.clone()
    }

    async fn create_root(&self, session: &Session, rights: &Message) -> Result<(), ZooKeeperError> {
        let ends =
            self.root.match_indices('/').skip(1).map(|(end, _)| end).chain([self.root.len()]);
        for end in ends {
            match session.create(&self.root[..end], "", (rights, 0)).await {
                // A user may lack the permission to create an ancestor that already exists.
                Ok(_) | Err(ZooKeeperError::Refused(code::NODE_EXISTS)) => {}
                Err(ZooKeeperError::Refused(code::NO_AUTH)) if end < self.root.len() => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

impl Opener for ZookeeperOpener {
    type Session = Connection;

    async fn open(self: &Arc<Self>) -> Result<(Connection, IoTask), Error> {
        let open = |which: usize| self.open_at(&self.servers.hosts[which]);
        self.servers.login.source.on_login(self.servers.open_first(&self.world, open).await)
    }

    fn endpoint(&self) -> String {
        self.servers.hosts.join(", ")
    }
}

/// Reads the inbox after each change.
async fn listen(session: &Session, inbox: &str, changed: &Notify, claims: &Claims) {
    let mut last = 0;
    loop {
        changed.notified().await;
        let Ok((text, stat)) = session.read(inbox, true).await else { return };
        if stat.version == last + 1 {
            claims.on_notifications(&text, write_number(&stat));
        } else if stat.version != last {
            // Some notifications were overwritten before they were read.
            claims.on_reconnect();
        }
        last = stat.version;
    }
}
