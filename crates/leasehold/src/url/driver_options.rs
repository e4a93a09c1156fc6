//! Translates the options of JDBC drivers and of Go's MySQL driver to those of a URL.
//!
//! `dsn.rs` calls this when it converts a connection string. Options that do not concern locks are
//! dropped. The *switches*, which are boolean TLS options such as `useSSL` of MySQL's Connector/J,
//! are replaced by a single TLS option that the engines understand.

use super::opt_out::{NO_TLS, PREFER_TLS, UNVERIFIED_TLS, parse_bool};
use super::parts::{Url, UrlOption};
use super::scheme::Scheme;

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
pub(super) fn translate_options(url: &mut Url, prefers_tls: bool) {
    let odd_switches = url.options().filter_map(|it| odd_switch_warning(url, it));
    url.syntax_warnings = odd_switches.collect();

    // PostgreSQL's driver has no `useSSL`, which therefore must not override `PGSSLMODE`.
    let is_mysql = url.scheme == Scheme::MySql;
    let tls = tls_option(&url.options, prefers_tls).filter(|tls| is_mysql || *tls != NO_TLS);
    if tls.is_none() && has_legacy_demand(&url.options) {
        let warning = "useSSL and requireSSL are ignored, since sslMode overrides them";
        url.syntax_warnings.push(warning.to_owned());
    }

    let kept = url.options().filter(|it| !is_dropped(it)).map(|option| {
        if option.is("allowCleartextPasswords") && parse_switch(option) == Some(true) {
            return UrlOption::new("enable_cleartext_plugin", "true");
        }
        option.clone()
    });
    url.options = tls.map(UrlOption::parse).into_iter().chain(kept).collect();
}

/// True for an option that only drivers have.
pub(super) fn is_driver_option(option: &UrlOption) -> bool {
    option.is_any(DRIVER_OPTIONS) || option.is_any(&LEGACY_SWITCHES)
}

/// Returns the option that replaces the driver's switches: verified TLS, unverified TLS, TLS only
/// if the server offers it, or none. `None` leaves the decision to the remaining options.
fn tls_option(options: &[UrlOption], prefers_tls: bool) -> Option<&'static str> {
    const VERIFIED_TLS: &str = "ssl=true";
    let has = |name| options.iter().any(|option| option.is(name));
    let switches = |name| {
        let named = options.iter().filter(move |option| option.is(name));
        named.map(parse_switch)
    };
    let is_on = |name| switches(name).any(|value| value == Some(true));
    let is_off = |name| switches(name).any(|value| value == Some(false));

    // These spellings turn on verified TLS, whatever else the string says. Users rely on that, so
    // they must not be weakened to match `useSSL=yes` below.
    let is_true = |option: &UrlOption| {
        is_legacy_switch(option) && option.to_string().to_ascii_lowercase().ends_with("=true")
    };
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

    if has("ssl") || has("tls") {
        return None;
    }
    if is_off("useSSL") {
        return Some(NO_TLS);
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
fn has_legacy_demand(options: &[UrlOption]) -> bool {
    options
        .iter()
        .any(|option| is_legacy_switch(option) && parse_switch(option) != Some(false))
}

/// Returns a warning for a switch whose value is neither true nor false.
fn odd_switch_warning(url: &Url, option: &UrlOption) -> Option<String> {
    let is_switch = is_legacy_switch(option) || option.is(VERIFY_SWITCH);
    if !is_switch || parse_switch(option).is_some() {
        return None;
    }

    let error = url.invalid_option(&option.name, option.value(), "true or false");
    Some(format!("{error}; it counts as yes"))
}

/// True for an option that does not concern locks, or that `tls_option` has accounted for.
fn is_dropped(option: &UrlOption) -> bool {
    is_driver_option(option)
        || option.is("ssl") && parse_switch(option) == Some(true)
        || option.is(VERIFY_SWITCH) && parse_switch(option) != Some(false)
}

fn is_legacy_switch(option: &UrlOption) -> bool {
    option.is_any(&LEGACY_SWITCHES)
}

/// Reads a boolean option. Without a value, it is on.
fn parse_switch(option: &UrlOption) -> Option<bool> {
    match option.value() {
        "" => Some(true),
        value => parse_bool(value),
    }
}

#[cfg(test)]
mod tests {
    use crate::url::tests::{parse, text_of, warnings_of};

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

            let url = text_of(&text).unwrap();
            let actual = warnings_of(&text);

            assert_eq!(url, format!("mysql://h/d?{translated}"));
            assert_eq!(text_of(&url).unwrap(), url);
            assert_eq!(actual.len(), warnings.len(), "{options}: {actual:?}");
            assert!(
                actual.iter().zip(warnings).all(|(a, b)| a.contains(b)),
                "{actual:?}"
            );
        }
    }

    #[test]
    fn unverified_tls_is_no_part_of_the_identity() {
        let url = text_of("jdbc:mysql://h/d?useSSL=yes").unwrap();

        assert_eq!(parse(&url).identity(), "mysql://h:3306/d");
    }

    #[test]
    fn odd_value_after_password_is_not_shown() {
        let warnings = warnings_of("jdbc:mysql://h/d?password=a&useSSL=QQ");

        assert!(
            warnings[0].starts_with("invalid useSSL \"…\""),
            "{warnings:?}"
        );
    }
}
