//! Decides whether two URLs name the same store.
//!
//! The answer is a text that identifies the store, without its login. Tickets, `LEASEHOLD_HELD` and
//! the access records of a fallback store such texts or their hashes, and clients of different
//! releases compare them. So the texts must never change, not even where they are odd.
//!
//! The oddest rule is that they drop all text before an `@` in a path or an option, as if it were a
//! login. Different stores can therefore share an `identity`, but not an `exact_identity`.

use super::opt_out::{NO_TLS, UNVERIFIED_TLS, is_prefer_tls, is_redis_verify_option};
use super::parts::{Url, UrlOption};
use super::scheme::Scheme;
use super::split::split_login;

impl Url {
    /// Returns a canonical form of the URL: without the login, and with the default port and Redis
    /// database. Compare it or hash it, and use [`Url::redacted`] for display.
    pub fn identity(&self) -> String {
        self.identity_of(&self.tail())
    }

    /// Like [`Url::identity`], but keeps the text before an `@` in the path or in an option.
    pub fn exact_identity(&self) -> String {
        let starts_with_hosts = self
            .text()
            .split_once("://")
            .is_some_and(|(_, rest)| begins_with_hosts(rest));
        if !starts_with_hosts {
            return self.identity();
        }

        // This URL has no login. Once encoded, no later `@` is mistaken for the end of one.
        self.identity_of(&self.tail().replace('@', "%40"))
    }

    /// Returns the identity of this scheme with `tail`, the text that follows it.
    fn identity_of(&self, tail: &str) -> String {
        let authority = tail.split(['/', '?', '#']).next().unwrap_or_default();
        let at = authority.rfind('@').or_else(|| tail.rfind('@'));
        let start = at.filter(|_| self.has_slashes).map_or(0, |at| at + 1);
        let mut url = self.with_parts(None, &tail[start..]);

        // Clients with and without `replicas` or `recovery` share their locks.
        let is_protection = |option: &UrlOption| match self.scheme {
            Scheme::Postgres | Scheme::MySql => option.is_any(&["recovery"]),
            scheme => scheme.is_redis() && option.is_any(&["replicas", "recovery"]),
        };
        url.options
            .retain(|it| !it.is_secret() && !is_omitted_tls_option(it) && !is_protection(it));
        url.with_defaults().text()
    }

    /// Adds the default port and Redis database, for the schemes whose identity has them.
    pub(super) fn with_defaults(mut self) -> Url {
        let (name, port) = match &*self.scheme_name {
            _ if !self.has_slashes => return self,
            name @ ("redis" | "rediss") => (name, 6379),
            "postgres" | "postgresql" => ("postgres", 5432),
            "mysql" | "mariadb" => ("mysql", 3306),
            "etcd" => ("etcd", 2379),
            "zookeeper" => ("zookeeper", 2181),
            _ => return self,
        };
        self.scheme_name = name.to_owned();
        self.options.retain(|option| !option.is_empty());

        if let [host] = &mut self.hosts[..]
            && !host.is_empty()
            && port_of(host).is_none()
        {
            *host += &format!(":{port}");
        }

        if self.scheme == Scheme::Redis {
            // The option `db` overrides the database in the path, and the default database is 0.
            let is_database = |option: &UrlOption| option.name == "db" && option.value.is_some();
            if let Some(at) = self.options.iter().position(is_database) {
                self.path = format!("/{}", self.options.remove(at).value());
            } else if self.path.len() < 2 {
                self.path = "/0".into();
            }
        }
        self
    }

    /// Returns the name under which a fallback's database knows this Redis store. White space is
    /// escaped, since it separates the fields of the record in which the name is stored.
    pub(crate) fn fallback_identity(&self) -> String {
        // The fragment becomes a part of the last option, and is omitted with it.
        let mut url = self.with_parts(None, &self.tail());
        let omitted = ["user", "username", "password", "ca", "cert", "key"];
        url.options
            .retain(|option| !option.is_any(&omitted) && !is_omitted_tls_option(option));

        let text = url.text();
        let identity = match text.rsplit_once('@') {
            Some((_, address)) if self.has_slashes => self.head() + address,
            Some((_, address)) => address.to_owned(),
            None => text,
        };
        identity.replace(char::is_whitespace, "%20")
    }

