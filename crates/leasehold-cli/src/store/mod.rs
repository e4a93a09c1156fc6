//! Chooses a store, protects the secrets in its URL, and connects to it.
//!
//! A `Store` is a URL with its options, not a connection.

pub mod client;
mod default_file;
mod fallback;
mod fingerprint;
pub mod notices;
pub mod outages;
pub mod pools;
pub mod revoke;
pub mod unreached;
mod url_file;

pub use default_file::{names_store, reject_ignored_agent, reject_local_cooldown};
pub use fingerprint::stable_hash;

use crate::args::options::StoreOptions;
use crate::os::shell::HOME_VARIABLE;
use crate::output::fault::Fault;
use crate::output::stderr::print_message;
use fallback::FallbackChoice;
use leasehold::internal::{default_path, second_default_file};
use leasehold::url::{Scheme, Url};
use leasehold::{Client, ClientBuilder, Error, EventKind, Fallback, LockEvent, Observer};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::path::{self, Path, PathBuf};
use std::sync::{Arc, Mutex, Once, PoisonError};

/// A store by its URL. Its `Debug` shows no secret.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Store {
    #[serde(serialize_with = "write_url", deserialize_with = "read_url")]
    url: Url,
    fallback: Option<FallbackChoice>,
    /// The file that holds the URL with its current credentials.
    url_file: Option<PathBuf>,
    /// The warnings about the URLs as the user wrote them.
    #[serde(skip)]
    warnings: Vec<String>,
    /// Those of `warnings` that concern the text itself, such as dropped options.
    #[serde(skip)]
    syntax_warnings: Vec<String>,
}

fn write_url<S: Serializer>(url: &Url, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&url.text())
}

fn read_url<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Url, D::Error> {
    Url::parse(&String::deserialize(deserializer)?).map_err(serde::de::Error::custom)
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.url.redacted())
    }
}

impl Store {
    /// Returns the store from the options, else from the environment, else the default. Prints the
    /// path of the lock file, unless the URL contains it.
    ///
    /// # Errors
    /// Bad usage if a file cannot be read, the URL has no scheme, the store is `memory:`, or
    /// the default file is probably not meant.
    pub fn choose(options: &StoreOptions) -> Result<Store, Fault> {
        reject_ignored_agent(options)?;
        let store = Store::choose_any(options)?;
        if store.scheme() == Scheme::Memory {
            let reason = "memory: locks nothing here, since it exists only in this process; use sqlite:PATH or redis://HOST";
            return Err(Fault::usage(reason));
        }

        for warning in &store.warnings {
            store.warn_once(warning);
        }
        Ok(store)
    }

    /// Like [`Store::choose`], but also allows `memory:`, which can be measured and checked.
    ///
    /// # Errors
    /// The other errors of [`Store::choose`].
    pub fn choose_any(options: &StoreOptions) -> Result<Store, Fault> {
        let fallback = match &options.fallback {
            Some(text) => Some(FallbackChoice::parse(text)?),
            None => read_env(
                "LEASEHOLD_FALLBACK",
                "use no fallback",
                FallbackChoice::parse,
            )?,
        };

        let url = match (&options.url, &options.url_file) {
            (Some(text), _) => Some(parse_url(text)?),
            (None, Some(file)) => Some(url_file::first_url(file)?),
            (None, None) => {
                let if_unset = "use the store of this user on this host";
                read_env("LEASEHOLD_URL", if_unset, parse_url)?
            }
        };

        if url.is_none() {
            default_file::check_host()?;
        }

        // `sqlite:` without a path means the default file.
        let url = url.unwrap_or_else(|| Url::for_file(String::new()));
        let is_default_file = url.scheme() == Scheme::Sqlite && url.path().is_empty();
        let store = if url.text() == "sqlite:" {
            Store::default_file(options.quiet)?
        } else {
            Store::from_user_url(&url)?
        };

        if is_default_file && let Some(second) = second_default_file() {
            store.warn_once(&format!(
                "processes without XDG_STATE_HOME, such as cron jobs, use {}, and their locks do not exclude these: set the same LEASEHOLD_URL for all",
                second.display()
            ));
        }

        // Remember `--url-file` only if a rotated password could be read from it later.
        let has_password = store.scheme().has_password();
        let file = if options.url.is_none() && has_password {
            options.url_file.as_deref()
        } else {
            None
        };
        let url_file = file.and_then(url_file::reusable_path);

        let database = fallback.as_ref().and_then(FallbackChoice::database);
        let urls = || [&url].into_iter().chain(database);
        Ok(Store {
            warnings: urls().flat_map(Url::warnings).collect(),
            syntax_warnings: urls().flat_map(Url::syntax_warnings).cloned().collect(),
            fallback,
            url_file,
            ..store
        })
    }

