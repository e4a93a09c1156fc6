//! TLS to any store: rustls with the system's roots or one file of them, and nothing insecure.

mod certificate;
mod verifier;

pub(crate) use certificate::X509;

use crate::error::Error;
use crate::net::dial;
#[cfg(feature = "etcd")]
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, ClientConfig, ConfigBuilder, RootCertStore, WantsVerifier};
use std::error::Error as StdError;
use std::io;
use std::iter::successors;
use std::path::Path;
use std::sync::Arc;
use verifier::FileVerifier;

/// Whose certificates are trusted.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Roots<'a> {
    /// Those of the system.
    System,
    /// The same, or none: for a service that may do without TLS.
    #[cfg(any(feature = "kubernetes", feature = "objects"))]
    SystemIfAny,
    /// Those in this file.
    File(&'a str),
    /// The same, and the certificate may be for another host.
    FileForAnyHost(&'a str),
}

impl<'a> From<Option<&'a str>> for Roots<'a> {
    /// The value of an option `ca`.
    fn from(file: Option<&'a str>) -> Roots<'a> {
        file.map_or(Roots::System, Roots::File)
    }
}

/// Trusts the certificates that `roots` vouch for. Shows the client certificate and key of `own`, if
/// there are any.
///
/// # Errors
/// Config, if there are no roots or a file cannot be used.
pub(crate) fn client_config(
    roots: Roots<'_>,
    own: Option<(&str, &str)>,
) -> Result<Arc<ClientConfig>, Error> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = builder(&provider)?;
    let builder = match roots {
        Roots::System => builder.with_root_certificates(roots_of_system()?),
        // Reading them would take longer than the rest of a simulated scene.
        #[cfg(feature = "_simulation")]
        Roots::SystemIfAny if crate::world::simulation::current().is_some() => {
            builder.with_root_certificates(RootCertStore::empty())
        }
        #[cfg(any(feature = "kubernetes", feature = "objects"))]
        Roots::SystemIfAny => builder
            .with_root_certificates(roots_of_system().unwrap_or_else(|_| RootCertStore::empty())),
        Roots::File(file) | Roots::FileForAnyHost(file) => {
            let any_host = matches!(roots, Roots::FileForAnyHost(_));
            let trusted = certificates(Path::new(file))?;
            let verifier = FileVerifier::new(trusted, file, &provider, any_host)?;
            builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier))
        }
    };
    let Some((certificate, key)) = own else { return Ok(Arc::new(builder.with_no_client_auth())) };
    let chain = certificates(Path::new(certificate))?;
    let key = PrivateKeyDer::from_pem_file(key).map_err(|error| {
        Error::config(format!("the private key in {key} cannot be read")).caused_by(error)
    })?;
    let unfit = |error: rustls::Error| {
        Error::config(format!("the certificate in {certificate} does not fit its key"))
            .caused_by(error)
    };
    let key = provider.key_provider.load_private_key(key).map_err(unfit)?;
    // Only servers can read one of version 1.
    let is_old = X509::read(&chain[0]).is_some_and(|certificate| certificate.is_old());
    let own = CertifiedKey::new(chain, key);
    if !is_old {
        own.keys_match().map_err(unfit)?;
    }
    Ok(Arc::new(builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own)))))
}

/// The error for a connection that failed in the handshake. `None` if the network has failed. The URL
/// of a server without TLS begins with `plain`.
#[cfg(any(feature = "etcd", feature = "zookeeper"))]
pub(crate) fn failed(place: &str, plain: &str, error: &(dyn StdError + 'static)) -> Option<Error> {
    use io::ErrorKind::{ConnectionReset, InvalidData, UnexpectedEof};

    let causes = successors(Some(error), |&error| error.source());
    let mut kinds = causes.filter_map(|cause| Some(cause.downcast_ref::<io::Error>()?.kind()));
    let kind = kinds.find(|kind| matches!(kind, InvalidData | UnexpectedEof | ConnectionReset))?;
    if kind == InvalidData {
        // So the handshake reports a certificate that it does not trust.
        return Some(refused(place, error));
    }
    // A proxy whose server restarts does the same, so waiting may help.
    Some(Error::unavailable(format!(
        "{place} closed the connection when TLS began: if it takes no TLS there, write {plain}"
    )))
}

fn builder(
    provider: &Arc<CryptoProvider>,
) -> Result<ConfigBuilder<ClientConfig, WantsVerifier>, Error> {
    let builder = ClientConfig::builder_with_provider(Arc::clone(provider));
    builder.with_safe_default_protocol_versions().map_err(|error| {
        Error::unsupported("this build has no TLS version to offer").caused_by(error)
    })
}

/// Like [`client_config`], from the content of the files. Trusts the certificates of `roots`, or
/// those of the system.
///
/// # Errors
/// Config for what cannot be used.
#[cfg(feature = "kubernetes")]
pub(crate) fn client_config_of(
    roots: Option<&[u8]>,
    own: Option<(Vec<u8>, Vec<u8>)>,
) -> Result<Arc<ClientConfig>, Error> {
    let unusable = |what: &'static str| move |error| Error::config(what).caused_by(error);
    let trusted = match roots {
        None => roots_of_system()?,
        Some(pem) => {
            let mut trusted = RootCertStore::empty();
            let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
            let found = found.map_err(unusable("the certificate authority cannot be read"))?;
            if trusted.add_parsable_certificates(found).0 == 0 {
                return Err(Error::config("the certificate authority has no certificate"));
            }
            trusted
        }
    };
    let builder = builder(&Arc::new(rustls::crypto::ring::default_provider()))?
        .with_root_certificates(trusted);
    let Some((certificate, key)) = own else { return Ok(Arc::new(builder.with_no_client_auth())) };
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&certificate).collect();
    let chain = chain.map_err(unusable("the client certificate cannot be read"))?;
    let key = PrivateKeyDer::from_pem_slice(&key)
        .map_err(unusable("the key of the client certificate cannot be read"))?;
    let config = builder.with_client_auth_cert(chain, key).map_err(|error| {
        Error::config("the client certificate does not fit its key").caused_by(error)
    });
    Ok(Arc::new(config?))
}

