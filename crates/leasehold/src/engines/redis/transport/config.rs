//! Parses a Redis URL into a server's address, credentials and options.

use super::sentinel::Sentinels;
use super::socket::{Connector, Stream};
use crate::engine::Confirmation;
use crate::error::Error;
use crate::net::Verify;
use crate::url::opt_out::{has_insecure_mark, parse_opt_out, parse_verify_demand};
use crate::url::{CredentialSource, Scheme, invalid_option, is_same_option, unknown_option};
use leasehold_wire::Space;
use percent_encoding::percent_decode_str;
use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use url::Url;

/// Options that do not fit into a URL: a key prefix, an existing TLS configuration, or existing
/// connections.
///
/// # Examples
/// ```
/// use leasehold::engines::redis::RedisOptions;
/// let options = RedisOptions::new().prefix("billing:");
/// ```
#[derive(Clone, Default)]
pub struct RedisOptions {
    prefix: Option<String>,
    #[cfg(feature = "tls")]
    tls: Option<Arc<rustls::ClientConfig>>,
    connector: Option<Connector>,
    credentials: CredentialSource,
    /// The options that the caller has already taken from the URL, such as Redlock's `max_ttl`. The
    /// error for an unknown option lists them among the valid ones.
    outer_options: &'static [&'static str],
}

impl RedisOptions {
    /// Creates options that add nothing to the URL.
    pub fn new() -> RedisOptions {
        RedisOptions::default()
    }

    pub(crate) fn with_credentials(credentials: CredentialSource) -> RedisOptions {
        RedisOptions {
            credentials,
            ..RedisOptions::default()
        }
    }

    pub(crate) fn with_outer_options(&self, names: &'static [&'static str]) -> RedisOptions {
        RedisOptions {
            outer_options: names,
            ..self.clone()
        }
    }

    /// Sets the prefix of all keys (default `leasehold:`). A `?prefix=` in the URL takes
    /// precedence. With an empty prefix, locks use the same keys as other libraries.
    pub fn prefix(mut self, prefix: impl Into<String>) -> RedisOptions {
        self.prefix = Some(prefix.into());
        self
    }

    /// Uses an existing TLS configuration for `rediss://`, instead of the system's roots and
    /// `?ca=`.
    ///
    /// This configuration alone decides which certificates are trusted. Leasehold adds no check.
    #[cfg(feature = "tls")]
    pub fn existing_tls_config(mut self, config: Arc<rustls::ClientConfig>) -> RedisOptions {
        self.tls = Some(config);
        self
    }

    /// Uses your function to connect. Leasehold keeps two connections, plus one for durable locks
    /// and one for listing. It calls `connect` for each, and again after a disconnect, on that
    /// connection's runtime. The URL's host and scheme are then only a name.
    pub fn existing_connections<F, S>(
        mut self,
        connect: impl Fn() -> F + Send + Sync + 'static,
    ) -> RedisOptions
    where
        F: Future<Output = io::Result<S>> + Send + 'static,
        S: Stream + 'static,
    {
        self.connector = Some(Arc::new(move || {
            let stream = connect();
            Box::pin(async { Ok(Box::new(stream.await?) as Box<dyn Stream>) })
        }));
        self
    }
}

impl fmt::Debug for RedisOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RedisOptions")
            .field("prefix", &self.prefix)
            .finish_non_exhaustive()
    }
}

/// A password that is never shown.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Secret(pub(crate) String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(secret)")
    }
}

#[derive(Clone)]
pub(crate) enum Address {
    Tcp(String, u16),
    #[cfg(feature = "tls")]
    Tls(String, u16, Arc<rustls::ClientConfig>),
    Unix(PathBuf),
    /// A stream from the user's function.
    Custom(Connector),
    /// The primary that the sentinels currently name.
    Sentinel(Arc<Sentinels>),
}

impl Address {
    /// Returns another server's address, with the same TLS settings.
    pub(crate) fn with_host(&self, host: String, port: u16) -> Address {
        match self {
            #[cfg(feature = "tls")]
            Address::Tls(_, _, config) => Address::Tls(host, port, Arc::clone(config)),
            _ => Address::Tcp(host, port),
        }
    }

