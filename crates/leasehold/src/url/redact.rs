//! Formats a URL for messages, without user and password.
//!
//! A password with unescaped characters can be split in the wrong place, so that a part of it looks
//! like a path or an option. Wherever that is possible, these functions hide the text.

use super::parse::Url;
use super::scheme::Scheme;
use crate::error::Error;
use std::fmt;

const MAX_SHOWN_VALUE_CHARS: usize = 40;

impl Url<'_> {
    /// Returns the URL for display: `…` replaces the login, and options with a user or a password
    /// are left out.
    pub fn redacted(&self) -> String {
        let (has_login, rest) = self.public_part();
        format!("{}{}{rest}", self.head, if has_login { "…@" } else { "" })
    }

    /// Returns the URL without its login, and without options that hold a user or a password.
    pub fn without_login(&self) -> String {
        format!("{}{}", self.head, self.public_part().1)
    }

    /// Names the store and its address for a message, as in `Redis at cache:6379`.
    #[doc(hidden)]
    pub fn title(&self) -> String {
        let (_, rest) = self.public_part();
        let url = Url {
            tail: &rest,
            ..*self
        }
        .split_at(None);
        let host = Some(url.hosts()).filter(|host| !host.is_empty());

        let kind = match self.scheme() {
            Some(Scheme::Objects) => return format!("the bucket {}", url.hosts()),
            Some(Scheme::Kubernetes) => {
                return format!("Kubernetes, namespace {}", host.unwrap_or("of this user"));
            }
            Some(Scheme::Sqlite) => "the lock file",
            Some(Scheme::Postgres) => "PostgreSQL",
            Some(Scheme::MySql) if self.scheme_name() == "mariadb" => "MariaDB",
            Some(Scheme::MySql) => "MySQL",
            Some(Scheme::Etcd) => "etcd",
            Some(Scheme::ZooKeeper) => "ZooKeeper",
            Some(
                Scheme::Redis | Scheme::RedisSentinel | Scheme::RedisCluster | Scheme::Redlock,
            ) => "Redis",
            Some(Scheme::Memory) | None => "the store",
        };

        // A PostgreSQL URL may have its host in an option.
        format!(
            "{kind} at {}",
            host.or(url.option("host")).unwrap_or(url.address)
        )
    }

    /// Returns whether there is a login, and the text after it that is safe to show.
    fn public_part(&self) -> (bool, String) {
        // A connection string of an unknown form may have its password anywhere.
        if self.scheme().is_none() && !self.has_slashes() && self.scheme_name() != "simulated" {
            return (false, "…".to_owned());
        }

        let rest = self.without_secrets();
        // If the login is absent or has unescaped characters, any later `@` may end a password. All
        // text up to the last one is then hidden.
        let is_unambiguous =
            self.is_local() || self.login.is_some_and(|login| !login.contains(['/', '?']));
        match rest.rsplit_once('@') {
            Some((_, rest)) if !is_unambiguous => (true, rest.to_owned()),
            _ => (self.login.is_some(), rest),
        }
    }

    /// Returns hosts, path and options, without options such as `user` and `sentinel_password`.
    pub(super) fn without_secrets(&self) -> String {
        let is_harmless = |option: &&str| {
            let name = option.split('=').next().unwrap_or_default();
            // The stores also accept `Password` and `PASS_WORD`.
            let name = name.replace(['-', '_'], "").to_ascii_lowercase();
            !["user", "password"]
                .iter()
                .any(|secret| name.ends_with(secret))
        };

        let options = self.query.iter().flat_map(|query| query.split('&'));
        with_options(
            self.address,
            &options.filter(is_harmless).collect::<Vec<_>>(),
        )
    }
}

/// Appends options to a URL that has none.
pub(crate) fn with_options(base: &str, options: &[&str]) -> String {
    if options.is_empty() {
        base.to_owned()
    } else {
        format!("{base}?{}", options.join("&"))
    }
}

