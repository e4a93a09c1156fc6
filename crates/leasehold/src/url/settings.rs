//! The decoded settings in the URL of a database: login, hosts, options and TLS.
//!
//! Users paste URLs that were written for other drivers, so TLS has many spellings. They answer two
//! separate questions:
//!
//! - Is the connection encrypted? Always, if [`StoreUrl::wants_tls`] is true. Otherwise only if
//!   `prefers_tls` is set and the server offers TLS.
//! - How much of the certificate is verified? All of it, unless the URL has an *opt-out*, such as
//!   `tls=skip-verify`.

use super::Scheme;
use super::clean::clean_url;
use super::opt_out::{
    TLS_MODE_OPTIONS, is_prefer_tls, is_redis_verify_option, parse_opt_out, parse_verify_demand,
};
use super::parse::{Url, is_same_option};
use super::redact::{invalid_option, unknown_option};
use crate::error::Error;
use crate::net::Verify;
use percent_encoding::percent_decode_str;
use std::collections::BTreeMap;
use std::net::Ipv6Addr;

/// The parts of a URL. All but the options are still encoded.
#[derive(Default)]
pub(crate) struct StoreUrl {
    /// The whole URL, which may contain a password.
    text: String,
    scheme: String,
    /// The user and the password.
    login: Option<(String, Option<String>)>,
    /// `HOST:PORT,HOST:PORT`.
    pub(crate) hosts: String,
    /// Empty, or begins with a slash.
    pub(crate) path: String,
    /// The options that the store supports.
    options: BTreeMap<String, String>,
    /// All other options, as `NAME=VALUE`.
    pub(crate) unknown: Vec<String>,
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

impl StoreUrl {
    /// Parses the URL of a store with `supported` options. Errors never repeat a possible password.
    ///
    /// # Errors
    /// Config, for an option that is given twice or is not UTF-8.
    pub(crate) fn parse(url: &str, supported: &[&str]) -> Result<StoreUrl, Error> {
        let text = clean_url(url)?;
        let url = Url::parse_with_options(&text, supported);
        let mut parsed = StoreUrl {
            text: text.clone(),
            scheme: url.scheme_name().to_owned(),
            login: url
                .user_and_password()
                .map(|(user, password)| (user.into(), password.map(Into::into))),
            verify: url.opt_out().map_or(Verify::All, |(verify, _)| verify),
            hosts: url.hosts().to_owned(),
            path: url.path().to_owned(),
            ..StoreUrl::default()
        };

        for option in url.options() {
            if parsed.take_tls_option(option, url.scheme()) {
                continue;
            }

            let (name, value) = option.split_once('=').unwrap_or((option, ""));
            let Some(name) = supported
                .iter()
                .copied()
                .find(|known| is_same_option(known, name))
            else {
                parsed.unknown.push(option.to_owned());
                continue;
            };

            let value = decode(value).ok_or_else(|| invalid_option(&text, name, value, "UTF-8"))?;
            match parsed.options.get_mut(name) {
                // This is how SQLAlchemy lists several hosts.
                Some(hosts) if name == "host" => *hosts = format!("{hosts},{value}"),
                Some(_) => return Err(Error::config(format!("the option {name} is given twice"))),
                None => {
                    parsed.options.insert(name.to_owned(), value);
                }
            }
        }

        Ok(parsed)
    }

    /// Handles a TLS option of another driver. Returns false for any other `NAME=VALUE`.
    fn take_tls_option(&mut self, option: &str, scheme: Option<Scheme>) -> bool {
        if parse_opt_out(option).is_some() {
            // `verify` has the opt-out already. Some of them also mean that TLS is required.
            let name = option.split('=').next().unwrap_or_default();
            let is_name = |known| is_same_option(known, name);
            let is_tls_mode = TLS_MODE_OPTIONS.into_iter().any(is_name);
            // Prisma encrypts a connection to MySQL once `sslaccept` is there.
            let is_prisma_mode = is_name("sslaccept") && scheme == Some(Scheme::MySql);
            self.has_opt_out_with_tls |= is_tls_mode || is_prisma_mode;
            return true;
        }

        let is_sql = matches!(scheme, Some(Scheme::MySql | Scheme::Postgres));
        // The second spelling is that of Go's MySQL driver.
        if is_sql && (is_prefer_tls(option) || option.eq_ignore_ascii_case("tls=preferred")) {
            self.prefers_tls = true;
            return true;
        }

        // An option such as `ssl_cert_reqs=required` asks for what is the default anyway.
        is_redis_verify_option(option) && parse_verify_demand(option).is_some()
    }

    /// The user's name and password, still encoded.
    pub(crate) fn login(&self) -> Option<(&str, Option<&str>)> {
        self.login
            .as_ref()
            .map(|(user, password)| (&**user, password.as_deref()))
    }

    /// Rejects an unknown option, which may be a typo that selects other locks. `known` lists the
    /// valid options for the error message.
    pub(crate) fn reject_unknown(&self, known: &str) -> Result<(), Error> {
        match self.unknown.first() {
            Some(option) => Err(unknown_option(option, known)),
            None => Ok(()),
        }
    }

