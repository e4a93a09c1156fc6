//! The decoded settings of a URL: the options that its store reads, and TLS.
//!
//! Users paste URLs that were written for other drivers, so TLS has many spellings. They answer two
//! separate questions:
//!
//! - Is the connection encrypted? Always, if [`Settings::wants_tls`] is true. Otherwise only if
//!   `prefers_tls` is set and the server offers TLS.
//! - How much of the certificate is verified? All of it, unless the URL has an *opt-out*, such as
//!   `tls=skip-verify`.

use super::known::{SENTINEL_LOGIN, settings_of};
use super::opt_out::{
    TLS_MODE_OPTIONS, is_prefer_tls, is_redis_verify_option, is_verify_setting, parse_opt_out,
};
use super::parts::{Url, UrlOption, is_same_option};
use super::redact::unknown_option;
use super::scheme::Scheme;
use crate::error::Error;
use crate::net::Verify;
use percent_encoding::percent_decode_str;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::Ipv6Addr;

/// The options of a URL, as its store reads them.
pub(crate) struct Settings<'a> {
    pub(crate) url: &'a Url,
    /// The decoded values of the options that the store supports.
    options: BTreeMap<&'static str, String>,
    /// All other options.
    pub(crate) unknown: Vec<&'a UrlOption>,
    /// How much of the server's certificate is verified.
    pub(crate) verify: Verify,
    /// True if an opt-out also requests TLS, as `tls=skip-verify` does.
    has_opt_out_with_tls: bool,
    /// True if TLS is to be tried, without verification, unless another option demands it.
    pub(crate) prefers_tls: bool,
}

/// The options that name certificate and key files.
const CERT_OPTIONS: [&str; 9] = [
    "ca",
    "cert",
    "key",
    "ssl-ca",
    "ssl-cert",
    "ssl-key",
    "sslrootcert",
    "sslcert",
    "sslkey",
];