    /// Returns the user if it selects the database, as in a PostgreSQL URL without a database. Its
    /// hash is stored too, and for that hash, an `@` in any option but a login's may end the login.
    pub fn database_of_user(&self) -> Option<String> {
        let tail = self.tail();
        let (login, address) = split_login(&tail, &[]);
        let url = self.with_parts(login, address);
        let value = |name: &str| url.options().find(|it| it.name == name)?.value.as_deref();

        let has_database = url.path.len() > 1 || value("dbname").is_some();
        let user = value("user").or_else(|| login?.split([':', '@']).next())?;
        (self.scheme == Scheme::Postgres && !has_database).then(|| user.to_owned())
    }
}

fn is_omitted_tls_option(option: &UrlOption) -> bool {
    is_redis_verify_option(option)
        || is_prefer_tls(option)
        || [UNVERIFIED_TLS, NO_TLS].contains(&&*option.to_string())
}

/// False if a login comes first. In `user:pa/ss@host`, no `@` precedes the `/`, but `pa` is no port.
fn begins_with_hosts(tail: &str) -> bool {
    let authority = tail.split(['/', '?']).next().unwrap_or_default();
    let is_host = |host| port_of(host).is_none_or(|port| port.parse::<u16>().is_ok());
    !authority.contains('@') && authority.split(',').all(is_host)
}

fn port_of(host: &str) -> Option<&str> {
    // An IPv6 address has colons inside its brackets.
    Some(host.rsplit(']').next()?.split_once(':')?.1)
}

#[cfg(test)]
mod tests {
    use crate::url::tests::parse;

    #[test]
    fn identity_has_defaults_and_no_login() {
        for (url, identity) in [
            ("redis://u:p@h", "redis://h:6379/0"),
            ("rediss://[::1]/1?db=2&ca=x", "rediss://[::1]:6379/2?ca=x"),
            ("postgresql://h/d?password=p", "postgres://h:5432/d"),
            ("mariadb://u@h:1/d", "mysql://h:1/d"),
            ("etcd://a,b?prefix=x", "etcd://a,b?prefix=x"),
            ("etcd://h?prefix=a@b", "etcd://b:2379"),
            ("redlock://:p@a,b,c", "redlock://a,b,c"),
            ("sqlite:/a@b.db?", "sqlite:/a@b.db?"),
        ] {
            assert_eq!(parse(url).identity(), identity);
        }
    }

    #[test]
    fn replicas_are_no_part_of_the_identity() {
        for (with, without) in [
            ("redis://h?replicas=auto", "redis://h"),
            ("rediss://h/1?Replicas=2&prefix=a", "rediss://h/1?prefix=a"),
            (
                "redis+sentinel://a,b/m?replicas=1",
                "redis+sentinel://a,b/m",
            ),
            ("redis+cluster://a,b?replicas=auto", "redis+cluster://a,b"),
            ("redis+unix:///s?db=1&replicas=1", "redis+unix:///s?db=1"),
        ] {
            let with = parse(with);
            let without = parse(without);

            assert_eq!(with.identity(), without.identity());
        }
        assert_eq!(
            parse("memory:a?replicas=1").identity(),
            "memory:a?replicas=1"
        );
    }

    #[test]
    fn user_selects_postgres_database_if_url_has_none() {
        for (url, user) in [
            ("postgres://u:p@h", Some("u")),
            ("postgres://u:p@h/?user=v", Some("v")),
            ("postgres://u:p@h/d", None),
            ("postgres://u@h?dbname=d", None),
            ("mysql://u@h", None),
        ] {
            assert_eq!(parse(url).database_of_user().as_deref(), user, "{url}");
        }
    }
}
