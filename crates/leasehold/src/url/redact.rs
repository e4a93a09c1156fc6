//! Formats a URL for messages, without user and password.
//!
//! A password with unescaped characters can be split in the wrong place, so that a part of it looks
//! like a path or an option. Wherever that is possible, these functions hide the text.

use super::known::{LOGIN_OPTIONS, settings_of};
use super::parts::{Url, UrlOption};
use super::scheme::Scheme;
use super::settings::host_and_port;
use crate::error::Error;
use std::fmt;

const MAX_SHOWN_VALUE_CHARS: usize = 40;

impl Url {
    /// Returns the URL for display: `…` replaces the login, and options with a user or a password
    /// are left out. If the password may be elsewhere, only the scheme is shown.
    pub fn redacted(&self) -> String {
        if self.may_hide_password() {
            return self.head() + "…";
        }
        let login = if self.login.is_some() { "…@" } else { "" };
        self.head() + login + &self.without_secrets().tail()
    }

    /// True if the URL contains a user or a password, or may do so.
    pub fn has_secret(&self) -> bool {
        self.redacted() != self.text()
    }

    /// Names the store and its address for a message, as in `Redis at cache:6379`.
    pub fn title(&self) -> String {
        let hosts = self.hosts_text();
        let address = match &*hosts {
            _ if self.may_hide_password() => "…",
            // A PostgreSQL URL may have its host in an option.
            "" => self.option("host").unwrap_or(&self.path),
            hosts => hosts,
        };

        let kind = match self.scheme {
            Scheme::Objects => return format!("the bucket {address}"),
            Scheme::Kubernetes if !self.has_hosts() => {
                return "Kubernetes, namespace of this user".to_owned();
            }
            Scheme::Kubernetes => return format!("Kubernetes, namespace {address}"),
            Scheme::Sqlite => "the lock file",
            Scheme::Postgres => "PostgreSQL",
            Scheme::MySql if self.scheme_name == "mariadb" => "MariaDB",
            Scheme::MySql => "MySQL",
            Scheme::Etcd => "etcd",
            Scheme::ZooKeeper => "ZooKeeper",
            Scheme::Redis | Scheme::RedisSentinel | Scheme::RedisCluster | Scheme::Redlock => {
                "Redis"
            }
            Scheme::Memory => "the store",
        };
        format!("{kind} at {address}")
    }

    /// Returns the URL without its login, and without options such as `user` and
    /// `sentinel_password`.
    pub(crate) fn without_secrets(&self) -> Url {
        let mut url = self.clone();
        url.login = None;
        url.options.retain(|option| !option.is_secret());
        url
    }

    /// True if a part of a password may have been taken for a host, the path or another option.
    fn may_hide_password(&self) -> bool {
        // Any later `@` may end the password. One in a setting is plausible after a clear login.
        let has_clear_login = self
            .login
            .as_ref()
            .is_some_and(|it| !it.contains(&['/', '?']));
        let settings = settings_of(self);
        let is_suspect = |option: &UrlOption| {
            let may_end_login =
                option.contains('@') && !(has_clear_login && option.is_any(&settings));
            let has_password = option.value().to_ascii_lowercase().contains("password=");
            (may_end_login || has_password) && !option.is_any(&LOGIN_OPTIONS)
        };
        // This is `USER:PASSWORD` without its `@HOST`.
        let is_login = |host: &String| host.contains(':') && host_and_port(host).is_none();
        // In `//h:1?password=a&b=c@d`, the text before the `@` looks like a login.
        let has_options_in_login = self
            .login
            .as_ref()
            .is_some_and(|it| it.contains(&['?']) && it.contains(&['=']));

        let is_hidden = has_options_in_login
            || self.path.contains('@')
            || self.fragment.contains('@')
            || self.hosts.iter().any(is_login)
            || self.options().any(is_suspect);
        is_hidden && !self.is_local()
    }

    /// Returns the error for an invalid option value. The value is replaced by `…` if it may contain
    /// a secret, or be the rest of an unescaped password.
    pub(crate) fn invalid_option(&self, name: &str, value: &str, expected: &str) -> Error {
        // The value is hidden if it looks like a login or a connection string itself, if the URL's
        // login has an unescaped separator, or if another option follows a password.
        let may_be_secret = value.replace("://", "").contains(['@', '=', ':'])
            || (self.tail().rsplit_once('@'))
                .is_some_and(|(login, _)| login.contains(['/', '?', '#', '&']))
            || self
                .options
                .iter()
                .rev()
                .skip(1)
                .any(UrlOption::is_password);

        let length = if may_be_secret {
            0
        } else {
            MAX_SHOWN_VALUE_CHARS
        };
        let mut shown: String = value.chars().take(length).collect();
        shown.extend((shown.len() < value.len()).then_some('…'));
        Error::config(format!("invalid {name} {shown:?}: expected {expected}"))
    }
}

/// The error for an option that is not known. A name with other characters may be a part of a
/// password, and is not shown.
pub(crate) fn unknown_option(name: &str, known: &str) -> Error {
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

impl fmt::Debug for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.redacted())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::url::tests::parse;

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
                let text = form.replace("PW", password);
                let shown = match Url::parse(&text) {
                    Ok(url) => url.redacted() + &url.title(),
                    Err(error) => format!("{error:?}"),
                };
                assert!(!shown.contains("QQ"), "{text} is shown as {shown}");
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
            (
                "redis+sentinel://h/n?sentinel_user=u&sentinel_password=p",
                "redis+sentinel://h/n",
                "Redis at h",
            ),
            ("etcd://u:p@/w@h", "etcd://…", "etcd at …"),
            ("postgres://u:secret", "postgres://…", "PostgreSQL at …"),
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
            let url = parse(url);

            assert_eq!((&*url.redacted(), &*url.title()), (redacted, title));
        }
    }
}
