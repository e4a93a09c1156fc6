//! Chooses a store, protects the secrets in its URL, and connects to it.

pub mod client;
pub mod notices;
pub mod outages;
pub mod revoke;
mod url_file;

use crate::args::options::StoreOptions;
use crate::os::shell::STATE_VARIABLE;
use crate::output::fault::Fault;
use crate::output::stderr::print_message;
use leasehold::engines::sqlite::default_path;
use leasehold::url::{Scheme, Url, clean_url};
use leasehold::{Client, ClientBuilder, Credentials, Error, Fallback, Observed, Observer, What};
use std::fs;
use std::path::{self, Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

/// A store by its URL. Its `Debug` shows no secret.
#[derive(Clone, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
pub struct Store {
    url: String,
    /// The database that serves while the store is down, or [`LOCAL_UNSAFE`].
    fallback: Option<String>,
    /// The file that holds the URL with its current credentials.
    url_file: Option<PathBuf>,
}

/// The `--fallback` value with which the process continues without a store during an outage.
const LOCAL_UNSAFE: &str = "local-unsafe";

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&Url::parse(&self.url).redacted())
    }
}

impl Store {
    /// Returns the store from the options, else from the environment, else the default. Prints the
    /// path of the lock file, unless the URL contains it.
    ///
    /// # Errors
    /// Bad usage if a file cannot be read, the URL has no scheme, or the store is `memory:`.
    pub fn choose(options: &StoreOptions) -> Result<Store, Fault> {
        let store = Store::choose_any(options)?;
        if store.scheme() == Some(Scheme::Memory) {
            let why = "memory: locks nothing here, since it exists only in this process; use sqlite:PATH or redis://HOST";
            return Err(Fault::usage(why));
        }
        if !options.quiet {
            let urls = std::iter::once(store.url()).chain(store.fallback());
            urls.filter_map(|url| Url::parse(url).tls_warning())
                .for_each(|it| store.warn_once(&it));
        }
        Ok(store)
    }

    /// Like [`Store::choose`], but also allows `memory:`, which can be measured and checked.
    ///
    /// # Errors
    /// The other errors of [`Store::choose`].
    pub fn choose_any(options: &StoreOptions) -> Result<Store, Fault> {
        let fallback = match &options.fallback {
            Some(url) => Some(clean_url(url)?),
            None => variable("LEASEHOLD_FALLBACK", "use no fallback")?,
        };
        let fallback = fallback.map(|url| {
            if url.eq_ignore_ascii_case(LOCAL_UNSAFE) { LOCAL_UNSAFE.to_owned() } else { url }
        });
        let store = Store::choose_first(options)?;
        let has_password = store.scheme().is_some_and(Scheme::has_password);
        let file = options.url_file.as_deref().filter(|_| options.url.is_none() && has_password);
        Ok(Store { fallback, url_file: file.and_then(url_file::lasting_path), ..store })
    }

    fn choose_first(options: &StoreOptions) -> Result<Store, Fault> {
        let given = match (&options.url, &options.url_file) {
            (Some(url), _) => Some(clean_url(url)?),
            (None, Some(file)) => Some(url_file::first_url(file)?),
            (None, None) => variable("LEASEHOLD_URL", "use the store of this user on this host")?,
        };
        // `sqlite:` without a path means the default file.
        if let Some(url) = given.filter(|url| url != "sqlite:") {
            return Store::given(url, options.quiet);
        }
        let path = default_path().map_err(|_| {
            Fault::usage(format!(
                "no store: set LEASEHOLD_URL, or {STATE_VARIABLE} for a store of this user"
            ))
        })?;
        if !options.quiet {
            print_message(format_args!(
                "using {}: a lock of this user on this host only; set LEASEHOLD_URL to share it",
                path.display()
            ));
        }
        Ok(Store::at(format!("sqlite:{}", encoded(&path))))
    }

