//! The TLS handshake of `rediss://`.

use super::socket::Socket;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use std::io;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// Performs the TLS handshake as a client of `host`.
pub(crate) async fn handshake(
    host: &str,
    config: Arc<ClientConfig>,
    socket: TcpStream,
) -> io::Result<Box<dyn Socket>> {
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    Ok(Box::new(
        TlsConnector::from(config).connect(name, socket).await?,
    ))
}

impl Socket for TlsStream<TcpStream> {
    fn discard_on_close(&self) {
        self.get_ref().0.discard_on_close();
    }
}