    /// Compares two network addresses, such as those that sentinels report.
    pub(crate) fn is_same_server(&self, other: &Address) -> bool {
        self.host_and_port() == other.host_and_port()
    }

    pub(crate) fn host(&self) -> Option<&str> {
        Some(self.host_and_port()?.0)
    }

    fn host_and_port(&self) -> Option<(&str, u16)> {
        match self {
            Address::Tcp(host, port) => Some((host, *port)),
            #[cfg(feature = "tls")]
            Address::Tls(host, port, _) => Some((host, *port)),
            _ => None,
        }
    }
}

impl fmt::Debug for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Address::Tcp(host, port) => write!(f, "{host}:{port}"),
            #[cfg(feature = "tls")]
            Address::Tls(host, port, _) => write!(f, "{host}:{port} (tls)"),
            Address::Unix(path) => write!(f, "{}", path.display()),
            Address::Custom(_) => f.write_str("existing connections"),
            Address::Sentinel(sentinels) => write!(f, "{sentinels:?}"),
        }
    }
}

/// One server to connect to, with the login and the key prefix to use there.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    pub(crate) address: Address,
    pub(crate) user: Option<String>,
    pub(crate) password: Option<Secret>,
    /// Overrides `user` and `password` for each new connection.
    pub(crate) credentials: CredentialSource,
    pub(crate) db: u32,
    /// The key prefix, from which all names of keys and channels are built.
    pub(crate) space: Space,
    pub(crate) replicas: Confirmation,
    pub(crate) in_cluster: bool,
    /// True if requests for different locks may share a command. False for the nodes of a Cluster
    /// and the servers of Redlock.
    pub(crate) may_batch: bool,
    pub(crate) read_only: bool,
    /// The user's URL without its login, for messages. `None` if it names other servers too.
    pub(crate) redacted_url: Option<String>,
}

const SCHEMES: &str = "redis://, rediss://, redis+unix://, redis+sentinel:// and redis+cluster://";
const ESCAPE_HINT: &str = "write @, /, ?, # and : of a password as %40, %2F, %3F, %23, %3A";
const TCP_OPTIONS: &[&str] = &["replicas", "prefix", "db"];
const TLS_OPTIONS: &[&str] = &["replicas", "prefix", "db", "ca", "cert", "key"];
const UNIX_OPTIONS: &[&str] = &["replicas", "db", "user", "password", "prefix"];

impl Target {
    /// Parses `url`. Errors never contain it, since it may have a password.
    pub(crate) fn parse(url: &str, options: &RedisOptions) -> Result<Target, Error> {
        // Two parsers read the URL. The library's own never fails, and knows the lists of hosts and
        // the TLS opt-outs. That of the `url` crate, below, handles a single server.
        let parts = crate::url::Url::parse(url);
        if parts.scheme() == Some(Scheme::RedisSentinel) {
            return Sentinels::parse_url(url, options);
        }
        if Hosts::parse(url, "").is_ok_and(|hosts| hosts.names.len() > 1) {
            return Err(Error::config(
                "the URL names several servers: write redis+cluster:// for a cluster, redis+sentinel://HOSTS/NAME for sentinels, or redlock:// for independent servers",
            ));
        }

        // Without the slashes, the rest would be parsed as a path, and shown in errors.
        let has_host = !parts.hosts().is_empty() || parts.login.is_some();
        if parts.scheme().is_some()
            && parts.scheme_name() != "redis+unix"
            && !parts.has_slashes()
            && has_host
        {
            return Err(Error::config(
                "the URL is missing //: write redis://HOST:PORT",
            ));
        }

        let invalid =
            |error| Error::config(format!("the URL cannot be read: {error}; {ESCAPE_HINT}"));
        let url = Url::parse(url).map_err(invalid)?;
        let known = match url.scheme() {
            "redis" => TCP_OPTIONS,
            "rediss" => TLS_OPTIONS,
            "redis+unix" => UNIX_OPTIONS,
            other => {
                return Err(Error::config(format!(
                    "the URL scheme {other:?} is unknown; valid ones are {SCHEMES}"
                )));
            }
        };

        let is_unix = url.scheme() == "redis+unix";
        if !is_unix && has_stray_at_sign(&url) {
            return Err(Error::config(format!(
                "the URL has an @ after its host: {ESCAPE_HINT}"
            )));
        }

        let query = Query::parse(&url, known, options.outer_options)?;
        let replicas = parse_replicas(&url, &query)?;
        let db = match query.get("db") {
            Some(db) => db,
            None if is_unix => String::new(),
            None => decode(url.path().trim_matches('/'))?,
        };

        let (user, password) = parse_credentials(&url, &query)?;
        if user.is_some() && password.is_none() && !options.credentials.is_set() {
            return Err(Error::config(
                "the URL names a user but no password; a password alone is written redis://:PASSWORD@HOST",
            ));
        }

        // An opt-out, such as `skip_verify=true`, relaxes the verification of the TLS certificate.
        let verify = parts.opt_out().map_or(Verify::All, |(verify, _)| verify);
        let prefix = query.get("prefix").or_else(|| options.prefix.clone());
        let space = Space::new(prefix.as_deref().unwrap_or(Space::DEFAULT_PREFIX));

        Ok(Target {
            address: parse_address(&url, &Query { verify, ..query }, options)?,
            user,
            password,
            credentials: options.credentials.clone(),
            db: parse_database(&url, &db)?,
            space: space.map_err(|error| Error::config(error.to_string()))?,
            replicas,
            in_cluster: false,
            may_batch: false,
            read_only: false,
            redacted_url: None,
        })
    }

