//! Translates the options of JDBC drivers and of Go's MySQL driver to those of a URL.
//!
//! `dsn.rs` calls this when it converts a connection string. Options that do not concern locks are
//! dropped. The *switches*, which are boolean TLS options such as `useSSL` of MySQL's Connector/J,
//! are replaced by a single TLS option that the engines understand.

use super::opt_out::{PREFER_TLS, UNVERIFIED_TLS, parse_bool};
use super::parse::has_name;
use super::redact::invalid_option;

/// Options of JDBC and Go drivers that concern only the application's own statements and pools.
#[rustfmt::skip]
const DRIVER_OPTIONS: &[&str] = &[
    "allowOldPasswords", "assumeMinServerVersion", "autosave", "cacheResultSetMetadata",
    "cacheServerConfiguration", "characterSetResults", "checkConnLiveness", "columnsWithAlias",
    "connectionCollation", "connectionTimeZone", "createDatabaseIfNotExist", "currentSchema",
    "defaultFetchSize", "elideSetAutoCommits", "enabledTLSProtocols", "failOverReadOnly",
    "hostRecheckSeconds", "loadBalanceHosts", "loggerLevel", "maintainTimeStats",
    "maxAllowedPacket", "maxReconnects", "nullCatalogMeansCurrent", "nullNamePatternMatchesAll",
    "permitMysqlScheme", "preferQueryMode", "preparedStatementCacheQueries", "rejectReadOnly",
    "sessionVariables", "sql_mode", "stringtype", "targetServerType", "time_zone", "tinyInt1isBit",
    "tlsVersions", "transaction_isolation", "useCursorFetch", "useJDBCCompliantTimezoneShift",
    "useLegacyDatetimeCode", "useLocalSessionState", "x-migrations-table",
];

/// The boolean options by which Connector/J turned TLS on before it had `sslMode`.
const LEGACY_SWITCHES: [&str; 2] = ["useSSL", "requireSSL"];

const VERIFY_SWITCH: &str = "verifyServerCertificate";

/// Translates a driver's options. Keeps unknown ones, so that the engine can report them. With
/// `prefers_tls`, the driver tries TLS unless an option says otherwise.
pub(super) fn translate_options<'a>(
    query: &'a str,
    prefers_tls: bool,
    warnings: &mut Vec<String>,
) -> Vec<&'a str> {
    let options: Vec<&str> = query
        .split('&')
        .filter(|option| !option.is_empty())
        .collect();
    warnings.extend(
        options
            .iter()
            .filter_map(|option| odd_switch_warning(query, option)),
    );

    let tls = tls_option(&options, prefers_tls);
    if tls.is_none() && has_legacy_demand(&options) {
        warnings.push("useSSL and requireSSL are ignored, since sslMode overrides them".to_owned());
    }

    let kept = options
        .into_iter()
        .filter(|option| !is_dropped(option))
        .map(|option| {
            let is_cleartext =
                has_name(option, "allowCleartextPasswords") && parse_switch(option) == Some(true);
            if is_cleartext {
                "enable_cleartext_plugin=true"
            } else {
                option
            }
        });
    tls.into_iter().chain(kept).collect()
}

/// True for the name of an option that only drivers have.
pub(super) fn is_driver_option(option: &str) -> bool {
    DRIVER_OPTIONS
        .iter()
        .chain(&LEGACY_SWITCHES)
        .any(|name| has_name(option, name))
}

/// Returns the option that replaces the driver's switches: verified TLS, unverified TLS, or TLS
/// only if the server offers it. `None` leaves the decision to the remaining options.
fn tls_option(options: &[&str], prefers_tls: bool) -> Option<&'static str> {
    const VERIFIED_TLS: &str = "ssl=true";
    let has = |name| options.iter().any(|option| has_name(option, name));
    let switches = |name| {
        let named = options.iter().filter(move |option| has_name(option, name));
        named.map(|option| parse_switch(option))
    };
    let is_on = |name| switches(name).any(|value| value == Some(true));
    let is_off = |name| switches(name).any(|value| value == Some(false));

    // Earlier releases turn on verified TLS for these spellings, whatever else the string says. An
    // upgrade must not weaken that, so they differ from `useSSL=yes` below.
    let is_true =
        |option: &&str| is_legacy_switch(option) && option.to_ascii_lowercase().ends_with("=true");
    if options.iter().any(is_true) || is_on("ssl") {
        return Some(VERIFIED_TLS);
    }
    if has("sslmode") {
        return None;
    }

    let wants_verification = has(VERIFY_SWITCH) && !is_off(VERIFY_SWITCH);
    if has_legacy_demand(options) {
        // As in Connector/J, the certificate is verified only if another option asks for it.
        let has_ca = ["ca", "ssl-ca", "sslrootcert"].into_iter().any(has);
        let verifies = wants_verification || has_ca || ["ssl", "tls"].into_iter().any(has);
        return Some(if verifies {
            VERIFIED_TLS
        } else {
            UNVERIFIED_TLS
        });
    }

    if has("ssl") || has("tls") || is_off("useSSL") {
        return None;
    }

    // Connector/J treats this option on its own as `sslMode=VERIFY_CA`.
    if wants_verification {
        Some(VERIFIED_TLS)
    } else {
        prefers_tls.then_some(PREFER_TLS)
    }
}

