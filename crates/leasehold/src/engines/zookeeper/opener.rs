//! Opens sessions on the servers of a URL.
//!
//! Each session creates the client's *inbox*: an ephemeral node into which other clients write its
//! notifications. ZooKeeper stamps each write with the leader's time, so the inbox also serves to
//! read that clock.

use super::messages::{Message, Stat, code, opcode};
use super::session::{Session, ZooKeeperError, to_error};
use super::{leader_time, write_number};
use crate::engine::Context;
use crate::engines::record::claims::Claims;
use crate::engines::record::support::link::{IoTask, Opener, drive, max_retry_delay};
use crate::engines::record::support::servers::Servers;
#[cfg(feature = "tls")]
use crate::engines::record::support::servers::host_and_port;
use crate::error::{Error, ErrorCause};
use crate::net::dial;
use crate::runtime::{Runtime, Unpoisoned};
use crate::url::CredentialSource;
use crate::url::settings::Settings;
use futures_util::future::select;
use leasehold_core::Instant;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::sync::Notify;

/// After this long without a write, a client fetches the leader's time again.
const MAX_CLOCK_AGE: Duration = Duration::from_secs(10);

/// The maximum number of passwords that one session logs in with.
const MAX_LOGINS: usize = 8;

/// How long a server that has rejected a session may take to report its status.
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);

const MAX_STATUS_SIZE: u64 = 4096;

/// A connection with or without TLS.
trait Socket: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Socket for S {}

/// A session, and the state that its requests need.
pub(super) struct Connection {
    pub(super) session: Session,
    /// The ACL for new nodes.
    pub(super) acl: Message,
    pub(super) clock: LeaderClock,
    /// `None` for a read-only client.
    inbox: Option<String>,
}

/// This client's last write, which carries the leader's time, and the local time of its reply.
#[derive(Debug)]
pub(super) struct LeaderClock(Mutex<(Stat, Instant)>);

impl LeaderClock {
    fn read(&self) -> (Stat, Instant) {
        *self.0.locked()
    }

    pub(super) fn set(&self, stat: &Stat, runtime: &Runtime) {
        *self.0.locked() = (*stat, runtime.now());
    }

    /// Returns a lower bound on the time since a node was written.
    pub(super) fn age(&self, node: &Stat, runtime: &Runtime) -> Duration {
        let (last, received_at) = self.read();
        let elapsed = runtime.now().since(received_at);

        // A fast local clock must not expire a lease early. The server rounds its clock down to
        // milliseconds.
        let leader_now = leader_time(last.mtime) + elapsed.mul_f64(0.99);
        let age = leader_now.since(leader_time(node.mtime.saturating_add(1)));

        // The leader's clock may have been set back. Whatever it shows, a node that was written
        // after this client's last write is no older than that write.
        if node.mzxid > last.mzxid {
            age.min(elapsed)
        } else {
            age
        }
    }
}

impl Connection {
    /// Fetches the leader's time if the last reading is too old.
    pub(super) async fn refresh_clock(&self, runtime: &Runtime) -> Result<(), Error> {
        if runtime.now().since(self.clock.read().1) > MAX_CLOCK_AGE {
            let stat = match &self.inbox {
                Some(inbox) => self.session.write(inbox, "", -1).await.map_err(to_error)?,
                None => local_time(runtime),
            };
            self.clock.set(&stat, runtime);
        }
        Ok(())
    }
}

/// Returns a stand-in for a write at the host's current time. Only a write reveals the leader's
/// clock, so a read-only client uses the host's. This affects what it displays, but no lease. The
/// maximum transaction ID (`mzxid`) makes every node count as written before this reading.
fn local_time(runtime: &Runtime) -> Stat {
    Stat {
        mzxid: i64::MAX,
        mtime: (runtime.wall_micros() / 1000).cast_signed(),
        version: 0,
    }
}

/// Returns the node in which a client receives its notifications.
pub(super) fn inbox_path(root: &str, client: u64) -> String {
    format!("{root}/.{client:016x}")
}

