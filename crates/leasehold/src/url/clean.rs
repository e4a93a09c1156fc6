//! Normalizes a store URL that comes from a secret, an `.env` file or copied text.
//!
//! `clean` deals with a trailing comment. `normalize` does the rest: it converts a connection
//! string to a URL, rejects text that is not a URL, and then rewrites the scheme, the login, the
//! hosts and the options. A *foreign* option is one that only other clients use, such as a pool
//! size.

use super::comment;
use super::dsn::{dsn_to_url, normalize_login, reject_split_password};
use super::ignored_settings;
use super::known::FOREIGN_OPTIONS;
use super::libpq_tls::LibpqTls;
use super::opt_out::{
    has_insecure_mark, is_redis_verify_option, is_redis_with_tls, odd_value_warning, parse_bool,
    parse_opt_out, parse_verify_demand, reject_gssapi_demand,
};
use super::parse::{LOGIN_OPTIONS, Url, is_same_option};
use super::redact::with_options;
use super::unknown_options::{reject_hidden_options, strip_unknown_options};
use crate::error::Error;

const MAX_URL_LEN: usize = 65_536;

/// Normalizes a URL, so that two ways of writing it never select different locks. This crate passes
/// every URL through this function.
///
/// It removes white space and control characters at both ends, and tabs and line breaks anywhere,
/// as in the [URL standard](https://url.spec.whatwg.org/#concept-basic-url-parser). It also removes
/// white space between hosts, and converts the scheme to lower case. Write `%20` and `%0A` for
/// characters that belong to the URL.
///
/// It accepts the URLs of other clients. `valkey://`, `zk://` and `k8s://` become `redis://`,
/// `zookeeper://` and `kubernetes://`. The driver in `postgresql+asyncpg://` is dropped, as are
/// pool and timeout options such as `connection_limit`, and unknown options whose names suggest
/// neither an address, TLS nor a login. A password may contain `@` and `/`. JDBC URLs, libpq's
/// `host=… dbname=…` and Go's `USER:PASSWORD@tcp(HOST)/DATABASE` are converted.
///
/// # Errors
/// [`ErrorKind::Config`](crate::ErrorKind::Config) for a URL in quotes, which a shell removes but
/// secrets and Docker's `--env-file` keep. Also for text copied along with a URL, such as a command
/// or a trailing `# comment` that would select other locks, for an ignored option that hides
/// another behind a wrong separator, and for more than 65,536 bytes.
///
/// # Examples
/// ```
/// use leasehold::engines::clean_url;
///
/// assert_eq!(clean_url("REDIS://cache\r\n")?, "redis://cache");
/// assert!(clean_url("\"redis://cache\"").is_err());
/// # Ok::<(), leasehold::Error>(())
/// ```
pub fn clean_url(url: &str) -> Result<String, Error> {
    clean(url, &mut Vec::new())
}

/// Returns the warnings about a URL as the user wrote it: about the parts that [`clean_url`] drops,
/// unverified TLS, and ignored settings. An invalid URL has none.
#[doc(hidden)]
pub fn url_warnings(url: &str) -> Vec<String> {
    let mut warnings = Vec::new();
    let Ok(cleaned) = clean(url, &mut warnings) else {
        return Vec::new();
    };

    let url = Url::parse(&cleaned);
    warnings.extend(url.tls_warning());
    warnings.extend(LibpqTls::for_url(&url).warnings);
    warnings.extend(ignored_settings::warnings(&cleaned));
    warnings
}

fn clean(url: &str, warnings: &mut Vec<String>) -> Result<String, Error> {
    if url.len() > MAX_URL_LEN {
        return Err(Error::config(format!(
            "the URL of the store has more than {MAX_URL_LEN} bytes"
        )));
    }

    let raw = url.trim_matches(is_invisible);
    let url = comment::without_harmless_comment(raw);

    // A comment may be why `normalize` fails, so the error about the comment takes precedence.
    let cleaned = normalize(url, warnings);
    comment::reject_comment(url, cleaned.as_deref().ok())?;

    let cleaned = cleaned?;
    warnings.extend(comment::comment_warning(raw, &cleaned));
    Ok(cleaned)
}