    /// True if the scheme, `tls=on` or `ssl=true` turns on TLS, or another option `requested` it.
    ///
    /// # Errors
    /// Config, for certificates that would not be used.
    pub(crate) fn wants_tls(&self, requested: bool) -> Result<bool, Error> {
        let encrypted = self.turns_tls_on()? || requested;

        if let Some(name) = CERT_OPTIONS
            .iter()
            .find(|name| !encrypted && self.get(name).is_some())
        {
            let scheme = self.scheme.replace("postgresql", "postgres");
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

        Ok(encrypted)
    }

    /// True if the scheme, `tls=on`, `ssl=true` or an opt-out such as `tls=skip-verify` requires TLS.
    pub(super) fn turns_tls_on(&self) -> Result<bool, Error> {
        // Both are evaluated, so that an invalid value of either is an error.
        let is_on = self.is_on("tls")? | self.is_on("ssl")?;
        Ok(is_on || self.has_opt_out_with_tls || self.scheme.ends_with("+tls"))
    }

    fn is_on(&self, name: &str) -> Result<bool, Error> {
        let value = self
            .get(name)
            .map(|value| value.to_ascii_lowercase().replace(' ', ""));
        match value.as_deref() {
            None | Some("off" | "false" | "0" | "disable") => Ok(false),
            // PlanetScale suggests the last one for Node.js drivers.
            Some(
                "on" | "true" | "1" | "require" | "verify-full" | "{\"rejectunauthorized\":true}",
            ) => Ok(true),
            Some(_) => Err(self.invalid(name, "on or off; to name a CA, use ?ca=FILE")),
        }
    }

    /// Returns the error for an invalid value of the option `name`.
    pub(crate) fn invalid(&self, name: &str, expected: &str) -> Error {
        invalid_option(
            &self.text,
            name,
            self.get(name).unwrap_or_default(),
            expected,
        )
    }

    /// True if the scheme or an option says whether to use TLS.
    pub(crate) fn specifies_tls(&self) -> bool {
        let has_option = ["tls", "ssl", "sslmode"]
            .iter()
            .any(|name| self.get(name).is_some());
        has_option || self.prefers_tls || self.has_opt_out_with_tls || self.scheme.ends_with("+tls")
    }

    /// Sets an option that the store knows, unless the URL has it.
    pub(crate) fn set_default(&mut self, name: &str, value: String) {
        self.options.entry(name.to_owned()).or_insert(value);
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
pub(crate) fn format_address(name: &str, port: u16) -> String {
    if name.contains(':') {
        format!("[{name}]:{port}")
    } else {
        format!("{name}:{port}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_options_are_separated_from_unknown() {
        let url = StoreUrl::parse(
            "postgres://u:p@h1,h2/db?schema=a%20b&shema=3&ca=x",
            &["schema", "ca", "key"],
        )
        .unwrap();
        assert_eq!(
            (&*url.scheme, &*url.hosts, &*url.path),
            ("postgres", "h1,h2", "/db")
        );
        assert_eq!(url.login(), Some(("u", Some("p"))));
        assert_eq!(
            (url.get("schema"), url.get("ca"), url.get("key")),
            (Some("a b"), Some("x"), None)
        );

        let message = unknown_option(&url.unknown[0], "schema").to_string();
        assert_eq!(
            message,
            "the option \"shema\" of the URL is unknown; valid ones are schema"
        );
        assert!(StoreUrl::parse("postgres://h?ca=1&ca=2", &["ca"]).is_err());
    }

    #[test]
    fn option_names_ignore_case_and_separators() {
        let supported = &["ssl-mode", "host"];
        for name in ["sslmode", "SSL_MODE", "sslMode"] {
            let url =
                StoreUrl::parse(&format!("mysql://h/app?{name}=REQUIRED"), supported).unwrap();
            assert_eq!(url.get("ssl-mode"), Some("REQUIRED"), "{name}");
        }
        let url = StoreUrl::parse("postgres:///app?host=a:1&host=b:2", supported).unwrap();
        assert_eq!(url.get("host"), Some("a:1,b:2"));
    }

    #[test]
    fn tls_options_of_other_clients_are_accepted() {
        let wants = |option: &str| {
            let url = StoreUrl::parse(&format!("mysql://h/app?{option}"), &["tls", "ssl"]);
            url.unwrap().wants_tls(false)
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
    fn password_may_contain_unescaped_characters() {
        for password in ["p@ss", "p/ss", "p?ss", "p/s@s", "p%40ss", "p#ss", "p:ss"] {
            let url = StoreUrl::parse(
                &format!("etcd://app:{password}@h:1/x?prefix=a"),
                &["prefix"],
            );
            let url = url.unwrap();
            assert_eq!(url.login(), Some(("app", Some(password))));
            assert_eq!(
                (&*url.hosts, &*url.path, url.get("prefix")),
                ("h:1", "/x", Some("a"))
            );
        }

        let url = StoreUrl::parse("etcd://h:1?prefix=a@b", &["prefix"]).unwrap();
        assert_eq!(
            (url.login(), &*url.hosts, url.get("prefix")),
            (None, "h:1", Some("a@b"))
        );

        let url = StoreUrl::parse("etcd://h:1/?x=1&Prefix=a@b", &["x", "prefix"]).unwrap();
        assert_eq!(
            (url.login(), &*url.hosts, url.get("prefix")),
            (None, "h:1", Some("a@b"))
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
