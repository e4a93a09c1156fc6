//! Decides whether two URLs name the same store.
//!
//! The answer is a text that identifies the store. Nested runs, detached holds and the clients of a
//! fallback compare such texts, or their hashes, and may be of different releases. So the texts
//! must never change, not even where they are odd.
//!
//! There are three such texts. `identity` is the canonical one, `literal_identity` is what the
//! earliest releases compute, and `fallback_identity` names a Redis store in the database of its
//! fallback. None of them contains the login.
//!
//! They drop all text before an `@` in a path or an option, so different stores can share one.
//! Nested runs therefore also compare an exact fingerprint, if both have one.

use super::opt_out::{UNVERIFIED_TLS, is_prefer_tls, is_redis_verify_option};
use super::parse::{Url, has_name, is_same_option};
use super::redact::with_options;
use super::scheme::Scheme;
use percent_encoding::percent_decode_str;

impl Url<'_> {
    /// Returns a canonical form of the URL: without the login, and with the default port and Redis
    /// database. Compare it or hash it, and use [`Url::redacted`] for display.
    pub fn identity(&self) -> String {
        let literal = self.literal_identity();
        let (scheme, port) = match self.scheme_name() {
            _ if !self.has_slashes() => return literal,
            scheme @ ("redis" | "rediss") => (scheme, 6379),
            "postgres" | "postgresql" => ("postgres", 5432),
            "mysql" | "mariadb" => ("mysql", 3306),
            "etcd" => ("etcd", 2379),
            "zookeeper" => ("zookeeper", 2181),
            _ => return literal,
        };

        // Split the literal identity again. `None` means that it has no login.
        let url = Url {
            tail: &literal[self.head.len()..],
            ..*self
        }
        .split_at(None);
        let host = url.hosts();
        let mut path = url.path().to_owned();

        // An IPv6 address has colons inside its brackets.
        let has_port = host.rsplit(']').next().is_some_and(|end| end.contains(':'));
        let is_single = !host.is_empty() && !host.contains(',');
        let port = if is_single && !has_port {
            format!(":{port}")
        } else {
            String::new()
        };

        let mut options: Vec<&str> = url.options().collect();
        if self.scheme() == Some(Scheme::Redis) {
            // The option `db` overrides the database in the path, and the default database is 0.
            if let Some(at) = options.iter().position(|option| option.starts_with("db=")) {
                path = options.remove(at).replacen("db=", "/", 1);
            } else if path.len() < 2 {
                path = "/0".into();
            }
        }

        with_options(&format!("{scheme}://{host}{port}{path}"), &options)
    }

    /// Returns the identity that the earliest releases use: the URL as written, without the login.
    #[doc(hidden)]
    pub fn literal_identity(&self) -> String {
        // Released versions cut at the last `@` if the authority has none, even inside an option.
        let authority = self.tail.split(['/', '?', '#']).next().unwrap_or_default();
        let at = authority.rfind('@').or_else(|| self.tail.rfind('@'));
        let url = self.split_at(if self.has_slashes() { at } else { None });
        let identity = without_tls_options(&format!("{}{}", self.head, url.without_secrets()));

        // Clients with and without `replicas` share their locks.
        if self.replicas().is_some() {
            return filter_options(&identity, |option| !has_name(option, "replicas"));
        }
        identity
    }

    /// True if this is a Redis URL with the option `replicas`, unless that is 0, which means off.
    #[doc(hidden)]
    pub fn waits_for_replicas(&self) -> bool {
        self.replicas().is_some_and(|text| {
            let text = percent_decode_str(text).decode_utf8_lossy();
            text.trim_matches([' ', '"', '\'']).parse() != Ok(0u8)
        })
    }

    /// Returns the value of the option `replicas` of a Redis URL, as it is written.
    fn replicas(&self) -> Option<&str> {
        if !self.scheme().is_some_and(Scheme::is_redis) {
            return None;
        }
        let option = self.options().find(|option| has_name(option, "replicas"))?;
        Some(option.split_once('=').map_or("", |(_, value)| value))
    }

    /// Returns the name under which a fallback's database knows this Redis store. White space is
    /// escaped, since it separates the fields of the record in which the name is stored.
    pub(crate) fn fallback_identity(&self) -> String {
        let url = without_tls_options(&format!("{}{}", self.head, self.tail));
        let is_kept = |option: &&str| {
            let name = option.split('=').next().unwrap_or_default();
            !["user", "password", "ca", "cert", "key"]
                .iter()
                .any(|known| is_same_option(known, name))
        };
        let url = filter_options(&url, is_kept);

        let (head, rest) = url.split_at(if self.has_slashes() {
            self.head.len()
        } else {
            0
        });
        let address = rest.rsplit('@').next().unwrap_or_default();
        format!("{head}{address}").replace(char::is_whitespace, "%20")
    }

    /// Returns the user if it selects the database, as in a PostgreSQL URL without a database.
    #[doc(hidden)]
    pub fn database_of_user(&self) -> Option<&str> {
        let has_database = self.path().len() > 1 || self.option("dbname").is_some();
        let user = self
            .option("user")
            .or_else(|| self.login?.split([':', '@']).next());
        if self.scheme() == Some(Scheme::Postgres) && !has_database {
            user
        } else {
            None
        }
    }
}

/// Removes the TLS options that earlier releases dropped or did not have, so that the identity is
/// the same as theirs.
fn without_tls_options(url: &str) -> String {
    filter_options(url, |option| {
        !is_redis_verify_option(option) && !is_prefer_tls(option) && *option != UNVERIFIED_TLS
    })
}

fn filter_options(url: &str, is_kept: impl Fn(&&str) -> bool) -> String {
    let Some((address, options)) = url.split_once('?') else {
        return url.to_owned();
    };
    with_options(
        address,
        &options.split('&').filter(is_kept).collect::<Vec<_>>(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identities_match_released_versions() {
        for (url, literal, identity) in [
            ("redis://u:p@h", "redis://h", "redis://h:6379/0"),
            (
                "rediss://[::1]/1?db=2&ca=x",
                "rediss://[::1]/1?db=2&ca=x",
                "rediss://[::1]:6379/2?ca=x",
            ),
            (
                "postgresql://h/d?password=p",
                "postgresql://h/d",
                "postgres://h:5432/d",
            ),
            ("mariadb://u@h:1/d", "mariadb://h:1/d", "mysql://h:1/d"),
            (
                "etcd://a,b?prefix=x",
                "etcd://a,b?prefix=x",
                "etcd://a,b?prefix=x",
            ),
            ("etcd://h?prefix=a@b", "etcd://b", "etcd://b:2379"),
            ("redlock://:p@a,b,c", "redlock://a,b,c", "redlock://a,b,c"),
            ("sqlite:/a@b.db?", "sqlite:/a@b.db?", "sqlite:/a@b.db?"),
        ] {
            let url = Url::parse(url);

            assert_eq!(
                (&*url.literal_identity(), &*url.identity()),
                (literal, identity)
            );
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
            let with = Url::parse(with);
            let without = Url::parse(without);

            assert_eq!(with.identity(), without.identity());
            assert_eq!(with.literal_identity(), without.literal_identity());
        }
        assert_eq!(
            Url::parse("memory:a?replicas=1").identity(),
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
            assert_eq!(Url::parse(url).database_of_user(), user, "{url}");
        }
    }
}