    fn given(url: String, quiet: bool) -> Result<Store, Fault> {
        if let Some(meant) = with_scheme(&url) {
            return Err(Fault::usage(format!("{url:?} has no scheme; did you mean {meant}?")));
        }
        let whole = from_root(&url);
        let doubt = if lacks_drive(&url) {
            Some("a path without a drive letter names a different lock file on each drive")
        } else {
            whole.as_ref().map(|_| "a relative path names a different lock file in each directory")
        };
        let url = whole.unwrap_or(url);
        if let Some(doubt) = doubt.filter(|_| !quiet) {
            print_message(format_args!("using {}: {doubt}", Url::parse(&url).path()));
        }
        Ok(Store::at(url))
    }

    /// Returns the store for a URL that was already validated.
    pub fn at(url: impl Into<String>) -> Store {
        Store { url: url.into(), fallback: None, url_file: None }
    }

    /// Returns the store with another URL.
    pub fn moved_to(self, url: &str) -> Store {
        Store { url: url.into(), ..self }
    }

    /// Returns the store without its fallback.
    pub fn without_fallback(self) -> Store {
        Store { fallback: None, ..self }
    }

    /// Prints a warning about the store, unless this process has printed it before.
    pub fn warn_once(&self, warning: &str) {
        static PRINTED: Mutex<Vec<String>> = Mutex::new(Vec::new());
        let mut printed = PRINTED.lock().unwrap_or_else(PoisonError::into_inner);
        if !printed.iter().any(|earlier| earlier == warning) {
            printed.push(warning.to_owned());
            print_message(format_args!("warning: {}: {warning}", self.title()));
        }
    }

    /// Returns the URL with the credentials that `--url-file` has now.
    pub fn current_url(&self) -> String {
        let in_file = self.url_file.as_deref().map(|file| url_file::current_url(file, &self.url));
        in_file.unwrap_or_else(|| self.url.clone())
    }

    /// Returns the credentials in a URL, if it differs from this store's in nothing else.
    pub fn credentials_in(&self, url: &str) -> Option<Credentials> {
        Url::parse(url).credentials_for(&Url::parse(&self.url))
    }

    /// Returns the URL of the database that serves while the store is down, if there is one.
    pub fn fallback(&self) -> Option<&str> {
        self.fallback.as_deref().filter(|url| *url != LOCAL_UNSAFE)
    }

    /// True if a database or this process's memory serves while the store is down.
    pub fn has_fallback(&self) -> bool {
        self.fallback.is_some()
    }

    /// Warns if the URL names a lock file that does not exist yet. A command that only reads may
    /// have a mistyped path.
    pub fn warn_if_missing(&self) {
        let path = Path::new(Url::parse(&self.url).path());
        // A path with an escaped character is not decoded here.
        if self.scheme() == Some(Scheme::Sqlite) && !path.exists() && !self.url.contains('%') {
            print_message(format_args!(
                "{} does not exist: nothing was locked there before",
                path.display()
            ));
        }
    }

    /// Returns the URL, which may hold a password.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Returns the kind of store; `None` for an unknown scheme.
    pub fn scheme(&self) -> Option<Scheme> {
        Url::parse(&self.url).scheme()
    }

    /// Names the store and its address, without a secret.
    pub fn title(&self) -> String {
        let urls = std::iter::once(self.url()).chain(self.fallback());
        urls.map(|url| Url::parse(url).title()).collect::<Vec<_>>().join(" or ")
    }

    /// Returns true if other programs may have locks in this store.
    pub fn is_redis(&self) -> bool {
        self.scheme().is_some_and(|scheme| scheme.is_redis() && scheme != Scheme::Redlock)
    }

    /// Connects.
    ///
    /// # Errors
    /// Errors of [`Client::connect`].
    pub async fn connect(&self, label: Option<&str>) -> Result<Client, Error> {
        self.connect_by(Client::builder().label(label.map(String::from))).await
    }

    /// Connects a client that creates nothing in the store, and needs only read privileges.
    ///
    /// # Errors
    /// Errors of [`Client::connect`].
    pub async fn connect_read_only(&self) -> Result<Client, Error> {
        self.connect_by(Client::builder().read_only(true)).await
    }