    fn default_file(quiet: bool) -> Result<Store, Fault> {
        let path = default_path().map_err(|_| {
            Fault::usage(format!(
                "no store: set LEASEHOLD_URL, or {HOME_VARIABLE} for a store of this user"
            ))
        })?;

        if !quiet {
            print_message(format_args!(
                "using {}: a lock of this user on this host only; set LEASEHOLD_URL to share it",
                path.display()
            ));
        }

        Ok(Store::from_file(&path)?)
    }

    /// Returns the store in the lock file at an absolute path.
    ///
    /// # Errors
    /// The path makes the URL invalid.
    pub fn from_file(path: &Path) -> Result<Store, Error> {
        Store::from_file_url(&Url::for_file(encode_path(path)))
    }

    fn from_user_url(url: &Url) -> Result<Store, Error> {
        // An agent chooses the store for each of its clients.
        static CAVEAT: Once = Once::new();

        let full = absolute_url(url);
        let caveat = if lacks_drive(url) {
            Some("a path without a drive letter names a different lock file on each drive")
        } else {
            full.as_ref()
                .map(|_| "a relative path names a different lock file in each directory")
        };

        let store = match &full {
            Some(full) => Store::from_file_url(full)?,
            None => Store::new(url.clone()),
        };
        if let Some(caveat) = caveat {
            let path = store.url.path();
            CAVEAT.call_once(|| print_message(format_args!("using {path}: {caveat}")));
        }
        Ok(store)
    }

    /// Parses a URL whose path comes from the file system. Child processes get its text, and must
    /// find the same lock file in it.
    fn from_file_url(url: &Url) -> Result<Store, Error> {
        Store::from_url(&url.text())
    }

    /// Returns the store for a URL that this program has made.
    ///
    /// # Errors
    /// The URL is invalid.
    pub fn from_url(text: &str) -> Result<Store, Error> {
        Url::parse(text).map(Store::new)
    }

    fn new(url: Url) -> Store {
        Store {
            url,
            fallback: None,
            url_file: None,
            warnings: Vec::new(),
            syntax_warnings: Vec::new(),
        }
    }

    /// Returns the store with another URL.
    pub fn with_url(self, url: Url) -> Store {
        Store { url, ..self }
    }

    /// Returns the store without its fallback.
    pub fn without_fallback(self) -> Store {
        Store {
            fallback: None,
            ..self
        }
    }

    /// Returns the warnings about the URLs and those of `client`, each once.
    pub fn warnings_with(&self, client: &Client) -> Vec<String> {
        let mut warnings = client.warnings();
        warnings.retain(|warning| !self.warnings.contains(warning));
        [self.warnings.clone(), warnings].concat()
    }

    /// Prints the warnings about the parts of the URLs that were dropped, which no check can see.
    pub fn warn_of_dropped_parts(&self) {
        for warning in &self.syntax_warnings {
            self.warn_once(warning);
        }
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
    pub fn current_url(&self) -> Url {
        let in_file = self
            .url_file
            .as_deref()
            .map(|file| url_file::current_url(file, &self.url));
        in_file.unwrap_or_else(|| self.url.clone())
    }

    /// Returns the URL of the database that serves while the store is down, if there is one.
    pub fn fallback(&self) -> Option<&Url> {
        self.fallback.as_ref()?.database()
    }

    /// True if a database or this process's memory serves while the store is down.
    pub fn has_fallback(&self) -> bool {
        self.fallback.is_some()
    }

    /// Warns if the URL names a lock file that does not exist yet. A command that only reads may
    /// have a mistyped path.
    pub fn warn_if_missing(&self) {
        let path = Path::new(self.url.path());
        // A path with an escaped character is not decoded here.
        if self.scheme() == Scheme::Sqlite && !path.exists() && !self.url.path().contains('%') {
            print_message(format_args!(
                "{} does not exist: nothing was locked there before",
                path.display()
            ));
        }
    }

    /// Returns the URL, which may hold a password.
    pub fn url(&self) -> &Url {
        &self.url
    }

    /// Returns the kind of store.
    pub fn scheme(&self) -> Scheme {
        self.url.scheme()
    }

    /// Names the store and its address, without a secret.
    pub fn title(&self) -> String {
        match self.fallback() {
            Some(database) => format!("{} or {}", self.url.title(), database.title()),
            None => self.url.title(),
        }
    }

    /// Returns true for Redis other than Redlock, where other programs may have locks too.
    pub fn is_redis(&self) -> bool {
        self.scheme().is_redis() && self.scheme() != Scheme::Redlock
    }

    /// Explains a slow listing, on a store whose clients must read the records of free locks.
    pub fn slow_listing_cause(&self) -> Option<&'static str> {
        match self.scheme() {
            Scheme::Objects => Some(
                "object storage keeps an object for each free lock; a lifecycle rule can delete old ones",
            ),
            Scheme::ZooKeeper => {
                Some("ZooKeeper keeps the znode of each free lock for ten minutes")
            }
            _ => None,
        }
    }

