//! Verifies server certificates, including some that OpenSSL accepts and WebPKI rejects.
//!
//! The commands in a database's manual often produce such certificates. `Verify` says how much is
//! checked: `Nothing`, the `Chain` up to a trusted certificate, or `All`, which adds the host name.

use super::certificate::X509;
use super::renewal::Renewable;
use crate::error::Error;
use crate::net::Verify;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, RootCertStore, SignatureScheme};

/// Verifies with WebPKI first. Also accepts a certificate that is itself in the CA file, a version
/// 1 certificate signed by one of the file's CAs, and, only under that file, a host name that is
/// only in the subject.
#[derive(Debug)]
pub(super) struct CertificateVerifier {
    /// The certificates of the CA file. Empty if only the system's roots are used.
    trusted: Vec<CertificateDer<'static>>,
    /// The trusted certificates that may sign others.
    authorities: RootCertStore,
    /// Those of the `authorities` that are from the CA file.
    own_authorities: RootCertStore,
    algorithms: WebPkiSupportedAlgorithms,
    verify: Verify,
    /// The name that the certificate must have, if it is not the host's.
    name: Option<ServerName<'static>>,
}

impl CertificateVerifier {
    pub(super) fn new(authorities: RootCertStore, verify: Verify) -> CertificateVerifier {
        let algorithms = super::crypto_provider().signature_verification_algorithms;
        CertificateVerifier {
            trusted: Vec::new(),
            own_authorities: RootCertStore::empty(),
            authorities,
            algorithms,
            verify,
            name: None,
        }
    }

    /// Trusts the certificates `trusted`, which were read from `file`.
    ///
    /// # Errors
    /// Config, if one of them cannot be used.
    pub(super) fn from_file(
        trusted: Vec<CertificateDer<'static>>,
        file: &str,
        verify: Verify,
    ) -> Result<CertificateVerifier, Error> {
        let mut authorities = RootCertStore::empty();
        let mut has_usable = false;

        // An exported trust store has hundreds of certificates, and one odd one must not spoil it.
        for certificate in &trusted {
            let Some(parsed) = X509::parse(certificate) else {
                continue;
            };

            // Only a CA becomes an authority. Any other certificate is usable as it is: a server
            // that presents exactly that one is trusted.
            has_usable |= !parsed.is_ca() || authorities.add(certificate.clone()).is_ok();
        }
        if !has_usable {
            return Err(Error::config(format!(
                "a certificate in {file} cannot be used"
            )));
        }

        Ok(CertificateVerifier {
            trusted,
            own_authorities: authorities.clone(),
            ..CertificateVerifier::new(authorities, verify)
        })
    }

    /// Also trusts the certificates that `roots` have signed.
    pub(super) fn with_authorities(
        mut self,
        roots: Vec<CertificateDer<'static>>,
    ) -> CertificateVerifier {
        self.authorities.add_parsable_certificates(roots);
        self
    }

    /// Expects `name` instead of the host's, if there is one.
    pub(super) fn with_name(self, name: Option<ServerName<'static>>) -> CertificateVerifier {
        CertificateVerifier { name, ..self }
    }

    /// Verifies that one of `roots`, or the CA file, vouches for a certificate.
    fn verify_chain(
        &self,
        roots: &RootCertStore,
        cert: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        let verified = ParsedCertificate::try_from(cert).and_then(|parsed| {
            let algorithms = self.algorithms.all;
            verify_server_cert_signed_by_trust_anchor(
                &parsed,
                roots,
                intermediates,
                now,
                algorithms,
            )
        });

        if verified.is_err() && self.is_trusted_anyway(cert, intermediates, now) {
            return Ok(());
        }
        verified
    }