    /// Connects with these options.
    ///
    /// # Errors
    /// Errors of [`Client::connect`].
    pub async fn connect_by(&self, mut builder: ClientBuilder) -> Result<Client, Error> {
        if self.url_file.is_some() {
            let store = self.clone();
            let current = move || store.credentials_in(&store.current_url());
            builder = builder.credentials(move || Ok(current().ok_or("the URL has changed")?));
        }
        self.connect_as_built(builder).await
    }

    /// Connects with a builder that may have its own credential provider, ignoring `--url-file`.
    ///
    /// # Errors
    /// Errors of [`Client::connect`].
    pub async fn connect_as_built(&self, builder: ClientBuilder) -> Result<Client, Error> {
        let builder = match self.fallback.as_deref() {
            None => builder,
            Some(LOCAL_UNSAFE) => {
                builder.fallback(Fallback::LocalUnsafe).observer(Arc::new(Unprotected))
            }
            Some(url) => builder.fallback(url),
        };
        builder.connect(&self.url).await
    }

    /// Returns a hash that is equal for equal stores, and reveals no password.
    pub fn fingerprint(&self) -> String {
        hashed(&Url::parse(&absolute(&self.url)).identity())
    }

    /// Returns the fingerprint as version `f572e2c` computes it, from the URL as written.
    pub fn literal_fingerprint(&self) -> String {
        hashed(&Url::parse(&absolute(&self.url)).literal_identity())
    }

    /// Hashes the user and the environment variables that make one URL name different stores.
    pub fn place(&self) -> String {
        let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
        let user = Url::parse(&self.url).database_of_user().map(|user| format!("@{user}"));
        hashed(&(user.unwrap_or_default() + &led_by(&self.url, variable)))
    }
}

/// Hashes with FNV-1a, which is stable across versions, unlike the standard library's hashers.
pub fn hashed(text: &str) -> String {
    let hash = text.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    format!("{hash:016x}")
}

/// Warns when a lock is granted that excludes no other process.
struct Unprotected;

impl Observer for Unprotected {
    fn saw(&self, event: &Observed) {
        if matches!(event.what, What::Unprotected) {
            print_message(format_args!(
                "warning: the store is down, so {} excludes no other process (--fallback local-unsafe)",
                event.resource
            ));
        }
    }
}

/// Reads a URL from the environment. An unusable one is an error: if it were ignored, the lock
/// would be in another store.
fn variable(name: &str, if_unset: &str) -> Result<Option<String>, Fault> {
    let Some(value) = std::env::var_os(name) else { return Ok(None) };
    let value = value.to_str().ok_or_else(|| Fault::usage(format!("{name} is not UTF-8")))?;
    let url = clean_url(value).map_err(|error| Fault::usage(format!("{name}: {error}")))?;
    if url.is_empty() {
        return Err(Fault::usage(format!("{name} is empty; unset it to {if_unset}")));
    }
    Ok(Some(url))
}

/// Guesses the URL for `HOST:PORT,…` from well-known ports. `None` if it may contain a password.
fn with_scheme(text: &str) -> Option<String> {
    let (places, path) = text.split_once('/').unwrap_or((text, "0"));
    let is_number = |text: &str| text.parse::<u16>().is_ok();
    let port = |place| {
        let (host, port) = str::split_once(place, ':')?;
        let is_host =
            !host.is_empty() && host.chars().all(|c| c.is_ascii_alphanumeric() || "-.".contains(c));
        (is_host && is_number(port)).then_some(port)
    };
    let ports = places.split(',').map(port).collect::<Option<Vec<&str>>>()?;
    let scheme = match ports[..] {
        ["2379", ..] => "etcd",
        ["2181", ..] => "zookeeper",
        ["3306"] => "mysql",
        ["5432", ..] => "postgres",
        [_] => "redis",
        _ => "redis+cluster",
    };
    is_number(path).then(|| format!("{scheme}://{text}"))
}

/// Returns true for a `sqlite:` URL with a relative path.
pub fn is_relative(url: &str) -> bool {
    from_root(url).is_some()
}

