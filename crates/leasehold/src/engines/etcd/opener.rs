//! Opens connections to the servers of a URL.
//!
//! Each connection watches the client's *inbox*: the key into which other clients write its
//! notifications, such as a grant.

use super::dialer::{Dialer, Health};
use super::messages::{WatchEvent, WatchResponse};
use super::session::{EtcdChannel, Session, status_cause, to_error};
use super::write_number;
use crate::engines::record::claims::Claims;
use crate::engines::record::support::link::{IoTask, Opener, max_retry_delay};
use crate::engines::record::support::servers::{Servers, host_and_port};
use crate::error::Error;
use crate::net::dial;
use crate::runtime::Runtime;
#[cfg(feature = "_simulation")]
use crate::runtime::hooks::SimulatedPool;
use crate::url::CredentialSource;
use crate::url::settings::Settings;
#[cfg(feature = "tls")]
use rustls::pki_types::ServerName;
use std::net::SocketAddr;
use std::sync::Arc;
#[cfg(feature = "tls")]
use tokio_rustls::TlsConnector;
use tonic::Status;
use tonic::transport::Endpoint;

/// Connects to the first server that responds.
pub(super) struct EtcdOpener {
    pub(super) servers: Servers,
    scheme: &'static str,
    #[cfg(feature = "tls")]
    pub(super) tls: Option<TlsConnector>,
    inbox: String,
    claims: Claims,
    runtime: Runtime,
}

/// The key that each connection watches, and the claims that get its notifications.
pub(super) struct WatchedInbox {
    pub(super) key: String,
    pub(super) claims: Claims,
}

impl EtcdOpener {
    /// Validates the URL. Fails with `Config` if it is invalid.
    pub(super) fn new(
        settings: &Settings<'_>,
        credentials: CredentialSource,
        WatchedInbox { key: inbox, claims }: WatchedInbox,
        runtime: &Runtime,
    ) -> Result<EtcdOpener, Error> {
        let servers = Servers::from_url(settings.url, 2379, credentials)
            .filter(|servers| servers.path.is_empty())
            .ok_or_else(invalid_url)?;
        settings.reject_unknown()?;

        let encrypted = settings.wants_tls(false)?;

        let opener = EtcdOpener {
            servers,
            scheme: if encrypted { "https" } else { "http" },
            #[cfg(feature = "tls")]
            tls: encrypted.then(|| tls_connector(settings)).transpose()?,
            inbox,
            claims,
            runtime: runtime.clone(),
        };

        // Build each endpoint once, so that an invalid host is reported before any connection
        // attempt.
        for host in &opener.servers.hosts {
            opener.endpoint(host, host)?;
            #[cfg(feature = "tls")]
            opener.tls_for(host)?;
        }

        Ok(opener)
    }

    /// Returns the endpoint of the server `host` at one of its addresses.
    fn endpoint(&self, host: &str, address: &str) -> Result<Endpoint, Error> {
        let origin = format!("{}://{host}", self.scheme);
        // The dialer encrypts. With `https` here, tonic would do so again.
        let endpoint =
            Endpoint::from_shared(format!("http://{address}")).map_err(|_| invalid_url())?;
        Ok(endpoint.origin(origin.parse().map_err(|_| invalid_url())?))
    }

    #[cfg(feature = "tls")]
    fn tls_for(&self, host: &str) -> Result<Option<(TlsConnector, ServerName<'static>)>, Error> {
        let Some(connector) = &self.tls else {
            return Ok(None);
        };

        let name = ServerName::try_from(host_and_port(host).0.to_owned()).map_err(|error| {
            Error::config("the server's name cannot be used for TLS").caused_by(error)
        })?;
        Ok(Some((connector.clone(), name)))
    }

    /// Connects to the first of a server's addresses that responds.
    async fn open_server(
        &self,
        host: &str,
        addresses: Vec<SocketAddr>,
    ) -> Result<(Session, IoTask), Error> {
        let name = host_and_port(host).0;
        let attempts = addresses
            .into_iter()
            .map(|address| self.open_at(host, address));
        let no_address = || {
            Err(Error::unavailable(format!(
                "the host {name} has no address"
            )))
        };
        dial::first_success(&self.runtime, attempts)
            .await
            .unwrap_or_else(no_address)
    }