/// True if `error` comes from a TLS handshake, which reports a certificate that it does not trust
/// as invalid data.
#[cfg(any(feature = "kubernetes", feature = "objects"))]
pub(crate) fn is_untrusted(error: &(dyn StdError + 'static)) -> bool {
    let mut causes = successors(Some(error), |&error| error.source());
    causes.any(|cause| {
        cause
            .downcast_ref::<io::Error>()
            .is_some_and(|cause| cause.kind() == io::ErrorKind::InvalidData)
    })
}

/// The error for a handshake that failed, with what mends it. Waiting does not.
pub(crate) fn refused(place: &str, cause: &(dyn StdError + 'static)) -> Error {
    refused_unless("", place, cause)
}

/// The same for a store that accepts the certificate of any host if its URL has these options.
pub(crate) fn refused_unless(
    any_host: &str,
    place: &str,
    cause: &(dyn StdError + 'static),
) -> Error {
    use CertificateError::{
        Expired, ExpiredContext, NotValidForName, NotValidForNameContext, NotValidYet,
        NotValidYetContext,
    };
    let other = "its certificate is for another host: write a name that the certificate has";
    let other = match any_host {
        "" => other.to_owned(),
        options => format!("{other}, or accept any name with {options}"),
    };
    let why = match cause_in_tls(cause) {
        Some(rustls::Error::InvalidCertificate(why)) => match why {
            NotValidForName | NotValidForNameContext { .. } => other.as_str(),
            Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. } => {
                "its certificate is not valid today"
            }
            _ => "its certificate is not trusted: name the file of its roots with ?ca=",
        },
        Some(rustls::Error::AlertReceived(_)) => {
            "it refuses this client, which may lack a certificate: add ?cert=FILE&key=FILE"
        }
        _ => "it does not speak TLS there",
    };
    let error = Error::config(format!("no TLS with {place}: {why}"));
    // Of these, rustls has only the names of its types.
    if has_other_form(cause) { error } else { error.caused_by(dial::root_cause(cause)) }
}

/// True if a certificate has a form that WebPKI refuses, whoever vouches for it.
pub(crate) fn has_other_form(error: &(dyn StdError + 'static)) -> bool {
    let cause = cause_in_tls(error);
    matches!(cause, Some(rustls::Error::InvalidCertificate(CertificateError::Other(_))))
}

/// Reads a certificate with all that is asked of it.
#[cfg(fuzzing)]
pub(crate) fn read_any(bytes: &[u8]) {
    if let Some(certificate) = X509::read(bytes) {
        let _ = (certificate.is_called("h"), certificate.may_sign_above(1));
    }
}

/// What TLS says, in an error of the system or of a driver.
fn cause_in_tls<'a>(error: &'a (dyn StdError + 'static)) -> Option<&'a rustls::Error> {
    successors(Some(error), |&error| error.source()).find_map(|cause| {
        let inner = cause.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        cause.downcast_ref::<rustls::Error>().or_else(|| inner?.downcast_ref::<rustls::Error>())
    })
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    let unreadable = |error| {
        Error::config(format!("the certificates in {} cannot be read", path.display()))
            .caused_by(error)
    };
    let found = CertificateDer::pem_file_iter(path)
        .map_err(unreadable)?
        .collect::<Result<Vec<_>, _>>()
        .map_err(unreadable)?;
    if found.is_empty() {
        return Err(Error::config(format!("there is no certificate in {}", path.display())));
    }
    Ok(found)
}

/// Judges servers by the certificates in `file`.
///
/// # Errors
/// Config, if the file cannot be used.
#[cfg(feature = "etcd")]
pub(crate) fn file_verifier(file: &str) -> Result<Arc<dyn ServerCertVerifier>, Error> {
    let provider = rustls::crypto::ring::default_provider();
    let trusted = certificates(Path::new(file))?;
    Ok(Arc::new(FileVerifier::new(trusted, file, &provider, false)?))
}

/// The certificates in `file` that may sign others, since the driver for MySQL knows no other kind.
/// One that has signed itself is among them: it may be the server's own.
///
/// # Errors
/// Config, if the file cannot be used.
#[cfg(feature = "mysql")]
pub(crate) fn signers(file: &str) -> Result<Vec<CertificateDer<'static>>, Error> {
    let mut found = certificates(Path::new(file))?;
    found.retain(|certificate| {
        X509::read(certificate).is_some_and(|it| it.is_authority() || it.names_issuer(&it))
    });
    Ok(found)
}

/// The certificates that this system trusts, without those that cannot be parsed: the driver for
/// MySQL would refuse all.
#[cfg(feature = "mysql")]
pub(crate) fn system_roots() -> Vec<CertificateDer<'static>> {
    let usable = |root: &CertificateDer<'static>| RootCertStore::empty().add(root.clone()).is_ok();
    rustls_native_certs::load_native_certs().certs.into_iter().filter(usable).collect()
}

fn roots_of_system() -> Result<RootCertStore, Error> {
    let mut roots = RootCertStore::empty();
    // A root that cannot be parsed is one that is not trusted.
    let (added, _) =
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    if added == 0 {
        return Err(Error::config(
            "this system has no trusted certificates; name a file of them with ?ca=",
        ));
    }
    Ok(roots)
}
