//! A client's certificate and its key.

use super::{Pem, Renewable, X509, parse_certs};
use crate::error::Error;
use rustls::client::ResolvesClientCert;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use rustls::{InconsistentKeys, SignatureScheme};
use std::sync::Arc;

impl ResolvesClientCert for Renewable<CertifiedKey, 2> {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.current())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

pub(super) fn parse([certificate, key]: &[Pem; 2]) -> Result<CertifiedKey, Error> {
    certify(
        parse_certs(certificate)?,
        parse_key(key)?,
        &certificate.origin,
    )
}

pub(crate) fn parse_key(pem: &Pem) -> Result<PrivateKeyDer<'static>, Error> {
    PrivateKeyDer::from_pem_slice(&pem.text).map_err(|error| {
        Error::config(format!("the private key in {} cannot be read", pem.origin)).caused_by(error)
    })
}

/// Pairs a chain that was read from `origin`, and is not empty, with its key.
///
/// # Errors
/// Config, if they do not belong together.
pub(crate) fn certify(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    origin: &str,
) -> Result<CertifiedKey, Error> {
    let mismatch = |error: rustls::Error| {
        Error::config(format!(
            "the certificate in {origin} does not match its key"
        ))
        .caused_by(error)
    };
    let key = super::crypto_provider()
        .key_provider
        .load_private_key(key)
        .map_err(mismatch)?;
    let certified = CertifiedKey::new(chain, key);

    // WebPKI cannot parse a version 1 certificate.
    let Some(v1) = X509::parse(&certified.cert[0]).filter(X509::is_v1) else {
        certified.keys_match().map_err(mismatch)?;
        return Ok(certified);
    };
    if certified
        .key
        .public_key()
        .is_some_and(|key| !v1.has_public_key(&key))
    {
        return Err(mismatch(InconsistentKeys::KeyMismatch.into()));
    }
    Ok(certified)
}
