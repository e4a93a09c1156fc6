//! The parts of a store's URL.

use super::known::LOGIN_OPTIONS;
use super::scheme::Scheme;
use crate::runtime::system::user_paths;
use percent_encoding::percent_decode_str;
use std::fmt;

/// A store's URL. Its parts stay percent-encoded as they were written, since the store's
/// [identity](Url::identity) depends on their spelling. `Debug` shows no password.
///
/// # Examples
/// ```
/// use leasehold::url::{Scheme, Url};
///
/// let url = Url::parse("valkey://app:secret@cache/2?protocol=3")?;
/// assert_eq!(url.scheme(), Scheme::Redis);
/// assert_eq!(url.redacted(), "redis://…@cache/2");
/// assert_eq!(url.identity(), "redis://cache:6379/2");
/// # Ok::<(), leasehold::Error>(())
/// ```
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Url {
    pub(crate) scheme: Scheme,
    /// In Leasehold's own spelling, such as `rediss+cluster`.
    pub(crate) scheme_name: String,
    /// True if `//` follows the scheme.
    pub(crate) has_slashes: bool,
    pub(crate) login: Option<UserInfo>,
    /// Each `HOST:PORT` between the commas, or a bucket or a namespace. A URL without a host has one
    /// blank entry, which selects the store's default.
    pub(crate) hosts: Vec<String>,
    /// Empty or with a leading slash, unless it is the name of a local store.
    pub(crate) path: String,
    /// A `?` or `&` without an option after it leaves an empty one.
    pub(crate) options: Vec<UrlOption>,
    /// The end of a Redis URL, from its `#` on. To the other stores, that is an ordinary character.
    pub(crate) fragment: String,
    /// The warnings about the text, such as about the options that were dropped.
    pub(super) syntax_warnings: Vec<String>,
}

impl Url {
    /// Returns the URL of a lock file. `path` is percent-encoded.
    pub fn for_file(path: String) -> Url {
        Url::new(Scheme::Sqlite, "sqlite", false).with_path(path)
    }

    /// Returns a URL that has only a scheme.
    pub(super) fn new(scheme: Scheme, scheme_name: &str, has_slashes: bool) -> Url {
        Url {
            scheme,
            scheme_name: scheme_name.to_owned(),
            has_slashes,
            login: None,
            hosts: vec![String::new()],
            path: String::new(),
            options: Vec::new(),
            fragment: String::new(),
            syntax_warnings: Vec::new(),
        }
    }

    /// Replaces the path of a lock file, which is percent-encoded.
    #[must_use]
    pub fn with_path(self, path: String) -> Url {
        Url {
            path,
            has_slashes: false,
            ..self
        }
    }

    /// Returns the kind of store.
    pub fn scheme(&self) -> Scheme {
        self.scheme
    }

    /// True if the URL has any text in the place of its hosts.
    pub(crate) fn has_hosts(&self) -> bool {
        self.hosts != [""]
    }

    /// Returns the hosts as they were written, separated by commas.
    pub(crate) fn hosts_text(&self) -> String {
        self.hosts.join(",")
    }

    /// Returns the path with its leading slash, or the file of a `sqlite:` URL. It may be empty.
    pub fn path(&self) -> &str {
        match from_drive(&self.path) {
            Some(path) if user_paths::HAS_DRIVES && self.is_local() => path,
            _ => &self.path,
        }
    }

    /// Returns the options, separated by `&`.
    pub fn query(&self) -> String {
        let options: Vec<String> = self.options.iter().map(UrlOption::to_string).collect();
        options.join("&")
    }

    /// Returns the whole URL **with its password**. Parsing it yields the same parts.
    pub fn text(&self) -> String {
        self.head() + &self.tail()
    }

    /// Returns the scheme with its `:` or `://`.
    pub(super) fn head(&self) -> String {
        let separator = if self.has_slashes { "://" } else { ":" };
        format!("{}{separator}", self.scheme_name)
    }

    /// Returns everything after the head.
    pub(super) fn tail(&self) -> String {
        let login = self.login.as_ref().map(|login| format!("{login}@"));
        let mut tail = login.unwrap_or_default() + &self.hosts_text() + &self.path;
        if !self.options.is_empty() {
            tail += &format!("?{}", self.query());
        }
        tail + &self.fragment
    }

    /// Returns true for a store without a server, whose URL has neither login nor hosts.
    pub(super) fn is_local(&self) -> bool {
        matches!(self.scheme, Scheme::Memory | Scheme::Sqlite)
    }

    /// Returns true for Redis on a Unix socket.
    pub(crate) fn is_redis_socket(&self) -> bool {
        self.scheme_name == "redis+unix"
    }

    /// Returns true for the schemes of Redis with TLS.
    pub(crate) fn is_redis_with_tls(&self) -> bool {
        self.scheme_name.starts_with("rediss") || self.scheme_name == "redlocks"
    }

    /// Returns the user and the password that precede the hosts.
    pub(crate) fn user_and_password(&self) -> Option<(&str, Option<&str>)> {
        let login = self.login.as_ref()?;
        Some((&login.user, login.password.as_deref()))
    }

    /// Returns the options that are not empty.
    pub(crate) fn options(&self) -> impl Iterator<Item = &UrlOption> {
        self.options.iter().filter(|option| !option.is_empty())
    }

    /// True if an option has an `@`, and may thus be the rest of a password that contains `?`.
    pub(super) fn may_have_password_in_options(&self) -> bool {
        self.options()
            .any(|option| option.contains('@') && !option.is_any(&LOGIN_OPTIONS))
    }