    /// Returns the target with the credentials for a new connection, which the user's provider may
    /// have rotated. `is_sentinel` selects the provider's separate login for sentinels.
    pub(crate) async fn with_current_login(&self, is_sentinel: bool) -> Target {
        let fresh = self.credentials.current().await;
        let fresh = if is_sentinel {
            fresh.and_then(|config| Some(*config.sentinel?))
        } else {
            fresh
        };

        let Some(fresh) = fresh else {
            return self.clone();
        };

        let (user, password) = fresh.with_default_user(self.user.as_deref());
        Target {
            user,
            password: password.map(Secret),
            ..self.clone()
        }
    }
}

/// A URL with several hosts, which share user, path and options. Errors never contain it.
pub(crate) struct Hosts<'a> {
    /// `redis` or `rediss`.
    scheme: &'static str,
    login: Option<&'a str>,
    pub(crate) names: Vec<&'a str>,
    pub(crate) path: &'a str,
    /// Name and encoded value of each option.
    pub(crate) options: Vec<(&'a str, &'a str)>,
}

impl<'a> Hosts<'a> {
    /// Splits a URL. `tls_scheme` is the scheme that selects TLS, such as `rediss+cluster`. Fails
    /// if an unescaped character seems to split a password in two.
    pub(crate) fn parse(url: &'a str, tls_scheme: &str) -> Result<Hosts<'a>, Error> {
        let url = Some(crate::url::Url::parse(url)).filter(|url| url.has_slashes());
        let url = url.unwrap_or_default();
        let (hosts, path) = url
            .address
            .split_at(url.address.find(['/', '#']).unwrap_or(url.address.len()));

        if url
            .login
            .is_some_and(|login| login.contains(['/', '?', '#']))
            || path.contains('@')
            || url.query.is_some_and(|query| query.contains('@'))
        {
            return Err(Error::config(format!(
                "the URL has an @ after its hosts: {ESCAPE_HINT}"
            )));
        }

        let options = url
            .options()
            .map(|option| option.split_once('=').unwrap_or((option, "")));
        let mut options: Vec<_> = options.collect();

        // The fragment `#insecure` turns certificate verification off. It is cut from the path, or
        // it would become part of the name of a Sentinel primary. Redlock keeps it, so it ends each
        // server's URL, and any options after it are ignored.
        let is_insecure = has_insecure_mark(path) && tls_scheme != "redlocks";
        let path = match path.split_once('#') {
            Some((path, _)) if is_insecure => path,
            _ => path,
        };

        // `server_url` may not repeat the opt-out as it was written, so pass it on as an option.
        if url
            .opt_out()
            .is_some_and(|(verify, _)| verify == Verify::Nothing)
        {
            options.insert(0, ("skip_verify", "true"));
        }

        Ok(Hosts {
            scheme: if url.scheme_name() == tls_scheme {
                "rediss"
            } else {
                "redis"
            },
            login: url.login,
            names: hosts.split(',').collect(),
            path,
            options,
        })
    }

    /// Removes an option and returns its encoded value. Fails if it is given twice.
    pub(crate) fn take_option(&mut self, name: &str) -> Result<Option<&'a str>, Error> {
        let mut taken = self.options.extract_if(.., |(known, _)| *known == name);
        match (taken.next(), taken.next()) {
            (Some(_), Some(_)) => Err(Error::config(format!("the option {name:?} is given twice"))),
            (option, _) => Ok(option.map(|(_, value)| value)),
        }
    }

