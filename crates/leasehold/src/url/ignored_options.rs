//! Drops the options that do not concern locks.
//!
//! A *foreign* option is one that only other clients use, such as a pool size. No list of those is
//! ever complete, so an unknown option is dropped too, with a warning. But dropping it must neither
//! select other locks nor weaken the connection. An option whose name suggests that, or resembles
//! one of ours, stays in the URL, and the engine rejects it. Nor may a dropped option take such an
//! option with it, as it would after a wrong separator. So an unknown option is an error if:
//!
//! - its name resembles one of ours, as `prefx` does;
//! - its name suggests a server, a database, a prefix, TLS or a login, as `keyPrefix` does;
//! - it asks for TLS, durable writes or an emulator, as `transport=tls` and `fsync=true` do;
//! - its value hides such an option behind a comma, an escaped `&` or another wrong separator, as in
//!   `abortConnect=false,ssl=true`. That applies to foreign options too, but lists such as
//!   `sessionVariables=a=1,b=2` and labels such as `client_name=shop,region=eu` are accepted;
//! - it looks like a piece of a password with an unescaped `&` or `?`: it directly follows
//!   `password=`, has no `=` or follows a `#`, or some option contains an unescaped `@`.

use super::known::{FOREIGN_OPTIONS, important_options, is_known_option, is_tuning_option};
use super::opt_out::{is_verify_setting, parse_bool, parse_opt_out};
use super::parts::{Url, UrlOption, is_same_option};
use super::scheme::Scheme;
use crate::error::Error;
use percent_encoding::percent_decode_str;

impl Url {
    /// Drops the foreign and the harmless unknown options, so that their values, which may be
    /// secrets, reach no message and no store identity.
    pub(super) fn drop_ignored_options(&mut self) -> Result<(), Error> {
        // This check comes first, since the messages below name options.
        let is_foreign = self.foreign_test();
        self.reject_split_password(self.options().filter(|option| !is_foreign(option)))?;

        // Dropping options could change a password. Those of `memory:NAME` are a part of the name.
        let is_name = self.scheme == Scheme::Memory && !self.has_slashes;
        if is_name || self.may_have_password_in_options() {
            return Ok(());
        }

        let mut kept = Vec::new();
        let mut warnings = Vec::new();
        let mut follows_mark = false;
        for option in &self.options {
            if follows_mark && !is_foreign(option) && self.is_harmless(option) {
                return Err(Error::config(
                    "the URL has an unknown option after a #: write that # as %23",
                ));
            }
            follows_mark |= option.contains('#');

            reject_lock_option(option)?;
            if !is_foreign(option) && !self.is_harmless(option) {
                kept.push(option.clone());
                continue;
            }

            self.reject_gssapi_demand(option)?;
            self.reject_hidden_options(option)?;
            let warning = if is_foreign(option) {
                self.odd_value_warning(option)
            } else {
                let name = &option.name;
                Some(format!(
                    "the option {name:?} of the URL is unknown, and is ignored"
                ))
            };
            warnings.extend(warning.filter(|warning| !warnings.contains(warning)));
        }

        // The identity of the store omits a fragment together with the option before it.
        let is_last_dropped = self.options.last() != kept.last();
        self.options = kept;
        self.syntax_warnings.extend(warnings);
        if is_last_dropped {
            self.drop_fragment();
        }
        Ok(())
    }

    /// Returns a test for the options that are foreign to this URL.
    fn foreign_test(&self) -> impl Fn(&UrlOption) -> bool + use<> {
        let is_postgres = self.scheme == Scheme::Postgres;
        let may_have_tls = self.is_redis_with_tls() || !(self.scheme.is_redis() || self.is_local());
        let has_opt_out =
            self.is_marked_insecure() || self.options().any(|it| parse_opt_out(it).is_some());

        move |option| {
            // Some listed options must stay: PostgreSQL's `connect_timeout`, and the options about
            // certificate verification if one of them turns it off.
            let is_supported = is_postgres && option.name == "connect_timeout"
                || may_have_tls && has_opt_out && is_verify_setting(option);
            // `readOnly=false` asks for what is the default anyway.
            let is_default = option.is("readOnly") && parse_bool(option.value()) == Some(false);
            is_default || option.is_any(FOREIGN_OPTIONS) && !is_supported
        }
    }

