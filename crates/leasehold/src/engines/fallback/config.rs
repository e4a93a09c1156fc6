//! The configuration of a fallback, from the URLs of its two stores.

use super::Timeouts;
use crate::engine::Reach;
use crate::engine::location::FALLBACK_KEY_PREFIX;
use crate::error::Error;
use crate::url::{Scheme, Url, is_same_option, with_options};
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
    pub(crate) first: String,
    /// The first URL without secrets. The database compares it between clients, which must all use
    /// the same first store.
    pub(crate) first_name: Arc<str>,
    pub(crate) second: String,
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
    /// Parses both URLs. Fails if the first store does not support a fallback.
    pub(crate) fn parse(url: &str, fallback: Fallback) -> Result<Config, Error> {
        let local_unsafe = fallback == Fallback::LocalUnsafe;
        let second = if let Fallback::Store(url) = fallback {
            url
        } else {
            "memory:".to_owned()
        };

        let (second, millis) = take_option(&second, LEASE_OPTION);
        let (second, name) = take_option(&second, NAME_OPTION);
        let timeouts = millis
            .and_then(|millis| millis.parse().ok())
            .map_or(Timeouts::DEFAULT, |ms| {
                Timeouts::new(Duration::from_millis(ms))
            });

        // Connecting would report this too, but only once that server is up.
        if Url::parse(&second).scheme().is_some_and(Scheme::is_redis) {
            return Err(Error::config(
                "the fallback must be PostgreSQL or MySQL, not Redis",
            ));
        }

        if Url::parse(url).waits_for_replicas() {
            return Err(Error::config(
                "a client with a fallback cannot wait for replicas: remove the option replicas from the URL, or the fallback",
            ));
        }

        let scheme = Url::parse(url).scheme();
        let first = match scheme {
            Some(Scheme::Memory) => url.to_owned(),
            #[cfg(feature = "_simulation")]
            None if url.starts_with("simulated:") => url.to_owned(),
            Some(scheme) if scheme.is_redis() => {
                if local_unsafe {
                    url.to_owned()
                } else {
                    with_key_prefix(url)
                }
            }
            _ => {
                return Err(Error::config(
                    "only Redis supports a fallback: use the database as the store, without a fallback",
                ));
            }
        };

        let first_name = name
            .unwrap_or_else(|| Url::parse(url).fallback_identity())
            .into();
        let reach = if scheme == Some(Scheme::Memory) {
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

/// Removes the option `name` from a URL, and returns its value.
fn take_option(url: &str, name: &str) -> (String, Option<String>) {
    let Some((base, options)) = url.split_once('?') else {
        return (url.to_owned(), None);
    };

    let (matching, rest): (Vec<&str>, Vec<&str>) = options
        .split('&')
        .partition(|option| is_same_option(option.split('=').next().unwrap_or_default(), name));
    let rest = with_options(base, &rest);

    let value = |option: &&str| {
        option
            .split_once('=')
            .map_or("", |(_, value)| value)
            .to_owned()
    };
    (rest, matching.first().map(value))
}

fn with_key_prefix(url: &str) -> String {
    let (url, prefix) = take_option(url, "prefix");
    let separator = if url.contains('?') { '&' } else { '?' };
    format!(
        "{url}{separator}prefix={}{FALLBACK_KEY_PREFIX}",
        prefix.as_deref().unwrap_or("leasehold:")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(url: &str) -> Config {
        Config::parse(url, "postgres://h/db".into()).unwrap()
    }

    #[test]
    fn fallback_locks_have_their_own_key_prefix() {
        assert_eq!(
            parse("redis://h").first,
            "redis://h?prefix=leasehold:fallback:"
        );
        assert_eq!(
            parse("redlock://a,b,c?max_ttl=1s&prefix=x%3A").first,
            "redlock://a,b,c?max_ttl=1s&prefix=x%3Afallback:"
        );
        assert!(Config::parse("postgres://h/db", "mysql://h/db".into()).is_err());
    }

    #[test]
    fn fallback_options_are_removed_from_database_url() {
        let second = format!("postgres://h/db?{LEASE_OPTION}=500&sslmode=disable&{NAME_OPTION}=a");
        let config = Config::parse("redis://h", second.as_str().into()).unwrap();
        assert_eq!(
            (&*config.second, &*config.first_name),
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