/// Connects to the first server that responds.
pub(super) struct ZookeeperOpener {
    pub(super) servers: Servers,
    #[cfg(feature = "tls")]
    pub(super) tls: Option<Arc<rustls::ClientConfig>>,
    pub(super) root: String,
    client: u64,
    /// The newest transaction that this client has seen. A server that lacks it is not used.
    last_zxid: Arc<AtomicI64>,
    claims: Claims,
    runtime: Runtime,
    attempts: AtomicUsize,
    /// Each `USER:PASSWORD` that this client has had, oldest first.
    logins: Mutex<Vec<String>>,
}

impl ZookeeperOpener {
    /// Validates the URL. Fails with `Config` if it is invalid.
    pub(super) fn new(
        settings: &Settings<'_>,
        credentials: CredentialSource,
        context: &Context,
        claims: Claims,
    ) -> Result<ZookeeperOpener, Error> {
        let servers = Servers::from_url(settings.url, 2181, credentials).ok_or_else(|| {
            Error::config("the URL cannot be read: write zookeeper://HOST:PORT,HOST:PORT/PATH or zookeeper://USER:PASSWORD@HOST, and @ : / ? # % of a password as %40 %3A %2F %3F %23 %25")
        })?;
        settings.reject_unknown()?;

        if servers
            .path
            .split('/')
            .skip(1)
            .any(|node| ["", ".", ".."].contains(&node))
        {
            return Err(Error::config(
                "the path in the URL is not a valid ZooKeeper path: write it without //, /./ and /../",
            ));
        }

        #[cfg_attr(not(feature = "tls"), expect(unused_variables))]
        let encrypted = settings.wants_tls(false)?;
        #[cfg(feature = "tls")]
        let tls = if encrypted {
            Some(crate::net::tls::client_config(
                settings.ca_file().into(),
                settings.verify,
                settings.client_cert(),
            )?)
        } else {
            None
        };

        let root = format!("{}/leasehold", servers.path);
        let last_zxid = Arc::new(AtomicI64::new(0));
        Ok(ZookeeperOpener {
            servers,
            #[cfg(feature = "tls")]
            tls,
            root,
            client: context.client,
            last_zxid,
            claims,
            runtime: context.runtime.clone(),
            attempts: AtomicUsize::new(0),
            logins: Mutex::default(),
        })
    }

    async fn connect(
        &self,
        host: &str,
        addresses: &[SocketAddr],
    ) -> Result<Box<dyn Socket>, Error> {
        let dial_error = |error: io::Error| dial::connect_error(host, error);
        let stream = self.dial(addresses.to_vec()).await.map_err(dial_error)?;

        #[cfg(feature = "tls")]
        if let Some(config) = &self.tls {
            let name = rustls::pki_types::ServerName::try_from(host_and_port(host).0.to_owned());
            let name = name.map_err(|error| {
                Error::config("the server's name cannot be used for TLS").caused_by(error)
            })?;
            let handshake_error = |error: io::Error| {
                let tls_error = crate::net::tls::handshake_error(host, "zookeeper://", &error);
                tls_error.unwrap_or_else(|| dial_error(error))
            };

            let connector = tokio_rustls::TlsConnector::from(Arc::clone(config));
            let stream = connector
                .connect(name, stream)
                .await
                .map_err(handshake_error)?;
            return Ok(Box::new(stream));
        }

        Ok(Box::new(stream))
    }

    /// Connects to the first of a host's addresses that responds. Each attempt starts with a
    /// different one, since a hung server still accepts connections.
    async fn dial(&self, mut addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
        let first = self.attempts.fetch_add(1, Ordering::Relaxed) % addresses.len().max(1);
        addresses.rotate_left(first);

        let connected =
            dial::first_success(&self.runtime, addresses.into_iter().map(dial::connect)).await;
        connected.unwrap_or_else(|| Err(io::ErrorKind::NotFound.into()))
    }

