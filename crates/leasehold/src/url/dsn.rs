//! Converts the connection strings of applications to a `Url`: JDBC, libpq and Go's MySQL driver.
//!
//! Errors never repeat the whole text, since it may hold a password.

use super::driver_options::translate_options;
use super::known::is_known_option;
use super::libpq_tls::has_tls_variable;
use super::mistakes::reject_misplaced_opt_out;
use super::parts::{Url, UrlOption, UserInfo, is_same_option};
use super::scheme::Scheme;
use crate::error::Error;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};

/// The characters to percent-encode in a user, a password or a database name.
const LOGIN_SET: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');
/// The characters to percent-encode in an option's value, which may be a path or a list of hosts.
const OPTION_SET: &AsciiSet = &LOGIN_SET.remove(b'/').remove(b',').remove(b':');

/// Converts a connection string. Returns `None` if the text is not a connection string.
///
/// # Errors
/// Config, for a connection string that cannot be converted.
pub(super) fn parse(text: &str) -> Result<Option<Url>, Error> {
    match text.split_once(':') {
        Some((api, url)) if ["jdbc", "r2dbc"].contains(&&*api.to_ascii_lowercase()) => {
            from_jdbc(url).map(Some)
        }
        _ if is_libpq(text) => from_libpq(text, |name| std::env::var(name).ok()).map(Some),
        _ => from_go_dsn(text),
    }
}

/// Reads what follows `jdbc:`.
fn from_jdbc(text: &str) -> Result<Url, Error> {
    let (scheme, rest) = text.split_once(':').unwrap_or_default();
    let scheme = scheme.to_ascii_lowercase();
    let rest = match (&*scheme, rest.starts_with("//")) {
        ("postgresql" | "mysql" | "mariadb", true) => rest.to_owned(),
        ("postgresql", false) => format!("//localhost/{}", rest.trim_start_matches('/')),
        _ => {
            return Err(Error::config(
                "this JDBC URL is not supported: write jdbc:postgresql://HOST/DATABASE, jdbc:mysql://HOST/DATABASE or jdbc:mariadb://HOST/DATABASE",
            ));
        }
    };
    let mut url = Url::split(&scheme, &rest)?;

    // The drivers of MySQL and PostgreSQL try TLS by default, and MariaDB's does not. For
    // PostgreSQL, a variable such as `PGSSLMODE` decides instead, if one is set.
    let prefers_tls = scheme == "mysql"
        || scheme == "postgresql" && !has_tls_variable(|name| std::env::var(name).ok());
    translate_options(&mut url, prefers_tls);

    // These checks must come first, because they find the password among the options.
    url.reject_split_password(url.options())?;
    reject_misplaced_opt_out(&url)?;
    url.move_login_before_hosts(true)?;
    Ok(url)
}

/// Converts `USER:PASSWORD@tcp(HOST:PORT)/DATABASE?OPTIONS`. The password is percent-encoded only
/// if the string begins with `mysql://`, as migration tools write it.
fn from_go_dsn(text: &str) -> Result<Option<Url>, Error> {
    let (is_encoded, dsn) = text
        .strip_prefix("mysql://")
        .map_or((false, text), |dsn| (true, dsn));

    // A URL of another scheme is not converted, even if a part of it looks like Go's address.
    let (name, after_name) = dsn.split_once(':').unwrap_or_default();
    let name = name.to_ascii_lowercase();
    let is_scheme = name.starts_with("redis") || Scheme::from_name(&name).is_some();
    if after_name.starts_with("//") || is_scheme && after_name.starts_with('/') {
        return Ok(None);
    }

    // A password may contain `@`, so try each one from the right until an address follows. The last
    // candidate is a string without a login.
    let mut starts = dsn.rmatch_indices('@').map(|(at, _)| at + 1).chain([0]);
    let parts = starts.find_map(|start| {
        // `USER@/DATABASE` omits the address, and means the default one.
        let may_omit = start > 0 && !is_encoded && !is_scheme;
        let default = dsn[start..].strip_prefix('/').filter(|_| may_omit);
        let address = split_go_address(&dsn[start..]).or(default.map(|rest| ("tcp", "", rest)))?;
        Some((UserInfo::parse(&dsn[..start.saturating_sub(1)]), address))
    });
    // A command or a variable assignment is not a user name.
    let parts = parts.filter(|(login, _)| !login.user.contains([' ', '=', '"', '\'']));
    let Some((login, (network, address, rest))) = parts else {
        return Ok(None);
    };

    let encode = |text: &str| {
        if is_encoded {
            return encode_login(percent_decode_str(text));
        }
        encode_login(text.bytes())
    };
    let login = UserInfo {
        user: encode(&login.user),
        password: login.password.as_deref().map(encode),
    };
    let host = if network == "unix" || address.is_empty() {
        "localhost"
    } else {
        address
    };

    let login = login.unless_empty().map(|login| format!("{login}@"));
    let mut url = Url::split(
        "mysql",
        &format!("//{}{host}/{rest}", login.unwrap_or_default()),
    )?;
    translate_options(&mut url, false);
    if network == "unix" {
        url.options.push(encode_option("socket", address));
    }
    Ok(Some(url))
}