    /// Connects.
    ///
    /// # Errors
    /// Errors of [`Client::connect`].
    pub async fn connect(&self, label: Option<&str>) -> Result<Client, Error> {
        self.connect_with(Client::builder().label(label.map(String::from)))
            .await
    }

    /// Connects a client that creates nothing in the store, and needs only read privileges.
    ///
    /// # Errors
    /// Errors of [`Client::connect`].
    pub async fn connect_read_only(&self) -> Result<Client, Error> {
        self.connect_with(Client::builder().read_only(true)).await
    }

    /// Connects with these options.
    ///
    /// # Errors
    /// Errors of [`Client::connect`].
    pub async fn connect_with(&self, mut builder: ClientBuilder) -> Result<Client, Error> {
        if self.url_file.is_some() {
            let store = self.clone();
            let current = move || store.current_url().credentials_for(&store.url);
            builder = builder.credentials(move || Ok(current().ok_or("the URL has changed")?));
        }

        self.connect_ignoring_url_file(builder).await
    }

    /// Connects with a builder that may have its own credential provider, ignoring `--url-file`.
    ///
    /// # Errors
    /// Errors of [`Client::connect`].
    pub async fn connect_ignoring_url_file(&self, builder: ClientBuilder) -> Result<Client, Error> {
        let builder = match &self.fallback {
            None => builder,
            Some(FallbackChoice::LocalUnsafe) => builder
                .fallback(Fallback::LocalUnsafe)
                .observer(Arc::new(UnprotectedWarning)),
            Some(FallbackChoice::Database(url)) => builder.fallback(&**url),
        };
        builder.connect_to(&self.url).await
    }
}

/// Warns when a lock is granted that excludes no other process.
struct UnprotectedWarning;

impl Observer for UnprotectedWarning {
    fn on_event(&self, event: &LockEvent) {
        if matches!(event.kind(), EventKind::Unprotected) {
            print_message(format_args!(
                "warning: the store is down, so {} excludes no other process (--fallback local-unsafe)",
                event.resource
            ));
        }
    }
}

/// Parses a URL from the environment. An unusable one is an error: if it were ignored, the lock
/// would be in another store.
fn read_env<T>(
    name: &str,
    if_unset: &str,
    parse: fn(&str) -> Result<T, Error>,
) -> Result<Option<T>, Fault> {
    let Some(value) = std::env::var_os(name) else {
        return Ok(None);
    };

    let value = value
        .to_str()
        .ok_or_else(|| Fault::usage(format!("{name} is not UTF-8")))?;
    if value.trim().is_empty() {
        return Err(Fault::usage(format!(
            "{name} is empty; unset it to {if_unset}"
        )));
    }

    let parsed = parse(value).map_err(|error| Fault::usage(format!("{name}: {error}")))?;
    Ok(Some(parsed))
}

fn parse_url(text: &str) -> Result<Url, Error> {
    // This comes first, since a host may be named like a scheme, as in `redis:6379`.
    let address = text.trim();
    if let Some(suggestion) = guess_url(address) {
        return Err(Error::config(format!(
            "{address:?} has no scheme; did you mean {suggestion}?"
        )));
    }
    Url::parse(text)
}

/// Guesses the URL for `HOST:PORT,…` from well-known ports. `None` if it may contain a password.
fn guess_url(text: &str) -> Option<String> {
    let (addresses, path) = text.split_once('/').unwrap_or((text, "0"));
    let is_number = |text: &str| text.parse::<u16>().is_ok();
    let port_of = |address| {
        let (host, port) = str::split_once(address, ':')?;
        let is_host = !host.is_empty()
            && host
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "-.".contains(c));
        (is_host && is_number(port)).then_some(port)
    };

    let ports = addresses
        .split(',')
        .map(port_of)
        .collect::<Option<Vec<&str>>>()?;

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
pub fn is_relative(url: &Url) -> bool {
    absolute_url(url).is_some()
}

