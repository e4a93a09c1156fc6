//! Opens a session's sockets, and closes the session when its server goes away.
//!
//! A member that shuts down tells its clients to reconnect, closes its port, and then waits several
//! seconds for their streams to end. So the watch stays open although no request can succeed.
//! A proxy also tells its clients to reconnect, as a routine, and the session must outlast that.

use crate::net::dial;
use hyper_util::rt::TokioIo;
#[cfg(feature = "tls")]
use rustls::pki_types::ServerName;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite};
#[cfg(feature = "tls")]
use tokio_rustls::TlsConnector;
use tokio_util::sync::CancellationToken;
use tonic::codegen::{BoxFuture, Service};
use tonic::transport::Uri;

/// What a session and its dialer know about their server.
#[derive(Default)]
pub(super) struct Health {
    /// Cancelled when the session closes, which fails all pending requests.
    pub(super) closed: CancellationToken,
    /// True if no request has succeeded since the last dial.
    is_silent: AtomicBool,
}

impl Health {
    pub(super) fn on_response(&self) {
        self.is_silent.store(false, Ordering::Relaxed);
    }
}

/// A connection with or without TLS.
pub(super) trait Socket: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Socket for S {}

/// Opens tonic's sockets, so that they have the same options and TLS as those of the other stores.
#[derive(Clone)]
pub(super) struct Dialer {
    pub(super) address: SocketAddr,
    /// With the name that the server's certificate must have.
    #[cfg(feature = "tls")]
    pub(super) tls: Option<(TlsConnector, ServerName<'static>)>,
    pub(super) health: Arc<Health>,
}

impl Dialer {
    async fn connect(&self) -> io::Result<Box<dyn Socket>> {
        let socket = dial::connect(self.address).await?;

        #[cfg(feature = "tls")]
        if let Some((connector, name)) = &self.tls {
            return Ok(Box::new(connector.connect(name.clone(), socket).await?));
        }
        Ok(Box::new(socket))
    }
}

impl Service<Uri> for Dialer {
    type Response = TokioIo<Box<dyn Socket>>;
    type Error = io::Error;
    type Future = BoxFuture<Self::Response, io::Error>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let dialer = self.clone();

        Box::pin(async move {
            // A forwarded port accepts connections without its server, and then closes them.
            let was_silent = dialer.health.is_silent.swap(true, Ordering::Relaxed);
            let socket = dialer.connect().await;
            if was_silent || socket.is_err() {
                dialer.health.closed.cancel();
            }
            socket.map(TokioIo::new)
        })
    }
}
