//! Connects the PostgreSQL driver to this crate's rustls configuration.

use crate::error::Error;
use crate::net::Verify;
use crate::net::tls::{Roots, X509, client_config};
use crate::url::libpq_tls::LibpqTls;
use crate::url::settings::Settings;
use rustls::crypto::ring::cipher_suite::{TLS13_AES_128_GCM_SHA256, TLS13_AES_256_GCM_SHA384};
use rustls::pki_types::{InvalidDnsNameError, ServerName, alg_id};
use rustls::{ClientConfig, ProtocolVersion, SupportedCipherSuite};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_postgres::tls::{ChannelBinding, MakeTlsConnect, TlsConnect, TlsStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream as Encrypted;

#[derive(Clone)]
pub(super) struct Tls {
    config: Arc<ClientConfig>,
    /// True if the login must be bound to the server's certificate.
    binds_channel: bool,
    requires_tls13: bool,
    /// Set once a server has agreed to TLS.
    is_offered: Arc<AtomicBool>,
}

pub(super) struct Connector {
    tls: Tls,
    host: ServerName<'static>,
}

pub(super) struct Stream<S> {
    inner: Encrypted<S>,
    binds_channel: bool,
}

impl Tls {
    /// Fails if a certificate or key file cannot be used.
    pub(super) fn new(settings: &Settings<'_>, libpq: &LibpqTls) -> Result<Tls, Error> {
        let mode = settings.get("sslmode").unwrap_or_default();
        let roots = match settings.ca_file() {
            // As in `psql`, `sslrootcert=system` selects the host's root certificates.
            Some("system") if settings.get("ca").is_none() => Roots::System,
            Some(file) if libpq.adds_system_roots => Roots::FileAndSystem(file),
            file => file.into(),
        };
        // `verify-ca` skips the host name only with a CA file of its own. With the system's roots,
        // any site with a public certificate could otherwise pose as the server.
        let any_host = matches!(roots, Roots::File(_)) && mode.eq_ignore_ascii_case("verify-ca");
        let verify = settings
            .verify
            .min(if any_host { Verify::Chain } else { Verify::All });

        let from_env = libpq
            .client_cert
            .as_ref()
            .map(|(cert, key)| (&**cert, &**key));
        let mut config = client_config(roots, verify, settings.client_cert().or(from_env))?;
        if settings.get("sslnegotiation") == Some("direct") {
            Arc::make_mut(&mut config).alpn_protocols = vec![b"postgresql".to_vec()];
        }

        let binds_channel = settings
            .get("channel_binding")
            .is_some_and(|value| value.eq_ignore_ascii_case("require"));
        Ok(Tls {
            config,
            binds_channel,
            requires_tls13: libpq.requires_tls13,
            is_offered: Arc::default(),
        })
    }

    /// Returns a copy for one connection, which knows whether its own server offers TLS.
    pub(super) fn for_attempt(&self) -> Tls {
        Tls {
            is_offered: Arc::default(),
            ..self.clone()
        }
    }

    pub(super) fn is_offered(&self) -> bool {
        self.is_offered.load(Ordering::Relaxed)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> MakeTlsConnect<S> for Tls {
    type Stream = Stream<S>;
    type TlsConnect = Connector;
    type Error = InvalidDnsNameError;

    fn make_tls_connect(&mut self, host: &str) -> Result<Connector, InvalidDnsNameError> {
        Ok(Connector {
            tls: self.clone(),
            host: ServerName::try_from(host.to_owned())?,
        })
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> TlsConnect<S> for Connector {
    type Stream = Stream<S>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Stream<S>>> + Send>>;

    fn connect(self, stream: S) -> Self::Future {
        Box::pin(async move {
            let Connector {
                tls:
                    Tls {
                        config,
                        binds_channel,
                        requires_tls13,
                        is_offered,
                    },
                host,
            } = self;
            is_offered.store(true, Ordering::Relaxed);
            let inner = TlsConnector::from(config).connect(host, stream).await?;

            // Checking after the handshake is early enough, since the login has not been sent yet.
            if requires_tls13
                && inner.get_ref().1.protocol_version() != Some(ProtocolVersion::TLSv1_3)
            {
                return Err(io::Error::other("the server does not support TLS 1.3"));
            }

            Ok(Stream {
                inner,
                binds_channel,
            })
        })
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> TlsStream for Stream<S> {
    fn channel_binding(&self) -> ChannelBinding {
        let cert = self
            .inner
            .get_ref()
            .1
            .peer_certificates()
            .and_then(<[_]>::first);
        if self.binds_channel
            && let Some(cert) = cert
            && let Some(fingerprint) = fingerprint(cert)
        {
            return ChannelBinding::tls_server_end_point(fingerprint);
        }
        ChannelBinding::none()
    }
}

/// Hashes a certificate with the hash of its signature (RFC 5929). `None` for an uncommon hash.
fn fingerprint(certificate: &[u8]) -> Option<Vec<u8>> {
    let parsed = X509::parse(certificate)?;
    let uses_any = |algorithms: &[alg_id::AlgorithmIdentifier]| {
        algorithms.iter().any(|id| parsed.is_signed_with(id))
    };
    let suite = if uses_any(&[
        alg_id::RSA_PKCS1_SHA256,
        alg_id::ECDSA_SHA256,
        alg_id::RSA_PSS_SHA256,
    ]) {
        TLS13_AES_128_GCM_SHA256
    } else if uses_any(&[
        alg_id::RSA_PKCS1_SHA384,
        alg_id::ECDSA_SHA384,
        alg_id::RSA_PSS_SHA384,
    ]) {
        TLS13_AES_256_GCM_SHA384
    } else {
        return None;
    };

    // rustls exposes its hash functions only through the cipher suites that use them.
    let SupportedCipherSuite::Tls13(suite) = suite else {
        return None;
    };
    Some(
        suite
            .common
            .hash_provider
            .hash(certificate)
            .as_ref()
            .to_vec(),
    )
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Stream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_read(context, buffer)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Stream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write(context, buffer)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(context)
    }
}