/// Returns true for a `sqlite:` URL whose Windows path starts at the root of the current drive.
fn lacks_drive(url: &Url) -> bool {
    let path = Path::new(url.path());
    url.scheme() == Scheme::Sqlite && path.has_root() && !path.is_absolute()
}

/// Makes the relative path of a `sqlite:` URL absolute.
fn absolute_url(url: &Url) -> Option<Url> {
    let path = url.path();
    let is_other = path.is_empty() || path.starts_with(['/', ':']) || Path::new(path).is_absolute();
    // What follows `sqlite://` is a host, which the engine rejects.
    if is_other || url.scheme() != Scheme::Sqlite || url.text().starts_with("sqlite://") {
        return None;
    }

    // `absolute` also removes redundant parts at the start of a path, such as `./`.
    let cwd = std::env::current_dir().ok()?;
    let full = path::absolute(Path::new(&encode_path(&cwd)).join(path)).ok()?;
    Some(url.clone().with_path(full.display().to_string()))
}

/// Percent-encodes the characters that would end a path in a URL, or be dropped from it.
fn encode_path(path: &Path) -> String {
    let mut text = String::new();
    for c in path.display().to_string().chars() {
        if matches!(c, '%' | '?') || c.is_ascii_control() {
            text += &format!("%{:02x}", u32::from(c));
        } else {
            text.push(c);
        }
    }
    // `${` and `$(` would look like a variable that was not expanded.
    text.replace("${", "%24{").replace("$(", "%24(")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn store(url: &str) -> Store {
        Store::from_url(url).unwrap()
    }

    #[test]
    fn title_has_address_and_no_secret() {
        for (url, title) in [
            ("redis://u:secret@h:1/0?prefix=x", "Redis at h:1"),
            (
                "redis+sentinel://a:1,b:2/main?sentinel_password=secret",
                "Redis at a:1,b:2",
            ),
            ("rediss+cluster://h", "Redis at h"),
            (
                "redis+unix:///run/redis.sock?password=secret",
                "Redis at /run/redis.sock",
            ),
            ("postgres://u:secret@h:5432/app", "PostgreSQL at h:5432"),
            (
                "postgres:///app?user=u&host=a,b&password=secret",
                "PostgreSQL at a,b",
            ),
            ("etcd+tls://h:2379", "etcd at h:2379"),
            (
                "sqlite:/var/locks.db?fs=any",
                "the lock file at /var/locks.db",
            ),
            (
                "s3://my-bucket/locks?endpoint=http://h:1",
                "the bucket my-bucket",
            ),
            ("kubernetes://jobs", "Kubernetes, namespace jobs"),
        ] {
            assert_eq!(store(url).title(), title);
        }

        let fallback = Some(FallbackChoice::parse("mysql://u:secret@h/app").unwrap());
        let both = Store {
            fallback,
            ..store("redis://h:1")
        };
        assert_eq!(both.title(), "Redis at h:1 or MySQL at h");
    }

    #[test]
    fn scheme_is_guessed_from_port() {
        for (text, scheme) in [
            ("localhost:6379", "redis"),
            ("10.0.0.1:6379/2", "redis"),
            ("a:7000,b:7000", "redis+cluster"),
            ("a:2379,b:2379", "etcd"),
            ("zk:2181", "zookeeper"),
        ] {
            assert_eq!(guess_url(text), Some(format!("{scheme}://{text}")));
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
            assert_eq!(guess_url(other), None, "{other}");
        }
    }

    #[test]
    fn relative_path_becomes_absolute_and_keeps_options() {
        assert_eq!(
            absolute_url(store("sqlite:./a%3f.db?fs=any").url()).map(|url| url.text()),
            Some(format!(
                "sqlite:{}{}a%3f.db?fs=any",
                cwd(),
                path::MAIN_SEPARATOR
            ))
        );

        for other in [
            "sqlite:/a.db",
            "sqlite:///a.db",
            "sqlite:",
            "sqlite::memory:",
            "redis://h",
        ] {
            assert_eq!(absolute_url(store(other).url()), None, "{other}");
        }
    }

    fn cwd() -> String {
        std::env::current_dir().unwrap().display().to_string()
    }
}
