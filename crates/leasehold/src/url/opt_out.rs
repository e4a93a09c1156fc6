//! The options by which a user turns off the verification of a server's certificate.
//!
//! Users paste URLs that were written for other clients, so the tables below list their spellings.
//! An *opt-out* lowers the verification, and a *demand* cancels the opt-outs that would verify less
//! than it asks for. Of the remaining opt-outs, the one that verifies least applies.
//!
//! The levels of `Verify` are ordered: `Nothing`, then `Chain` (the issuer but not the host name),
//! then `All`.

use super::libpq_tls::LibpqTls;
use super::parse::{Url, is_same_option};
use super::redact::invalid_option;
use super::scheme::Scheme;
use crate::error::Error;
use crate::net::Verify;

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

/// How other Redis clients set the verification of certificates. Earlier releases removed these
/// options from the URL of any store, so each store accepts them, and its identity omits them.
const REDIS_VERIFY_OPTIONS: [&str; 3] = ["ssl_cert_reqs", "ssl_check_hostname", "skip_verify"];

/// The option that tries TLS without verification, and uses plain text if the server has none.
pub(super) const PREFER_TLS: &str = "sslmode=prefer";

/// What a driver's `useSSL=yes` becomes: TLS is required, and is not verified.
pub(super) const UNVERIFIED_TLS: &str = "useSSL=no-verify";

/// The options that turn TLS on or off. As an opt-out, each also turns it on.
pub(super) const TLS_MODE_OPTIONS: [&str; 4] = ["tls", "ssl", "sslmode", "useSSL"];

/// True for the spellings of [`PREFER_TLS`].
pub(crate) fn is_prefer_tls(option: &str) -> bool {
    let (name, value) = option.split_once('=').unwrap_or_default();
    let is_value = |known: &&str| value.eq_ignore_ascii_case(known);
    is_same_option(name, "sslmode") && ["prefer", "preferred", "allow"].iter().any(is_value)
}

pub(super) fn parse_bool(value: &str) -> Option<bool> {
    let value = value.to_ascii_lowercase();
    if TRUTHY.contains(&&*value) {
        Some(true)
    } else {
        FALSY.contains(&&*value).then_some(false)
    }
}

/// Rejects a `gssencmode` that may demand encryption, since the option is dropped.
pub(super) fn reject_gssapi_demand(query: &str, option: &str) -> Result<(), Error> {
    let (name, given) = option.split_once('=').unwrap_or((option, ""));
    let value = given
        .split('#')
        .next()
        .unwrap_or_default()
        .to_ascii_lowercase();
    if !is_same_option(name, "gssencmode") || ["", "disable", "prefer", "allow"].contains(&&*value)
    {
        return Ok(());
    }

    let remedy =
        "disable or prefer, since GSSAPI encryption is not supported; use sslmode=verify-full";
    Err(invalid_option(query, name, given, remedy))
}

/// Returns a warning for an opt-out of other clients with an unknown value. Such an option is
/// dropped, which leaves verification on.
pub(super) fn odd_value_warning(query: &str, option: &str) -> Option<String> {
    if !is_redis_verify_option(option)
        || parse_opt_out(option)
            .or(parse_verify_demand(option))
            .is_some()
    {
        return None;
    }

    let (name, given) = option.split_once('=').unwrap_or((option, ""));
    let value = given
        .split('#')
        .next()
        .unwrap_or_default()
        .to_ascii_lowercase();
    let expected = if is_same_option(name, "ssl_cert_reqs") {
        // `optional`, or its number 1, is a valid value that leaves verification on.
        if value.ends_with("optional") || value == "1" {
            return None;
        }
        "required, optional or none"
    } else {
        "true or false"
    };
    Some(format!(
        "{}; the option is ignored",
        invalid_option(query, name, given, expected)
    ))
}

/// Returns what is still verified if `NAME=VALUE` is an opt-out.
pub(crate) fn parse_opt_out(option: &str) -> Option<Verify> {
    look_up(OPT_OUTS, option)
}

/// Returns what must be verified if `NAME=VALUE` demands verification.
pub(crate) fn parse_verify_demand(option: &str) -> Option<Verify> {
    look_up(DEMANDS, option)
}

