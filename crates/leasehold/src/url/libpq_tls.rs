//! Applies libpq's TLS variables and default files to the options of a PostgreSQL URL.
//!
//! The rules are those of <https://www.postgresql.org/docs/current/libpq-ssl.html>, except that a
//! URL that itself turns TLS on always verifies the server.
//!
//! `LibpqTls::apply` is the entry point. It adds options to the URL, and returns what options
//! cannot express. A *demand* is a setting that requires TLS, kept as `NAME=VALUE` for messages.

use super::opt_out::is_prefer_tls;
use super::parts::{Url, UrlOption};
use super::scheme::Scheme;
use super::settings::Settings;
use crate::error::Error;
use crate::net::Verify;
use crate::runtime::system::user_paths;
use std::path::Path;

/// The valid values of `sslmode`, for messages.
pub(crate) const SSL_MODES: &str = "disable, prefer, require, verify-ca or verify-full";

/// Reads an environment variable. An empty one counts as unset.
type Env<'a> = &'a dyn Fn(&str) -> Option<String>;

/// The effects of the environment that the URL's options cannot express.
#[derive(Default)]
pub(crate) struct LibpqTls {
    /// The variables that impose a requirement, as `NAME=VALUE`, for error messages.
    pub(crate) requirements: Vec<String>,
    /// The setting that demands encryption, if nothing verifies the server.
    pub(crate) unverified_demand: Option<String>,
    /// True if the system's root certificates are trusted beside those of `sslrootcert`.
    pub(crate) adds_system_roots: bool,
    /// The files of the client's certificate and of its key, if the URL names none.
    pub(crate) client_cert: Option<(String, String)>,
    pub(crate) requires_tls13: bool,
    pub(crate) warnings: Vec<String>,
}

impl LibpqTls {
    /// Returns the effects of this process's environment on `url`. There are none for another
    /// store, or for invalid settings, which the engine reports.
    pub(crate) fn for_url(url: &Url) -> LibpqTls {
        if url.scheme != Scheme::Postgres {
            return LibpqTls::default();
        }

        let env = |name: &str| std::env::var(name).ok();
        Settings::new(url)
            .and_then(|mut settings| LibpqTls::apply(&mut settings, env))
            .unwrap_or_default()
    }

    /// Completes `settings` from the environment. Those of the URL take precedence.
    ///
    /// # Errors
    /// Config, for an unknown `PGSSLMODE`, and for a demand that would end in plain text.
    pub(crate) fn apply(
        settings: &mut Settings<'_>,
        env: impl Fn(&str) -> Option<String>,
    ) -> Result<LibpqTls, Error> {
        let env = &|name: &str| env(name).filter(|value| !value.is_empty());
        let mut tls = LibpqTls::default();

        // `requires_tls` is evaluated before and after the environment has added its options,
        // because the rules for verification depend on which of the two requires TLS.
        let is_required_by_url = requires_tls(settings)?;

        let mode_demand = tls.apply_mode(settings, env)?;
        let binding_demand = tls.apply_channel_binding(settings, env)?;
        let is_required = requires_tls(settings)?;
        if demands_gssapi(env) && !is_required {
            return Err(Error::config(
                "PGGSSENCMODE requires GSSAPI encryption, which is not supported: add sslmode=verify-full to the URL, or unset the variable",
            ));
        }

        // A Unix socket has no TLS.
        if !(is_required || settings.prefers_tls) || has_only_sockets(settings) {
            return Ok(tls);
        }

        if let Some(demand) = mode_demand.or(binding_demand) {
            tls.apply_roots(settings, demand, env);
        } else if is_required_by_url {
            tls.apply_roots_to_verifying_url(settings, env);
        }
        complete_key_pair(settings, env);

        // A server may reject a certificate that is meant for another one, so a URL that turns TLS
        // on by itself does not use the default file.
        tls.apply_client_cert(settings, !is_required_by_url, env);
        tls.apply_restrictions(env);
        Ok(tls)
    }

    /// Sets `sslmode`, unless the URL decides on TLS. Returns the variable that demands TLS.
    fn apply_mode(
        &mut self,
        settings: &mut Settings<'_>,
        env: Env<'_>,
    ) -> Result<Option<String>, Error> {
        if settings.specifies_tls() {
            return Ok(None);
        }
        let Some((mode, variable)) = mode_from(env) else {
            settings.prefers_tls = true;
            return Ok(None);
        };

        match &*mode.to_ascii_lowercase() {
            "disable" => return Ok(None),
            _ if is_prefer_tls(&UrlOption::new("sslmode", &mode)) => {
                settings.prefers_tls = true;
                return Ok(None);
            }
            // This mode is from node-postgres.
            "no-verify" => {
                settings.verify = Verify::Nothing;
                settings.set_default("sslmode", "require".to_owned());
            }
            mode @ ("require" | "verify-ca" | "verify-full") => {
                settings.set_default("sslmode", mode.to_owned());
            }
            _ => return Err(settings.url.invalid_option("PGSSLMODE", &mode, SSL_MODES)),
        }

        self.requirements.push(variable.clone());
        Ok(Some(variable))
    }

