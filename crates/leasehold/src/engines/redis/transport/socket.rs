//! Byte streams to a server.

use super::config::{Address, Target};
use crate::net::dial;
use crate::runtime::Runtime;
use crate::runtime::system::{LocalStream, connect_local};
use std::io;
use std::net::SocketAddr;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

/// The socket of a [`Connection`](super::connection::Connection).
pub(crate) trait Socket: AsyncRead + AsyncWrite + Send + Unpin {
    /// Makes the OS discard undelivered data on close, instead of continuing to send it.
    fn discard_on_close(&self) {}
}

impl Socket for TcpStream {
    fn discard_on_close(&self) {
        // This fails only if the connection is closed, and then there is nothing to discard.
        let _ = self.set_zero_linger();
    }
}

impl Socket for LocalStream {}

#[cfg(any(test, feature = "_simulation"))]
impl Socket for tokio::io::DuplexStream {}

/// Resolves the target's host. Returns a single `None` if the target has no host.
pub(crate) async fn resolve(
    runtime: &Runtime,
    target: &Target,
) -> io::Result<Vec<Option<SocketAddr>>> {
    let (host, port) = match &target.address {
        #[cfg(feature = "_simulation")]
        _ if crate::runtime::hooks::current().is_some() => return Ok(vec![None]),
        Address::Tcp(host, port) => (host, *port),
        #[cfg(feature = "tls")]
        Address::Tls(host, port, _) => (host, *port),
        _ => return Ok(vec![None]),
    };

    Ok(dial::resolve(runtime, host, port)
        .await?
        .into_iter()
        .map(Some)
        .collect())
}

/// Opens a stream to the target, at an address from [`resolve`].
pub(crate) async fn open(target: &Target, addr: Option<SocketAddr>) -> io::Result<Box<dyn Socket>> {
    #[cfg(feature = "_simulation")]
    if let Some((simulator, host)) = crate::runtime::hooks::current().zip(target.address.host()) {
        return Ok(Box::new(simulator.connect(host).await?));
    }

    let tcp = async || dial::connect(addr.ok_or(io::ErrorKind::AddrNotAvailable)?).await;
    match &target.address {
        Address::Tcp(..) => Ok(Box::new(tcp().await?)),
        #[cfg(feature = "tls")]
        Address::Tls(host, _, config) => {
            super::tls::handshake(host, config.clone(), tcp().await?).await
        }
        Address::Unix(path) => Ok(Box::new(connect_local(path).await?)),
        // The node resolves this through the sentinels first.
        Address::Sentinel(_) => Err(io::ErrorKind::AddrNotAvailable.into()),
    }
}