fn normalize(url: &str, warnings: &mut Vec<String>) -> Result<String, Error> {
    let converted = dsn_to_url(url, warnings)?;
    let url = converted.as_deref().unwrap_or(url);

    let quotes = ['"', '\'', '`', '“', '”', '‘', '’', '„', '«', '»'];
    // A pasted command line may end with a quote, and gets a more specific message below.
    let ends_with_quote = url.ends_with(quotes) && !url.contains(char::is_whitespace);
    if url.starts_with(quotes) || ends_with_quote || url.contains("=\"") {
        return Err(Error::config(
            "the URL of the store is in quotes: remove them (secrets, Docker's --env-file and cmd's set keep quotes as part of the value)",
        ));
    }

    let url = url.replace(['\t', '\n', '\r'], "");
    if let Some(advice) = advice_for_non_url(&url) {
        return Err(Error::config(advice));
    }
    let Some((scheme, rest)) = url.split_once(':') else {
        return reject_misplaced_password(&url).map(|()| url);
    };

    let scheme = canonical_scheme(&scheme.to_ascii_lowercase());
    let rest = join_hosts(&escape_login(&scheme, rest));
    let kept = strip_foreign_options(&scheme, &rest, warnings)?;
    let url = format!("{scheme}:{kept}");

    // These checks read the password options, which `normalize_login` may move.
    reject_split_password(&url)?;
    reject_misplaced_password(&url)?;

    // This error names an option, which the checks above have shown to be no part of a password.
    reject_hidden_options(&format!("{scheme}:{rest}"))?;
    Ok(normalize_login(&strip_unknown_options(&url, warnings)))
}

/// Rejects a password that would be mistaken for a host, database or unknown option, and shown.
fn reject_misplaced_password(text: &str) -> Result<(), Error> {
    let url = Url::parse(text);
    let name = |option: &str| {
        option
            .split('=')
            .next()
            .unwrap_or_default()
            .to_ascii_lowercase()
    };

    let address = format!("{}{}", url.head, url.address).to_ascii_lowercase();
    // In the login, a keyword counts only after a separator, so that a password which merely
    // contains it is accepted.
    let login = url.login.unwrap_or_default().to_ascii_lowercase();
    let has_keyword = |name: &&str| {
        address.contains(name)
            || login
                .split([',', ';', '(', ' '])
                .skip(1)
                .any(|word| word.starts_with(name))
    };
    let is_misplaced = ["password=", "pwd="].iter().any(has_keyword)
        || url
            .options()
            .any(|option| ["pass", "passwd", "pwd"].contains(&&*name(option)));

    if is_misplaced && !url.is_local() {
        return Err(Error::config(
            "the URL has its password in an unknown place: write SCHEME://USER:PASSWORD@HOST, or ?password=PASSWORD",
        ));
    }
    Ok(())
}

/// Returns advice for a command or connection string that was pasted in place of a URL. The advice
/// never repeats the text, which may hold a password.
fn advice_for_non_url(text: &str) -> Option<&'static str> {
    let first = text.split([' ', '=']).next().unwrap_or_default();
    let is_variable = |name: &str| name.chars().all(|c| c.is_ascii_uppercase() || c == '_');
    let has_port = || {
        text.split(':')
            .nth(1)?
            .chars()
            .next()
            .map(|c| c.is_ascii_digit())
    };

    match &*first.to_ascii_lowercase() {
        "psql" | "redis-cli" | "valkey-cli" if first.len() < text.len() => {
            Some("the URL of the store is a command: write only the URL, from its scheme on")
        }
        "data" | "dbname" | "host" | "hostaddr" | "server" | "user" if text.contains('=') => Some(
            "the store must be given as a URL: write postgres://USER:PASSWORD@HOST:PORT/DATABASE or mysql://",
        ),
        "export" if text.contains("://") => {
            Some("the URL of the store is a command: write only the URL, from its scheme on")
        }
        _ if first.len() < text.len() && is_variable(first) && text.contains("://") => Some(
            "the URL of the store begins with the name of a variable: remove the name and its =",
        ),
        _ if text.contains("@tcp(") && !text.contains("://") => Some(
            "the store must be given as a URL: write mysql://USER:PASSWORD@HOST:PORT/DATABASE, without tcp()",
        ),
        // The format of StackExchange.Redis. The port rules out a file path, which may contain
        // anything.
        _ if text.contains(",password=") && has_port() == Some(true) => Some(
            "the store must be given as a URL: write rediss://:PASSWORD@HOST:PORT, or redis:// without TLS",
        ),
        _ => None,
    }
}