/// Splits `NETWORK(ADDRESS)/REST`.
fn split_go_address(text: &str) -> Option<(&str, &str, &str)> {
    let (network, rest) = text.split_once('(')?;
    let (address, rest) = rest.split_once(')')?;
    let rest = if rest.is_empty() {
        rest
    } else {
        rest.strip_prefix('/')?
    };
    let is_network = ["tcp", "tcp4", "tcp6", "unix"].contains(&network);
    (is_network && !address.contains('@')).then_some((network, address, rest))
}

/// True for `KEYWORD=VALUE KEYWORD=VALUE`. Other platforms separate such pairs by semicolons.
fn is_libpq(text: &str) -> bool {
    const KEYWORDS: &str = "application_name connect_timeout dbname host hostaddr options passfile password port sslcert sslkey sslmode sslrootcert target_session_attrs user";
    let Some((keyword, rest)) = text.split_once('=') else {
        return false;
    };

    let value = rest.split_whitespace().next().unwrap_or_default();
    let keyword = keyword.trim_end();
    let is_known = KEYWORDS.split(' ').any(|known| known == keyword);
    // A password may contain a semicolon of its own.
    let has_separator = keyword != "password" && value.contains(';');
    is_known && !has_separator
}

fn from_libpq(text: &str, env: impl Fn(&str) -> Option<String>) -> Result<Url, Error> {
    let mut pairs = libpq_pairs(text).ok_or_else(|| {
        Error::config(
            "the connection string cannot be read: write KEYWORD=VALUE with spaces in between, and a value with a space in single quotes",
        )
    })?;

    reject_misplaced_secret(&pairs)?;
    reject_address_from_env(&pairs, &env)?;

    // libpq defaults to `sslmode=prefer`, and the string must mean the same as it does there.
    let has_mode = |(name, value): &(&str, String)| {
        ["ssl", "sslmode", "tls"]
            .iter()
            .any(|known| is_same_option(known, name))
            && !value.is_empty()
    };
    if !pairs.iter().any(has_mode) && !has_tls_variable(env) {
        pairs.push(("sslmode", "prefer".to_owned()));
    }

    // As in libpq, the last value of a repeated keyword wins.
    let mut take = |keyword: &str| {
        let last = pairs.extract_if(.., |(name, _)| *name == keyword).last();
        last.map(|(_, value)| value)
            .filter(|value| !value.is_empty())
    };

    let [user, password, database] = ["user", "password", "dbname"]
        .map(|keyword| take(keyword).map(|value| encode_login(value.bytes())));
    let host = take("host");
    let port = take("port");

    let is_plain = |text: &&str| {
        text.chars()
            .all(|c| c.is_alphanumeric() || "-._".contains(c))
    };
    let address = match (host.as_deref().filter(is_plain), port.as_deref()) {
        (Some(host), None) => host.to_owned(),
        (Some(host), Some(port)) if port.parse::<u16>().is_ok() => format!("{host}:{port}"),
        // Sockets, IPv6 addresses and lists stay options.
        _ => {
            pairs.extend(host.map(|host| ("host", host)));
            pairs.extend(port.map(|port| ("port", port)));
            String::new()
        }
    };

    let login = UserInfo {
        user: user.unwrap_or_default(),
        password,
    };
    pairs.retain(|(_, value)| !value.is_empty());
    Ok(Url {
        login: login.unless_empty(),
        hosts: vec![address],
        path: format!("/{}", database.unwrap_or_default()),
        options: pairs
            .iter()
            .map(|(name, value)| encode_option(name, value))
            .collect(),
        ..Url::new(Scheme::Postgres, "postgres", true)
    })
}

