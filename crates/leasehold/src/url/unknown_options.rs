//! Decides which unknown options are ignored.
//!
//! No list of other clients' options is ever complete, so an unknown one only gets a warning. But
//! ignoring it must neither select other locks nor weaken the connection. An option whose name
//! suggests that, or resembles one of ours, stays in the URL, and the engine rejects it.

use super::known::{FOREIGN_OPTIONS, options_of};
use super::opt_out::{has_insecure_mark, is_redis_with_tls};
use super::parse::{LOGIN_OPTIONS, Url, has_name, is_same_option};
use super::redact::with_options;
use super::scheme::Scheme;

/// Removes the unknown options that are harmless, so that their values, which may be secrets, reach
/// no message and no store identity.
pub(super) fn strip_unknown_options(text: &str, warnings: &mut Vec<String>) -> String {
    let url = Url::parse(text);
    // All of a `memory:` URL is the store's name.
    let scheme = url.scheme().filter(|scheme| *scheme != Scheme::Memory);
    let Some((scheme, query)) = scheme.zip(url.query) else {
        return text.to_owned();
    };

    // An option with an `@` may be the rest of a password that contains `?`.
    let is_login = |option| LOGIN_OPTIONS.iter().any(|name| has_name(option, name));
    if url
        .options()
        .any(|option| option.contains('@') && !is_login(option))
    {
        return text.to_owned();
    }

    let options: Vec<&str> = query.split('&').collect();
    let mut kept = Vec::new();
    for (index, &option) in options.iter().enumerate() {
        let earlier = &options[..index];
        // Redis does not read a fragment, but it is a part of the store's identity.
        let is_in_fragment =
            url.address.contains('#') || earlier.iter().any(|text| text.contains('#'));
        let follows_password = earlier.last().is_some_and(|previous| is_password(previous));

        if is_in_fragment || follows_password {
            kept.push(option);
            continue;
        }
        let Some(name) = harmless_name(option, scheme) else {
            kept.push(option);
            continue;
        };

        let warning = format!("the option {name:?} of the URL is unknown, and is ignored");
        let is_listed = FOREIGN_OPTIONS
            .iter()
            .any(|listed| is_same_option(listed, name));
        if !is_listed && !warnings.contains(&warning) {
            warnings.push(warning);
        }
        if is_redis_with_tls(url.scheme_name()) && has_insecure_mark(option) {
            // `#insecure` is removed with the option before it. This option means the same.
            kept.push("skip_verify=true");
        }
    }

    with_options(&text[..text.len() - query.len() - 1], &kept)
}

fn is_password(option: &str) -> bool {
    letters(option.split('=').next().unwrap_or_default()).ends_with("password")
}

/// Returns the name of `NAME=VALUE` if the option can be ignored. Text without `=` may be the rest
/// of a prefix or of a file name.
fn harmless_name(option: &str, scheme: Scheme) -> Option<&str> {
    let (name, value) = option.split_once('=')?;
    let is_name_char = |c: char| c.is_ascii_alphanumeric() || "_-.".contains(c);
    let is_name = !name.is_empty() && name.chars().all(is_name_char);

    // In `?a=1?prefix=x`, a wrong separator has made another option a part of the value.
    let hides_option = value
        .split(['?', ';', ' '])
        .skip(1)
        .any(|part| part.contains('='));

    let is_harmless = is_name
        && !hides_option
        && !options_of(scheme).any(|own| resembles(name, own))
        && !SECURITY.matches(name)
        && !suggests_location(name);
    is_harmless.then_some(name)
}

fn suggests_location(name: &str) -> bool {
    // The last two concern only the application's own tables.
    let is_exception = letters(name).contains("timeout")
        || ["search_path", "x-migrations-table"]
            .iter()
            .any(|known| is_same_option(known, name));

    // These select the primary in ioredis, and an in-memory database in SQLite.
    let is_selector = ["name", "mode"]
        .iter()
        .any(|known| is_same_option(known, name));
    is_selector || LOCATION.matches(name) && !is_exception
}

/// The terms by which the name of an option shows its subject.
struct Terms {
    /// These count anywhere in a name.
    stems: &'static [&'static str],
    /// These count only as whole words, since they are parts of unrelated ones.
    words: &'static [&'static str],
}

