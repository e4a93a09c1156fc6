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
    own: Option<(&str, &str)>,
) -> Result<Arc<ClientConfig>, Error> {
    let verifier = verifier(roots, verify, None)?;
    let Some((certificate, key)) = own else { return client_config_of(verifier, None) };
    let texts = (read("certificates", certificate)?, read("private key", key)?);
    let own = (Pem { text: &texts.0, origin: certificate }, Pem { text: &texts.1, origin: key });
    client_config_of(verifier, Some(own))
}

/// Like [`client_config`], but with the client certificate and its key as PEM.
///
/// # Errors
/// Config, if they cannot be used.
pub(crate) fn client_config_of(
    verifier: Verifier,
    own: Option<(Pem<'_>, Pem<'_>)>,
) -> Result<Arc<ClientConfig>, Error> {
    let provider = Arc::new(default_provider());
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider));
    let builder = builder.with_safe_default_protocol_versions().map_err(|error| {
        Error::unsupported("this build has no TLS version to offer").caused_by(error)
    })?;
    let builder = builder.dangerous().with_custom_certificate_verifier(verifier);
    let Some((certificate, key)) = own else { return Ok(Arc::new(builder.with_no_client_auth())) };
    let chain = certificates(certificate)?;
    let key = PrivateKeyDer::from_pem_slice(key.text).map_err(|error| {
        Error::config(format!("the private key in {} cannot be read", key.origin)).caused_by(error)
    })?;
    let unfit = |error: rustls::Error| {
        Error::config(format!("the certificate in {} does not fit its key", certificate.origin))
            .caused_by(error)
    };
    let key = provider.key_provider.load_private_key(key).map_err(unfit)?;
    // WebPKI cannot parse a version 1 certificate, so only the server can check it.
    let is_old = X509::read(&chain[0]).is_some_and(|certificate| certificate.is_old());
    let own = CertifiedKey::new(chain, key);
    if !is_old {
        own.keys_match().map_err(unfit)?;
    }
    Ok(Arc::new(builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own)))))
}

/// Verifies servers against `roots`, and against `name` instead of their host if there is one.
///
/// # Errors
/// Config, if there are no roots or they cannot be used.
pub(crate) fn verifier(
    roots: Roots<'_>,
    verify: Verify,
    name: Option<ServerName<'static>>,
) -> Result<Verifier, Error> {
    let of_text =
        |pem: Pem<'_>| CertificateVerifier::of_file(certificates(pem)?, pem.origin, verify);
    let none = || CertificateVerifier::new(RootCertStore::empty(), verify);
    let mut verifier = match roots {
        _ if verify == Verify::Nothing => none(),
        Roots::System => CertificateVerifier::new(roots_of_system()?, verify),
        // Reading them would take longer than the rest of a simulated scene.
        #[cfg(feature = "_simulation")]
        Roots::SystemIfAny if crate::world::simulation::current().is_some() => none(),
        Roots::SystemIfAny => {
            roots_of_system().map_or_else(|_| none(), |it| CertificateVerifier::new(it, verify))
        }
        Roots::File(origin) => of_text(Pem { text: &read("certificates", origin)?, origin })?,
        Roots::Text(pem) => of_text(pem)?,
    };
    verifier.name = name;
    Ok(Arc::new(verifier))
}