    /// Returns the setting that demands TLS, if only channel binding does.
    fn apply_channel_binding(
        &mut self,
        settings: &mut Settings<'_>,
        env: Env<'_>,
    ) -> Result<Option<String>, Error> {
        let mut demand = "channel_binding=require".to_owned();
        if let Some(binding) = env("PGCHANNELBINDING")
            && settings.get("channel_binding").is_none()
        {
            demand = format!("PGCHANNELBINDING={binding}");
            if !["disable", "prefer"].contains(&&*binding) {
                self.requirements.push(demand.clone());
            }
            settings.set_default("channel_binding", binding);
        }

        let binds_channel = settings
            .get("channel_binding")
            .is_some_and(|value| value.eq_ignore_ascii_case("require"));
        if !binds_channel || !settings.prefers_tls || requires_tls(settings)? {
            return Ok(None);
        }
        settings.set_default("sslmode", "require".to_owned());
        Ok(Some(demand))
    }

    /// Chooses the root certificates and the verification if `demand`, and not the URL's own TLS
    /// option, has turned TLS on. As in libpq, `require` then verifies the chain if there is a root
    /// certificate, and else nothing.
    fn apply_roots(&mut self, settings: &mut Settings<'_>, demand: String, env: Env<'_>) {
        // `is_lenient` is true if that rule applies. It does not with `sslaccept=strict`, by which
        // the URL asks for full verification.
        let is_lenient =
            settings.get("sslmode") == Some("require") && settings.get("sslaccept").is_none();
        let named = env("PGSSLROOTCERT");
        let file = match named {
            Some(file) if is_lenient => Some(file).filter(|file| file == "system" || exists(file)),
            Some(file) => Some(file),
            None => default_file("root.crt", env),
        };
        if let Some(file) = file
            && settings.ca_file().is_none()
        {
            settings.set_default("sslrootcert", file);
        }

        // `has_opt_out` is true if the user has turned verification off explicitly.
        let has_opt_out = settings.verify == Verify::Nothing;
        match settings.ca_file() {
            _ if !is_lenient => {}
            None => settings.verify = Verify::Nothing,
            Some("system") => {}
            Some(_) => settings.verify = settings.verify.min(Verify::Chain),
        }
        if settings.verify == Verify::Nothing && (is_lenient || !has_opt_out) {
            self.unverified_demand = Some(demand);
        }
    }

    /// Chooses the root certificates for a URL that itself turns TLS on, and so always verifies the
    /// server. Without a root certificate, it verifies against the system's roots.
    fn apply_roots_to_verifying_url(&mut self, settings: &mut Settings<'_>, env: Env<'_>) {
        if settings.ca_file().is_some() {
            return;
        }

        if let Some(file) = env("PGSSLROOTCERT") {
            if exists(&file) {
                self.requirements.push(format!("PGSSLROOTCERT={file}"));
                settings.set_default("sslrootcert", file);
            }
        } else if let Some(file) = default_file("root.crt", env) {
            // The default file may be meant for another server, so the system's roots are trusted
            // too. But not with `verify-ca`, which accepts any host name: every site with a public
            // certificate could then pose as this one.
            let mode = settings.get("sslmode").unwrap_or_default();
            self.adds_system_roots = !mode.eq_ignore_ascii_case("verify-ca");
            settings.set_default("sslrootcert", file);
        }
    }

    /// As in libpq, a missing certificate is no error: the server may not ask for one.
    fn apply_client_cert(&mut self, settings: &Settings<'_>, uses_default: bool, env: Env<'_>) {
        let is_in_url = ["cert", "sslcert", "key", "sslkey"]
            .iter()
            .any(|name| settings.get(name).is_some());
        if is_in_url || env("PGSSLCERTMODE").is_some_and(|mode| mode == "disable") {
            return;
        }

        let default = || {
            if uses_default {
                default_file("postgresql.crt", env)
            } else {
                None
            }
        };
        let Some(cert) = env("PGSSLCERT")
            .or_else(default)
            .filter(|file| exists(file))
        else {
            return;
        };

        let key = env("PGSSLKEY").or_else(|| default_file("postgresql.key", env));
        let Some(key) = key.filter(|key| is_usable(&cert, key)) else {
            self.warnings.push(format!(
                "the client certificate {cert} is not used, since it has no matching unencrypted key: name the key with PGSSLKEY"
            ));
            return;
        };

        self.client_cert = Some((cert, key));
    }