fn canonical_scheme(scheme: &str) -> String {
    let (store, kind) = scheme.split_once('+').unwrap_or((scheme, ""));
    let store = match store {
        "valkey" => "redis",
        "valkeys" => "rediss",
        "zk" => "zookeeper",
        "mysql2" => "mysql",
        "pgsql" | "postgis" | "psql" => "postgres",
        "s3a" => "s3",
        "gcs" => "gs",
        "azure" => "az",
        "k8s" => "kubernetes",
        store => store,
    };

    match (store, kind) {
        (_, "") => store.to_owned(),
        ("postgres" | "postgresql", "tls") => "postgres+tls".to_owned(),
        ("mysql" | "mariadb", "tls") => "mysql+tls".to_owned(),
        ("redis", "ssl" | "tls") => "rediss".to_owned(),
        ("redis", "socket") => "redis+unix".to_owned(),
        // Some frameworks name the driver, as in `postgresql+asyncpg`.
        ("postgres" | "postgresql" | "mysql" | "mariadb", _) => store.to_owned(),
        _ => format!("{store}+{kind}"),
    }
}

/// Escapes password characters that would end the host, so that `//u:p@s/s@h/1` names the host `h`.
/// It does so only where the last `@` cannot be a part of the path: a Redis database is a number,
/// and no SQL database name has `@` before `/`.
fn escape_login(scheme: &str, rest: &str) -> String {
    let address = rest.split('?').next().unwrap_or_default();
    let parts = address
        .strip_prefix("//")
        .and_then(|address| address.rsplit_once('@'));
    let Some((login, host)) = parts else {
        return rest.to_owned();
    };

    // True if the `@` may belong to a path instead of ending a login. The prefix `red` covers the
    // Redis and Redlock schemes.
    let may_be_path = match scheme {
        "redis+unix" => true,
        _ if scheme.starts_with("red") => false,
        _ if ["postgres", "mysql", "mariadb"]
            .iter()
            .any(|sql| scheme.starts_with(sql)) =>
        {
            !host.contains('/')
        }
        _ => true,
    };

    // In `//u:p@h/1#a@b`, the `#` follows a database number. It then begins the fragment, and is
    // not a part of the password.
    let host_and_database = address
        .split_once('#')
        .and_then(|(url, _)| url.rsplit_once('@')?.1.split_once('/'));
    let has_fragment =
        host_and_database.is_some_and(|(_, number)| number.bytes().all(|c| c.is_ascii_digit()));
    let starts_with_user = login
        .find([':', '/'])
        .is_some_and(|at| login[at..].starts_with(':'));
    if may_be_path || has_fragment || !starts_with_user {
        return rest.to_owned();
    }

    let login = login
        .replace('@', "%40")
        .replace('/', "%2F")
        .replace('#', "%23");
    format!("//{login}@{host}{}", &rest[address.len()..])
}