/// Returns the error for an invalid option value. `url` is the URL, or its query. The value is
/// replaced by `…` if it may contain a secret, or be the rest of an unescaped password.
pub(crate) fn invalid_option(url: &str, name: &str, value: &str, expected: &str) -> Error {
    let tail = url
        .split_once("://")
        .map_or(url, |(_, tail)| tail)
        .to_ascii_lowercase();

    // The value is hidden if it looks like a login or a connection string itself, if the URL's
    // login has an unescaped separator, or if another option follows `password=`.
    let may_be_secret = value.replace("://", "").contains(['@', '=', ':'])
        || tail
            .rsplit_once('@')
            .is_some_and(|(login, _)| login.contains(['/', '?', '#', '&']))
        || tail
            .split_once("password=")
            .is_some_and(|(_, rest)| rest.contains('&'));

    let length = if may_be_secret {
        0
    } else {
        MAX_SHOWN_VALUE_CHARS
    };
    let mut shown: String = value.chars().take(length).collect();
    shown.extend((shown.len() < value.len()).then_some('…'));
    Error::config(format!("invalid {name} {shown:?}: expected {expected}"))
}

/// The error for an option that is not known. A name with other characters may be a part of a
/// password, and is not shown.
pub(crate) fn unknown_option(option: &str, known: &str) -> Error {
    let name = option.split('=').next().unwrap_or_default();
    if name.is_empty()
        || !name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "_-.".contains(c))
    {
        return Error::config(
            "the URL has an invalid option name: remove any spaces, and write @ ? & of a password as %40 %3F %26",
        );
    }

    Error::config(format!(
        "the option {name:?} of the URL is unknown; valid ones are {known}"
    ))
}

impl fmt::Debug for Url<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.redacted())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::url::clean_url;

    #[test]
    fn no_part_of_password_is_shown() {
        let forms = [
            "redis://u:PW@h/0",
            "rediss+cluster://:PW@a,b?prefix=x",
            "postgres://u:PW@h:1/db?sslmode=require",
            "etcd://u:PW@h:1?prefix=x",
            "postgres://h:1/db?password=PW&schema=x",
            "postgres://h/db?user=me@server&password=PW",
            "redis+unix:///s?db=1&Pass_Word=PW",
            "redis+sentinel://h:1/n?sentinel_password=PW",
            "redis:u:PW@h",
        ];

        for form in forms {
            for password in [
                "QQ",
                "QQ@QQ",
                "QQ/QQ",
                "QQ?QQ",
                "QQ#QQ",
                "QQ:QQ",
                "QQ?QQ=QQ@QQ",
            ] {
                let text = clean_url(&form.replace("PW", password)).unwrap();
                let url = Url::parse(&text);
                for shown in [url.redacted(), url.without_login(), url.title()] {
                    assert!(!shown.contains("QQ"), "{text} is shown as {shown}");
                }
            }
        }
    }

    #[test]
    fn only_login_is_redacted() {
        for (url, redacted, title) in [
            ("redis://h:1/0", "redis://h:1/0", "Redis at h:1"),
            (
                "redis://u:p@h?prefix=a@b",
                "redis://…@h?prefix=a@b",
                "Redis at h",
            ),
            (
                "redis+unix:///s?db=1&user=u",
                "redis+unix:///s?db=1",
                "Redis at /s",
            ),
            (
                "postgres:///d?host=h&user=a@b",
                "postgres:///d?host=h",
                "PostgreSQL at h",
            ),
            ("mariadb://u@h/d", "mariadb://…@h/d", "MariaDB at h"),
            (
                "sqlite:///a@b/c.db",
                "sqlite:///a@b/c.db",
                "the lock file at /a@b/c.db",
            ),
            ("s3://b/locks", "s3://b/locks", "the bucket b"),
            (
                "kubernetes://",
                "kubernetes://",
                "Kubernetes, namespace of this user",
            ),
        ] {
            let url = Url::parse(url);

            assert_eq!((&*url.redacted(), &*url.title()), (redacted, title));
        }
    }
}