    /// Rejects `?password=a&b` and `?password=a&b=c` among `options`, which would show the rest of
    /// the password as an unknown option.
    pub(super) fn reject_split_password<'a>(
        &self,
        options: impl Iterator<Item = &'a UrlOption>,
    ) -> Result<(), Error> {
        let options: Vec<&UrlOption> = options.collect();
        for pair in options.windows(2).filter(|pair| pair[0].is_password()) {
            let next = pair[1];
            let is_unknown =
                !is_known_option(next) || !next.is_any(FOREIGN_OPTIONS) && self.is_harmless(next);
            let problem = match next.value {
                // A bare `prefix` is a valid option: it selects the empty prefix.
                None if next.name != "prefix" => "an option without a name",
                Some(_) if is_unknown => "an unknown option after its password",
                _ => continue,
            };

            return Err(Error::config(format!(
                "the URL has {problem}: write ? and & of a password as %3F and %26"
            )));
        }
        Ok(())
    }

    /// True if an unknown option can be ignored. Text without `=` may be the rest of a prefix or of
    /// a file name.
    fn is_harmless(&self, option: &UrlOption) -> bool {
        // In `?a=1?prefix=x`, a wrong separator has made another option a part of the value.
        let mut later_items = option.value().split(['?', ';', ' ']).skip(1);
        let hides_option = later_items.any(|item| item.contains('='));

        let is_near_miss = |own: &&str| resembles(&option.name, own);
        self.scheme != Scheme::Memory
            && option.value.is_some()
            && is_name(&option.name)
            && !hides_option
            && !may_matter(option)
            && !important_options(self).iter().any(is_near_miss)
    }

    /// Rejects an ignored option whose value hides one that matters, as in `?lazy=1,prefix=shop`.
    /// The error shows no part of the value, which may be a secret.
    fn reject_hidden_options(&self, ignored: &UrlOption) -> Result<(), Error> {
        let value = unescape(ignored.value());
        let kind = ValueKind::of(&ignored.name, &value);
        let important = important_options(self);

        for (at, separator) in value.match_indices(SEPARATORS) {
            let item = value[at + 1..].split(SEPARATORS).next().unwrap_or_default();
            let (name, given) = item.split_once('=').unwrap_or_default();
            let hidden = UrlOption::new(name.trim_matches([' ', '+']), given);
            if !is_name(&hidden.name) || self.is_needless(&hidden) {
                continue;
            }

            // No kind of value has an `&` of its own before a pair.
            let is_important = hidden.is_any(&important);
            let matters = match kind {
                ValueKind::Text if separator != "&" => false,
                ValueKind::List if separator != "&" => is_important,
                ValueKind::Label if separator != "&" => is_important || NO_LABEL.matches(name),
                _ => is_important || may_matter(&hidden),
            };
            if matters {
                return Err(Error::config(format!(
                    "the option {:?} of the URL is ignored, but its value contains another option that may select the locks, TLS or a login: separate options with a plain &",
                    ignored.name
                )));
            }
        }
        Ok(())
    }

    /// True for a hidden option whose absence selects the same locks, and weakens nothing.
    fn is_needless(&self, hidden: &UrlOption) -> bool {
        let value = hidden.value().trim();
        let is_default = match letters(&hidden.name).as_str() {
            "ssl" | "tls" | "usessl" => parse_bool(value) == Some(false),
            "defaultdatabase" => value == "0",
            "db" => value == "0" && self.selects_first_redis_database(),
            // Where commas separate the options, as in StackExchange.Redis, this labels the client.
            "name" => true,
            _ => false,
        };
        is_default || hidden.is_any(FOREIGN_OPTIONS) || is_tuning_option(hidden)
    }

    fn selects_first_redis_database(&self) -> bool {
        let in_path = self.path.trim_end_matches('/').rsplit('/').next();
        let database = self.option("db").or(in_path).unwrap_or_default();
        let number = percent_decode_str(database).decode_utf8_lossy();
        self.scheme.is_redis() && number.parse().unwrap_or(0_u32) == 0
    }
}