/// True if `useSSL` or `requireSSL` turns TLS on. An unknown value counts as on, so that a typo
/// never ends in plain text.
fn has_legacy_demand(options: &[&str]) -> bool {
    options
        .iter()
        .any(|option| is_legacy_switch(option) && parse_switch(option) != Some(false))
}

/// Returns a warning for a switch whose value is neither true nor false.
fn odd_switch_warning(query: &str, option: &str) -> Option<String> {
    let is_switch = is_legacy_switch(option) || has_name(option, VERIFY_SWITCH);
    if !is_switch || parse_switch(option).is_some() {
        return None;
    }

    let (name, value) = option.split_once('=')?;
    Some(format!(
        "{}; it counts as yes",
        invalid_option(query, name, value, "true or false")
    ))
}

/// True for an option that does not concern locks, or that `tls_option` has accounted for.
fn is_dropped(option: &str) -> bool {
    is_driver_option(option)
        || has_name(option, "ssl") && parse_switch(option) == Some(true)
        || has_name(option, VERIFY_SWITCH) && parse_switch(option) != Some(false)
}

fn is_legacy_switch(option: &str) -> bool {
    LEGACY_SWITCHES.iter().any(|name| has_name(option, name))
}

/// Reads a boolean option. Without a value, it is on.
fn parse_switch(option: &str) -> Option<bool> {
    match option.split_once('=') {
        None | Some((_, "")) => Some(true),
        Some((_, value)) => parse_bool(value),
    }
}

#[cfg(test)]
mod tests {
    use crate::url::{Url, clean_url, url_warnings};

    #[test]
    fn switches_select_tls_mode_and_warn_if_it_is_weak() {
        for (options, translated, warnings) in [
            ("useSSL=true", "ssl=true", &[][..]),
            (
                "useSSL=true&sslMode=DISABLED",
                "ssl=true&sslMode=DISABLED",
                &[],
            ),
            ("useSSL=no&sslMode=REQUIRED", "sslMode=REQUIRED", &[]),
            ("useSSL=yes", "useSSL=no-verify", &["is not verified"]),
            ("useSsl", "useSSL=no-verify", &["is not verified"]),
            ("requireSSL=1", "useSSL=no-verify", &["is not verified"]),
            ("useSSL=yes&verifyServerCertificate=true", "ssl=true", &[]),
            ("useSSL=yes&ssl-ca=ca.pem", "ssl=true&ssl-ca=ca.pem", &[]),
            (
                "useSSL=yes&sslMode=DISABLED",
                "sslMode=DISABLED",
                &["sslMode overrides"],
            ),
            (
                "useSSL=ture",
                "useSSL=no-verify",
                &["invalid useSSL \"ture\"", "is not verified"],
            ),
            (
                "useSSL=true&verifyServerCertificate=None",
                "ssl=true",
                &["it counts as yes"],
            ),
        ] {
            let text = format!("jdbc:mysql://h/d?{options}");

            let url = clean_url(&text).unwrap();
            let actual = url_warnings(&text);

            assert_eq!(url, format!("mysql://h/d?{translated}"));
            assert_eq!(clean_url(&url).unwrap(), url);
            assert_eq!(actual.len(), warnings.len(), "{options}: {actual:?}");
            assert!(
                actual.iter().zip(warnings).all(|(a, b)| a.contains(b)),
                "{actual:?}"
            );
        }
    }

    #[test]
    fn unverified_tls_keeps_identity_of_released_versions() {
        let url = clean_url("jdbc:mysql://h/d?useSSL=yes").unwrap();

        assert_eq!(Url::parse(&url).identity(), "mysql://h:3306/d");
    }

    #[test]
    fn odd_value_after_password_is_not_shown() {
        let warnings = url_warnings("jdbc:mysql://h/d?password=a&useSSL=QQ");

        assert!(
            warnings[0].starts_with("invalid useSSL \"…\""),
            "{warnings:?}"
        );
    }
}