/// What selects a server, a database or a prefix.
#[rustfmt::skip]
const LOCATION: Terms = Terms {
    stems: &[
        "addr", "bucket", "catalog", "chroot", "cluster", "container", "context", "database",
        "dbindex", "dbname", "dbnum", "endpoint", "failover", "fallback", "folder", "host",
        "instance", "master", "namespace", "path", "prefix", "primary", "project", "proxy",
        "region", "replica", "schema", "sentinel", "server", "service", "shard", "sock", "tenant",
    ],
    words: &[
        "branch", "db", "dir", "directory", "dsn", "file", "filename", "index", "ip", "node",
        "nodes", "ns", "pipe", "port", "ports", "root", "scheme", "select", "store", "table", "uri",
        "url", "urls", "vfs",
    ],
};

/// What concerns TLS or a login.
#[rustfmt::skip]
const SECURITY: Terms = Terms {
    stems: &[
        "account", "auth", "cafile", "cert", "cipher", "cleartext", "cred", "crypt", "gss",
        "identity", "jwt", "kerberos", "key", "krb", "login", "pass", "principal", "pwd", "require",
        "sasl", "secret", "secur", "signature", "ssl", "tls", "token", "trust", "user", "verif",
        "x509",
    ],
    words: &[
        "acl", "ca", "crl", "http", "https", "iam", "pem", "profile", "role", "sas", "sig", "sni",
        "uid",
    ],
};

impl Terms {
    fn matches(&self, name: &str) -> bool {
        let letters = letters(name);
        self.stems.iter().any(|stem| letters.contains(stem))
            || words(name)
                .iter()
                .any(|word| self.words.contains(&word.as_str()))
    }
}

/// Splits `snake_case`, `kebab-case` and `camelCase` into words in lower case.
fn words(name: &str) -> Vec<String> {
    let mut separated = String::new();
    let mut follows_lower_case = false;
    for c in name.chars() {
        if follows_lower_case && c.is_ascii_uppercase() {
            separated.push('_');
        }
        separated.push(c.to_ascii_lowercase());
        follows_lower_case = c.is_ascii_lowercase();
    }

    separated
        .split(['_', '-', '.'])
        .map(str::to_owned)
        .collect()
}

/// Returns a name in lower case, without its separators.
fn letters(name: &str) -> String {
    words(name).concat()
}

/// True if `name` is the option `own`, or may be a misspelling of it.
fn resembles(name: &str, own: &str) -> bool {
    let own = letters(own);
    // Two changes turn a short name into an unrelated word.
    let max_edits = if own.len() < 6 { 1 } else { 2 };
    is_within_edits(letters(name).as_bytes(), own.as_bytes(), max_edits)
}

/// True if at most `edits` insertions, deletions, replacements or swaps make the texts equal.
fn is_within_edits(left: &[u8], right: &[u8], edits: usize) -> bool {
    let common = left.iter().zip(right).take_while(|(a, b)| a == b).count();
    let left = &left[common..];
    let right = &right[common..];
    if left.is_empty() || right.is_empty() || edits == 0 {
        return left.len().max(right.len()) <= edits;
    }

    let skipping = |a: usize, b: usize| is_within_edits(&left[a..], &right[b..], edits - 1);
    let is_swap = left.get(1) == right.first() && right.get(1) == left.first();
    skipping(1, 0) || skipping(0, 1) || skipping(1, 1) || is_swap && skipping(2, 2)
}

#[cfg(test)]
mod tests {
    use crate::url::{Url, clean_url, url_warnings};

    const STORES: [&str; 11] = [
        "redis://h/0",
        "rediss+sentinel://a,b/main",
        "redlock://a,b,c",
        "redis+unix:///run/redis.sock",
        "postgres://u:p@h/app",
        "mysql://h/app",
        "etcd://h",
        "zookeeper://h/app",
        "s3://bucket",
        "kubernetes:",
        "sqlite:/locks.db",
    ];

