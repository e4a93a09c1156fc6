//! Splits a URL into scheme, login, hosts, path and options.
//!
//! The parser is lenient, because users paste passwords with an unescaped `@`, `/` or `?`. The
//! difficult part is thus where the login ends, which `login_end` decides. Nothing is decoded here.

use super::scheme::Scheme;
use crate::runtime::system::user_paths;

/// The options that hold a user or a password. Their values may contain an `@`.
pub(super) const LOGIN_OPTIONS: [&str; 9] = [
    "user",
    "username",
    "pass",
    "passwd",
    "pwd",
    "password",
    "sentinel_user",
    "sentinel_password",
    "sslpassword",
];

/// The parts of a store's URL, all still percent-encoded. `Debug` shows no password.
///
/// # Examples
/// ```
/// use leasehold::url::{Scheme, Url};
///
/// let url = Url::parse("redis://app:secret@cache/2");
/// assert_eq!((url.scheme(), url.hosts()), (Some(Scheme::Redis), "cache"));
/// assert_eq!(url.redacted(), "redis://…@cache/2");
/// assert_eq!(url.identity(), "redis://cache:6379/2");
/// ```
#[derive(Clone, Copy, Default)]
pub struct Url<'a> {
    /// The scheme with its `:` or `://`.
    pub(super) head: &'a str,
    /// Everything after `head`.
    pub(super) tail: &'a str,
    /// `USER:PASSWORD`, or `USER`.
    pub(crate) login: Option<&'a str>,
    /// The hosts and the path.
    pub(crate) address: &'a str,
    /// Everything after the `?`.
    pub(crate) query: Option<&'a str>,
}

impl<'a> Url<'a> {
    /// Splits a URL that [`clean_url`](super::clean_url) has returned. It never fails: the engine
    /// validates the parts when it connects.
    pub fn parse(url: &'a str) -> Url<'a> {
        Url::parse_with_options(url, &LOGIN_OPTIONS)
    }

    /// Splits a URL in which an `@` in the value of a `known` option does not end a password.
    pub(super) fn parse_with_options(url: &'a str, known: &[&str]) -> Url<'a> {
        let colon = url.find(':').map_or(0, |at| at + 1);
        let slashes = if url[colon..].starts_with("//") { 2 } else { 0 };
        let (head, tail) = url.split_at(colon + slashes);
        let url = Url {
            head,
            tail,
            ..Url::default()
        };
        let at = if url.is_local() {
            None
        } else {
            login_end(tail, known)
        };
        url.split_at(at)
    }

    /// Splits the tail, with the login ending at the `@` at this index.
    pub(super) fn split_at(self, at: Option<usize>) -> Url<'a> {
        let rest = &self.tail[at.map_or(0, |at| at + 1)..];
        let (address, query) = rest
            .split_once('?')
            .map_or((rest, None), |(a, b)| (a, Some(b)));
        Url {
            login: at.map(|at| &self.tail[..at]),
            address,
            query,
            ..self
        }
    }

    /// Returns the kind of store, or `None` for an unknown scheme.
    pub fn scheme(&self) -> Option<Scheme> {
        Scheme::from_name(self.scheme_name())
    }

    /// Returns the text before the first colon. In a malformed URL, it may be part of a password.
    pub(crate) fn scheme_name(&self) -> &'a str {
        self.head.split(':').next().unwrap_or_default()
    }

    /// Returns true if `//` follows the scheme.
    pub(crate) fn has_slashes(&self) -> bool {
        self.head.ends_with("://")
    }

    /// Returns true for a store without a server, whose URL has no login.
    pub(super) fn is_local(&self) -> bool {
        matches!(self.scheme(), Some(Scheme::Memory | Scheme::Sqlite))
    }

    /// Returns the user and the password that precede the hosts.
    pub(crate) fn user_and_password(&self) -> Option<(&'a str, Option<&'a str>)> {
        let login = self.login?;
        Some(
            login
                .split_once(':')
                .map_or((login, None), |(user, password)| (user, Some(password))),
        )
    }

    /// Returns `HOST:PORT,HOST:PORT`, a bucket or a namespace. It may be empty.
    pub fn hosts(&self) -> &'a str {
        if self.is_local() {
            return "";
        }
        self.address.split('/').next().unwrap_or_default()
    }

    /// Returns the path with its leading slash, or the file of a `sqlite:` URL. It may be empty.
    pub fn path(&self) -> &'a str {
        let path = &self.address[self.hosts().len()..];
        match from_drive(path) {
            Some(path) if user_paths::HAS_DRIVES && self.is_local() => path,
            _ => path,
        }
    }

    /// Returns everything after the `?`.
    pub fn query(&self) -> Option<&'a str> {
        self.query
    }

    /// Returns each option as `NAME=VALUE`.
    pub(crate) fn options(&self) -> impl Iterator<Item = &'a str> + use<'a> {
        self.query
            .unwrap_or_default()
            .split('&')
            .filter(|option| !option.is_empty())
    }

    /// Returns the value of the first option with exactly this name.
    pub(super) fn option(&self, name: &str) -> Option<&'a str> {
        self.options()
            .find_map(|option| option.strip_prefix(name)?.strip_prefix('='))
    }
}

/// Finds the `@` that ends the login. A password may contain an unescaped `@`, `/` or `?`.
fn login_end(tail: &str, known: &[&str]) -> Option<usize> {
    let authority = tail.find(['/', '?']).unwrap_or(tail.len());
    if let Some(at) = tail[..authority].rfind('@') {
        return Some(at);
    }

    // No `@` precedes the first `/` or `?`. A later one ends the login only if a password contains
    // such a character: a `:` must precede it, and it must not be in the value of a known option.
    let query = tail.find('?').unwrap_or(tail.len());
    let at = tail[..query].rfind('@').or_else(|| tail.find('@'))?;

    // Finds the option that contains this `@` by looking back to the nearest separator. A login
    // option is also tried with `&` alone, since its value may contain a `?`.
    let is_value_of = |names: &[&str], separators: &[char]| {
        let option = tail
            .get(query + 1..at)
            .and_then(|options| options.rsplit(separators).next());
        let name = option.and_then(|option| Some(option.split_once('=')?.0));
        name.is_some_and(|name| names.iter().any(|known| is_same_option(known, name)))
    };
    let is_option = is_value_of(known, &['?', '&']) || is_value_of(&LOGIN_OPTIONS, &['&']);
    (tail[..at].contains(':') && !is_option).then_some(at)
}

/// True if two option names differ only in letter case, `-` and `_`, as `sslMode` and `ssl-mode`
/// do.
pub(crate) fn is_same_option(left: &str, right: &str) -> bool {
    fn letters(name: &str) -> impl Iterator<Item = char> {
        name.chars()
            .filter(|c| !matches!(c, '-' | '_'))
            .map(|c| c.to_ascii_lowercase())
    }
    letters(left).eq(letters(right))
}

/// True if `NAME=VALUE` has this name, in any spelling.
pub(super) fn has_name(option: &str, name: &str) -> bool {
    is_same_option(option.split('=').next().unwrap_or_default(), name)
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
