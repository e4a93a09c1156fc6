//! TLS for all stores: rustls with the system's root certificates or a CA file.

mod certificate;
mod identity;
mod renewal;
mod verifier;

pub(crate) use certificate::X509;
#[cfg(all(feature = "mysql", feature = "tls"))]
pub(crate) use identity::{certify, parse_key};
pub(crate) use renewal::{Pem, Renewable};

use crate::error::{Error, ErrorCause};
use crate::net::{Verify, dial};
use rustls::client::Resumption;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{AlertDescription, CertificateError, ClientConfig, RootCertStore};
use std::error::Error as StdError;
use std::io;
use std::path::Path;
use std::sync::Arc;
use verifier::CertificateVerifier;

/// The source of the trusted root certificates.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Roots<'a> {
    System,
    /// The system's roots, which may be missing: for a service that may not use TLS.
    SystemIfAny,
    /// The path of a PEM file.
    File(&'a str),
    /// A PEM file, and the system's roots if there are any.
    FileAndSystem(&'a str),
    /// Certificates that have been read already.
    Loaded(&'a Pem),
}

impl<'a> From<Option<&'a str>> for Roots<'a> {
    /// Converts the value of the option `ca`.
    fn from(file: Option<&'a str>) -> Roots<'a> {
        file.map_or(Roots::System, Roots::File)
    }
}

/// Decides which servers are trusted.
#[derive(Clone)]
pub(crate) struct Verifier {
    inner: Arc<dyn ServerCertVerifier>,
    is_renewable: bool,
}

/// Builds a configuration that trusts `roots`. `identity` has the paths of the client certificate
/// and its key, for mTLS. Each handshake reads the files again.
///
/// # Errors
/// Config, if there are no roots or a file cannot be used.
pub(crate) fn client_config(
    roots: Roots<'_>,
    verify: Verify,
    identity: Option<(&str, &str)>,
) -> Result<Arc<ClientConfig>, Error> {
    let verifier = build_verifier(roots, verify, None)?;
    let identity = identity.map(|(certificate, key)| read_identity(certificate, key));
    client_config_from_pem(verifier, identity.transpose()?)
}

/// Like [`client_config`], but with the client certificate and its key as PEM.
///
/// # Errors
/// Config, if they cannot be used.
pub(crate) fn client_config_from_pem(
    verifier: Verifier,
    identity: Option<[Pem; 2]>,
) -> Result<Arc<ClientConfig>, Error> {
    let builder = ClientConfig::builder_with_provider(Arc::new(crypto_provider()));
    let builder = builder
        .with_safe_default_protocol_versions()
        .map_err(|error| {
            Error::unsupported("this build has no TLS version to offer").caused_by(error)
        })?;
    // rustls calls every custom verifier dangerous. Ours implements each level of `Verify`.
    let builder = builder
        .dangerous()
        .with_custom_certificate_verifier(verifier.inner);

    let is_renewable = verifier.is_renewable || identity.iter().flatten().any(Pem::is_renewable);
    let mut config = match identity {
        Some(sources) => {
            builder.with_client_cert_resolver(Arc::new(Renewable::new(sources, identity::parse)?))
        }
        None => builder.with_no_client_auth(),
    };

    // A resumed session would keep the certificates of the connection that began it.
    if is_renewable {
        config.resumption = Resumption::disabled();
    }
    Ok(Arc::new(config))
}

/// rustls deprecates `ring`, which has no post-quantum key exchange. Its alternative, AWS-LC, would
/// add a large C library to every build.
#[allow(deprecated)]
fn crypto_provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// Verifies servers against `roots`, and against `name` instead of their host if there is one.
///
/// # Errors
/// Config, if there are no roots or they cannot be used.
pub(crate) fn build_verifier(
    roots: Roots<'_>,
    verify: Verify,
    name: Option<ServerName<'static>>,
) -> Result<Verifier, Error> {
    let empty = || CertificateVerifier::new(RootCertStore::empty(), verify);
    let fixed = |verifier: CertificateVerifier| Verifier {
        inner: Arc::new(verifier.with_name(name.clone())),
        is_renewable: false,
    };

    let source = match roots {
        _ if verify == Verify::Nothing => return Ok(fixed(empty())),
        Roots::System => {
            return Ok(fixed(CertificateVerifier::new(
                system_root_store()?,
                verify,
            )));
        }
        // Reading the system's roots would take longer than the rest of a simulator run.
        #[cfg(feature = "_simulation")]
        Roots::SystemIfAny if crate::runtime::hooks::current().is_some() => {
            return Ok(fixed(empty()));
        }
        Roots::SystemIfAny => {
            let roots = system_root_store().unwrap_or_else(|_| RootCertStore::empty());
            return Ok(fixed(CertificateVerifier::new(roots, verify)));
        }
        Roots::File(file) | Roots::FileAndSystem(file) => read_file("certificates", file)?,
        Roots::Loaded(pem) => pem.clone(),
    };

    let system = match roots {
        Roots::FileAndSystem(_) => system_roots(),
        _ => Vec::new(),
    };
    let is_renewable = source.is_renewable();
    let renewable = Renewable::new([source], move |[pem]| {
        let verifier = CertificateVerifier::from_file(parse_certs(pem)?, &pem.origin, verify)?;
        Ok(verifier
            .with_authorities(system.clone())
            .with_name(name.clone()))
    })?;

    Ok(Verifier {
        inner: Arc::new(renewable),
        is_renewable,
    })
}

/// Returns the error for a failed handshake, or `None` if the network failed. `plain_scheme` is how
/// the store's URL begins without TLS.
pub(crate) fn handshake_error(
    address: &str,
    plain_scheme: &str,
    error: &(dyn StdError + 'static),
) -> Option<Error> {
    use io::ErrorKind::{ConnectionReset, InvalidData, UnexpectedEof};

    let mut kinds =
        dial::causes(error).filter_map(|cause| Some(cause.downcast_ref::<io::Error>()?.kind()));
    let kind = kinds.find(|kind| matches!(kind, InvalidData | UnexpectedEof | ConnectionReset))?;
    if kind == InvalidData {
        // This is how the handshake reports an untrusted certificate.
        return Some(rejection_error(&Remedies::IN_URL, address, error));
    }

    // The connection was closed. The port may not use TLS, but a proxy whose server is restarting
    // does the same, so this counts as an outage, which is retried.
    Some(Error::unavailable(format!(
        "{address} closed the connection during the TLS handshake: if that port does not use TLS, write {plain_scheme}"
    )))
}

/// True if TLS itself closed the connection, and would do so again. With TLS 1.3, a server rejects
/// a client certificate only after the handshake.
pub(crate) fn is_rejection(error: &(dyn StdError + 'static), in_handshake: bool) -> bool {
    use AlertDescription::{
        BadCertificate, CertificateExpired, CertificateRequired, CertificateUnknown, InternalError,
        UnknownCA,
    };
    match rustls_cause(error) {
        Some(rustls::Error::AlertReceived(
            BadCertificate | CertificateExpired | CertificateRequired | CertificateUnknown
            | UnknownCA,
        )) => true,
        Some(rustls::Error::AlertReceived(InternalError)) | None => false,
        Some(_) => in_handshake,
    }
}

/// Advice for a failed handshake, which depends on the kind of store.
pub(crate) struct Remedies {
    /// For a certificate that is not trusted.
    pub(crate) roots: &'static str,
    /// For a certificate of another host.
    pub(crate) host: &'static str,
    /// For a server that rejects the client.
    pub(crate) client: &'static str,
}

impl Remedies {
    /// For stores whose URL has the settings.
    pub(crate) const IN_URL: Remedies = Remedies {
        roots: "name its CA file with ?ca=, or turn verification off with ?ssl_cert_reqs=none",
        host: "accept any name with ssl_check_hostname=false",
        client: "add ?cert=FILE&key=FILE",
    };
}

/// True if the server reported a failure of its own, as a proxy does that has no certificate yet.
pub(crate) fn is_internal_error(error: &(dyn StdError + 'static)) -> bool {
    matches!(
        rustls_cause(error),
        Some(rustls::Error::AlertReceived(
            AlertDescription::InternalError
        ))
    )
}

/// Returns the error for a TLS failure, with its remedy. Only a server's internal error is retried.
pub(crate) fn rejection_error(
    remedies: &Remedies,
    address: &str,
    cause: &(dyn StdError + 'static),
) -> Error {
    use CertificateError::{
        Expired, ExpiredContext, NotValidForName, NotValidForNameContext, NotValidYet,
        NotValidYetContext,
    };
    let Remedies {
        roots,
        host,
        client,
    } = remedies;

    if is_internal_error(cause) {
        let message = format!("no TLS with {address}: it reports an internal error");
        return Error::unavailable(message).caused_by(dial::root_cause(cause));
    }

    let reason = match rustls_cause(cause) {
        Some(rustls::Error::InvalidCertificate(invalid)) => match invalid {
            NotValidForName | NotValidForNameContext { .. } => format!(
                "its certificate is for another host: write a name that the certificate has, or {host}"
            ),
            Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. } => {
                "its certificate has expired or is not yet valid: renew it, or set this host's clock".to_owned()
            }
            _ => format!("its certificate is not trusted: {roots}"),
        },
        Some(rustls::Error::AlertReceived(_)) => {
            format!("it refuses this client, which may lack a certificate: {client}")
        }
        _ => "it does not speak TLS there".to_owned(),
    };

    let error = settings_error(address, &reason);
    // The cause is left out for these errors, since rustls prints only Rust type names for them.
    if is_unsupported_cert(cause) {
        error
    } else {
        error.caused_by(dial::root_cause(cause))
    }
}

/// Returns the error for a handshake that fails until a certificate or a setting changes.
pub(crate) fn settings_error(address: &str, reason: &str) -> Error {
    Error::config(format!("no TLS with {address}: {reason}")).with_cause(ErrorCause::TlsSettings)
}

/// True if WebPKI rejects a certificate for its format, regardless of its issuer.
pub(crate) fn is_unsupported_cert(error: &(dyn StdError + 'static)) -> bool {
    let cause = rustls_cause(error);
    matches!(
        cause,
        Some(rustls::Error::InvalidCertificate(CertificateError::Other(
            _
        )))
    )
}

/// Parses and queries a certificate, for fuzzing.
#[cfg(fuzzing)]
pub(crate) fn read_any(bytes: &[u8]) {
    if let Some(certificate) = X509::parse(bytes) {
        let _ = (
            certificate.has_common_name("h"),
            certificate.allows_path_len(1),
        );
    }
}

fn rustls_cause<'a>(error: &'a (dyn StdError + 'static)) -> Option<&'a rustls::Error> {
    dial::causes(error).find_map(|cause| cause.downcast_ref())
}

/// Reads the files of a client certificate and of its key.
pub(crate) fn read_identity(certificate: &str, key: &str) -> Result<[Pem; 2], Error> {
    Ok([
        read_file("certificates", certificate)?,
        read_file("private key", key)?,
    ])
}

/// Reads a file. `kind` describes its content in the error message.
pub(crate) fn read_file(kind: &str, path: &str) -> Result<Pem, Error> {
    Pem::from_file(Path::new(path), path).map_err(|error| {
        Error::config(format!("the {kind} in {path} cannot be read")).caused_by(error)
    })
}

/// Returns at least one certificate.
pub(crate) fn parse_certs(pem: &Pem) -> Result<Vec<CertificateDer<'static>>, Error> {
    let Pem { text, origin, .. } = pem;
    let certs: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text).collect();
    let certs = certs.map_err(|error| {
        Error::config(format!("the certificates in {origin} cannot be read")).caused_by(error)
    })?;

    if certs.is_empty() {
        return Err(Error::config(format!(
            "there is no certificate in {origin}"
        )));
    }
    Ok(certs)
}

/// Returns the CA certificates of a file, since the MySQL driver accepts no other kind. Includes
/// self-issued certificates, which may be the server's own.
///
/// # Errors
/// Config, if the file cannot be used.
pub(crate) fn signing_certs(pem: &Pem) -> Result<Vec<CertificateDer<'static>>, Error> {
    let mut certs = parse_certs(pem)?;
    CertificateVerifier::from_file(certs.clone(), &pem.origin, Verify::All)?;

    certs.retain(|certificate| {
        X509::parse(certificate)
            .is_some_and(|parsed| parsed.is_ca() || parsed.has_issuer_name(&parsed))
    });
    Ok(certs)
}

/// Returns the system's roots, without unparsable ones: the MySQL driver would reject the whole
/// set.
pub(crate) fn system_roots() -> Vec<CertificateDer<'static>> {
    let usable = |root: &CertificateDer<'static>| RootCertStore::empty().add(root.clone()).is_ok();
    rustls_native_certs::load_native_certs()
        .certs
        .into_iter()
        .filter(usable)
        .collect()
}

fn system_root_store() -> Result<RootCertStore, Error> {
    let mut roots = RootCertStore::empty();
    // A root that cannot be parsed is not trusted.
    let (added, _) =
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);

    if added == 0 {
        return Err(Error::config(
            "this system has no trusted certificates; name a CA file with ?ca=",
        ));
    }
    Ok(roots)
}