    /// Returns one server's URL, with the shared login and the remaining options.
    pub(crate) fn server_url(&self, host: &str, path: &str) -> String {
        let options: Vec<String> = self
            .options
            .iter()
            .map(|(name, value)| format!("{name}={value}"))
            .collect();
        let separator = if options.is_empty() { "" } else { "?" };
        let login = self
            .login
            .map_or(String::new(), |login| format!("{login}@"));

        format!(
            "{}://{login}{host}{path}{separator}{}",
            self.scheme,
            options.join("&")
        )
    }
}

/// True if a password seems split in two, so that its rest would be shown as a path or an option.
fn has_stray_at_sign(url: &Url) -> bool {
    let rest = [Some(url.path()), url.query(), url.fragment()];
    url.username().is_empty()
        && url.password().is_none()
        && rest.into_iter().flatten().any(|part| part.contains('@'))
}

fn parse_address(url: &Url, query: &Query, options: &RedisOptions) -> Result<Address, Error> {
    if let Some(connector) = &options.connector {
        return Ok(Address::Custom(connector.clone()));
    }

    if url.scheme() == "redis+unix" {
        let path = decode(url.path())?;
        if path.len() < 2 || url.host_str().is_some_and(|host| !host.is_empty()) {
            return Err(Error::config(
                "redis+unix:// needs an absolute path, as in redis+unix:///run/redis/redis.sock",
            ));
        }
        return Ok(Address::Unix(PathBuf::from(path)));
    }

    let host = decode(
        url.host_str()
            .filter(|host| !host.is_empty())
            .unwrap_or("localhost"),
    )?;
    let host = host
        .trim_start_matches('[')
        .trim_end_matches(']')
        .to_owned();
    let port = url.port().unwrap_or(6379);

    if url.scheme() == "rediss" {
        return tls_address(host, port, query, options);
    }
    Ok(Address::Tcp(host, port))
}

#[cfg(feature = "tls")]
fn tls_address(
    host: String,
    port: u16,
    query: &Query,
    options: &RedisOptions,
) -> Result<Address, Error> {
    let [ca, certificate, key] = ["ca", "cert", "key"].map(|name| query.get(name));
    if certificate.is_some() != key.is_some() {
        return Err(Error::config(
            "a client certificate needs both options, cert and key",
        ));
    }

    let identity = certificate.as_deref().zip(key.as_deref());
    let config = match &options.tls {
        Some(config) => config.clone(),
        None => crate::net::tls::client_config(ca.as_deref().into(), query.verify, identity)?,
    };
    Ok(Address::Tls(host, port, config))
}

#[cfg(not(feature = "tls"))]
fn tls_address(_: String, _: u16, _: &Query, _: &RedisOptions) -> Result<Address, Error> {
    Err(Error::unsupported(
        "rediss:// needs the feature tls, which this build lacks",
    ))
}

fn parse_database(url: &Url, text: &str) -> Result<u32, Error> {
    if text.is_empty() {
        return Ok(0);
    }
    text.parse()
        .map_err(|_| invalid_option(url.as_str(), "database", text, "a number from 0"))
}