/// Returns the error for a failed handshake, or `None` if the network failed. `plain_scheme` is how
/// the store's URL begins without TLS.
pub(crate) fn failed(place: &str, plain: &str, error: &(dyn StdError + 'static)) -> Option<Error> {
    use io::ErrorKind::{ConnectionReset, InvalidData, UnexpectedEof};

    let mut kinds =
        dial::causes(error).filter_map(|cause| Some(cause.downcast_ref::<io::Error>()?.kind()));
    let kind = kinds.find(|kind| matches!(kind, InvalidData | UnexpectedEof | ConnectionReset))?;
    if kind == InvalidData {
        // This is how the handshake reports an untrusted certificate.
        return Some(refused(&Remedies::IN_URL, place, error));
    }
    // A proxy whose server restarts does the same, so waiting may help.
    Some(Error::unavailable(format!(
        "{place} closed the connection when TLS began: if it takes no TLS there, write {plain}"
    )))
}

/// True if TLS itself closed the connection, and would do so again. With TLS 1.3, a server rejects
/// a client certificate only after the handshake.
pub(crate) fn is_refusal(error: &(dyn StdError + 'static), in_handshake: bool) -> bool {
    use AlertDescription::{
        BadCertificate, CertificateExpired, CertificateRequired, CertificateUnknown, InternalError,
        UnknownCA,
    };
    match cause_in_tls(error) {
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
        roots: "name the file of its roots with ?ca=, or turn verification off with ?ssl_cert_reqs=none",
        host: "accept any name with ssl_check_hostname=false",
        client: "add ?cert=FILE&key=FILE",
    };
}

/// Returns the error for a TLS failure that a retry cannot fix, with its remedy.
pub(crate) fn refused(remedies: &Remedies, place: &str, cause: &(dyn StdError + 'static)) -> Error {
    use CertificateError::{
        Expired, ExpiredContext, NotValidForName, NotValidForNameContext, NotValidYet,
        NotValidYetContext,
    };
    let Remedies { roots, host, client } = remedies;
    let why = match cause_in_tls(cause) {
        Some(rustls::Error::InvalidCertificate(why)) => match why {
            NotValidForName | NotValidForNameContext { .. } => format!(
                "its certificate is for another host: write a name that the certificate has, or {host}"
            ),
            Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. } => {
                "its certificate is not valid today: renew it, or set this host's clock".to_owned()
            }
            _ => format!("its certificate is not trusted: {roots}"),
        },
        Some(rustls::Error::AlertReceived(_)) => {
            format!("it refuses this client, which may lack a certificate: {client}")
        }
        _ => "it does not speak TLS there".to_owned(),
    };
    let error = Error::config(format!("no TLS with {place}: {why}"));
    // For these errors, rustls prints only Rust type names.
    if has_other_form(cause) { error } else { error.caused_by(dial::root_cause(cause)) }
}

/// True if WebPKI rejects a certificate for its format, regardless of its issuer.
pub(crate) fn has_other_form(error: &(dyn StdError + 'static)) -> bool {
    let cause = cause_in_tls(error);
    matches!(cause, Some(rustls::Error::InvalidCertificate(CertificateError::Other(_))))
}

/// Parses and queries a certificate, for fuzzing.
#[cfg(fuzzing)]
pub(crate) fn read_any(bytes: &[u8]) {
    if let Some(certificate) = X509::read(bytes) {
        let _ = (certificate.is_called("h"), certificate.may_sign_above(1));
    }
}

fn cause_in_tls<'a>(error: &'a (dyn StdError + 'static)) -> Option<&'a rustls::Error> {
    dial::causes(error).find_map(|cause| cause.downcast_ref())
}

/// Reads a file. `kind` describes its content in the error message.
pub(crate) fn read(what: &str, path: &str) -> Result<Vec<u8>, Error> {
    file::read(path).map_err(|error: io::Error| {
        Error::config(format!("the {what} in {path} cannot be read")).caused_by(error)
    })
}

fn certificates(Pem { text, origin }: Pem<'_>) -> Result<Vec<CertificateDer<'static>>, Error> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text).collect();
    let found = found.map_err(|error| {
        Error::config(format!("the certificates in {origin} cannot be read")).caused_by(error)
    })?;
    if found.is_empty() {
        return Err(Error::config(format!("there is no certificate in {origin}")));
    }
    Ok(found)
}

/// Returns the CA certificates in `file`, since the MySQL driver accepts no other kind. Includes
/// self-issued certificates, which may be the server's own.
///
/// # Errors
/// Config, if the file cannot be used.
pub(crate) fn signers(file: &str) -> Result<Vec<CertificateDer<'static>>, Error> {
    let mut found = certificates(Pem { text: &read("certificates", file)?, origin: file })?;
    found.retain(|certificate| {
        X509::read(certificate).is_some_and(|it| it.is_authority() || it.names_issuer(&it))
    });
    Ok(found)
}

/// Returns the system's roots, without unparsable ones: the MySQL driver would reject the whole
/// set.
pub(crate) fn system_roots() -> Vec<CertificateDer<'static>> {
    let usable = |root: &CertificateDer<'static>| RootCertStore::empty().add(root.clone()).is_ok();
    rustls_native_certs::load_native_certs().certs.into_iter().filter(usable).collect()
}

fn roots_of_system() -> Result<RootCertStore, Error> {
    let mut roots = RootCertStore::empty();
    // A root that cannot be parsed is not trusted.
    let (added, _) =
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    if added == 0 {
        return Err(Error::config(
            "this system has no trusted certificates; name a file of them with ?ca=",
        ));
    }
    Ok(roots)
}
