//! TLS for all stores: rustls with the system's root certificates or a CA file.

mod certificate;
mod verifier;

pub(crate) use certificate::X509;

use crate::error::Error;
use crate::net::{Verify, dial, file};
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::ring::default_provider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{AlertDescription, CertificateError, ClientConfig, RootCertStore};
use std::error::Error as StdError;
use std::io;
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
    Text(Pem<'a>),
}

impl<'a> From<Option<&'a str>> for Roots<'a> {
    /// Converts the value of the option `ca`.
    fn from(file: Option<&'a str>) -> Roots<'a> {
        file.map_or(Roots::System, Roots::File)
    }
}

/// PEM-encoded certificates or a key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pem<'a> {
    pub(crate) text: &'a [u8],
    /// Where it comes from, for messages.
    pub(crate) origin: &'a str,
}

/// Decides which servers are trusted.
pub(crate) type Verifier = Arc<dyn ServerCertVerifier>;

/// Builds a configuration that trusts `roots`. `identity` has the paths of the client certificate
/// and its key, for mTLS.
///
/// # Errors
/// Config, if there are no roots or a file cannot be used.
pub(crate) fn client_config(
    roots: Roots<'_>,
    verify: Verify,
    identity: Option<(&str, &str)>,
) -> Result<Arc<ClientConfig>, Error> {
    let verifier = build_verifier(roots, verify, None)?;
    let Some((certificate, key)) = identity else {
        return client_config_from_pem(verifier, None);
    };

    let texts = (
        read_file("certificates", certificate)?,
        read_file("private key", key)?,
    );
    let identity = (
        Pem {
            text: &texts.0,
            origin: certificate,
        },
        Pem {
            text: &texts.1,
            origin: key,
        },
    );
    client_config_from_pem(verifier, Some(identity))
}

/// Like [`client_config`], but with the client certificate and its key as PEM.
///
/// # Errors
/// Config, if they cannot be used.
pub(crate) fn client_config_from_pem(
    verifier: Verifier,
    identity: Option<(Pem<'_>, Pem<'_>)>,
) -> Result<Arc<ClientConfig>, Error> {
    let provider = Arc::new(default_provider());
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider));
    let builder = builder
        .with_safe_default_protocol_versions()
        .map_err(|error| {
            Error::unsupported("this build has no TLS version to offer").caused_by(error)
        })?;
    // rustls calls every custom verifier dangerous. Ours implements each level of `Verify`.
    let builder = builder
        .dangerous()
        .with_custom_certificate_verifier(verifier);

    let Some((certificate, key)) = identity else {
        return Ok(Arc::new(builder.with_no_client_auth()));
    };

    let chain = parse_certs(certificate)?;
    let key = PrivateKeyDer::from_pem_slice(key.text).map_err(|error| {
        Error::config(format!("the private key in {} cannot be read", key.origin)).caused_by(error)
    })?;

    let mismatch = |error: rustls::Error| {
        Error::config(format!(
            "the certificate in {} does not match its key",
            certificate.origin
        ))
        .caused_by(error)
    };
    let key = provider
        .key_provider
        .load_private_key(key)
        .map_err(mismatch)?;

    // WebPKI cannot parse a version 1 certificate, so it cannot be compared with its key here. The
    // server then rejects a mismatch.
    let is_v1 = X509::parse(&chain[0]).is_some_and(|certificate| certificate.is_v1());
    let certified = CertifiedKey::new(chain, key);
    if !is_v1 {
        certified.keys_match().map_err(mismatch)?;
    }

    Ok(Arc::new(builder.with_client_cert_resolver(Arc::new(
        SingleCertAndKey::from(certified),
    ))))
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
    let from_pem =
        |pem: Pem<'_>| CertificateVerifier::from_file(parse_certs(pem)?, pem.origin, verify);
    let empty = || CertificateVerifier::new(RootCertStore::empty(), verify);

    let mut verifier = match roots {
        _ if verify == Verify::Nothing => empty(),
        Roots::System => CertificateVerifier::new(system_root_store()?, verify),
        // Reading the system's roots would take longer than the rest of a simulator run.
        #[cfg(feature = "_simulation")]
        Roots::SystemIfAny if crate::runtime::hooks::current().is_some() => empty(),
        Roots::SystemIfAny => system_root_store()
            .map_or_else(|_| empty(), |roots| CertificateVerifier::new(roots, verify)),
        Roots::File(origin) => from_pem(Pem {
            text: &read_file("certificates", origin)?,
            origin,
        })?,
        Roots::FileAndSystem(origin) => {
            let text = read_file("certificates", origin)?;
            from_pem(Pem {
                text: &text,
                origin,
            })?
            .with_authorities(system_roots())
        }
        Roots::Text(pem) => from_pem(pem)?,
    };

    verifier.name = name;
    Ok(Arc::new(verifier))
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

    let error = Error::config(format!("no TLS with {address}: {reason}"));
    // The cause is left out for these errors, since rustls prints only Rust type names for them.
    if is_unsupported_cert(cause) {
        error
    } else {
        error.caused_by(dial::root_cause(cause))
    }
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

/// Reads a file. `kind` describes its content in the error message.
pub(crate) fn read_file(kind: &str, path: &str) -> Result<Vec<u8>, Error> {
    file::read(path).map_err(|error: io::Error| {
        Error::config(format!("the {kind} in {path} cannot be read")).caused_by(error)
    })
}

fn parse_certs(Pem { text, origin }: Pem<'_>) -> Result<Vec<CertificateDer<'static>>, Error> {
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

/// Returns the CA certificates in `file`, since the MySQL driver accepts no other kind. Includes
/// self-issued certificates, which may be the server's own.
///
/// # Errors
/// Config, if the file cannot be used.
pub(crate) fn signing_certs(file: &str) -> Result<Vec<CertificateDer<'static>>, Error> {
    let mut certs = parse_certs(Pem {
        text: &read_file("certificates", file)?,
        origin: file,
    })?;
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