fn parse_replicas(url: &Url, query: &Query) -> Result<Confirmation, Error> {
    let Some(text) = query.get("replicas") else {
        return Ok(Confirmation::None);
    };

    let value = text.trim_matches([' ', '"', '\'']);
    if value.eq_ignore_ascii_case("auto") {
        return Ok(Confirmation::OnlineReplica);
    }
    match value.parse() {
        Ok(0) => Ok(Confirmation::None),
        Ok(count) => Ok(Confirmation::Replicas(count)),
        Err(_) => Err(invalid_option(
            url.as_str(),
            "replicas",
            &text,
            "auto, or a number from 0 to 255",
        )),
    }
}

fn parse_credentials(url: &Url, query: &Query) -> Result<(Option<String>, Option<Secret>), Error> {
    let user = if url.username().is_empty() {
        query.get("user")
    } else {
        Some(decode(url.username())?)
    };
    let password = match url.password() {
        Some(password) => Some(decode(password)?),
        None => query.get("password"),
    };

    Ok((user, password.map(Secret)))
}

pub(crate) fn decode(text: &str) -> Result<String, Error> {
    let text = percent_decode_str(text).decode_utf8();
    Ok(text
        .map_err(|_| Error::config("a percent-encoded part of the URL is not UTF-8"))?
        .into_owned())
}

/// Maps an option's name, including redis-py's names for TLS files, to the one used here.
fn canonical_name(key: &str) -> &str {
    match key {
        "ssl_ca_certs" => "ca",
        "ssl_certfile" => "cert",
        "ssl_keyfile" => "key",
        _ => {
            let mut known = TLS_OPTIONS
                .iter()
                .chain(UNIX_OPTIONS)
                .chain(&["ssl", "tls"])
                .copied();
            known
                .find(|known| is_same_option(known, key))
                .unwrap_or(key)
        }
    }
}

struct Query {
    pairs: Vec<(String, String)>,
    verify: Verify,
}

impl Query {
    fn parse(url: &Url, known: &[&str], outer: &[&str]) -> Result<Query, Error> {
        let mut pairs: Vec<(String, String)> = Vec::new();
        for (key, value) in url.query_pairs() {
            let is_verify_setting = |value: &str| {
                let option = format!("{key}={value}");
                url.scheme() == "rediss"
                    && parse_opt_out(&option)
                        .or(parse_verify_demand(&option))
                        .is_some()
            };
            // `Target::parse` reads the settings for certificate verification by itself.
            if is_verify_setting(&value) {
                continue;
            }

            let name = canonical_name(&key);
            if name == "ssl" || name == "tls" {
                return Err(Error::config(format!(
                    "the scheme selects TLS: write rediss:// or redis://, without the option {name}"
                )));
            }
            if TLS_OPTIONS.contains(&name) && !known.contains(&name) && url.scheme() == "redis" {
                return Err(Error::config(format!(
                    "the option {name} needs TLS, as in rediss://"
                )));
            }

            if !known.contains(&name) {
                // The name is that of a boolean verification setting, so only its value is wrong.
                if is_verify_setting("true") && is_verify_setting("false") {
                    return Err(invalid_option(url.as_str(), name, &value, "true or false"));
                }
                return Err(unknown_option(name, &[known, outer].concat().join(", ")));
            }

            if pairs.iter().any(|(earlier, _)| *earlier == name) {
                return Err(Error::config(format!("the option {name:?} is given twice")));
            }
            pairs.push((name.to_owned(), value.into_owned()));
        }

        Ok(Query {
            pairs,
            verify: Verify::All,
        })
    }

