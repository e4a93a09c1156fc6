//! The configuration of a fallback, from the URLs of its two stores.

use super::Timeouts;
use crate::engine::Reach;
use crate::engine::location::FALLBACK_KEY_PREFIX;
use crate::error::Error;
use crate::url::{Scheme, Url, UrlOption};
use std::sync::Arc;
use std::time::Duration;

/// What serves locks while the store is down.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Fallback {
    /// The URL of a database. It decides which store is in use, so it must always be up.
    Store(String),
    /// **Unsafe**: the process falls back to in-memory locks, which exclude no other process.
    /// Observers receive each use as [`EventKind::Unprotected`](crate::EventKind::Unprotected).
    LocalUnsafe,
    /// Like `Store`, for a URL that is already parsed. For the CLI.
    #[doc(hidden)]
    Parsed(Box<Url>),
}

impl Fallback {
    /// Parses the URL of the database, if there is one.
    pub(crate) fn database(&self) -> Result<Option<Url>, Error> {
        match self {
            Fallback::Store(url) => Url::parse(url).map(Some),
            Fallback::LocalUnsafe => Ok(None),
            Fallback::Parsed(url) => Ok(Some(Url::clone(url))),
        }
    }
}

impl From<&str> for Fallback {
    fn from(url: &str) -> Fallback {
        Fallback::Store(url.to_owned())
    }
}

impl From<String> for Fallback {
    fn from(url: String) -> Fallback {
        Fallback::Store(url)
    }
}

#[doc(hidden)]
impl From<&Url> for Fallback {
    fn from(url: &Url) -> Fallback {
        Fallback::Parsed(Box::new(url.clone()))
    }
}

impl std::fmt::Debug for Fallback {
    /// Hides the URL, since it may contain a password.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if *self == Fallback::LocalUnsafe {
            "LocalUnsafe"
        } else {
            "Store"
        })
    }
}

/// The URLs of the two stores, and the settings derived from them.
pub(crate) struct Config {
    /// The URL of Redis. `second` is that of the fallback.
    pub(crate) first: Url,
    /// The first URL without secrets. The database compares it between clients, which must all use
    /// the same first store.
    pub(crate) first_name: Arc<str>,
    pub(crate) second: Url,
    pub(crate) timeouts: Timeouts,
    /// Which processes can share the locks of the first store.
    pub(crate) reach: Reach,
    pub(crate) local_unsafe: bool,
}

/// For tests only: shortens the *access lease*, a process's permission to use one of the stores.
const LEASE_OPTION: &str = "access_lease_ms";

/// For tests only: names the first store, which tests reach at several addresses.
const NAME_OPTION: &str = "first_store";

impl Config {
    /// `database` is `None` for [`Fallback::LocalUnsafe`]. Fails if the first store does not support
    /// a fallback.
    pub(crate) fn parse(url: &Url, database: Option<Url>) -> Result<Config, Error> {
        let local_unsafe = database.is_none();
        let mut second = database.map_or_else(|| Url::parse("memory:"), Ok)?;

        let millis = second.take_option(LEASE_OPTION);
        let name = second.take_option(NAME_OPTION);
        let timeouts = millis
            .and_then(|millis| millis.parse().ok())
            .map_or(Timeouts::DEFAULT, |ms| {
                Timeouts::new(Duration::from_millis(ms))
            });

        // Connecting would report this too, but only once that server is up.
        if second.scheme.is_redis() {
            return Err(Error::config(
                "the fallback must be PostgreSQL or MySQL, not Redis",
            ));
        }

        if url.waits_for_replicas() {
            return Err(Error::config(
                "a client with a fallback cannot wait for replicas: remove the option replicas from the URL, or the fallback",
            ));
        }

        let first = match url.scheme {
            Scheme::Memory => url.clone(),
            scheme if scheme.is_redis() && local_unsafe => url.without_replica_wait(),
            scheme if scheme.is_redis() => with_key_prefix(url.clone()).without_replica_wait(),
            _ => {
                return Err(Error::config(
                    "only Redis supports a fallback: use the database as the store, without a fallback",
                ));
            }
        };

        let first_name = name.unwrap_or_else(|| url.fallback_identity()).into();
        let reach = if url.scheme_name == "memory" {
            Reach::Process
        } else {
            Reach::Network
        };

        Ok(Config {
            first,
            first_name,
            second,
            timeouts,
            reach,
            local_unsafe,
        })
    }
}

