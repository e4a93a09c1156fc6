//! Decides which unknown options are ignored.
//!
//! No list of other clients' options is ever complete, so an unknown one only gets a warning. But
//! ignoring it must neither select other locks nor weaken the connection. An option whose name
//! suggests that, or resembles one of ours, stays in the URL, and the engine rejects it. Nor may an
//! ignored option take such an option with it, as it would after a wrong separator.

use super::known::{FOREIGN_OPTIONS, is_tuning_option, options_of};
use super::opt_out::{has_insecure_mark, is_redis_with_tls, parse_bool};
use super::parse::{LOGIN_OPTIONS, Url, has_name, is_same_option};
use super::redact::with_options;
use super::scheme::Scheme;
use crate::error::Error;
use percent_encoding::percent_decode_str;

/// Removes the unknown options that are harmless, so that their values, which may be secrets, reach
/// no message and no store identity.
pub(super) fn strip_unknown_options(text: &str, warnings: &mut Vec<String>) -> String {
    let url = Url::parse(text);
    let Some((scheme, query)) = scheme_and_query(&url) else {
        return text.to_owned();
    };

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
        if !is_foreign(name) && !warnings.contains(&warning) {
            warnings.push(warning);
        }
        if is_redis_with_tls(url.scheme_name()) && has_insecure_mark(option) {
            // `#insecure` is removed with the option before it. This option means the same.
            kept.push("skip_verify=true");
        }
    }

    with_options(&text[..text.len() - query.len() - 1], &kept)
}

/// Rejects a URL in which an option that would be ignored hides one that matters, as in
/// `?lazy=1,prefix=shop`. The error shows no part of the value, which may be a secret.
pub(super) fn reject_hidden_options(text: &str) -> Result<(), Error> {
    let url = Url::parse(text);
    let Some((scheme, query)) = scheme_and_query(&url) else {
        return Ok(());
    };
    if url.address.contains('#') {
        return Ok(());
    }

    let before_fragment = query.split('#').next().unwrap_or_default();
    for option in before_fragment.split('&') {
        let (name, value) = option.split_once('=').unwrap_or_default();
        let is_ignored = is_foreign(name) || harmless_name(option, scheme).is_some();

        if is_ignored && hides_important_option(name, value, scheme) {
            return Err(Error::config(format!(
                "the option {name:?} of the URL is ignored, but its value contains another option that may select the locks, TLS or a login: separate options with a plain &"
            )));
        }
    }
    Ok(())
}

/// `None` unless the text after the `?` certainly consists of options.
fn scheme_and_query<'a>(url: &Url<'a>) -> Option<(Scheme, &'a str)> {
    // An option with an `@` may be the rest of a password that contains `?`.
    let is_login = |option| LOGIN_OPTIONS.iter().any(|name| has_name(option, name));
    if url
        .options()
        .any(|option| option.contains('@') && !is_login(option))
    {
        return None;
    }

    // All of a `memory:` URL is the store's name.
    let scheme = url.scheme().filter(|scheme| *scheme != Scheme::Memory);
    scheme.zip(url.query)
}

fn is_foreign(name: &str) -> bool {
    FOREIGN_OPTIONS
        .iter()
        .any(|listed| is_same_option(listed, name))
}

fn is_name(text: &str) -> bool {
    let is_name_char = |c: char| c.is_ascii_alphanumeric() || "_-.".contains(c);
    !text.is_empty() && text.chars().all(is_name_char)
}

fn is_password(option: &str) -> bool {
    letters(option.split('=').next().unwrap_or_default()).ends_with("password")
}

/// Returns the name of `NAME=VALUE` if the option can be ignored. Text without `=` may be the rest
/// of a prefix or of a file name.
fn harmless_name(option: &str, scheme: Scheme) -> Option<&str> {
    let (name, value) = option.split_once('=')?;

    // In `?a=1?prefix=x`, a wrong separator has made another option a part of the value.
    let hides_option = value
        .split(['?', ';', ' '])
        .skip(1)
        .any(|part| part.contains('='));

    let is_harmless = is_name(name)
        && !hides_option
        && !options_of(scheme).any(|own| resembles(name, own))
        && !may_matter(name, value);
    is_harmless.then_some(name)
}

fn may_matter(name: &str, value: &str) -> bool {
    SECURITY.matches(name) || suggests_location(name) || is_demand(name, value)
}

/// True for the options that matter only with some values: those that ask for TLS, for another
/// database, for durable writes or for Azure's emulator.
fn is_demand(name: &str, value: &str) -> bool {
    let name = letters(name);
    if name == "transport" {
        return SECURITY.matches(value) && !value.eq_ignore_ascii_case("http");
    }

    if name == "dbid" {
        return value != "0";
    }

    let is_switch = name == "rediss" || name == "fsync" || name.ends_with("emulator");
    is_switch && parse_bool(value) != Some(false)
}

/// True if a separator in `value` is followed by an option that must not be ignored.
fn hides_important_option(option_name: &str, value: &str, scheme: Scheme) -> bool {
    let value = unescape(value);

    // These are the application's own text, whose commas and semicolons separate no options.
    let is_sql = letters(value.split([' ', '+']).next().unwrap_or_default()) == "set";
    let is_free_text = is_sql || letters(option_name).ends_with("attributes");

    // The items of a list such as `sessionVariables=a=1,foreign_key_checks=0` are no options, and
    // many have names that would suggest one. So only our own names count after its commas.
    let first_item = value.split(SEPARATORS).next().unwrap_or_default();
    let is_list = first_item.contains('=');

    value.match_indices(SEPARATORS).any(|(at, separator)| {
        let item = value[at + 1..].split(SEPARATORS).next().unwrap_or_default();
        let (name, given) = item.split_once('=').unwrap_or_default();
        let name = name.trim_matches([' ', '+']);

        let is_text = is_free_text && separator != "&";
        if is_text || !is_name(name) || changes_nothing(name, given.trim()) {
            return false;
        }

        let is_own = options_of(scheme).any(|own| is_same_option(own, name));
        let is_list_item = is_list && separator != "&";
        is_own || !is_list_item && may_matter(name, given)
    })
}