/// Rejects an option that promises a protection which the URL cannot give.
fn reject_lock_option(option: &UrlOption) -> Result<(), Error> {
    let remedy = if option.is_any(&["ttl", "lock_delay", "min_hold", "max_hold"]) {
        "set it on the lock instead"
    } else if option.is_any(&["durable", "sync"]) {
        "on Redis, use replicas=auto or a lock's option fsync; in other stores, the server's settings decide"
    } else {
        return Ok(());
    };

    Err(Error::config(format!(
        "the option {:?} has no effect in a URL: {remedy}",
        option.name
    )))
}

/// What people and other formats write between two options.
const SEPARATORS: [char; 4] = ['&', ',', ';', '?'];

/// What the separators in the value of an ignored option may mean.
enum ValueKind {
    /// SQL or the application's own attributes, which contain no options.
    Text,
    /// Such as `sessionVariables=a=1,foreign_key_checks=0`. Many of its items have names that would
    /// suggest an option, so only our own names count.
    List,
    /// Such as `client_name=shop,region=eu`, whose items often describe where the client runs.
    Label,
    /// A single value, which has no separators of its own.
    Single,
}

impl ValueKind {
    fn of(name: &str, value: &str) -> ValueKind {
        let first_word = value.split([' ', '+']).next().unwrap_or_default();
        let first_item = value.split(SEPARATORS).next().unwrap_or_default();

        if letters(first_word) == "set" || letters(name).ends_with("attributes") {
            ValueKind::Text
        } else if first_item.contains('=') {
            ValueKind::List
        } else if is_same_option(name, "client_name") {
            ValueKind::Label
        } else {
            ValueKind::Single
        }
    }
}

fn is_name(text: &str) -> bool {
    let is_name_char = |c: char| c.is_ascii_alphanumeric() || "_-.".contains(c);
    !text.is_empty() && text.chars().all(is_name_char)
}

