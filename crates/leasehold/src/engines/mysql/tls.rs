//! The TLS options of the MySQL driver, which accepts no rustls configuration.

use crate::error::Error;
use crate::net::Verify;
use crate::net::tls::{self, Pem, Renewable, Roots};
use crate::url::settings::Settings;
use mysql_async::{ClientIdentity, SslOpts};
use rustls::pki_types::{CertificateDer, PrivatePkcs1KeyDer};

/// The TLS settings of a URL. An unusable file is reported only once a server has been reached.
pub(super) struct Tls {
    /// The options without the content of the files.
    common: SslOpts,
    verify: Verify,
    roots: Option<Result<Renewable<Vec<CertificateDer<'static>>, 1>, Error>>,
    identity: Option<Result<Renewable<ClientIdentity, 2>, Error>>,
}

impl Tls {
    pub(super) fn new(settings: &Settings<'_>) -> Tls {
        let roots = settings.ca_file().map(|file| {
            let source = tls::read_file("certificates", file)?;
            Renewable::new([source], |[pem]| tls::signing_certs(pem))
        });
        let identity = settings.client_cert().map(|(certificate, key)| {
            Renewable::new(tls::read_identity(certificate, key)?, parse_identity)
        });

        Tls {
            common: common_options(settings),
            verify: settings.verify,
            roots,
            identity,
        }
    }

    /// Returns the options for a new connection, with the current content of the files.
    pub(super) fn current_options(&self) -> SslOpts {
        let mut options = self.common.clone();
        if let Some(Ok(roots)) = &self.roots {
            options = with_roots(options, &roots.current());
        }

        options.with_client_identity(self.identity.as_ref().map(|identity| match identity {
            Ok(identity) => ClientIdentity::clone(&identity.current()),
            // The driver rejects this before the handshake, and `check_files` then has the cause.
            Err(_) => ClientIdentity::new(Vec::new().into(), Vec::new().into()),
        }))
    }

    pub(super) fn has_ca_file(&self) -> bool {
        self.roots.is_some()
    }

    pub(super) fn has_files(&self) -> bool {
        self.roots.is_some() || self.identity.is_some()
    }

    /// Names a file that is unusable, which the driver does not.
    ///
    /// # Errors
    /// Config, for such a file, or if the system's roots are needed and missing.
    pub(super) fn check_files(&self) -> Result<(), Error> {
        match &self.roots {
            Some(Err(error)) if self.verify != Verify::Nothing => return Err(error.clone()),
            Some(_) => {}
            None => drop(tls::build_verifier(Roots::System, self.verify, None)?),
        }

        match &self.identity {
            Some(Err(error)) => Err(error.clone()),
            _ => Ok(()),
        }
    }
}

fn common_options(settings: &Settings<'_>) -> SslOpts {
    // The driver needs a root certificate even if it verifies nothing.
    if settings.verify == Verify::Nothing {
        return SslOpts::default().with_danger_accept_invalid_certs(true);
    }

    let mut options = SslOpts::default().with_disable_built_in_roots(true);
    if settings.ca_file().is_none() {
        options = with_roots(options, &tls::system_roots());
    }

    // `VERIFY_CA` accepts any host name, but only with a CA file. With the system's roots, every
    // publicly signed certificate would pass.
    let mode = settings.get("ssl-mode").unwrap_or_default();
    let any_host =
        mode.replace('-', "_").eq_ignore_ascii_case("VERIFY_CA") && settings.ca_file().is_some();
    if any_host || settings.verify == Verify::Chain {
        // To skip the name check, the driver ignores certificate errors whose text contains
        // `NotValidForName`. The text of a mismatch quotes the expected name, so using that word as
        // the name makes the driver recognize it.
        options = options
            .with_danger_skip_domain_validation(true)
            .with_danger_tls_hostname_override(Some("NotValidForName"));
    }

    options
}

fn with_roots(options: SslOpts, roots: &[CertificateDer<'static>]) -> SslOpts {
    options.with_root_certs(roots.iter().map(|root| root.to_vec().into()).collect())
}

/// Checks that a certificate and its key belong together. Like the driver, it reads a file that is
/// not text as DER.
fn parse_identity([certificate, key]: &[Pem; 2]) -> Result<ClientIdentity, Error> {
    let is_der = |pem: &Pem| str::from_utf8(&pem.text).is_err();
    let chain = if is_der(certificate) {
        vec![CertificateDer::from(certificate.text.clone())]
    } else {
        tls::parse_certs(certificate)?
    };
    let private_key = if is_der(key) {
        PrivatePkcs1KeyDer::from(key.text.clone()).into()
    } else {
        tls::parse_key(key)?
    };
    tls::certify(chain, private_key, &certificate.origin)?;

    let [certificate, key] = [certificate, key].map(|pem| pem.text.clone().into());
    Ok(ClientIdentity::new(certificate, key))
}