/// Returns true for a `sqlite:` URL whose Windows path starts at the root of the current drive.
fn lacks_drive(url: &str) -> bool {
    let path = Path::new(Url::parse(url).path());
    url.starts_with("sqlite:") && path.has_root() && !path.is_absolute()
}

/// Makes the relative path of a `sqlite:` URL absolute.
fn from_root(url: &str) -> Option<String> {
    let rest = url.strip_prefix("sqlite:")?;
    if rest.is_empty() || rest.starts_with(['/', '?', ':']) || Path::new(rest).is_absolute() {
        return None;
    }
    // `absolute` also removes redundant parts at the start of a path, such as `./`.
    let (relative, options) = rest.split_at(rest.find('?').unwrap_or(rest.len()));
    let here = std::env::current_dir().ok()?;
    let whole = path::absolute(Path::new(&encoded(&here)).join(relative)).ok()?;
    Some(format!("sqlite:{}{options}", whole.display()))
}

/// Percent-encodes the characters that would end a path in a URL, or be dropped from it.
fn encoded(path: &Path) -> String {
    let mut text = String::new();
    for c in path.display().to_string().chars() {
        if matches!(c, '%' | '?') || c.is_ascii_control() {
            text += &format!("%{:02x}", u32::from(c));
        } else {
            text.push(c);
        }
    }
    text
}

/// The environment variables that point one URL to different stores, by scheme.
const LEADING: [(&str, &[&str]); 3] = [
    ("az:", &["AZURE_STORAGE_ACCOUNT", "AZURE_STORAGE_ACCOUNT_NAME"]),
    ("kubernetes:", &["KUBECONFIG"]),
    ("s3:", &["AWS_ENDPOINT", "AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3"]),
];

/// Returns the endpoint variables for this URL with their values. Empty for most stores.
fn led_by(url: &str, variable: impl Fn(&str) -> Option<String>) -> String {
    let of_store = LEADING.iter().filter(|(scheme, _)| url.starts_with(scheme));
    let names = of_store.flat_map(|(_, names)| names.iter());
    names.filter_map(|name| Some(format!("\n{name}={}", variable(name)?))).collect()
}