fn may_matter(option: &UrlOption) -> bool {
    let name = &option.name;
    SECURITY.matches(name) || suggests_location(name) || is_demand(name, option.value())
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

/// What other clients' options for the database, the prefix, TLS and the login have in their names,
/// and the items of a label do not.
const NO_LABEL: Terms = Terms {
    stems: &[
        "cert",
        "database",
        "dbi",
        "pass",
        "prefix",
        "ssl",
        "tls",
        "transport",
    ],
    words: &["auth", "db"],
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

/// Returns a name in lower case, without its separators, which include dots.
fn letters(name: &str) -> String {
    words(name).concat()
}

/// True if `name` is the option `own`, or may be a misspelling of it.
fn resembles(name: &str, own: &str) -> bool {
    let own = letters(own);
    // Two changes turn a short name into an unrelated word.
    let max_edits = if own.len() < 6 { 1 } else { 2 };
    strsim::osa_distance(&letters(name), &own) <= max_edits
}

#[cfg(test)]
mod tests {
    use crate::url::tests::{parse, text_of, warnings_of};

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

            let warnings = warnings_of(&text);

            assert_eq!(text_of(&text).unwrap(), *store);
            assert_eq!(
                warnings,
                [format!(
                    "the option {name:?} of the URL is unknown, and is ignored"
                )]
            );
        }
    }

    #[test]
    fn option_of_a_lock_is_an_error() {
        for store in STORES {
            for name in "ttl TTL lock_delay lockDelay min-hold max_hold durable sync".split(' ') {
                let error = text_of(&format!("{store}?lazy=1&{name}=hunter2")).unwrap_err();

                let message = error.to_string();
                assert!(message.contains("has no effect in a URL"), "{message}");
                assert!(!message.contains("hunter2"), "{message}");
            }
            for name in ["cache_ttl", "syncTimeout", "async", "max_idle"] {
                assert_eq!(text_of(&format!("{store}?{name}=1")).unwrap(), store);
            }
        }
        assert_eq!(text_of("memory:a?ttl=1").unwrap(), "memory:a?ttl=1");
    }

    #[test]
    fn near_miss_of_replicas_matters_only_to_redis() {
        for store in STORES {
            let text = format!("{store}?replies=1");

            let is_kept = text_of(&text).unwrap() == text;

            assert_eq!(is_kept, store.starts_with("red"), "{store}");
            assert_eq!(warnings_of(&text).is_empty(), is_kept, "{store}");
        }
    }

    #[test]
    fn listed_options_of_other_clients_get_no_warning() {
        for store in STORES {
            let text = format!("{store}?pool_size=5");

            assert_eq!(text_of(&text).unwrap(), store);
            assert_eq!(warnings_of(&text), [""; 0]);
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

                assert_eq!(text_of(&text).unwrap(), text);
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
                assert_eq!(text_of(&text).unwrap(), text);
            }
            for option in others.split(' ') {
                assert_eq!(text_of(&format!("{store}?{option}")).unwrap(), store);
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

                    let message = text_of(&text).expect_err(&text).to_string();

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

            assert!(text_of(&text).is_err(), "{text}");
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
                assert_eq!(text_of(&format!("{store}?{query}")).unwrap(), store);
            }
        }
    }

    #[test]
    fn label_and_default_database_hide_nothing() {
        for (url, is_valid) in [
            ("redis://h?client_name=shop,region=eu", true),
            ("redis://h?clientName=shop,service=cart,role=web", true),
            ("redis://h?client_name=shop;node=b", true),
            ("redis://h?timeout=5;db=0", true),
            ("redis://h/0?timeout=5;db=0", true),
            ("redis+sentinel://h/main?timeout=5;db=0", true),
            ("redis://h?client_name=shop,prefix=a", false),
            ("redis://h?client_name=shop,keyPrefix=a", false),
            ("redis://h?client_name=shop,defaultDatabase=2", false),
            ("redis://h?client_name=shop,ssl=true", false),
            ("redis://h?client_name=shop%26region=eu", false),
            ("redis://h?timeout=5;db=1", false),
            ("redis://h/3?timeout=5;db=0", false),
            ("redis://h?db=3&timeout=5;db=0", false),
            ("postgres://h/app?timeout=5;db=0", false),
        ] {
            let expected = is_valid.then(|| url.split('?').next().unwrap());

            assert_eq!(text_of(url).ok().as_deref(), expected, "{url}");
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
            assert_eq!(text_of(text).unwrap(), cleaned);
        }
    }

    #[test]
    fn text_that_may_be_no_option_is_kept() {
        for text in [
            "memory:a?lazy=1",
            "sqlite:/what?now.db",
            "redis://h?prefix=a&lazy",
            "redis://h?lazy=1?prefix=a",
            "redis://h?lazy=1;prefix=a",
            "redis://:se@cr?lazy=et@h",
        ] {
            assert_eq!(text_of(text).unwrap(), text);
            assert_eq!(warnings_of(text), [""; 0]);
        }
    }

    #[test]
    fn unknown_option_after_a_password_is_an_error() {
        for text in [
            "redis://h?password=a&hunter2=b",
            "jdbc:postgresql://h/d?password=a&hunter2=b",
            "postgres://h/d?Pass_Word=a&hunter2=b",
            "host=h password=a hunter=b",
        ] {
            let message = text_of(text).unwrap_err().to_string();

            assert!(
                message.contains("after its password") && !message.contains("hunter"),
                "{message}"
            );
        }
    }

    #[test]
    fn ignored_option_does_not_change_the_identity() {
        let url = text_of("redis://h?lazy=hunter2&prefix=a").unwrap();

        assert_eq!(parse(&url).identity(), "redis://h:6379/0?prefix=a");
    }
}