/// Removes the options of other clients from `rest`, which is the URL after its scheme. Rejects or
/// warns about those whose removal could change the security of the connection.
fn strip_foreign_options(
    scheme: &str,
    rest: &str,
    warnings: &mut Vec<String>,
) -> Result<String, Error> {
    if !rest.starts_with("//") {
        return Ok(rest.to_owned());
    }
    let Some((address, options)) = rest.split_once('?') else {
        return Ok(rest.to_owned());
    };

    let name = |option: &str| option.split('=').next().unwrap_or_default().to_owned();
    let is_login = |option| {
        LOGIN_OPTIONS
            .iter()
            .any(|known| is_same_option(known, &name(option)))
    };
    // An option with an `@` may be the rest of a password that contains `?`. Removing options could
    // then change that password, so nothing is removed.
    if options
        .split('&')
        .any(|option| option.contains('@') && !is_login(option))
    {
        return Ok(rest.to_owned());
    }

    for option in options.split('&') {
        reject_gssapi_demand(options, option)?;
        warnings.extend(odd_value_warning(options, option));
    }

    // An *opt-out* is an option, or Redis's fragment `#insecure`, that turns off the verification
    // of the server's certificate. Some are listed as foreign, but must take effect on a connection
    // with TLS. The prefix `red` covers the Redis and Redlock schemes.
    let is_insecure = is_redis_with_tls(scheme) && has_insecure_mark(options);
    let may_have_tls = is_redis_with_tls(scheme)
        || !["red", "sqlite", "memory"]
            .iter()
            .any(|plain| scheme.starts_with(plain));
    let has_opt_out = has_insecure_mark(address)
        || is_insecure
        || options
            .split('&')
            .any(|option| parse_opt_out(option).is_some());

    let is_foreign = |option: &&str| {
        // Some listed options must stay: PostgreSQL's `connect_timeout`, and the options about
        // certificate verification if one of them turns it off.
        let is_supported = scheme.starts_with("postgres") && name(option) == "connect_timeout"
            || may_have_tls
                && has_opt_out
                && parse_opt_out(option)
                    .or(parse_verify_demand(option))
                    .is_some();
        // `readOnly=false` asks for what is the default anyway.
        let is_read_only_off = option.split_once('=').is_some_and(|(name, value)| {
            is_same_option(name, "readOnly") && parse_bool(value) == Some(false)
        });
        let is_listed = FOREIGN_OPTIONS
            .iter()
            .any(|other| is_same_option(other, &name(option)));
        is_read_only_off || (is_listed && !is_supported)
    };

    let mut kept: Vec<&str> = options
        .split('&')
        .filter(|option| !is_foreign(option))
        .collect();

    // Cut a `#fragment` off these options, as earlier releases did. A fallback appends its `prefix`
    // option to the URL, which would otherwise become a part of the fragment.
    for option in kept
        .iter_mut()
        .filter(|option| is_redis_verify_option(option))
    {
        *option = option.split('#').next().unwrap_or_default();
    }
    if is_insecure && !kept.iter().any(|option| has_insecure_mark(option)) {
        // `#insecure` was removed with the option before it. This option means the same.
        kept.push("skip_verify=true");
    }

    Ok(with_options(address, &kept))
}

fn is_invisible(c: char) -> bool {
    // A byte order mark, and what editors and web pages insert between words.
    c.is_whitespace()
        || c.is_control()
        || matches!(c, '\u{feff}' | '\u{200b}'..='\u{200f}' | '\u{2060}')
}