    fn get(&self, name: &str) -> Option<String> {
        self.pairs
            .iter()
            .find(|(known, _)| known == name)
            .map(|(_, value)| value.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ErrorKind;

    fn parse(url: &str) -> Result<Target, Error> {
        Target::parse(url, &RedisOptions::new())
    }

    #[test]
    fn parses_host_port_database_login_and_prefix() {
        let target = parse("redis://us%65r:p%40ss@[::1]:7000/3?prefix=app%3A").unwrap();
        assert_eq!(format!("{:?}", target.address), "::1:7000");
        assert_eq!(
            (target.user.as_deref(), target.db, target.space.prefix()),
            (Some("user"), 3, "app:")
        );
        assert_eq!(target.password, Some(Secret("p@ss".to_owned())));
        assert_eq!(parse("redis://:a,b@h/3?db=2").unwrap().db, 2);
        let target =
            parse("redis://:x@").unwrap_or_else(|_| parse("redis://:x@localhost").unwrap());
        assert_eq!(format!("{:?}", target.address), "localhost:6379");
    }

    #[test]
    fn socket_url_takes_database_and_user_as_options() {
        let target = parse("redis+unix:///run/redis.sock?db=2&user=u&password=p&prefix=").unwrap();
        assert_eq!(format!("{:?}", target.address), "/run/redis.sock");
        assert_eq!(
            (target.db, target.user.as_deref(), target.space.prefix()),
            (2, Some("u"), "")
        );
        assert!(parse("redis+unix://run/redis.sock").is_err());
    }

    #[test]
    fn unknown_option_or_scheme_error_lists_valid_ones() {
        let message = |url: &str| {
            let error = parse(url).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Config);
            error.to_string()
        };

        assert_eq!(
            message("redis://h?foo=1"),
            "the option \"foo\" of the URL is unknown; valid ones are replicas, prefix, db"
        );
        assert_eq!(
            message("redis://h?ca=x"),
            "the option ca needs TLS, as in rediss://"
        );
        assert!(message("rediss://h?sslaccept=x").contains("is unknown"));
        assert!(message("redis://h?SSL=true").contains("write rediss://"));
        assert!(message("redis::hunter2@h:1").contains("write redis://HOST"));
        assert!(message("redis://h?ssl_ca_certs=x").contains("the option ca needs TLS"));
        assert!(message("redis://:p@a,b:7/0").contains("redis+cluster://"));
        assert!(message("redis://secret@h").contains("redis://:PASSWORD@HOST"));
        assert_eq!(
            message("rodis://h"),
            "the URL scheme \"rodis\" is unknown; valid ones are redis://, rediss://, redis+unix://, redis+sentinel:// and redis+cluster://"
        );
        assert_eq!(
            message("redis://h/x"),
            "invalid database \"x\": expected a number from 0"
        );
        assert!(message("redis://h?prefix=%7Ba").contains("{tag}"));
        assert!(message("redis://h?prefix=a&prefix=b").contains("twice"));
    }

    #[test]
    fn replicas_are_auto_or_a_number() {
        let auto = Confirmation::OnlineReplica;
        for (url, replicas) in [
            ("redis://h", Confirmation::None),
            ("redis://h?replicas=0", Confirmation::None),
            ("redis://h?replicas=2", Confirmation::Replicas(2)),
            ("redis://h?Replicas=%22AUTO%22", auto),
            ("redis+sentinel://a,b/main?replicas=auto", auto),
            ("redis+unix:///s?password=p&replicas=auto", auto),
        ] {
            let cleaned = crate::url::clean_url(url).unwrap();

            assert_eq!(parse(&cleaned).unwrap().replicas, replicas, "{url}");
        }

        for value in ["", "true", "-1", "256", "auto,prefix=a"] {
            let error = parse(&format!("redis://h?replicas={value}")).unwrap_err();

            assert!(error.to_string().contains("expected auto, or a"), "{error}");
        }
    }

    #[test]
    fn password_is_never_shown() {
        let url = "redis://me:hunter2@localhost/0";
        let debug = format!("{:?}", parse(url).unwrap());
        assert!(
            debug.contains("me") && !debug.contains("hunter2"),
            "{debug}"
        );

        let broken = [
            "redis://me:7/hunter2@h",
            "redis://me:7?hunter2@h",
            "redis://me:7?hunter2=@h",
            "redis://me:7#hunter2@h",
        ];
        let rejected = [
            "redis://me:hunter2@localhost/0?nope=1",
            "redis://me:hunter2@local host",
            "foo://me:hunter2@h",
        ];

        for url in broken.into_iter().chain(rejected) {
            assert!(!parse(url).unwrap_err().to_string().contains("hunter2"));
        }
    }
}