    async fn open_host(
        &self,
        host: &str,
        addresses: Vec<SocketAddr>,
    ) -> Result<(Connection, IoTask), Error> {
        let stream = self.connect(host, &addresses).await?;
        let changed = Arc::new(Notify::new());
        let opened = Session::open(
            stream,
            Arc::clone(&self.last_zxid),
            Arc::clone(&changed),
            self.runtime.clone(),
        )
        .await;
        let (session, io_task) = match opened {
            Ok(opened) => opened,
            Err(error) => {
                return Err(self
                    .explain_rejection(host, &addresses)
                    .await
                    .caused_by(error));
            }
        };

        let mut io_task = Box::pin(io_task);
        let mut preparing = pin!(self.prepare(session.clone()));
        let prepared = match drive(&mut preparing, &mut io_task).await {
            Some(prepared) => prepared,
            // A server may send its reason just before it closes the connection.
            None => match preparing.await {
                Err(rejection @ ZooKeeperError::Rejected(_)) => Err(rejection),
                _ => {
                    return Err(Error::unavailable("the connection was lost")
                        .with_cause(ErrorCause::Disconnected));
                }
            },
        };
        let connection = prepared.map_err(|failure| to_error(failure).with_server(host))?;

        let claims = self.claims.clone();
        let inbox = connection.inbox.clone();
        let work = async move {
            let Some(inbox) = inbox else {
                return io_task.await;
            };
            select(io_task, pin!(listen(&session, &inbox, &changed, &claims))).await;
        };

        Ok((connection, Box::pin(work)))
    }

    /// Finds out why a server closed the connection instead of opening a session. The error is
    /// temporary, since a server that lacks transactions may just lag behind its leader.
    async fn explain_rejection(&self, host: &str, addresses: &[SocketAddr]) -> Error {
        let message = format!(
            "{host} refuses a session: it may be starting, or this host may have reached maxClientCnxns (60 connections by default)"
        );
        let seen = self.last_zxid.load(Ordering::Relaxed);
        if seen == 0 {
            return Error::unavailable(message);
        }

        let remedy = "if ZooKeeper was replaced or has lost its data, restart this process and reset your fences, since tokens start again";
        let newest = Runtime::timeout(STATUS_TIMEOUT, self.newest_zxid(host, addresses)).await;
        Error::unavailable(match newest.flatten() {
            Some(newest) if newest < seen => format!(
                "{host} has older data than this client has seen (transaction {newest:#x}, not {seen:#x}): {remedy}"
            ),
            Some(_) => message,
            None => format!("{message}; {remedy}"),
        })
    }

    /// Reads a server's newest transaction with `srvr`, the one command that is enabled by default.
    async fn newest_zxid(&self, host: &str, addresses: &[SocketAddr]) -> Option<i64> {
        let mut stream = self.connect(host, addresses).await.ok()?;
        stream.write_all(b"srvr").await.ok()?;

        let mut lines = BufReader::new(stream.take(MAX_STATUS_SIZE)).lines();
        loop {
            let line = lines.next_line().await.ok()??;
            if let Some(digits) = line.strip_prefix("Zxid: 0x") {
                return i64::from_str_radix(digits, 16).ok();
            }
        }
    }

