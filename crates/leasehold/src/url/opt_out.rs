//! The options by which a user turns off the verification of a server's certificate.

use super::parse::{Url, is_same_option};
use super::scheme::Scheme;
use crate::error::Error;
use crate::net::Verify;

const NO: &[&str] = &["false", "f", "0", "no", "n", "off"];
const YES: &[&str] = &["true", "t", "1", "yes", "y", "on"];

/// An option's name, its values in lower case, and the verification level that they select.
type Setting = (&'static str, &'static [&'static str], Verify);

/// The opt-outs of other clients. None of them is a default of its client.
const OPT_OUTS: &[Setting] = &[
    ("ssl_cert_reqs", &["none", "cert_none", "ssl.cert_none", "0"], Verify::Nothing),
    ("ssl_check_hostname", NO, Verify::Chain),
    ("skip_verify", YES, Verify::Nothing),
    ("insecure_skip_verify", YES, Verify::Nothing),
    ("insecure-skip-tls-verify", YES, Verify::Nothing),
    ("rejectUnauthorized", NO, Verify::Nothing),
    ("verifyPeer", &["none", "false"], Verify::Nothing),
    ("verifyPeer", &["ca"], Verify::Chain),
    ("verifyServerCertificate", NO, Verify::Nothing),
    ("trustServerCertificate", YES, Verify::Nothing),
    ("sslaccept", &["accept_invalid_certs"], Verify::Nothing),
    ("sslfactory", &["org.postgresql.ssl.nonvalidatingfactory"], Verify::Nothing),
    ("sslmode", &["no-verify", "trust"], Verify::Nothing),
    ("ssl", &["no-verify", "{\"rejectunauthorized\":false}"], Verify::Nothing),
    ("tls", &["skip-verify"], Verify::Nothing),
];

/// Explicit demands to verify. Each cancels the opt-outs that would verify less.
const DEMANDS: &[Setting] = &[
    ("ssl_cert_reqs", &["required", "cert_required", "ssl.cert_required", "2"], Verify::Chain),
    ("ssl_check_hostname", YES, Verify::All),
    ("skip_verify", NO, Verify::Chain),
    ("insecure_skip_verify", NO, Verify::Chain),
    ("insecure-skip-tls-verify", NO, Verify::Chain),
    ("rejectUnauthorized", YES, Verify::Chain),
    ("verifyPeer", &["full", "true"], Verify::All),
    ("verifyServerCertificate", YES, Verify::Chain),
    ("trustServerCertificate", NO, Verify::Chain),
    ("sslaccept", &["strict"], Verify::All),
    ("sslmode", &["verify-ca", "verify_ca"], Verify::Chain),
    ("sslmode", &["verify-full", "verify_identity", "verify-identity"], Verify::All),
    ("ssl", &["verify-full", "{\"rejectunauthorized\":true}"], Verify::All),
    ("tls", &["verify-full"], Verify::All),
];

/// Earlier releases dropped these options, so they are not part of a store's identity.
const ONCE_DROPPED: [&str; 3] = ["ssl_cert_reqs", "ssl_check_hostname", "skip_verify"];

/// The option that tries TLS without verification, and uses plain text if the server has none.
pub(super) const PREFER_TLS: &str = "sslmode=prefer";

/// True for the spellings of [`PREFER_TLS`].
pub(crate) fn is_preference(option: &str) -> bool {
    let (name, value) = option.split_once('=').unwrap_or_default();
    let is = |known: &&str| value.eq_ignore_ascii_case(known);
    is_same_option(name, "sslmode") && ["prefer", "preferred", "allow"].iter().any(is)
}

pub(super) fn boolean(value: &str) -> Option<bool> {
    let value = value.to_ascii_lowercase();
    if YES.contains(&&*value) { Some(true) } else { NO.contains(&&*value).then_some(false) }
}

/// Rejects a security option of other clients that would otherwise be dropped: one with an unknown
/// value, and a demand for GSSAPI encryption.
pub(super) fn check_dropped(option: &str) -> Result<(), Error> {
    let (name, value) = option.split_once('=').unwrap_or((option, ""));
    let value = value.split('#').next().unwrap_or_default().to_ascii_lowercase();
    let expected = if is_same_option(name, "gssencmode") {
        let remedy =
            "disable or prefer, since GSSAPI encryption is not supported; use sslmode=verify-full";
        Some(remedy).filter(|_| !["disable", "prefer", "allow"].contains(&&*value))
    } else if !was_dropped(option) || opt_out(option).or(demand(option)).is_some() {
        None
    } else if is_same_option(name, "ssl_cert_reqs") {
        Some("required, optional or none").filter(|_| !value.ends_with("optional") && value != "1")
    } else {
        Some("true or false")
    };
    expected
        .map_or(Ok(()), |it| Err(Error::config(format!("invalid option {name}: expected {it}"))))
}

/// Returns what is still verified if `NAME=VALUE` is an opt-out.
pub(crate) fn opt_out(option: &str) -> Option<Verify> {
    look_up(OPT_OUTS, option)
}

/// Returns what must be verified if `NAME=VALUE` demands verification.
pub(crate) fn demand(option: &str) -> Option<Verify> {
    look_up(DEMANDS, option)
}

/// True for the name of an option that can turn verification off.
pub(super) fn is_about_verification(name: &str) -> bool {
    OPT_OUTS.iter().any(|(known, ..)| is_same_option(known, name))
}

fn look_up(settings: &[Setting], option: &str) -> Option<Verify> {
    let (name, value) = option.split('#').next()?.split_once('=')?;
    let value = percent_encoding::percent_decode_str(value).decode_utf8_lossy();
    let value = value.to_ascii_lowercase().replace(' ', "");
    let is_it =
        |(known, values, _): &&Setting| is_same_option(known, name) && values.contains(&&*value);
    settings.iter().find(is_it).map(|(.., verify)| *verify)
}

/// True for an option that earlier releases dropped.
pub(super) fn was_dropped(option: &str) -> bool {
    let name = option.split('=').next().unwrap_or_default();
    ONCE_DROPPED.iter().any(|dropped| is_same_option(dropped, name))
}

/// True if a text has the fragment `#insecure`. A fallback appends its prefix to it.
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
        let is_marked = is_redis_with_tls(self.scheme_name())
            && [self.place].into_iter().chain(self.query).any(has_insecure_mark);
        let options = self.options().filter_map(|option| Some((opt_out(option)?, option)));
        let all = options.chain(is_marked.then_some((Verify::Nothing, "#insecure")));
        let least = self.options().filter_map(demand).max().unwrap_or(Verify::Nothing);
        all.filter(|(verify, _)| !self.is_local() && *verify >= least).min()
    }

    /// Returns how to turn TLS on, if the URL leaves it off.
    pub(crate) fn missing_tls(&self) -> Option<&'static str> {
        let (scheme, name) = (self.scheme()?, self.scheme_name());
        let turns_on = |option: &str| {
            let (name, value) = option.split_once('=').unwrap_or_default();
            let is = |known| is_same_option(known, name);
            let is_off = ["off", "false", "0", "disable", "disabled"];
            (["tls", "ssl", "sslmode"].into_iter().any(is)
                || scheme == Scheme::MySql && (is("sslaccept") || is("require_ssl")))
                && !is_off.contains(&&*value.to_ascii_lowercase())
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
            _ if scheme.is_redis() => Some("write rediss://"),
            _ if self.options().any(turns_on) => None,
            Scheme::Postgres => Some("write postgres+tls://"),
            Scheme::MySql => Some("write mysql+tls://"),
            Scheme::Etcd => Some("write etcd+tls://"),
            Scheme::ZooKeeper => Some("write zookeeper+tls://"),
            _ => None,
        }
    }

    /// Returns a warning if the URL turns off the verification of the server's certificate, or
    /// tries to on a connection without TLS.
    pub fn tls_warning(&self) -> Option<String> {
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
    use crate::url::clean_url;

    #[test]
    fn only_a_written_opt_out_counts_and_only_as_far_as_it_goes() {
        for (url, expected) in [
            ("rediss://h?ssl_cert_reqs=CERT_NONE", Some(Verify::Nothing)),
            ("rediss://h?ssl_check_hostname=False", Some(Verify::Chain)),
            ("rediss://h?ssl_check_hostname=false&skip_verify=true", Some(Verify::Nothing)),
            ("rediss://:p@h:1/#insecure", Some(Verify::Nothing)),
            ("rediss://h/0#insecure?prefix=x", Some(Verify::Nothing)),
            ("rediss://h?protocol=3#insecure", Some(Verify::Nothing)),
            ("rediss://h?password=p#insecure", Some(Verify::Nothing)),
            ("mysql://h/d?tls=skip-verify", Some(Verify::Nothing)),
            ("rediss://h?ssl_cert_reqs=required&ssl_check_hostname=true", None),
            ("rediss://h?ssl_cert_reqs=optional&skip_verify=false", None),
            ("rediss://:p#insecure@h", None),
            ("rediss://h#insecure=false", None),
            ("redis://h?ssl_cert_reqs=none#insecure", None),
            ("postgres://h/d?sslmode=require", None),
            ("mysql://h/d?sslMode=VERIFY_IDENTITY&verifyServerCertificate=false", None),
            ("postgres://h/d?sslmode=verify-full&sslaccept=accept_invalid_certs", None),
            ("postgres://h/d?sslmode=verify-full&ssl_check_hostname=false", None),
            ("postgres://h/d?sslmode=verify-ca&ssl_check_hostname=false", Some(Verify::Chain)),
            ("rediss://h?ssl_cert_reqs=none&ssl_cert_reqs=required", None),
            ("rediss://h?ssl_cert_reqs=required#insecure", None),
            ("rediss://h?ssl_cert_reqs=required&ssl_check_hostname=false", Some(Verify::Chain)),
        ] {
            let clean = clean_url(url).unwrap();
            assert_eq!(Url::parse(&clean).opt_out().map(|(verify, _)| verify), expected, "{url}");
        }
    }

    #[test]
    fn an_opt_out_leaves_the_identity_of_a_store_as_released_versions_have_it() {
        for (url, identity) in [
            ("rediss://:p@h?ssl_cert_reqs=none", "rediss://h:6379/0"),
            ("rediss://h/1?skip_verify=true&prefix=x", "rediss://h:6379/1?prefix=x"),
            ("rediss://h/1?protocol=3#insecure", "rediss://h:6379/1"),
            ("rediss://h?ssl_cert_reqs=none&ssl_cert_reqs=required", "rediss://h:6379/0"),
            ("rediss://h/1#insecure", "rediss://h:6379/1#insecure"),
        ] {
            assert_eq!(Url::parse(&clean_url(url).unwrap()).identity(), identity);
        }
    }

    #[test]
    fn an_opt_out_without_tls_warns_that_nothing_is_encrypted() {
        for (url, words) in [
            ("postgresql://h/d?ssl_check_hostname=false", "write postgres+tls://"),
            ("postgres://h/d?sslaccept=accept_invalid_certs", "write postgres+tls://"),
            ("postgres://h/d?sslmode=disable&skip_verify=true", "write postgres+tls://"),
            ("mysql://h/d?verifyServerCertificate=false", "write mysql+tls://"),
            ("etcd://h?ssl_cert_reqs=none", "write etcd+tls://"),
            ("s3://b?endpoint=http://h&skip_verify=true", "https://"),
            ("s3://b?skip_verify=true", "is not verified"),
            ("mysql://h/d?sslaccept=accept_invalid_certs", "is not verified"),
            ("jdbc:mysql://h/d?useSSL=true&trustServerCertificate=true", "is not verified"),
            ("postgres://h/d?sslmode=no-verify", "is not verified"),
            ("postgres+tls://h/d?ssl_cert_reqs=none", "is not verified"),
            ("rediss://h#insecure", "is not verified"),
        ] {
            let warning = Url::parse(&clean_url(url).unwrap()).tls_warning().unwrap();
            assert!(warning.contains(words), "{url}: {warning}");
        }
    }
}