/// Appends [`FALLBACK_KEY_PREFIX`] to the URL's prefix.
///
/// A URL with a fragment such as `#insecure` has other keys. They are those of a client that
/// appends to the URL's text, and thus to the fragment. Running fleets have their locks there.
fn with_key_prefix(mut url: Url) -> Url {
    let has_fragment = !url.fragment.is_empty();
    if has_fragment && let Some(last) = url.options.last().filter(|last| last.is("prefix")) {
        // The suffix also ends up behind `#insecure`, which then has no effect.
        if last.value.is_some() {
            url.fragment.clear();
        }
        return url;
    }

    // Only these two read options after a fragment, and only if it follows their address.
    let has_host_list = matches!(url.scheme, Scheme::RedisCluster | Scheme::RedisSentinel);
    let loses_prefix = has_fragment && !(has_host_list && url.options.is_empty());
    let prefix = url.take_option("prefix");
    if loses_prefix {
        return url;
    }

    let prefix = prefix.as_deref().unwrap_or("leasehold:").to_owned() + FALLBACK_KEY_PREFIX;
    url.options.push(UrlOption::new("prefix", &prefix));
    url
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(url: &str) -> Config {
        parse_with(url, "postgres://h/db").unwrap()
    }

    fn parse_with(url: &str, database: &str) -> Result<Config, Error> {
        Config::parse(&Url::parse(url)?, Some(Url::parse(database)?))
    }

    #[test]
    fn fallback_locks_have_their_own_key_prefix() {
        assert_eq!(
            parse("redis://h").first.text(),
            "redis://h?prefix=leasehold:fallback:&replicas=0"
        );
        assert_eq!(
            parse("redlock://a,b,c?max_ttl=1s&prefix=x%3A").first.text(),
            "redlock://a,b,c?max_ttl=1s&prefix=x%3Afallback:"
        );
        assert!(parse_with("postgres://h/db", "mysql://h/db").is_err());
    }

    #[test]
    fn fragment_keeps_the_keys_of_running_fleets() {
        for (url, prefix) in [
            ("rediss://h#insecure", None),
            ("rediss://h?prefix=a#insecure", Some("a")),
            ("rediss://h?prefix=a&db=1#insecure", None),
            ("rediss+cluster://h#insecure", Some("leasehold:fallback:")),
            ("rediss://h?prefix=a&skip_verify=true", Some("afallback:")),
            (
                "rediss://h?prefix=a&protocol=3#insecure",
                Some("afallback:"),
            ),
            ("redis://:p#w@h?prefix=a%23", Some("a%23fallback:")),
        ] {
            assert_eq!(parse(url).first.option("prefix"), prefix, "{url}");
        }
    }

    #[test]
    fn fallback_options_are_removed_from_database_url() {
        let second = format!("postgres://h/db?{LEASE_OPTION}=500&sslmode=disable&{NAME_OPTION}=a");
        let config = parse_with("redis://h", &second).unwrap();
        assert_eq!(
            (&*config.second.text(), &*config.first_name),
            ("postgres://h/db?sslmode=disable", "a")
        );
    }

    #[test]
    fn first_store_name_omits_credentials() {
        assert_eq!(*parse("redis://me:hunter2@h/3").first_name, *"redis://h/3");
        assert_eq!(
            *parse("redis+unix:///run/a b?db=1&user=me&password=hunter2").first_name,
            *"redis+unix:///run/a%20b?db=1"
        );
        assert_eq!(
            *parse("redis+unix:///r?Password=hunter2").first_name,
            *"redis+unix:///r"
        );
    }
}