    /// Logs in and creates the inbox. That write also makes the server catch up with the leader, so
    /// that this session reads all earlier writes. A read-only client sends `sync` for that
    /// instead.
    async fn prepare(&self, session: Session) -> Result<Connection, ZooKeeperError> {
        // An ACL with one entry, whose permission bits (31) allow everything. After a login, the
        // scheme `auth` restricts it to the users of this session.
        let acl_for =
            |scheme: &str, id: &str| Message::default().int(1).int(31).bytes(scheme).bytes(id);
        let mut node_acl = acl_for("world", "anyone");
        for login in self.logins().await {
            let login = Message::default().int(0).bytes("digest").bytes(login);
            session.send(opcode::LOG_IN, login).await?;
            node_acl = acl_for("auth", "");
        }

        if self.claims.events.is_read_only() {
            session
                .send(opcode::SYNC, Message::default().bytes(&self.root))
                .await?;
            let clock = LeaderClock(Mutex::new((local_time(&self.runtime), self.runtime.now())));
            return Ok(Connection {
                session,
                acl: node_acl,
                clock,
                inbox: None,
            });
        }

        let inbox = inbox_path(&self.root, self.client);
        let stat = loop {
            // The flag 1 makes the node ephemeral.
            match session.create(&inbox, "", &node_acl, 1).await {
                Ok(stat) => break stat,
                Err(ZooKeeperError::Rejected(code::NO_NODE)) => {
                    self.create_root(&session, &node_acl).await?
                }
                // The inbox is left over from an earlier session, and would vanish with it. The
                // version -1 deletes it unconditionally.
                Err(ZooKeeperError::Rejected(code::NODE_EXISTS)) => {
                    let _ = session
                        .send(opcode::DELETE, Message::default().bytes(&inbox).int(-1))
                        .await?;
                }
                Err(error) => return Err(error),
            }
        };

        // This read sets the first watch. A watch fires only once, so `listen` sets the next ones.
        session.read(&inbox, true).await?;
        let clock = LeaderClock(Mutex::new((stat, self.runtime.now())));
        Ok(Connection {
            session,
            acl: node_acl,
            clock,
            inbox: Some(inbox),
        })
    }

    /// Returns the current login and the earlier ones. The ACL of a node names the password that it
    /// was created with, so a holder needs its old password after a rotation.
    async fn logins(&self) -> Vec<String> {
        let current = self.servers.login.current().await;
        let current = current.map(|(name, password)| format!("{name}:{password}"));

        let mut logins = self.logins.locked();
        if let Some(current) = current.filter(|current| !logins.contains(current)) {
            if logins.len() == MAX_LOGINS {
                // Drop the second oldest login, because the oldest may have created the root node.
                logins.remove(1);
            }
            logins.push(current);
        }

        logins.clone()
    }

    async fn create_root(&self, session: &Session, acl: &Message) -> Result<(), ZooKeeperError> {
        let prefix_ends = self
            .root
            .match_indices('/')
            .skip(1)
            .map(|(end, _)| end)
            .chain([self.root.len()]);

        for end in prefix_ends {
            match session.create(&self.root[..end], "", acl, 0).await {
                // A user may lack the permission to create an ancestor that already exists.
                Ok(_) | Err(ZooKeeperError::Rejected(code::NODE_EXISTS)) => {}
                Err(ZooKeeperError::Rejected(code::NO_AUTH)) if end < self.root.len() => {}
                Err(error) => return Err(error),
            }
        }

        Ok(())
    }
}

impl Opener for ZookeeperOpener {
    type Session = Connection;

    async fn open(self: &Arc<Self>) -> Result<(Connection, IoTask), Error> {
        let open = |host, addresses| self.open_host(host, addresses);
        let max_delay = max_retry_delay(&self.claims);
        let opened = self
            .servers
            .open_first(&self.runtime, max_delay, open)
            .await;
        self.servers.login.source.on_login(opened)
    }

    fn endpoint(&self) -> String {
        self.servers.hosts.join(", ")
    }
}

/// Reads the inbox after each change.
async fn listen(session: &Session, inbox: &str, changed: &Notify, claims: &Claims) {
    let mut last_version = 0;
    loop {
        changed.notified().await;
        let Ok((text, stat)) = session.read(inbox, true).await else {
            return;
        };

        // Each write of the inbox adds 1 to its version, so a gap shows a missed write.
        if stat.version == last_version + 1 {
            claims.on_notifications(&text, write_number(&stat));
        } else if stat.version != last_version {
            // Some notifications were overwritten before they were read. As after a reconnect, all
            // claims repeat their requests.
            claims.on_reconnect();
        }
        last_version = stat.version;
    }
}