/// Resolves the path of a `sqlite:` URL, so that it means the same file from any directory.
fn absolute(url: &str) -> String {
    let parsed = Url::parse(url);
    if parsed.scheme() != Some(Scheme::Sqlite) {
        return url.into();
    }
    let (path, query) = (parsed.path(), parsed.query().unwrap_or_default());
    let whole = fs::canonicalize(path)
        .or_else(|_| std::path::absolute(path))
        .unwrap_or_else(|_| path.into());
    format!("sqlite:{}?{query}", whole.display())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn store(url: &str) -> Store {
        Store::at(url)
    }

    #[test]
    fn a_fingerprint_knows_the_store_and_not_the_user() {
        assert_eq!(store("redis://a:b@h:1/0").fingerprint(), store("redis://h:1/0").fingerprint());
        assert_ne!(store("redis://h:1/0").fingerprint(), store("redis://h:2/0").fingerprint());
        assert_eq!(
            store("sqlite:x.db").fingerprint(),
            store(&format!("sqlite:{}/x.db", cwd())).fingerprint()
        );
        assert_eq!(store("redis://h").fingerprint().len(), 16);
    }

    #[test]
    fn a_fingerprint_is_the_same_for_all_spellings_of_a_store() {
        for spellings in [
            &["redis://h", "redis://h:6379/", "redis://u:p@h/0", "redis://h?db=0"][..],
            &["redis://h:7/1?prefix=x", "redis://h:7?db=1&prefix=x", "redis://h:7/?prefix=x&db=1"],
            &["redis://[::1]/2", "redis://[::1]:6379?db=2"],
            &["postgres://h/app", "postgresql://u@h:5432/app"],
            &["mysql://h/app", "mariadb://h:3306/app"],
        ] {
            let first = store(spellings[0]).fingerprint();
            for url in spellings {
                assert_eq!(store(url).fingerprint(), first, "{url}");
            }
        }
        for (one, other) in [
            ("redis://h", "redis://h/1"),
            ("redis://h", "redis://h?prefix=x"),
            ("postgres://h/app", "postgres://h/app?schema=x"),
            ("etcd://a,b", "etcd://a"),
        ] {
            assert_ne!(store(one).fingerprint(), store(other).fingerprint(), "{other}");
        }
    }

    #[test]
    fn a_user_without_a_database_in_the_url_has_one_of_that_name() {
        let place = |url: &str| Store::at(url).place();
        assert_ne!(place("postgres://one:p@h"), place("postgres://other:p@h"));
        assert_ne!(place("postgres://one@h/?schema=x"), place("postgres://h/?schema=x&user=other"));
        assert_eq!(place("postgres://one@h/app"), place("postgres://other@h/app"));
        assert!(!place("postgres://one@h").contains("one"), "the command gets this text");
    }

    #[test]
    fn a_url_whose_store_the_environment_names_is_told_from_itself_elsewhere() {
        let in_cluster = |file: &'static str| {
            led_by("kubernetes://ops", move |name| (name == "KUBECONFIG").then(|| file.to_owned()))
        };
        assert_ne!(in_cluster("one.yaml"), in_cluster("other.yaml"));
        assert_eq!(led_by("kubernetes://ops", |_| None), "");
        assert_eq!(led_by("redis://h", |_| Some("x".to_owned())), "");
    }

    #[test]
    fn a_store_is_named_with_its_address_and_without_a_secret() {
        for (url, title) in [
            ("redis://u:secret@h:1/0?prefix=x", "Redis at h:1"),
            ("redis+sentinel://a:1,b:2/main?sentinel_password=secret", "Redis at a:1,b:2"),
            ("rediss+cluster://h", "Redis at h"),
            ("redis+unix:///run/redis.sock?password=secret", "Redis at /run/redis.sock"),
            ("postgres://u:secret@h:5432/app", "PostgreSQL at h:5432"),
            ("postgres:///app?user=u&host=a,b&password=secret", "PostgreSQL at a,b"),
            ("etcd+tls://h:2379", "etcd at h:2379"),
            ("sqlite:/var/locks.db?fs=any", "the lock file at /var/locks.db"),
            ("s3://my-bucket/locks?endpoint=http://h:1", "the bucket my-bucket"),
            ("kubernetes://jobs", "Kubernetes, namespace jobs"),
        ] {
            assert_eq!(store(url).title(), title);
        }
        let fallback = Some("mysql://u:secret@h/app".into());
        let both = Store { fallback, ..store("redis://h:1") };
        assert_eq!(both.title(), "Redis at h:1 or MySQL at h");
    }

    #[test]
    fn a_host_without_a_scheme_gets_that_of_its_port() {
        for (text, scheme) in [
            ("localhost:6379", "redis"),
            ("10.0.0.1:6379/2", "redis"),
            ("a:7000,b:7000", "redis+cluster"),
            ("a:2379,b:2379", "etcd"),
            ("zk:2181", "zookeeper"),
        ] {
            assert_eq!(with_scheme(text), Some(format!("{scheme}://{text}")));
        }
        for other in [
            "redis://h:1",
            "sqlite:locks.db",
            "memory:",
            "u:secret@h:1",
            "u:77secret",
            "h:1/secret",
            ":1",
        ] {
            assert_eq!(with_scheme(other), None, "{other}");
        }
    }

    #[test]
    fn a_relative_path_becomes_absolute_and_keeps_its_options() {
        assert_eq!(
            from_root("sqlite:./a%3f.db?fs=any"),
            Some(format!("sqlite:{}{}a%3f.db?fs=any", cwd(), path::MAIN_SEPARATOR))
        );
        for other in ["sqlite:/a.db", "sqlite:///a.db", "sqlite:", "sqlite::memory:", "redis://h"] {
            assert_eq!(from_root(other), None, "{other}");
        }
    }

    fn cwd() -> String {
        std::env::current_dir().unwrap().display().to_string()
    }
}