    /// Returns the encoded value of the first option with this name.
    pub fn option(&self, name: &str) -> Option<&str> {
        Some(self.options().find(|option| option.is(name))?.value())
    }

    /// True if this is a Redis URL with the option `replicas`, unless that is 0, which means off.
    pub fn waits_for_replicas(&self) -> bool {
        let is_on = |text: &str| {
            let text = percent_decode_str(text).decode_utf8_lossy();
            text.trim_matches([' ', '"', '\'']).parse() != Ok(0u8)
        };
        self.scheme.is_redis() && self.option("replicas").is_some_and(is_on)
    }

    /// Returns the URL without the waits for a replica that Redis has by default.
    pub(crate) fn without_replica_wait(&self) -> Url {
        let mut url = self.clone();
        let has_default = self.scheme.is_redis() && self.scheme != Scheme::Redlock;
        if has_default && self.option("replicas").is_none() {
            url.options.push(UrlOption::new("replicas", "0"));
        }
        url
    }

    /// Removes all options with this name, and returns the encoded value of the first.
    pub(crate) fn take_option(&mut self, name: &str) -> Option<String> {
        let value = self.option(name).map(str::to_owned);
        self.options.retain(|option| !option.is(name));
        value
    }

    /// Returns the URL of a single Redis server, with this URL's TLS, login, path and options.
    #[cfg(feature = "redis")]
    pub(crate) fn for_redis_server(&self, host: &str) -> Url {
        let scheme_name = if self.is_redis_with_tls() {
            "rediss"
        } else {
            "redis"
        };
        Url {
            scheme: Scheme::Redis,
            scheme_name: scheme_name.to_owned(),
            has_slashes: true,
            hosts: vec![host.to_owned()],
            ..self.clone()
        }
    }
}

/// `USER:PASSWORD` or `USER`, percent-encoded.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct UserInfo {
    pub(super) user: String,
    pub(super) password: Option<String>,
}

impl UserInfo {
    pub(super) fn parse(text: &str) -> UserInfo {
        let (user, password) = split_pair(text, ':');
        UserInfo { user, password }
    }

    /// Returns `None` if there is neither a user nor a password.
    pub(super) fn unless_empty(self) -> Option<UserInfo> {
        (self != UserInfo::default()).then_some(self)
    }

    pub(crate) fn contains(&self, characters: &[char]) -> bool {
        self.to_string().contains(characters)
    }
}

impl fmt::Display for UserInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.password {
            Some(password) => write!(f, "{}:{password}", self.user),
            None => f.write_str(&self.user),
        }
    }
}

/// `NAME=VALUE` or `NAME`, percent-encoded.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct UrlOption {
    pub(crate) name: String,
    pub(crate) value: Option<String>,
}

impl UrlOption {
    pub(crate) fn new(name: &str, value: &str) -> UrlOption {
        UrlOption {
            name: name.to_owned(),
            value: Some(value.to_owned()),
        }
    }

    pub(super) fn parse(text: &str) -> UrlOption {
        let (name, value) = split_pair(text, '=');
        UrlOption { name, value }
    }

    pub(crate) fn value(&self) -> &str {
        self.value.as_deref().unwrap_or_default()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.name.is_empty() && self.value.is_none()
    }

    /// True if the option has this name, in any spelling.
    pub(crate) fn is(&self, name: &str) -> bool {
        is_same_option(&self.name, name)
    }

    pub(crate) fn is_any(&self, names: &[&str]) -> bool {
        names.iter().any(|name| self.is(name))
    }

    pub(super) fn is_password(&self) -> bool {
        letters(&self.name).ends_with("password")
    }

    /// True if the option may hold a user or a password.
    pub(super) fn is_secret(&self) -> bool {
        self.is_any(&LOGIN_OPTIONS) || self.is_password() || letters(&self.name).ends_with("user")
    }

    pub(super) fn contains(&self, character: char) -> bool {
        self.name.contains(character) || self.value().contains(character)
    }
}

impl fmt::Display for UrlOption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.value {
            Some(value) => write!(f, "{}={value}", self.name),
            None => f.write_str(&self.name),
        }
    }
}

pub(super) fn split_hosts(text: &str) -> Vec<String> {
    text.split(',').map(str::to_owned).collect()
}

fn split_pair(text: &str, separator: char) -> (String, Option<String>) {
    match text.split_once(separator) {
        Some((left, right)) => (left.to_owned(), Some(right.to_owned())),
        None => (text.to_owned(), None),
    }
}

/// True if two option names differ only in letter case, `-` and `_`, as `sslMode` and `ssl-mode`
/// do.
pub(super) fn is_same_option(left: &str, right: &str) -> bool {
    significant_chars(left).eq(significant_chars(right))
}

/// Returns an option's name in lower case, without `-` and `_`.
pub(super) fn letters(name: &str) -> String {
    significant_chars(name).collect()
}

fn significant_chars(name: &str) -> impl Iterator<Item = char> {
    name.chars()
        .filter(|c| !matches!(c, '-' | '_'))
        .map(|c| c.to_ascii_lowercase())
}

/// Returns the path from its drive letter on, if it has one: `/C:/a` is how URLs write `C:/a`.
pub(crate) fn from_drive(path: &str) -> Option<&str> {
    let path = path.strip_prefix('/').unwrap_or(path);
    matches!(
        path.as_bytes(),
        [b'A'..=b'Z' | b'a'..=b'z', b':', b'/' | b'\\', ..]
    )
    .then_some(path)
}