/// True for the name of an option that can turn verification off.
pub(super) fn is_verify_option(name: &str) -> bool {
    OPT_OUTS
        .iter()
        .any(|(known, ..)| is_same_option(known, name))
}

fn look_up(settings: &[Setting], option: &str) -> Option<Verify> {
    let (name, value) = option.split('#').next()?.split_once('=')?;
    let value = percent_encoding::percent_decode_str(value).decode_utf8_lossy();
    let value = value.to_ascii_lowercase().replace(' ', "");
    let is_match =
        |(known, values, _): &&Setting| is_same_option(known, name) && values.contains(&&*value);
    settings.iter().find(is_match).map(|(.., verify)| *verify)
}

/// True for one of [`REDIS_VERIFY_OPTIONS`], with any value.
pub(super) fn is_redis_verify_option(option: &str) -> bool {
    let name = option.split('=').next().unwrap_or_default();
    REDIS_VERIFY_OPTIONS
        .iter()
        .any(|dropped| is_same_option(dropped, name))
}

/// True if a text has the fragment `#insecure`, an opt-out of Redis URLs. Options may follow it,
/// because a fallback appends its `prefix` option to the URL.
pub(crate) fn has_insecure_mark(text: &str) -> bool {
    let rest = text.rsplit_once("#insecure").map(|(_, rest)| rest);
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(['?', '&']))
}

/// True for the schemes of Redis with TLS.
pub(super) fn is_redis_with_tls(scheme: &str) -> bool {
    scheme.starts_with("rediss") || scheme == "redlocks"
}

impl<'a> Url<'a> {
    /// Returns the opt-out that verifies least, as written, unless a demand cancels it.
    pub(crate) fn opt_out(&self) -> Option<(Verify, &'a str)> {
        let is_insecure = is_redis_with_tls(self.scheme_name())
            && [self.address]
                .into_iter()
                .chain(self.query)
                .any(has_insecure_mark);
        let options = self
            .options()
            .filter_map(|option| Some((parse_opt_out(option)?, option)));
        let all = options.chain(is_insecure.then_some((Verify::Nothing, "#insecure")));

        let required = self
            .options()
            .filter_map(parse_verify_demand)
            .max()
            .unwrap_or(Verify::Nothing);
        all.filter(|(verify, _)| !self.is_local() && *verify >= required)
            .min()
    }

    /// Returns how to turn TLS on, if the URL leaves it off.
    pub(crate) fn missing_tls(&self) -> Option<&'static str> {
        let scheme = self.scheme()?;
        let name = self.scheme_name();

        let enables_tls = |option: &str| {
            let (name, value) = option.split_once('=').unwrap_or_default();
            let is_name = |known| is_same_option(known, name);
            let off_values = ["off", "false", "0", "disable", "disabled"];
            let is_switch = TLS_MODE_OPTIONS.into_iter().any(is_name)
                || scheme == Scheme::MySql && (is_name("sslaccept") || is_name("require_ssl"));
            is_switch && !off_values.contains(&&*value.to_ascii_lowercase())
        };
        let is_http = |endpoint: &str| {
            percent_encoding::percent_decode_str(endpoint)
                .decode_utf8_lossy()
                .starts_with("http://")
        };

        match scheme {
            Scheme::Objects if self.option("endpoint").is_some_and(is_http) => {
                Some("use an https:// endpoint")
            }
            _ if name.ends_with("+tls") || is_redis_with_tls(name) => None,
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
    pub fn tls_warning(&self) -> Option<String> {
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
    use crate::url::{clean_url, url_warnings};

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
            ("rediss://h/0#insecure?prefix=x", Some(Verify::Nothing)),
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
            let clean = clean_url(url).unwrap();

            assert_eq!(
                Url::parse(&clean).opt_out().map(|(verify, _)| verify),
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

            let warnings = url_warnings(&url);

            assert_eq!(clean_url(&url).unwrap(), text);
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
            clean_url(url).unwrap();
            assert_eq!(url_warnings(url), Vec::<String>::new(), "{url}");
        }
    }

    #[test]
    fn opt_out_keeps_identity_of_released_versions() {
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
            assert_eq!(Url::parse(&clean_url(url).unwrap()).identity(), identity);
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
            let warning = Url::parse(&clean_url(url).unwrap()).tls_warning().unwrap();

            assert!(warning.contains(expected), "{url}: {warning}");
        }
    }
}