    async fn open_at(&self, host: &str, address: SocketAddr) -> Result<(Session, IoTask), Error> {
        let server = self.endpoint(host, &address.to_string())?;
        let dial_error = |error: tonic::transport::Error| {
            #[cfg(feature = "tls")]
            if self.scheme == "https"
                && let Some(tls_error) = crate::net::tls::handshake_error(host, "etcd://", &error)
            {
                return tls_error;
            }
            dial::connect_error(host, dial::root_cause(&error))
        };
        let health = Arc::new(Health::default());
        let dialer = Dialer {
            address,
            #[cfg(feature = "tls")]
            tls: self.tls_for(host)?,
            health: Arc::clone(&health),
        };
        let channel = server
            .connect_with_connector(dialer)
            .await
            .map_err(dial_error)?;

        let login = self.servers.login.clone();
        let opened = Session::new(EtcdChannel::Grpc(channel), login, health).await;
        let session = opened.map_err(|status| handshake_error(host, status))?;
        let mut events = session
            .watch(&self.inbox)
            .await
            .map_err(|status| handshake_error(host, status))?;

        // The session closes when this task ends or is dropped, since it would miss notifications
        // without its watch.
        let claims = self.claims.clone();
        let close_guard = session.close_token().drop_guard();
        let watch = async move {
            let _close_guard = close_guard;
            while let Ok(Some(WatchResponse {
                canceled: false,
                events,
                ..
            })) = events.message().await
            {
                deliver(&claims, events);
            }
        };

        let closed = session.close_token();
        let work = Box::pin(async move {
            closed.run_until_cancelled(watch).await;
        });

        Ok((session, work))
    }

    #[cfg(feature = "_simulation")]
    async fn open_simulated(&self, pool: SimulatedPool) -> Result<(Session, IoTask), Error> {
        let watching = pool
            .call("/etcdserverpb.Watch/Watch", self.inbox.clone().into())
            .await;
        let stream = watching.ok().and_then(|response| response.stream);
        let mut stream = stream.ok_or_else(|| Error::unavailable("the connection was refused"))?;

        let login = self.servers.login.clone();
        let session = Session::new(EtcdChannel::Simulated(pool), login, Arc::default())
            .await
            .map_err(to_error)?;

        let claims = self.claims.clone();
        let ended = session.close_token().drop_guard();
        let work = Box::pin(async move {
            let _close_guard = ended;
            while let Some(message) = stream.recv().await {
                let response: WatchResponse = prost::Message::decode(&*message).unwrap_or_default();
                deliver(&claims, response.events);
            }
        });

        Ok((session, work))
    }
}

const PUT_EVENT: i32 = 0;

/// Delivers the notifications that were put into an inbox. The token of a grant counts from the
/// revision of that write.
fn deliver(claims: &Claims, events: Vec<WatchEvent>) {
    for kv in events
        .into_iter()
        .filter(|event| event.kind == PUT_EVENT)
        .filter_map(|event| event.kv)
    {
        claims.on_notifications(
            &String::from_utf8_lossy(&kv.value),
            write_number(kv.mod_revision),
        );
    }
}

impl Opener for EtcdOpener {
    type Session = Session;

    async fn open(self: &Arc<Self>) -> Result<(Session, IoTask), Error> {
        #[cfg(feature = "_simulation")]
        if let Some(pool) = SimulatedPool::new() {
            return self.open_simulated(pool).await;
        }

        let open = |host, addresses| self.open_server(host, addresses);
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

/// Converts an error of the first requests on a connection. A status with a source is a transport
/// error, and not a response of etcd. If the connection breaks this early, the port usually belongs
/// to another service: any server accepts before it reads the request.
fn handshake_error(host: &str, status: Status) -> Error {
    if std::error::Error::source(&status).is_none() {
        return to_error(status).with_server(host);
    }

    let message = "closed the connection before etcd responded: check the port, usually 2379, and whether it expects TLS";
    Error::unavailable(format!("{host} {message}")).caused_by(status_cause(&status))
}

/// The error never repeats the URL, since it may hold a password.
fn invalid_url() -> Error {
    Error::config(
        "the URL cannot be read: write etcd://HOST:PORT,HOST:PORT or etcd://USER:PASSWORD@HOST, and @ : / ? # % of a password as %40 %3A %2F %3F %23 %25",
    )
}

#[cfg(feature = "tls")]
fn tls_connector(settings: &Settings<'_>) -> Result<TlsConnector, Error> {
    let roots = settings.ca_file().into();
    let mut config =
        crate::net::tls::client_config(roots, settings.verify, settings.client_cert())?;
    Arc::make_mut(&mut config).alpn_protocols = vec![b"h2".to_vec()];
    Ok(config.into())
}
