//! The options by which a user turns off the verification of a server's certificate.
//!
//! Users paste URLs that were written for other clients, so the tables below list their spellings.
//! An *opt-out* lowers the verification, and a *demand* cancels the opt-outs that would verify less
//! than it asks for. Of the remaining opt-outs, the one that verifies least applies.
//!
//! The levels of `Verify` are ordered: `Nothing`, then `Chain` (the issuer but not the host name),
//! then `All`.

use super::libpq_tls::LibpqTls;
use super::parts::{Url, UrlOption};
use super::scheme::Scheme;
use crate::error::Error;
use crate::net::Verify;
use percent_encoding::percent_decode_str;

const FALSY: &[&str] = &["false", "f", "0", "no", "n", "off"];
const TRUTHY: &[&str] = &["true", "t", "1", "yes", "y", "on"];

/// An option's name, its values in lower case, and the verification level that they select.
type Setting = (&'static str, &'static [&'static str], Verify);

/// The opt-outs of other clients. None of them is a default of its client.
const OPT_OUTS: &[Setting] = &[
    (
        "ssl_cert_reqs",
        &["none", "cert_none", "ssl.cert_none", "0"],
        Verify::Nothing,
    ),
    ("ssl_check_hostname", FALSY, Verify::Chain),
    ("skip_verify", TRUTHY, Verify::Nothing),
    ("insecure_skip_verify", TRUTHY, Verify::Nothing),
    ("insecure-skip-tls-verify", TRUTHY, Verify::Nothing),
    ("rejectUnauthorized", FALSY, Verify::Nothing),
    ("verifyPeer", &["none", "false"], Verify::Nothing),
    ("verifyPeer", &["ca"], Verify::Chain),
    ("verifyServerCertificate", FALSY, Verify::Nothing),
    ("trustServerCertificate", TRUTHY, Verify::Nothing),
    ("sslaccept", &["accept_invalid_certs"], Verify::Nothing),
    (
        "sslfactory",
        &["org.postgresql.ssl.nonvalidatingfactory"],
        Verify::Nothing,
    ),
    ("sslmode", &["no-verify", "trust"], Verify::Nothing),
    (
        "ssl",
        &["no-verify", "{\"rejectunauthorized\":false}"],
        Verify::Nothing,
    ),
    ("tls", &["skip-verify"], Verify::Nothing),
    ("useSSL", &["no-verify"], Verify::Nothing),
];

/// Explicit demands to verify. Each cancels the opt-outs that would verify less.
const DEMANDS: &[Setting] = &[
    (
        "ssl_cert_reqs",
        &["required", "cert_required", "ssl.cert_required", "2"],
        Verify::Chain,
    ),
    ("ssl_check_hostname", TRUTHY, Verify::All),
    ("skip_verify", FALSY, Verify::Chain),
    ("insecure_skip_verify", FALSY, Verify::Chain),
    ("insecure-skip-tls-verify", FALSY, Verify::Chain),
    ("rejectUnauthorized", TRUTHY, Verify::Chain),
    ("verifyPeer", &["full", "true"], Verify::All),
    ("verifyServerCertificate", TRUTHY, Verify::Chain),
    ("trustServerCertificate", FALSY, Verify::Chain),
    ("sslaccept", &["strict"], Verify::All),
    ("sslmode", &["verify-ca", "verify_ca"], Verify::Chain),
    (
        "sslmode",
        &["verify-full", "verify_identity", "verify-identity"],
        Verify::All,
    ),
    (
        "ssl",
        &["verify-full", "{\"rejectunauthorized\":true}"],
        Verify::All,
    ),
    ("tls", &["verify-full"], Verify::All),
];

/// How other Redis clients set the verification of certificates. Every store accepts them.
const REDIS_VERIFY_OPTIONS: [&str; 3] = ["ssl_cert_reqs", "ssl_check_hostname", "skip_verify"];

/// The option that tries TLS without verification, and uses plain text if the server has none.
pub(super) const PREFER_TLS: &str = "sslmode=prefer";

/// What a driver's `useSSL=yes` becomes: TLS is required, and is not verified.
pub(super) const UNVERIFIED_TLS: &str = "useSSL=no-verify";

/// Replaces a driver's `useSSL=false`. Unlike `ssl=false`, it is no part of the store's identity.
pub(super) const NO_TLS: &str = "ssl=none";

/// The fragment of a Redis URL that turns verification off.
pub(super) const INSECURE: &str = "#insecure";

/// The options that turn TLS on or off. As an opt-out, each also turns it on.
pub(super) const TLS_MODE_OPTIONS: [&str; 4] = ["tls", "ssl", "sslmode", "useSSL"];

/// True for the spellings of [`PREFER_TLS`].
pub(super) fn is_prefer_tls(option: &UrlOption) -> bool {
    let is_value = |known: &&str| option.value().eq_ignore_ascii_case(known);
    option.is("sslmode") && ["prefer", "preferred", "allow"].iter().any(is_value)
}

pub(super) fn parse_bool(value: &str) -> Option<bool> {
    let value = value.to_ascii_lowercase();
    if TRUTHY.contains(&&*value) {
        Some(true)
    } else {
        FALSY.contains(&&*value).then_some(false)
    }
}

/// Returns what is still verified if the option is an opt-out.
pub(super) fn parse_opt_out(option: &UrlOption) -> Option<Verify> {
    look_up(OPT_OUTS, option)
}

/// True for an opt-out or a demand.
pub(super) fn is_verify_setting(option: &UrlOption) -> bool {
    parse_opt_out(option).or(look_up(DEMANDS, option)).is_some()
}

/// True for an option that can turn verification off, with any value.
pub(super) fn is_verify_option(option: &UrlOption) -> bool {
    OPT_OUTS.iter().any(|(name, ..)| option.is(name))
}

/// True for the name of an option that turns verification on or off with `true` and `false`.
pub(crate) fn is_verify_switch(name: &str) -> bool {
    ["true", "false"]
        .iter()
        .all(|value| is_verify_setting(&UrlOption::new(name, value)))
}

/// True for one of [`REDIS_VERIFY_OPTIONS`], with any value.
pub(super) fn is_redis_verify_option(option: &UrlOption) -> bool {
    option.is_any(&REDIS_VERIFY_OPTIONS)
}

fn look_up(settings: &[Setting], option: &UrlOption) -> Option<Verify> {
    let value = keyword(option);
    let is_match = |(name, values, _): &&Setting| option.is(name) && values.contains(&&*value);
    settings.iter().find(is_match).map(|(.., verify)| *verify)
}

/// Returns an option's value as the tables spell it. No keyword has a `#`, so one begins a fragment.
fn keyword(option: &UrlOption) -> String {
    let value = option.value().split('#').next().unwrap_or_default();
    let value = percent_decode_str(value).decode_utf8_lossy();
    value.to_ascii_lowercase().replace(' ', "")
}

impl Url {
    /// Rejects a `gssencmode` that may demand encryption, since the option is dropped.
    pub(super) fn reject_gssapi_demand(&self, option: &UrlOption) -> Result<(), Error> {
        let optional = ["", "disable", "prefer", "allow"];
        if !option.is("gssencmode") || optional.contains(&&*keyword(option)) {
            return Ok(());
        }

        let remedy =
            "disable or prefer, since GSSAPI encryption is not supported; use sslmode=verify-full";
        Err(self.invalid_option(&option.name, option.value(), remedy))
    }

    /// Returns a warning for an opt-out of other clients with an unknown value. Such an option is
    /// dropped, which leaves verification on.
    pub(super) fn odd_value_warning(&self, option: &UrlOption) -> Option<String> {
        if !is_redis_verify_option(option) || is_verify_setting(option) {
            return None;
        }

        let expected = match keyword(option) {
            _ if !option.is("ssl_cert_reqs") => "true or false",
            // `optional`, or its number 1, is a valid value that leaves verification on.
            value if value.ends_with("optional") || value == "1" => return None,
            _ => "required, optional or none",
        };
        let error = self.invalid_option(&option.name, option.value(), expected);
        Some(format!("{error}; the option is ignored"))
    }

    /// True if the fragment turns verification off.
    pub(super) fn is_marked_insecure(&self) -> bool {
        self.is_redis_with_tls() && self.fragment.ends_with(INSECURE)
    }

    /// Returns the opt-out that verifies least, as written, unless a demand cancels it.
    pub(crate) fn opt_out(&self) -> Option<(Verify, String)> {
        let demands = self.options().filter_map(|it| look_up(DEMANDS, it));
        let required = demands.max().unwrap_or(Verify::Nothing);

        let fragment = self.is_marked_insecure().then(|| INSECURE.to_owned());
        self.options()
            .filter_map(|option| Some((parse_opt_out(option)?, option.to_string())))
            .chain(fragment.map(|fragment| (Verify::Nothing, fragment)))
            .filter(|(verify, _)| !self.is_local() && *verify >= required)
            .min()
    }

    /// Returns how to turn TLS on, if the URL leaves it off.
    pub(crate) fn missing_tls(&self) -> Option<&'static str> {
        let enables_tls = |option: &UrlOption| {
            let off_values = ["off", "false", "0", "disable", "disabled"];
            let is_switch = option.is_any(&TLS_MODE_OPTIONS)
                || self.scheme == Scheme::MySql && option.is_any(&["sslaccept", "require_ssl"]);
            is_switch && !off_values.contains(&&*keyword(option))
        };
        let is_http = |it: &UrlOption| it.is("endpoint") && keyword(it).starts_with("http://");

        match self.scheme {
            Scheme::Objects if self.options().any(is_http) => Some("use an https:// endpoint"),
            _ if self.scheme_name.ends_with("+tls") || self.is_redis_with_tls() => None,
            Scheme::Redlock => Some("write redlocks://"),
            Scheme::Redis | Scheme::RedisSentinel | Scheme::RedisCluster => Some("write rediss://"),
            _ if self.options().any(enables_tls) => None,
            Scheme::Postgres => Some("write postgres+tls://"),
            Scheme::MySql => Some("write mysql+tls://"),
            Scheme::Etcd => Some("write etcd+tls://"),
            Scheme::ZooKeeper => Some("write zookeeper+tls://"),
            Scheme::Memory | Scheme::Sqlite | Scheme::Objects | Scheme::Kubernetes => None,
        }
    }

    /// Returns a warning if the URL turns off the verification of the server's certificate, or
    /// tries to on a connection without TLS. For PostgreSQL, libpq's variables count too.
    pub(crate) fn tls_warning(&self) -> Option<String> {
        if let Some(demand) = LibpqTls::for_url(self).unverified_demand {
            return Some(format!(
                "the server's certificate is not verified ({demand}), so anyone on the network path can pose as the server and read the password; to verify it, set PGSSLMODE=verify-full and name its CA with PGSSLROOTCERT"
            ));
        }

        let (verify, option) = self.opt_out()?;
        if let Some(remedy) = self.missing_tls() {
            return Some(format!(
                "this connection is not encrypted, so {option} has no effect; {remedy}"
            ));
        }

        Some(match verify {
            Verify::Chain => format!(
                "the name in the server's certificate is not verified ({option}), so any server with a certificate from the same authority can pose as this one"
            ),
            _ => format!(
                "the server's certificate is not verified ({option}), so anyone on the network path can pose as the server and read the password; to verify it, name its CA with ?ca=FILE instead"
            ),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::url::tests::{parse, text_of, warnings_of};

    #[test]
    fn only_explicit_opt_outs_weaken_verification() {
        for (url, expected) in [
            ("rediss://h?ssl_cert_reqs=CERT_NONE", Some(Verify::Nothing)),
            ("rediss://h?ssl_check_hostname=False", Some(Verify::Chain)),
            (
                "rediss://h?ssl_check_hostname=false&skip_verify=true",
                Some(Verify::Nothing),
            ),
            ("rediss://:p@h:1/#insecure", Some(Verify::Nothing)),
            ("rediss://h?protocol=3#insecure", Some(Verify::Nothing)),
            ("rediss://h?password=p#insecure", Some(Verify::Nothing)),
            ("mysql://h/d?tls=skip-verify", Some(Verify::Nothing)),
            (
                "rediss://h?ssl_cert_reqs=required&ssl_check_hostname=true",
                None,
            ),
            ("rediss://h?ssl_cert_reqs=optional&skip_verify=false", None),
            ("rediss://:p#insecure@h", None),
            ("rediss://h#insecure=false", None),
            ("redis://h?ssl_cert_reqs=none#insecure", None),
            ("postgres://h/d?sslmode=require", None),
            (
                "mysql://h/d?sslMode=VERIFY_IDENTITY&verifyServerCertificate=false",
                None,
            ),
            (
                "postgres://h/d?sslmode=verify-full&sslaccept=accept_invalid_certs",
                None,
            ),
            (
                "postgres://h/d?sslmode=verify-full&ssl_check_hostname=false",
                None,
            ),
            (
                "postgres://h/d?sslmode=verify-ca&ssl_check_hostname=false",
                Some(Verify::Chain),
            ),
            ("rediss://h?ssl_cert_reqs=none&ssl_cert_reqs=required", None),
            ("rediss://h?ssl_cert_reqs=required#insecure", None),
            (
                "rediss://h?ssl_cert_reqs=required&ssl_check_hostname=false",
                Some(Verify::Chain),
            ),
        ] {
            assert_eq!(
                parse(url).opt_out().map(|(verify, _)| verify),
                expected,
                "{url}"
            );
        }
    }

    #[test]
    fn odd_value_is_ignored_with_a_warning() {
        for (text, option) in [
            ("redis://h", "ssl_cert_reqs="),
            ("rediss://h", "ssl_cert_reqs=nope"),
            ("rediss://h", "ssl_check_hostname=None"),
            ("mysql+tls://h/d", "skip_verify"),
        ] {
            let url = format!("{text}?{option}");

            let warnings = warnings_of(&url);

            assert_eq!(text_of(&url).unwrap(), text);
            assert!(
                warnings.len() == 1 && warnings[0].ends_with("is ignored"),
                "{warnings:?}"
            );
        }
    }

    #[test]
    fn valid_value_causes_no_warning() {
        for url in [
            "rediss://h?ssl_cert_reqs=CERT_OPTIONAL",
            "rediss://h?ssl_cert_reqs=required&ssl_check_hostname=True",
            "redis://h?skip_verify=false",
            "postgres://h/d?sslmode=disable&gssencmode=",
        ] {
            text_of(url).unwrap();
            assert_eq!(warnings_of(url), Vec::<String>::new(), "{url}");
        }
    }

    #[test]
    fn opt_out_option_is_no_part_of_the_identity() {
        for (url, identity) in [
            ("rediss://:p@h?ssl_cert_reqs=none", "rediss://h:6379/0"),
            (
                "rediss://h/1?skip_verify=true&prefix=x",
                "rediss://h:6379/1?prefix=x",
            ),
            ("rediss://h/1?protocol=3#insecure", "rediss://h:6379/1"),
            (
                "rediss://h?ssl_cert_reqs=none&ssl_cert_reqs=required",
                "rediss://h:6379/0",
            ),
            ("rediss://h/1#insecure", "rediss://h:6379/1#insecure"),
        ] {
            assert_eq!(parse(url).identity(), identity);
        }
    }

    #[test]
    fn opt_out_without_tls_warns_of_no_encryption() {
        for (url, expected) in [
            (
                "postgresql://h/d?ssl_check_hostname=false",
                "write postgres+tls://",
            ),
            (
                "postgres://h/d?sslaccept=accept_invalid_certs",
                "write postgres+tls://",
            ),
            (
                "postgres://h/d?sslmode=disable&skip_verify=true",
                "write postgres+tls://",
            ),
            (
                "mysql://h/d?verifyServerCertificate=false",
                "write mysql+tls://",
            ),
            ("etcd://h?ssl_cert_reqs=none", "write etcd+tls://"),
            ("s3://b?endpoint=http://h&skip_verify=true", "https://"),
            ("s3://b?skip_verify=true", "is not verified"),
            (
                "mysql://h/d?sslaccept=accept_invalid_certs",
                "is not verified",
            ),
            (
                "jdbc:mysql://h/d?useSSL=true&trustServerCertificate=true",
                "is not verified",
            ),
            ("postgres://h/d?sslmode=no-verify", "is not verified"),
            ("postgres+tls://h/d?ssl_cert_reqs=none", "is not verified"),
            ("rediss://h#insecure", "is not verified"),
        ] {
            let warning = parse(url).tls_warning().unwrap();

            assert!(warning.contains(expected), "{url}: {warning}");
        }
    }
}