impl<'a> Settings<'a> {
    /// Reads the options. Errors never repeat a possible password.
    ///
    /// # Errors
    /// Config, for an option that is given twice or is not UTF-8.
    pub(crate) fn new(url: &'a Url) -> Result<Settings<'a>, Error> {
        let supported = settings_of(url);
        let mut settings = Settings {
            url,
            options: BTreeMap::new(),
            unknown: Vec::new(),
            verify: url.opt_out().map_or(Verify::All, |(verify, _)| verify),
            has_opt_out_with_tls: false,
            prefers_tls: false,
        };

        for option in url.options() {
            if settings.take_tls_option(option) {
                continue;
            }

            let name = settings.name_of(option);
            match supported.iter().find(|known| is_same_option(known, name)) {
                Some(name) => settings.insert(name, option)?,
                None => settings.unknown.push(option),
            }
        }
        Ok(settings)
    }

    /// Handles a TLS option of another driver. Returns false for any other option.
    fn take_tls_option(&mut self, option: &UrlOption) -> bool {
        let scheme = self.url.scheme;
        if scheme.is_redis() {
            return self.url.is_redis_with_tls() && is_verify_setting(option);
        }

        if parse_opt_out(option).is_some() {
            // `verify` has the opt-out already. Some of them also mean that TLS is required. Prisma
            // encrypts a connection to MySQL once `sslaccept` is there.
            let is_prisma_mode = option.is("sslaccept") && scheme == Scheme::MySql;
            self.has_opt_out_with_tls |= option.is_any(&TLS_MODE_OPTIONS) || is_prisma_mode;
            return true;
        }

        let is_sql = matches!(scheme, Scheme::MySql | Scheme::Postgres);
        // The second spelling is that of Go's MySQL driver.
        let is_preferred = option.to_string().eq_ignore_ascii_case("tls=preferred");
        if is_sql && (is_prefer_tls(option) || is_preferred) {
            self.prefers_tls = true;
            return true;
        }

        // An option such as `ssl_cert_reqs=required` asks for what is the default anyway.
        is_redis_verify_option(option) && is_verify_setting(option)
    }

    /// Returns an option's name, or ours for it if it is one of redis-py.
    pub(crate) fn name_of(&self, option: &'a UrlOption) -> &'a str {
        match &*option.name {
            name if !self.url.scheme.is_redis() => name,
            "ssl_ca_certs" => "ca",
            "ssl_certfile" => "cert",
            "ssl_keyfile" => "key",
            "username" => "user",
            name => name,
        }
    }

    fn insert(&mut self, name: &'static str, option: &UrlOption) -> Result<(), Error> {
        // Redis clients treat their options as form-encoded, and know none for sentinels.
        let is_form = self.url.scheme.is_redis() && !option.is_any(&SENTINEL_LOGIN);
        let value = decode(&option.value().replace('+', if is_form { " " } else { "+" }));
        let shown = if option.is_secret() {
            "…"
        } else {
            option.value()
        };
        let value = value.ok_or_else(|| self.url.invalid_option(name, shown, "UTF-8"))?;

        match self.options.get_mut(name) {
            // This is how SQLAlchemy lists several hosts.
            Some(hosts) if name == "host" => *hosts = format!("{hosts},{value}"),
            Some(_) => return Err(Error::config(format!("the option {name} is given twice"))),
            None => self.set_default(name, value),
        }
        Ok(())
    }

    /// Rejects an unknown option, which may be a typo that selects other locks.
    pub(crate) fn reject_unknown(&self) -> Result<(), Error> {
        match self.unknown.first() {
            Some(option) => Err(unknown_option(
                &option.name,
                &settings_of(self.url).join(", "),
            )),
            None => Ok(()),
        }
    }

    /// True if the scheme, `tls=on` or `ssl=true` turns on TLS, or another option `requested` it.
    ///
    /// # Errors
    /// Config, for certificates that would not be used. Unsupported, for TLS in a build without it.
    pub(crate) fn wants_tls(&self, requested: bool) -> Result<bool, Error> {
        let encrypted = self.turns_tls_on()? || requested;

        if let Some(name) = CERT_OPTIONS
            .iter()
            .find(|name| !encrypted && self.get(name).is_some())
        {
            let scheme = self.url.scheme_name.replace("postgresql", "postgres");
            return Err(Error::config(format!(
                "the option {name} needs TLS: write {scheme}+tls://"
            )));
        }

        if self.client_cert().is_none()
            && ["cert", "key", "sslcert", "sslkey", "ssl-cert", "ssl-key"]
                .iter()
                .any(|name| self.get(name).is_some())
        {
            return Err(Error::config(
                "a client certificate needs both options, cert and key",
            ));
        }

        if encrypted && !cfg!(feature = "tls") {
            return Err(Error::unsupported(
                "TLS needs the feature tls, which this build lacks",
            ));
        }
        Ok(encrypted)
    }

    /// True if the scheme, `tls=on`, `ssl=true` or an opt-out such as `tls=skip-verify` requires TLS.
    pub(super) fn turns_tls_on(&self) -> Result<bool, Error> {
        // Both are evaluated, so that an invalid value of either is an error.
        let is_on = self.is_on("tls")? | self.is_on("ssl")?;
        Ok(is_on || self.has_opt_out_with_tls || self.url.scheme_name.ends_with("+tls"))
    }

    fn is_on(&self, name: &str) -> Result<bool, Error> {
        let value = self
            .get(name)
            .map(|value| value.to_ascii_lowercase().replace(' ', ""));
        match value.as_deref() {
            None | Some("off" | "false" | "0" | "disable" | "none") => Ok(false),
            // PlanetScale suggests the last one for Node.js drivers.
            Some(
                "on" | "true" | "1" | "require" | "verify-full" | "{\"rejectunauthorized\":true}",
            ) => Ok(true),
            Some(_) => Err(self.invalid(name, "on or off; to name a CA, use ?ca=FILE")),
        }
    }

    /// False for `recovery=off`.
    pub(crate) fn wants_recovery(&self) -> Result<bool, Error> {
        let text = self.get("recovery").unwrap_or("on");
        match &*text.trim_matches([' ', '"', '\'']).to_ascii_lowercase() {
            "on" | "true" | "1" => Ok(true),
            "off" | "false" | "0" => Ok(false),
            _ => Err(self.invalid("recovery", "on or off")),
        }
    }

    /// Returns the error for an invalid value of the option `name`.
    pub(crate) fn invalid(&self, name: &str, expected: &str) -> Error {
        let value = self.get(name).unwrap_or_default();
        self.url.invalid_option(name, value, expected)
    }

    /// True if the scheme or an option says whether to use TLS.
    pub(crate) fn specifies_tls(&self) -> bool {
        let has_option = ["tls", "ssl", "sslmode"]
            .iter()
            .any(|name| self.get(name).is_some());
        has_option
            || self.prefers_tls
            || self.has_opt_out_with_tls
            || self.url.scheme_name.ends_with("+tls")
    }

    /// Sets an option that the store knows, unless the URL has it.
    pub(crate) fn set_default(&mut self, name: &'static str, value: String) {
        self.options.entry(name).or_insert(value);
    }

    /// Returns the value of a supported option.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.options.get(name).map(String::as_str)
    }

    /// Returns the path of the CA file, if any. PostgreSQL and MySQL clients use other option
    /// names.
    pub(crate) fn ca_file(&self) -> Option<&str> {
        ["ca", "sslrootcert", "ssl-ca"]
            .iter()
            .find_map(|name| self.get(name))
    }

    /// The files of the client's certificate and of its key.
    pub(crate) fn client_cert(&self) -> Option<(&str, &str)> {
        let any_of = |names: [&str; 3]| names.iter().find_map(|name| self.get(name));
        any_of(["cert", "sslcert", "ssl-cert"]).zip(any_of(["key", "sslkey", "ssl-key"]))
    }
}

/// Decodes a part of a URL. `None` if it is not UTF-8.
pub(crate) fn decode(text: &str) -> Option<String> {
    Some(percent_decode_str(text).decode_utf8().ok()?.into_owned())
}

/// Splits `HOST:PORT` or `[HOST]:PORT`. `None` for anything else, which may be a part of a password
/// and must not be shown.
pub(crate) fn host_and_port(text: &str) -> Option<(&str, Option<u16>)> {
    if text.parse::<Ipv6Addr>().is_ok() {
        return Some((text, None));
    }

    let (name, port) = match text.strip_prefix('[') {
        Some(rest) => rest.split_once(']')?,
        None => text.split_at(text.find(':').unwrap_or(text.len())),
    };
    let port = match port.strip_prefix(':') {
        None if port.is_empty() => None,
        None => return None,
        Some("") => None,
        Some(port) => Some(port.parse().ok()?),
    };

    let is_name = name
        .chars()
        .all(|c| c.is_alphanumeric() || "-._%:".contains(c));
    is_name.then_some((name, port))
}

/// Formats `HOST:PORT`, with brackets around an IPv6 address.
pub(crate) fn format_address(name: &str, port: impl Display) -> String {
    if name.contains(':') {
        format!("[{name}]:{port}")
    } else {
        format!("{name}:{port}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::url::tests::parse;

    #[test]
    fn known_options_are_separated_from_unknown() {
        let url = parse("etcd://h?prefix=a%20b&prefx=3&ca=x");

        let settings = Settings::new(&url).unwrap();

        let values = ["prefix", "ca", "key"].map(|name| settings.get(name));
        assert_eq!(values, [Some("a b"), Some("x"), None]);
        assert_eq!(
            settings.reject_unknown().unwrap_err().to_string(),
            "the option \"prefx\" of the URL is unknown; valid ones are prefix, tls, ca, cert, key"
        );
        assert!(Settings::new(&parse("postgres://h?ca=1&ca=2")).is_err());
    }

    #[test]
    fn option_names_ignore_case_and_separators() {
        for name in ["sslmode", "SSL_MODE", "sslMode"] {
            let url = parse(&format!("mysql://h/app?{name}=REQUIRED"));
            let settings = Settings::new(&url).unwrap();
            assert_eq!(settings.get("ssl-mode"), Some("REQUIRED"), "{name}");
        }
        let url = parse("postgres:///app?host=a:1&host=b:2");
        assert_eq!(Settings::new(&url).unwrap().get("host"), Some("a:1,b:2"));
    }

    #[test]
    #[cfg(feature = "tls")]
    fn tls_options_of_other_clients_are_accepted() {
        let wants = |option: &str| {
            let url = parse(&format!("mysql://h/app?{option}"));
            Settings::new(&url).unwrap().wants_tls(false)
        };

        for option in [
            "tls=on",
            "tls=true",
            "ssl=require",
            "ssl={\"rejectUnauthorized\": true}",
        ] {
            assert!(wants(option).unwrap(), "{option}");
        }

        assert!(!wants("ssl=false").unwrap() && !wants("tls=off").unwrap());
        assert!(wants("tls=skip-verify").unwrap());
        assert!(wants("ssl={\"rejectUnauthorized\":false}").unwrap());
        assert!(
            wants("ssl=prefer")
                .unwrap_err()
                .to_string()
                .contains("expected on or off")
        );
    }

    #[test]
    fn invalid_host_is_rejected() {
        assert_eq!(host_and_port("h:1"), Some(("h", Some(1))));
        assert_eq!(host_and_port("[::1]:2"), Some(("::1", Some(2))));
        assert_eq!(host_and_port("::1"), Some(("::1", None)));
        assert_eq!(host_and_port(""), Some(("", None)));
        // A URL without `@HOST`.
        assert_eq!(host_and_port("app:hunter2"), None);
        assert_eq!(host_and_port("hunter+2"), None);
    }
}