/// True for a hidden option whose absence selects the same locks, and weakens nothing.
fn changes_nothing(name: &str, value: &str) -> bool {
    let is_default = match letters(name).as_str() {
        "ssl" | "tls" | "usessl" => parse_bool(value) == Some(false),
        "defaultdatabase" => value == "0",
        // Where commas separate the options, as in StackExchange.Redis, this labels the client.
        "name" => true,
        _ => false,
    };
    is_default || is_foreign(name) || is_tuning_option(name)
}

/// What people and other formats write between two options.
const SEPARATORS: [char; 4] = ['&', ',', ';', '?'];

/// Undoes percent-encoding, also a second one, and the escapes that JSON and JavaScript have for `&`
/// and `=`.
fn unescape(value: &str) -> String {
    let mut encoded = value.to_owned();
    for prefix in ["\\u00", "\\x", "%25"] {
        encoded = encoded.replace(prefix, "%");
    }
    percent_decode_str(&encoded)
        .decode_utf8_lossy()
        .into_owned()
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
        "branch", "db", "dir", "directory", "dsn", "file", "filename", "index", "ip",
        "node", "nodes", "ns", "pipe", "port", "ports", "root", "scheme", "select", "store",
        "table", "uri", "url", "urls", "vfs",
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
    fn near_miss_of_replicas_matters_only_to_redis() {
        for store in STORES {
            let text = format!("{store}?replies=1");

            let is_kept = clean_url(&text).unwrap() == text;

            assert_eq!(is_kept, store.starts_with("red"), "{store}");
            assert_eq!(url_warnings(&text).is_empty(), is_kept, "{store}");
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
    fn option_may_matter_because_of_its_value() {
        let demands = "transport=tls Transport=SSL transport=https rediss=true dbid=3 fsync=true \
            fsync=always use_emulator=true azure_storage_use_emulator=1";
        let others = "transport=tcp transport=http rediss=false fsync=off use_emulator=False";

        for store in STORES {
            for option in demands.split(' ') {
                let text = format!("{store}?{option}");
                assert_eq!(clean_url(&text).unwrap(), text);
            }
            for option in others.split(' ') {
                assert_eq!(clean_url(&format!("{store}?{option}")).unwrap(), store);
            }
        }
    }

    #[test]
    fn ignored_option_must_not_hide_one_that_matters() {
        let ignored = [
            "lazy=1",
            "pool_size=5",
            "lazy=1,b=2",
            "sessionVariables=a=1",
        ];
        let separators = [",", "%2C", "%26", "%2526", r"\u0026", r"\\u0026", r"\x26"];
        let hidden = [
            "prefix=hunter2",
            "SSL=hunter2",
            "user=hunter2",
            "db%3Dhunter2",
        ];

        for store in STORES {
            for (ignored, hidden) in ignored.iter().flat_map(|a| hidden.map(|b| (a, b))) {
                for separator in separators {
                    let text = format!("{store}?{ignored}{separator}{hidden}");

                    let message = clean_url(&text).expect_err(&text).to_string();

                    assert!(message.contains("with a plain &"), "{text}: {message}");
                    assert!(!message.contains("hunter2"), "{message}");
                }
            }
        }
    }

    #[test]
    fn hidden_option_of_another_client_is_rejected() {
        for query in [
            "abortConnect=false,connectTimeout=500,defaultDatabase=2",
            "lazy=1,transport=tls",
            "timeout=5;prefix=a",
            "timeout=5?prefix=a",
            "timeout=5, ssl=true",
            "timeout=5,%20ssl%20=%20true",
            "abortConnect=false,ssl=false,prefix=a",
            "init_command=SET%20a=1%26prefix=a",
            r"sessionVariables=a=1\u0026keyPrefix=a",
        ] {
            let text = format!("redis://h?{query}");

            assert!(clean_url(&text).is_err(), "{text}");
        }
    }

    #[test]
    fn value_with_harmless_items_is_ignored() {
        for query in [
            "sessionVariables=a=1,b=2",
            "sessionVariables=sql_mode='ANSI,NO_ZERO_DATE',wait_timeout=60",
            "sessionVariables=a=1,foreign_key_checks=0,character_set_server=utf8mb4",
            "sessionVariables=a%3D1%2Ctmp_table_size%3D9",
            "connectionAttributes=host:a,user:b",
            "charset=utf8mb4,utf8",
            "search_path=app,user",
            "abortConnect=false,connectTimeout=500,syncTimeout=500",
            "abortConnect=false,ssl=false,name=web,defaultDatabase=0",
            "init_command=SET%20foreign_key_checks=0",
            "init_command=SET%20innodb_strict_mode=1,sql_require_primary_key=0",
            "initSql=SET+NAMES+utf8mb4,collation_server=utf8mb4_bin",
            "sessionVariables=sql_mode%20=%20ANSI,foreign_key_checks=0",
            "connectionAttributes=app=shop,host=web1",
            "dbid=0",
            "lazy=1,b=2",
            "lazy=1,serverTimezone=UTC",
            "lazy=1,transport=tcp",
            r"lazy=1\u0026pool_size=5",
            "client_name=R%26D",
        ] {
            for store in STORES {
                assert_eq!(clean_url(&format!("{store}?{query}")).unwrap(), store);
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
