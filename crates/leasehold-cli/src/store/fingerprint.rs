//! Hashes a store's URL into a *fingerprint*.
//!
//! By it, a nested run or a ticket recognizes the store without carrying its password.

use super::Store;
use leasehold::url::{Scheme, Url};
use std::fs;

impl Store {
    /// Returns a hash that is equal for equal stores, and reveals no password.
    pub fn fingerprint(&self) -> String {
        stable_hash(&file_identity(&self.url).unwrap_or_else(|| self.url.identity()))
    }

    /// Returns a hash of the whole URL but its login. [`Store::fingerprint`] is stored in tickets,
    /// so it cannot change, and it drops all text before an `@` in the path or in an option. So
    /// `postgres://one/app?user=me@corp` and `postgres://two/app?user=me@corp` share it.
    pub fn exact_fingerprint(&self) -> String {
        stable_hash(&file_identity(&self.url).unwrap_or_else(|| self.url.exact_identity()))
    }

    /// Hashes what the fingerprint omits although it selects the store: the user, if that names the
    /// database, and environment variables such as `KUBECONFIG`.
    pub fn context_hash(&self) -> String {
        let env = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
        let user = self.url.database_of_user().map(|user| format!("@{user}"));
        stable_hash(&(user.unwrap_or_default() + &endpoint_env(&self.url.redacted(), env)))
    }
}

/// Hashes with FNV-1a, which is stable across versions, unlike the standard library's hashers.
pub fn stable_hash(text: &str) -> String {
    let hash = text.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    format!("{hash:016x}")
}

/// The environment variables that point one URL to different stores, by scheme.
const ENDPOINT_VARIABLES: [(&str, &[&str]); 3] = [
    (
        "az:",
        &["AZURE_STORAGE_ACCOUNT", "AZURE_STORAGE_ACCOUNT_NAME"],
    ),
    ("kubernetes:", &["KUBECONFIG"]),
    (
        "s3:",
        &["AWS_ENDPOINT", "AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3"],
    ),
];

/// Returns the endpoint variables for this URL with their values. Empty for most stores.
fn endpoint_env(url: &str, env: impl Fn(&str) -> Option<String>) -> String {
    let matching = ENDPOINT_VARIABLES
        .iter()
        .filter(|(scheme, _)| url.starts_with(scheme));
    let names = matching.flat_map(|(_, names)| names.iter());
    names
        .filter_map(|name| Some(format!("\n{name}={}", env(name)?)))
        .collect()
}

/// Identifies a lock file by its resolved path, which is the same from any directory. `None` for
/// the other stores.
fn file_identity(url: &Url) -> Option<String> {
    if url.scheme() != Scheme::Sqlite {
        return None;
    }

    let path = url.path();
    let full = fs::canonicalize(path)
        .or_else(|_| std::path::absolute(path))
        .unwrap_or_else(|_| path.into());
    Some(format!("sqlite:{}?{}", full.display(), url.query()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn store(url: &str) -> Store {
        Store::from_url(url).unwrap()
    }

    #[test]
    fn fingerprint_depends_on_store_but_not_user() {
        let cwd = std::env::current_dir().unwrap();

        assert_eq!(
            store("redis://a:b@h:1/0").fingerprint(),
            store("redis://h:1/0").fingerprint()
        );
        assert_ne!(
            store("redis://h:1/0").fingerprint(),
            store("redis://h:2/0").fingerprint()
        );
        assert_eq!(
            store("sqlite:x.db").fingerprint(),
            store(&format!("sqlite:{}/x.db", cwd.display())).fingerprint()
        );
        assert_eq!(store("redis://h").fingerprint().len(), 16);
    }

    #[test]
    fn equivalent_urls_have_same_fingerprint() {
        for variants in [
            &[
                "redis://h",
                "redis://h:6379/",
                "redis://u:p@h/0",
                "redis://h?db=0",
            ][..],
            &[
                "redis://h:7/1?prefix=x",
                "redis://h:7?db=1&prefix=x",
                "redis://h:7/?prefix=x&db=1",
            ],
            &["redis://[::1]/2", "redis://[::1]:6379?db=2"],
            &["postgres://h/app", "postgresql://u@h:5432/app"],
            &["mysql://h/app", "mariadb://h:3306/app"],
        ] {
            let first = store(variants[0]).fingerprint();

            for url in variants {
                assert_eq!(store(url).fingerprint(), first, "{url}");
            }
        }

        for (one, other) in [
            ("redis://h", "redis://h/1"),
            ("redis://h", "redis://h?prefix=x"),
            ("postgres://h/app", "postgres://h/app?schema=x"),
            ("etcd://a,b", "etcd://a"),
        ] {
            assert_ne!(
                store(one).fingerprint(),
                store(other).fingerprint(),
                "{other}"
            );
        }
    }

    #[test]
    fn user_counts_only_if_url_has_no_database() {
        let hash = |url: &str| store(url).context_hash();
        assert_ne!(hash("postgres://one:p@h"), hash("postgres://other:p@h"));
        assert_ne!(
            hash("postgres://one@h/?schema=x"),
            hash("postgres://h/?schema=x&user=other")
        );
        assert_eq!(hash("postgres://one@h/app"), hash("postgres://other@h/app"));
        assert!(
            !hash("postgres://one@h").contains("one"),
            "the command gets this text"
        );
    }

    #[test]
    fn endpoint_variables_distinguish_equal_urls() {
        let in_cluster = |file: &'static str| {
            endpoint_env("kubernetes://ops", move |name| {
                (name == "KUBECONFIG").then(|| file.to_owned())
            })
        };
        assert_ne!(in_cluster("one.yaml"), in_cluster("other.yaml"));
        assert_eq!(endpoint_env("kubernetes://ops", |_| None), "");
        assert_eq!(endpoint_env("redis://h", |_| Some("x".to_owned())), "");
    }

    #[test]
    fn exact_fingerprint_covers_text_before_a_later_at_sign() {
        for template in [
            "postgres://{}/app?user=me@corp",
            "postgres://h/{}?password=p@ss",
            "postgres://h:5432/app?schema={}&application_name=job@web",
            "postgres://[::1]:5432,{}:5432/app?user=me@corp",
            "etcd://{}?prefix=a@b",
            "s3://{}/locks@prod",
            "redis+unix:///run/{}@1/redis.sock",
        ] {
            let one = store(&template.replace("{}", "one"));
            let two = store(&template.replace("{}", "two"));

            assert_eq!(one.fingerprint(), two.fingerprint(), "{template}");
            assert_ne!(
                one.exact_fingerprint(),
                two.exact_fingerprint(),
                "{template}"
            );
        }
    }

    #[test]
    fn exact_fingerprint_ignores_login_and_defaults() {
        let plain = store("postgres://h/app");

        for url in [
            "postgres://h/app",
            "postgresql://me:p@ss@h:5432/app",
            "postgres://me:p/s?s@h/app",
            "postgres://h/app?user=me@corp",
            "postgres://h:5432/app?user=me&password=p@ss",
        ] {
            assert_eq!(store(url).exact_fingerprint(), plain.fingerprint(), "{url}");
        }
    }
}
