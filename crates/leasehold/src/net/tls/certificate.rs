//! The parts of an X.509 certificate that WebPKI does not expose.
//!
//! The verifier uses them for certificates that OpenSSL accepts and `rustls` does not, such as
//! those of version 1. *TBS* ("to be signed") is the part of a certificate that its signature
//! covers.

use rustls::pki_types::SignatureVerificationAlgorithm;
use x509_cert::certificate::{CertificateInner, Raw, Version};
use x509_cert::der::asn1::{AnyRef, ObjectIdentifier};
use x509_cert::der::oid::AssociatedOid;
use x509_cert::der::{Decode, Encode, Reader, SliceReader};
use x509_cert::ext::Extension;
use x509_cert::ext::pkix::{BasicConstraints, KeyUsage, NameConstraints};
use x509_cert::spki::AlgorithmIdentifierOwned;

const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");

pub(crate) struct X509<'a> {
    /// `Raw` accepts serial numbers of any length, as OpenSSL does.
    parsed: CertificateInner<Raw>,
    /// The bytes that the issuer has signed.
    tbs_bytes: &'a [u8],
}

impl<'a> X509<'a> {
    /// Parses a certificate. `None` if it is malformed.
    pub(crate) fn parse(der: &'a [u8]) -> Option<X509<'a>> {
        // Bytes after the certificate are ignored.
        let der = SliceReader::new(der).ok()?.tlv_bytes().ok()?;

        // A certificate is a DER sequence, whose first element is the TBS part.
        let tbs_bytes = SliceReader::new(AnyRef::from_der(der).ok()?.value())
            .ok()?
            .tlv_bytes()
            .ok()?;
        Some(X509 {
            parsed: CertificateInner::from_der(der).ok()?,
            tbs_bytes,
        })
    }

    /// True for version 1, which has no extensions.
    pub(super) fn is_v1(&self) -> bool {
        self.parsed.tbs_certificate().version() == Version::V1
    }

    /// True if its issuer name is the subject of `issuer`. The signature is not checked.
    pub(super) fn has_issuer_name(&self, issuer: &X509<'_>) -> bool {
        self.parsed.tbs_certificate().issuer() == issuer.parsed.tbs_certificate().subject()
    }

    /// True if its issuer has signed it with this algorithm.
    pub(crate) fn is_signed_with(&self, algorithm: &[u8]) -> bool {
        is_algorithm(self.parsed.signature_algorithm(), algorithm)
    }

    /// True if the issuer's key has signed it with this algorithm.
    pub(super) fn is_signed_by(
        &self,
        issuer: &X509<'_>,
        algorithm: &dyn SignatureVerificationAlgorithm,
    ) -> bool {
        let signature = self.parsed.signature().as_bytes();
        self.is_signed_with(&algorithm.signature_alg_id())
            && signature.is_some_and(|sig| issuer.verify_signature(self.tbs_bytes, sig, algorithm))
    }

    /// True if it may sign certificates. Version 1 has no CA flag, so a self-issued one counts.
    pub(super) fn is_ca(&self) -> bool {
        if self.is_v1() {
            return self.has_issuer_name(self);
        }
        self.constraints().is_some_and(|constraints| constraints.ca)
    }

    /// True if it is an unrestricted CA that may have `count` intermediate CAs below it.
    pub(super) fn allows_path_len(&self, count: usize) -> bool {
        // Name constraints and unknown critical extensions restrict a CA by rules that this code
        // does not check, so a CA that has any is rejected.
        let is_limit = |ext: &Extension| {
            ext.extn_id == NameConstraints::OID
                || (ext.critical && ![BasicConstraints::OID, KeyUsage::OID].contains(&ext.extn_id))
        };
        let max = self
            .constraints()
            .and_then(|constraints| constraints.path_len_constraint);

        self.is_ca()
            && !self
                .parsed
                .tbs_certificate()
                .extensions()
                .into_iter()
                .flatten()
                .any(is_limit)
            && max.is_none_or(|max| count <= usize::from(max))
    }

    /// True if `signature` was made with this certificate's key.
    pub(super) fn verify_signature(
        &self,
        message: &[u8],
        signature: &[u8],
        algorithm: &dyn SignatureVerificationAlgorithm,
    ) -> bool {
        let info = self.parsed.tbs_certificate().subject_public_key_info();
        let key = info.subject_public_key.as_bytes();
        is_algorithm(&info.algorithm, &algorithm.public_key_alg_id())
            && key.is_some_and(|key| algorithm.verify_signature(key, message, signature).is_ok())
    }

    /// True if it has the key in `info`, a `SubjectPublicKeyInfo`, which ends with the key's bits.
    pub(super) fn has_public_key(&self, info: &[u8]) -> bool {
        let own = self.parsed.tbs_certificate().subject_public_key_info();
        info.ends_with(own.subject_public_key.raw_bytes())
    }

    pub(super) fn is_valid_at(&self, unix_secs: u64) -> bool {
        let valid = self.parsed.tbs_certificate().validity();
        let [first, last] = [valid.not_before, valid.not_after].map(|time| time.to_unix_duration());
        (first.as_secs()..=last.as_secs()).contains(&unix_secs)
    }

    pub(super) fn has_common_name(&self, name: &str) -> bool {
        let mut parts = self.parsed.tbs_certificate().subject().iter();
        parts.any(|part| {
            part.oid == COMMON_NAME && part.value.value().eq_ignore_ascii_case(name.as_bytes())
        })
    }

    fn constraints(&self) -> Option<BasicConstraints> {
        Some(self.parsed.tbs_certificate().get_extension().ok()??.1)
    }
}

/// Compares with an identifier of rustls, which lacks the outer `SEQUENCE`.
fn is_algorithm(identifier: &AlgorithmIdentifierOwned, content: &[u8]) -> bool {
    identifier
        .to_der()
        .is_ok_and(|der| AnyRef::from_der(&der).is_ok_and(|parsed| parsed.value() == content))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustls::pki_types::CertificateDer;
    use rustls::pki_types::pem::PemObject;

    /// Self-signed certificates for `CN=Db` with 26-byte serial numbers: `CA:FALSE`, then `CA:TRUE`
    /// alone, with `pathlen:2`, with name constraints, and with an unknown critical extension.
    fn certificates() -> Vec<CertificateDer<'static>> {
        let pem = include_bytes!("test_certificates.pem");
        CertificateDer::pem_slice_iter(pem)
            .map(Result::unwrap)
            .collect()
    }

    #[test]
    fn ca_constraints_are_parsed() {
        let limits = |der: &CertificateDer<'_>| {
            let cert = X509::parse(der).unwrap();
            (
                cert.is_ca(),
                (0..5).filter(|count| cert.allows_path_len(*count)).count(),
            )
        };

        let actual: Vec<_> = certificates().iter().map(limits).collect();
        assert_eq!(
            actual,
            [(false, 0), (true, 5), (true, 3), (true, 0), (true, 0)]
        );
    }

    #[test]
    fn validity_and_common_name_are_parsed() {
        let der = &certificates()[0];
        let cert = X509::parse(der).unwrap();
        let first = 1798247786;
        let last = 1798247786 + 10_000 * 86_400;

        let valid = [first - 1, first, last, last + 1].map(|second| cert.is_valid_at(second));
        assert_eq!(valid, [false, true, true, false]);
        assert!(cert.has_common_name("db") && !cert.has_common_name("d"));
    }

    #[test]
    fn truncated_certificate_is_rejected() {
        let der = &certificates()[0];

        assert!((0..der.len()).all(|length| X509::parse(&der[..length]).is_none()));
    }
}