    fn apply_restrictions(&mut self, env: Env<'_>) {
        let min_version = env("PGSSLMINPROTOCOLVERSION");
        if let Some(version) = min_version.filter(|version| version.eq_ignore_ascii_case("TLSv1.3"))
        {
            self.requires_tls13 = true;
            self.requirements
                .push(format!("PGSSLMINPROTOCOLVERSION={version}"));
        }

        let mut lists = ["PGSSLCRL", "PGSSLCRLDIR"].into_iter().filter_map(env);
        if let Some(list) = lists
            .find(|list| exists(list))
            .or_else(|| default_file("root.crl", env))
        {
            self.warnings.push(format!(
                "the revocation list {list} is not checked, so a revoked certificate is accepted"
            ));
        }
    }
}

/// libpq takes a certificate from the URL and its key from the environment, or the reverse.
fn complete_key_pair(settings: &mut Settings<'_>, env: Env<'_>) {
    let has_any = |names: [&str; 2]| names.iter().any(|name| settings.get(name).is_some());
    let has_cert = has_any(["cert", "sslcert"]);
    let has_key = has_any(["key", "sslkey"]);

    let (option, variable, default) = match (has_cert, has_key) {
        (true, false) => ("sslkey", "PGSSLKEY", "postgresql.key"),
        (false, true) => ("sslcert", "PGSSLCERT", "postgresql.crt"),
        _ => return,
    };
    if let Some(file) = env(variable).or_else(|| default_file(default, env)) {
        settings.set_default(option, file);
    }
}

/// True if a variable asks for encryption. It then decides the mode of a URL that has none.
pub(super) fn has_tls_variable(env: impl Fn(&str) -> Option<String>) -> bool {
    let env = &|name: &str| env(name).filter(|value| !value.is_empty());
    let names = ["PGSSLMODE", "PGREQUIRESSL", "PGSSLROOTCERT", "PGSSLCERT"];

    names.into_iter().any(|name| env(name).is_some())
        || env("PGCHANNELBINDING").is_some_and(|binding| binding == "require")
}

/// Returns the mode that the environment selects, and the variable as `NAME=VALUE`.
fn mode_from(env: Env<'_>) -> Option<(String, String)> {
    if let Some(mode) = env("PGSSLMODE") {
        return Some((mode.clone(), format!("PGSSLMODE={mode}")));
    }
    if let Some(value) = env("PGREQUIRESSL").filter(|value| value.starts_with('1')) {
        return Some(("require".to_owned(), format!("PGREQUIRESSL={value}")));
    }
    let roots = env("PGSSLROOTCERT").filter(|roots| roots == "system")?;
    Some(("verify-full".to_owned(), format!("PGSSLROOTCERT={roots}")))
}

fn demands_gssapi(env: Env<'_>) -> bool {
    env("PGGSSENCMODE").is_some_and(|mode| !["disable", "prefer"].contains(&&*mode))
}

/// True if the options so far rule out plain text. The engine rejects an unknown `sslmode`.
fn requires_tls(settings: &Settings<'_>) -> Result<bool, Error> {
    let has_mode = settings
        .get("sslmode")
        .is_some_and(|mode| !mode.eq_ignore_ascii_case("disable"));
    Ok(settings.turns_tls_on()? || has_mode)
}

fn has_only_sockets(settings: &Settings<'_>) -> bool {
    let is_socket =
        |host: &str| host.starts_with('/') || host.to_ascii_lowercase().starts_with("%2f");
    match settings.get("host") {
        Some(hosts) => hosts.split(',').all(is_socket),
        None => settings.url.hosts.iter().all(|host| is_socket(host)),
    }
}

/// Returns the path of a file in `~/.postgresql`, if it exists.
fn default_file(name: &str, env: Env<'_>) -> Option<String> {
    let path = Path::new(&user_paths::libpq_dir(env)?).join(name);
    path.exists().then(|| path.display().to_string())
}

fn exists(file: &str) -> bool {
    Path::new(file).exists()
}

#[cfg(feature = "tls")]
fn is_usable(cert: &str, key: &str) -> bool {
    use crate::net::tls::{Roots, client_config};

    client_config(Roots::System, Verify::Nothing, Some((cert, key))).is_ok()
}

#[cfg(not(feature = "tls"))]
fn is_usable(_cert: &str, key: &str) -> bool {
    exists(key)
}