    /// True if a certificate that WebPKI rejects is in the CA file, or is a trusted version 1 one.
    fn is_trusted_anyway(
        &self,
        cert: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> bool {
        let now = now.as_secs();
        let Some(certificate) = X509::parse(cert).filter(|cert| cert.is_valid_at(now)) else {
            return false;
        };

        if self.trusted.iter().any(|trusted| trusted[..] == cert[..]) {
            return true;
        }
        certificate.is_v1() && self.chains_to_ca(certificate, intermediates, now)
    }

    /// True if a certificate chains to one of the file's CAs, directly or through `intermediates`.
    fn chains_to_ca(
        &self,
        certificate: X509<'_>,
        intermediates: &[CertificateDer<'_>],
        now: u64,
    ) -> bool {
        let is_issued_by_root = |last: &X509<'_>, count| {
            let mut trusted = self
                .trusted
                .iter()
                .filter_map(|trusted| X509::parse(trusted));
            trusted.any(|root| self.has_issued(&root, last, count))
        };

        let mut last = certificate;
        let mut count = 0;
        // A server sends each certificate before that of its issuer, so one pass builds the chain.
        // `last` is the top of the chain so far, and `count` its number of intermediate CAs.
        for next in intermediates.iter().filter_map(|next| X509::parse(next)) {
            if is_issued_by_root(&last, count) {
                return true;
            }
            if next.is_valid_at(now) && self.has_issued(&next, &last, count) {
                last = next;
                count += 1;
            }
        }

        is_issued_by_root(&last, count)
    }

    /// True if `authority` signed `certificate`, and may have `count` intermediate CAs below it.
    fn has_issued(&self, authority: &X509<'_>, certificate: &X509<'_>, count: usize) -> bool {
        let mut algorithms = self.algorithms.all.iter();
        certificate.has_issuer_name(authority)
            && authority.allows_path_len(count)
            && algorithms.any(|algorithm| certificate.is_signed_by(authority, *algorithm))
    }

    /// Verifies a handshake signature for a version 1 certificate, which WebPKI cannot parse.
    fn verify_v1(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Option<HandshakeSignatureValid> {
        let certificate = X509::parse(cert).filter(X509::is_v1)?;
        let mut schemes = self.algorithms.mapping.iter();
        let (_, algorithms) = schemes.find(|(scheme, _)| *scheme == dss.scheme)?;

        let mut algorithms = algorithms.iter();
        let is_valid = algorithms
            .any(|algorithm| certificate.verify_signature(message, dss.signature(), *algorithm));
        is_valid.then(HandshakeSignatureValid::assertion)
    }
}

impl ServerCertVerifier for CertificateVerifier {
    fn verify_server_cert(
        &self,
        cert: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if self.verify == Verify::Nothing {
            return Ok(ServerCertVerified::assertion());
        }

        let is_own = self
            .verify_chain(&self.own_authorities, cert, intermediates, now)
            .is_ok();
        if !is_own {
            self.verify_chain(&self.authorities, cert, intermediates, now)?;
        }

        let host = self.name.as_ref().unwrap_or(host);
        if self.verify == Verify::All && !is_own {
            // Under a system root, only subject alternative names count. `matches_host` alone would
            // also accept the subject's common name.
            verify_server_name(&ParsedCertificate::try_from(cert)?, host)?;
        }
        if self.verify == Verify::Chain || matches_host(cert, host) {
            return Ok(ServerCertVerified::assertion());
        }

        Err(CertificateError::NotValidForName.into())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let verified = verify_tls12_signature(message, cert, dss, &self.algorithms);
        verified.or_else(|error| self.verify_v1(message, cert, dss).ok_or(error))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let verified = verify_tls13_signature(message, cert, dss, &self.algorithms);
        verified.or_else(|error| self.verify_v1(message, cert, dss).ok_or(error))
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Only the chain depends on the CA file, so a handshake reads it once.
impl ServerCertVerifier for Renewable<CertificateVerifier, 1> {
    fn verify_server_cert(
        &self,
        cert: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.current()
            .verify_server_cert(cert, intermediates, host, ocsp_response, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.last_good().verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.last_good().verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.last_good().supported_verify_schemes()
    }
}

/// Matches the host against the alternative names, or against the subject if there are none.
fn matches_host(cert: &CertificateDer<'_>, host: &ServerName<'_>) -> bool {
    let verified =
        ParsedCertificate::try_from(cert).and_then(|parsed| verify_server_name(&parsed, host));
    match verified {
        Ok(()) => true,
        Err(rustls::Error::InvalidCertificate(CertificateError::NotValidForNameContext {
            presented,
            ..
        })) if !presented.is_empty() => false,
        Err(_) => X509::parse(cert).is_some_and(|cert| cert.has_common_name(&host.to_str())),
    }
}
