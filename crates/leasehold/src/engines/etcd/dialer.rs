//! Opens a session's sockets, and closes the session when its server goes away.
//!
//! A member that shuts down tells its clients to reconnect, closes its port, and then waits several
//! seconds for their streams to end. So the watch stays open although no request can succeed.
//! A proxy also tells its clients to reconnect, as a routine, and the session must outlast that.

use crate::net::dial;
use hyper_util::rt::TokioIo;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use tokio::net::TcpStream;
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

/// Opens tonic's sockets, so that they have the same options as those of the other stores.
pub(super) struct Dialer {
    pub(super) address: SocketAddr,
    pub(super) health: Arc<Health>,
}

impl Service<Uri> for Dialer {
    type Response = TokioIo<TcpStream>;
    type Error = io::Error;
    type Future = BoxFuture<Self::Response, io::Error>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let address = self.address;
        let health = Arc::clone(&self.health);

        Box::pin(async move {
            // A forwarded port accepts connections without its server, and then closes them.
            let was_silent = health.is_silent.swap(true, Ordering::Relaxed);
            let socket = dial::connect(address).await;
            if was_silent || socket.is_err() {
                health.closed.cancel();
            }
            socket.map(TokioIo::new)
        })
    }
}