    #[test]
    fn unknown_option_gets_one_warning_without_its_value() {
        let names = "uselibpqcompat search_path read_write_timeout statement_timeout \
            socketTimeoutMS retry_strategy supportBigNumbers x-migrations-table _journal_mode lazy";

        for (store, name) in STORES
            .iter()
            .flat_map(|store| names.split(' ').map(move |name| (store, name)))
        {
            let text = format!("{store}?{name}=hunter2&{name}=hunter3");

            let warnings = url_warnings(&text);

            assert_eq!(clean_url(&text).unwrap(), *store);
            assert_eq!(
                warnings,
                [format!(
                    "the option {name:?} of the URL is unknown, and is ignored"
                )]
            );
        }
    }

    #[test]
    fn listed_options_of_other_clients_get_no_warning() {
        for store in STORES {
            let text = format!("{store}?pool_size=5");

            assert_eq!(clean_url(&text).unwrap(), store);
            assert_eq!(url_warnings(&text), [""; 0]);
        }
    }

    #[test]
    fn option_that_may_matter_is_left_to_the_engine() {
        let near_misses = "prefx perfix PREFIKS bd tsl sll shema hots kye c";
        let locations = "key_prefix keyPrefix database dbIndex currentSchema virtual_host name \
            master_name namespace service path lock_table redis.port";
        let security = "use_ssl sslcrl cacert ca_file encrypt auth authSource api_key access_token \
            requirepeer role readOnly ssl_handshake_timeout";

        for name in [near_misses, locations, security].join(" ").split(' ') {
            for store in STORES {
                let text = format!("{store}?{name}=x");

                assert_eq!(clean_url(&text).unwrap(), text);
            }
        }
    }

    #[test]
    fn only_the_stores_own_options_are_kept() {
        for (text, cleaned) in [
            (
                "postgres://h/d?application_name=a&pool_max=1",
                "postgres://h/d?application_name=a",
            ),
            (
                "mysql://h/d?application_name=a&pool_max=1",
                "mysql://h/d?pool_max=1",
            ),
            (
                "redlock://a,b,c?lazy=1&max_ttl=1m",
                "redlock://a,b,c?max_ttl=1m",
            ),
            (
                "mysql://h/d?access_lease_ms=9&lazy=1",
                "mysql://h/d?access_lease_ms=9",
            ),
            ("sqlite:a.db?cache=shared&fs=any", "sqlite:a.db?fs=any"),
            ("rediss://h?lazy=1#insecure", "rediss://h?skip_verify=true"),
            (
                "host=h dbname=d lazy=1 sslmode=disable",
                "postgres://h/d?sslmode=disable",
            ),
            ("jdbc:mariadb://h/d?lazy=1&user=u", "mariadb://u@h/d"),
        ] {
            assert_eq!(clean_url(text).unwrap(), cleaned);
        }
    }

    #[test]
    fn text_that_may_be_no_option_is_kept() {
        for text in [
            "memory:a?lazy=1",
            "custom://h?lazy=1",
            "sqlite:/what?now.db",
            "redis://h?prefix=a&lazy",
            "redis://h?lazy=1?prefix=a",
            "redis://h?lazy=1;prefix=a",
            "redis://h/0#note?lazy=1",
            "redis://h?db=1#note&lazy=1",
            "redis://:se@cr?lazy=et@h",
            "postgres://h/d?Pass_Word=a&lazy=1",
        ] {
            assert_eq!(clean_url(text).unwrap(), text);
            assert_eq!(url_warnings(text), [""; 0]);
        }
    }

    #[test]
    fn unknown_option_after_a_password_is_an_error() {
        for text in [
            "redis://h?password=a&hunter2=b",
            "jdbc:postgresql://h/d?password=a&hunter2=b",
            "host=h password=a hunter=b",
        ] {
            let message = clean_url(text).unwrap_err().to_string();

            assert!(
                message.contains("after its password") && !message.contains("hunter"),
                "{message}"
            );
        }
    }

    #[test]
    fn ignored_option_does_not_change_the_identity() {
        let url = clean_url("redis://h?lazy=hunter2&prefix=a").unwrap();

        assert_eq!(Url::parse(&url).identity(), "redis://h:6379/0?prefix=a");
    }
}