/// Removes white space from the list of hosts: `//a, b` names the same servers as `//a,b`.
fn join_hosts(rest: &str) -> String {
    let Some(address) = rest.strip_prefix("//") else {
        return rest.to_owned();
    };

    let (authority, path) =
        address.split_at(address.find(['/', '?', '#']).unwrap_or(address.len()));
    let (user, hosts) = authority.split_at(authority.rfind('@').map_or(0, |at| at + 1));
    format!("//{user}{}{path}", hosts.replace(char::is_whitespace, ""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invisible_characters_are_ignored() {
        let plain = "etcd://u:p w@a,b?prefix=x y/";
        for url in [
            "etcd://u:p w@a,b?prefix=x y/\r",
            "\u{feff}etcd://u:p w@a,b?prefix=x y/\r\n\n\n",
            " \tetcd://u:p w@a,b?prefix=x y/ \u{a0}\u{200b}\0",
            "ETCD://u:p w@a, b\r?prefix=x y/",
            "Etcd://u:p w@a ,\n  b?prefix=x\r y/",
        ] {
            assert_eq!(clean_url(url).unwrap(), plain, "{url:?}");
        }
    }

    #[test]
    fn urls_of_other_clients_are_normalized() {
        for (url, expected) in [
            ("valkey://h", "redis://h"),
            (
                "valkeys+cluster://a,b?prefix=x",
                "rediss+cluster://a,b?prefix=x",
            ),
            ("zk://u:p@a,b/app", "zookeeper://u:p@a,b/app"),
            ("postgresql+asyncpg://h/app", "postgresql://h/app"),
            ("postgresql+tls://h/app", "postgres+tls://h/app"),
            ("mysql+pymysql://h/app?charset=utf8mb4", "mysql://h/app"),
            (
                "postgres://h/app?connection_limit=1&schema=x&pgbouncer=true",
                "postgres://h/app?schema=x",
            ),
            ("redis://h/1?protocol=3", "redis://h/1"),
            ("redis+tls://h", "rediss://h"),
            ("redis+socket:///run/r.sock", "redis+unix:///run/r.sock"),
            ("postgis://h/app", "postgres://h/app"),
            (
                "mysql://h/app?connectTimeout=9&cache_prep_stmts=1",
                "mysql://h/app",
            ),
            (
                "postgres://h/app?connect_timeout=9",
                "postgres://h/app?connect_timeout=9",
            ),
        ] {
            assert_eq!(clean_url(url).unwrap(), expected);
        }
    }

    #[test]
    fn at_and_slash_in_password_do_not_change_host() {
        for (url, clean) in [
            (
                "redis://:p@s/s@h:1/2?prefix=x",
                "redis://:p%40s%2Fs@h:1/2?prefix=x",
            ),
            ("redis://u:a/b+c=@h", "redis://u:a%2Fb+c=@h"),
            ("redis://:p@a/0#x@b", "redis://:p@a/0#x@b"),
            (
                "rediss+cluster://u:p/w#@a,b",
                "rediss+cluster://u:p%2Fw%23@a,b",
            ),
            (
                "postgres://u:p@s/s@h/app?a=b@c",
                "postgres://u:p%40s%2Fs@h/app?a=b@c",
            ),
            ("mysql://u:p@s/s@h/app", "mysql://u:p%40s%2Fs@h/app"),
            ("postgres://u:p@h/my@app", "postgres://u:p@h/my@app"),
            ("redis+unix:///run/a:b/c@d", "redis+unix:///run/a:b/c@d"),
            ("zookeeper://u:p@h/a@b/c", "zookeeper://u:p@h/a@b/c"),
        ] {
            assert_eq!(clean_url(url).unwrap(), clean);
            assert_eq!(clean_url(clean).unwrap(), clean);
        }
    }

    #[test]
    fn significant_characters_are_kept() {
        let password = "postgres://u:a?pool&b@h/app";
        assert_eq!(clean_url(password).unwrap(), password);
        for url in [
            "sqlite:/My Files, a/L.db?fs=any",
            "redis://U:P@h/0?prefix=A%0A",
            "h",
            "",
        ] {
            assert_eq!(clean_url(url).unwrap(), url);
        }
    }

    #[test]
    fn quoted_url_is_rejected_without_showing_password() {
        for url in [
            "\"redis://:hunter2@h\"",
            "'redis://:hunter2@h'\n",
            "redis://:hunter2@h\"",
            "etcd://u:hunter2@h?prefix=\"a/\"&x=1",
            "\"\"",
        ] {
            let error = clean_url(url).unwrap_err().to_string();
            assert!(
                error.contains("quotes") && !error.contains("hunter2"),
                "{error}"
            );
        }
    }
}