/// Rejects a password that would be shown as a database or as an unknown option.
fn reject_misplaced_secret(pairs: &[(&str, String)]) -> Result<(), Error> {
    let is_nested = |(keyword, value): &(&str, String)| {
        *keyword == "dbname" && (value.contains("://") || value.contains('='))
    };
    if pairs.iter().any(is_nested) {
        return Err(Error::config(
            "dbname of the connection string holds a URL or another connection string: write only that one, or dbname=DATABASE",
        ));
    }

    let is_unknown = |keyword| !is_known_option(&UrlOption::parse(keyword));
    if pairs
        .windows(2)
        .any(|window| window[0].0.ends_with("password") && is_unknown(window[1].0))
    {
        return Err(Error::config(
            "the connection string has an unknown keyword after its password: write a password with a space in single quotes",
        ));
    }

    Ok(())
}

/// Rejects a string that libpq would complete from the environment. Leasehold ignores these
/// variables, so the locks would be in a different database than the application's.
fn reject_address_from_env(
    pairs: &[(&str, String)],
    env: impl Fn(&str) -> Option<String>,
) -> Result<(), Error> {
    let has = |keyword| {
        pairs
            .iter()
            .any(|(name, value)| *name == keyword && !value.is_empty())
    };

    for (name, keyword, is_given, default) in [
        ("PGDATABASE", "dbname", has("dbname"), ""),
        (
            "PGHOST",
            "host",
            has("host") || has("hostaddr"),
            "localhost",
        ),
        ("PGPORT", "port", has("port"), "5432"),
    ] {
        if !is_given && env(name).is_some_and(|value| !value.is_empty() && value != default) {
            return Err(Error::config(format!(
                "{name} is set, but is not used to select the store: add {keyword}= to the connection string"
            )));
        }
    }

    Ok(())
}

/// Splits keywords and values. A value may be in single quotes, and a backslash escapes a character.
fn libpq_pairs(mut text: &str) -> Option<Vec<(&str, String)>> {
    let mut pairs = Vec::new();
    while !text.is_empty() {
        let (keyword, rest) = text.split_once('=')?;
        let keyword = keyword.trim_end();
        let rest = rest.trim_start();
        if keyword.is_empty() || !keyword.chars().all(|c| c.is_ascii_alphabetic() || c == '_') {
            return None;
        }

        let is_quoted = rest.starts_with('\'');
        let mut chars = rest[usize::from(is_quoted)..].chars();
        let mut value = String::new();
        loop {
            match chars.next() {
                Some('\\') => value.extend(chars.next()),
                Some('\'') if is_quoted => break,
                Some(c) if is_quoted || !c.is_whitespace() => value.push(c),
                None if is_quoted => return None,
                _ => break,
            }
        }

        pairs.push((keyword, value));
        text = chars.as_str().trim_start();
    }

    Some(pairs)
}

/// Percent-encodes a user, a password or a database name.
pub(super) fn encode_login(bytes: impl Iterator<Item = u8>) -> String {
    percent_encode(&bytes.collect::<Vec<u8>>(), LOGIN_SET).to_string()
}

fn encode_option(name: &str, value: &str) -> UrlOption {
    UrlOption::new(
        name,
        &percent_encode(value.as_bytes(), OPTION_SET).to_string(),
    )
}

#[cfg(test)]
mod tests {
    use crate::url::tests::text_of;

