//! Splits a URL into scheme, login, hosts, path and options.
//!
//! Users paste passwords with an unescaped `@`, `/` or `?`, so the difficult part is where the
//! login ends. Nothing is decoded here.

use super::known::{LOGIN_OPTIONS, settings_of};
use super::mistakes::unknown_scheme;
use super::parts::{Url, UrlOption, UserInfo, split_hosts};
use super::scheme::{Scheme, canonical_name};
use crate::error::Error;

impl Url {
    /// Splits `rest`, which follows the scheme and its colon.
    pub(super) fn split(scheme_name: &str, rest: &str) -> Result<Url, Error> {
        let name = canonical_name(scheme_name);
        let scheme = Scheme::from_name(&name).ok_or_else(|| unknown_scheme(&name))?;
        let url = Url::new(scheme, &name, rest.starts_with("//"));
        let tail = rest.strip_prefix("//").unwrap_or(rest);

        if let Some((login, address)) = url.split_at_last_at_sign(tail) {
            let login = login
                .replace('@', "%40")
                .replace('/', "%2F")
                .replace('#', "%23");
            return Ok(url.with_parts(Some(&login), address));
        }

        let is_socket_path = url.is_redis_socket() && (!url.has_slashes || tail.starts_with('/'));
        let (login, address) = if url.is_local() || is_socket_path {
            (None, tail)
        } else {
            split_login(tail, &settings_of(&url))
        };

        // Clients that take this text for hosts remove its white space, so it has two meanings.
        let authority = tail.split(['/', '?', '#']).next().unwrap_or_default();
        let is_hosts = !url.is_local() && login.is_none_or(|login| login.len() < authority.len());
        let apparent_hosts = authority.rsplit('@').next().unwrap_or_default();
        if url.has_slashes && !is_hosts && apparent_hosts.contains(char::is_whitespace) {
            return Err(Error::config(
                "the URL has white space where its host would be: write a space as %20, and / ? # of a password as %2F %3F %23",
            ));
        }

        Ok(url.with_parts(login, address))
    }

    /// Returns a URL of this scheme. `address` has the hosts, the path and the options.
    pub(super) fn with_parts(&self, login: Option<&str>, address: &str) -> Url {
        let mut url = Url::new(self.scheme, &self.scheme_name, self.has_slashes);
        url.login = login.map(UserInfo::parse);

        let mut address = address;
        if let Some((before, query)) = address.split_once('?') {
            url.options = query.split('&').map(UrlOption::parse).collect();
            address = before;
        }

        let path_start = if self.is_local() {
            0
        } else {
            address.find('/').unwrap_or(address.len())
        };
        let (hosts, path) = address.split_at(path_start);
        url.hosts = split_hosts(hosts);
        url.path = path.to_owned();
        url
    }

    /// Splits at the last `@` before the options, so that `//u:p@s/s@h/1` names the host `h`. It
    /// does so only where that `@` cannot be a part of the path: a Redis database is a number, and
    /// no SQL database name has `@` before `/`.
    fn split_at_last_at_sign<'a>(&self, tail: &'a str) -> Option<(&'a str, &'a str)> {
        let before_options = tail.split('?').next().filter(|_| self.has_slashes)?;
        let (login, address) = before_options.rsplit_once('@')?;

        let may_be_path = match self.scheme {
            Scheme::Postgres | Scheme::MySql => !address.contains('/'),
            scheme => !scheme.is_redis() || self.is_redis_socket(),
        };
        // In `//u:p@h/1#a@b`, the `#` follows a database number. It then begins the fragment, and is
        // not a part of the password.
        let has_fragment = before_options
            .split_once('#')
            .and_then(|(url, _)| url.rsplit_once('@')?.1.split_once('/'))
            .is_some_and(|(_, number)| number.bytes().all(|c| c.is_ascii_digit()));
        let starts_with_user = login
            .split_once(':')
            .is_some_and(|(user, _)| !user.contains('/'));

        (starts_with_user && !may_be_path && !has_fragment)
            .then(|| (login, &tail[login.len() + 1..]))
    }
}

/// Splits the text after `//` into the login and the address. An `@` in the value of a login option
/// or of one of the store's `settings` does not end a password.
pub(super) fn split_login<'a>(tail: &'a str, settings: &[&str]) -> (Option<&'a str>, &'a str) {
    match login_end(tail, settings) {
        Some(at) => (Some(&tail[..at]), &tail[at + 1..]),
        None => (None, tail),
    }
}

fn login_end(tail: &str, settings: &[&str]) -> Option<usize> {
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
        let options = tail.get(query + 1..at).unwrap_or_default();
        let option = UrlOption::parse(options.rsplit(separators).next().unwrap_or_default());
        option.value.is_some() && option.is_any(names)
    };
    let is_option = is_value_of(settings, &['?', '&'])
        || is_value_of(&LOGIN_OPTIONS, &['?', '&'])
        || is_value_of(&LOGIN_OPTIONS, &['&']);
    (tail[..at].contains(':') && !is_option).then_some(at)
}

#[cfg(test)]
mod tests {
    use crate::url::tests::{parse, text_of};

    #[test]
    fn password_may_contain_unescaped_characters() {
        for password in ["p@ss", "p/ss", "p?ss", "p/s@s", "p%40ss", "p#ss", "p:ss"] {
            let url = parse(&format!("etcd://app:{password}@h:1/x?prefix=a"));

            assert_eq!(url.user_and_password(), Some(("app", Some(password))));
            assert_eq!(url.hosts, ["h:1"]);
            assert_eq!((&*url.path, url.option("prefix")), ("/x", Some("a")));
        }
    }

    #[test]
    fn at_sign_in_a_setting_ends_no_login() {
        for text in ["etcd://h:1?prefix=a@b", "etcd://h:1/?tls=off&Prefix=a@b"] {
            let url = parse(text);

            assert!(url.login.is_none(), "{text}");
            assert_eq!(url.hosts, ["h:1"]);
            assert_eq!(url.option("prefix"), Some("a@b"));
        }
    }

    #[test]
    fn hosts_are_split_at_commas_before_path_and_fragment() {
        for (text, hosts) in [
            ("etcd://a:1, [::1]:2/x,y", &["a:1", "[::1]:2"][..]),
            ("redis+cluster://a,b#x,y", &["a", "b"]),
            ("postgres://a,/app", &["a", ""]),
            ("postgres:///app", &[""]),
            ("sqlite:a,b.db", &[""]),
        ] {
            assert_eq!(parse(text).hosts, hosts, "{text}");
        }
    }

    #[test]
    fn space_is_rejected_only_in_what_resembles_a_host() {
        for (text, is_valid) in [
            ("etcd://u:pass #word@h", false),
            ("etcd://u:pass w/rd@h", false),
            (r"sqlite://C:\my locks.db", false),
            ("etcd://u:pass%20#word@h", true),
            ("etcd://u:pass word@a, b", true),
            ("etcd://u:pa/ss word@h", true),
            ("redis://u:pass w/rd@h", true),
            (r"sqlite:C:\my locks.db", true),
            ("sqlite:///C:/my locks.db", true),
        ] {
            assert_eq!(text_of(text).is_ok(), is_valid, "{text}");
        }
    }
}