    #[test]
    fn connection_string_converts_to_equivalent_url() {
        for (text, url) in [
            (
                "jdbc:postgresql://h:1/d?user=u&password=p%40&ssl",
                "postgresql://u:p%40@h:1/d?ssl=true",
            ),
            (
                "jdbc:postgresql://h/d?currentSchema=x&password=a+b&user=u@v",
                "postgresql://u%40v:a%20b@h/d?sslmode=prefer",
            ),
            (
                "jdbc:postgresql:d",
                "postgresql://localhost/d?sslmode=prefer",
            ),
            (
                "JDBC:mysql://h:1/d?user=u&password=a@b&useSSL=false&serverTimezone=UTC",
                "mysql://u:a%40b@h:1/d?ssl=none",
            ),
            (
                "jdbc:mariadb://u:p@h/d?useSSL=true&requireSSL=true",
                "mariadb://u:p@h/d?ssl=true",
            ),
            ("mysql://h/d?user=u&password=a+b", "mysql://u:a%2Bb@h/d"),
            (
                "redis://h:1/2?password=a@b&protocol=3",
                "redis://:a%40b@h:1/2",
            ),
            (
                "rediss+cluster://a,b?username=u&password=p#insecure",
                "rediss+cluster://u:p@a,b#insecure",
            ),
            ("redis://u@h?password=p&prefix=x", "redis://u:p@h?prefix=x"),
            ("etcd://h:1?user=u&password=p", "etcd://u:p@h:1"),
            (
                "host=h port=1 dbname=d user=u password=p sslmode=require",
                "postgres://u:p@h:1/d?sslmode=require",
            ),
            (
                "dbname = d\n password='a \\'b' host=/run/pg TimeZone=UTC",
                "postgres://:a%20%27b@/d?sslmode=prefer&host=/run/pg",
            ),
            (
                "host=a,b port=1,2 user=u password=\"p\"",
                "postgres://u:%22p%22@/?sslmode=prefer&host=a,b&port=1,2",
            ),
            (
                "u:p@/:%?@tcp(h:1)/d?parseTime=true&loc=Asia/Tokyo&tls=true",
                "mysql://u:p%40%2F%3A%25%3F@h:1/d?tls=true",
            ),
            ("mysql://u:p%40@tcp(h)/d", "mysql://u:p%40@h/d"),
            (
                "postgres:p@unix(/run/my.sock)/d",
                "mysql://postgres:p@localhost/d?socket=/run/my.sock",
            ),
            ("u:p@/d", "mysql://u:p@localhost/d"),
            ("redis://:a@tcp(b)/c@h", "redis://:a%40tcp(b)%2Fc@h"),
        ] {
            assert_eq!(text_of(text).unwrap(), url);
            assert_eq!(text_of(url).unwrap(), url);
        }
    }

    #[test]
    fn connection_string_password_is_never_shown() {
        let forms = [
            "jdbc:postgresql://h:1/d?user=u&password=PW&ssl=true",
            "jdbc:mysql://h:1/d?password=PW",
            "jdbc:mysql://h/d;user=u;password=PW",
            "jdbc:mysql://(host=h,password=PW)/d",
            "jdbc:sqlserver://h;password=PW",
            "jdbc:oracle:thin:u/PW@h",
            "redis://h:1?password=PW&db=1",
            "redis://h:1?pwd=PW",
            "redis+sentinel://h:1/n?password=PW",
            "pgsql:host=h;password=PW",
            "host=h password=PW dbname=d",
            "password='PW' host=h",
            "service=x password=PW",
            "dbname=postgres://u:PW@h/d",
            "host=h dbname='password=PW'",
            "u:PW@tcp(h:1)/d",
            "u:PW@cloudsql(a:b)/d",
            "mysql://u:PW@tcp(h:1)/d",
        ];

        for form in forms {
            for inner in [
                "", "@", "/", "?", "#", ":", "&", " ", "'", ";", "@tcp(", "://", ")/",
            ] {
                let text = form.replace("PW", &format!("QQ{inner}QQ"));
                let shown = match super::Url::parse(&text) {
                    Ok(url) => url.redacted() + &url.title(),
                    Err(error) => format!("{error:?}"),
                };
                assert!(!shown.contains("QQ"), "{text} is shown as {shown}");
            }
        }
    }

    #[test]
    fn unknown_option_after_password_is_not_shown() {
        for text in [
            "postgres://h/d?password=SEK&RET=1",
            "mysql://h/d?user=u&password=SEK&RET=1",
            "redis://h?password=SEK&RET=1",
            "redis+sentinel://h/n?sentinel_password=SEK&RET=1",
            "jdbc:postgresql://h/d?password=SEK&RET=1",
            "host=h port=1 dbname=d password=SEK RET=x",
        ] {
            let error = text_of(text).unwrap_err().to_string();
            assert!(
                error.contains("after its password") && !error.contains("RET"),
                "{error}"
            );
        }
    }

    #[test]
    fn libpq_string_must_not_rely_on_environment() {
        let whole = "host=h port=1 dbname=d user=u";

        for (name, pair) in [
            ("PGDATABASE", "dbname=d"),
            ("PGHOST", "host=h"),
            ("PGPORT", "port=1"),
        ] {
            let env = |key: &str| (key == name).then(|| "2".to_owned());
            let partial = whole.replace(&format!("{pair} "), "");

            assert!(
                super::from_libpq(&partial, env)
                    .unwrap_err()
                    .to_string()
                    .contains(name)
            );
            assert!(super::from_libpq(&partial, |_| Some(String::new())).is_ok());
            assert_eq!(
                super::from_libpq(whole, env).unwrap().text(),
                "postgres://u@h:1/d?sslmode=prefer"
            );
        }
    }
}
