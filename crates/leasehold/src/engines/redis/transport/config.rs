//! Reads a server's address, credentials and options from a Redis URL.

use super::sentinel::Sentinels;
use crate::engine::Confirmation;
use crate::error::Error;
use crate::url::opt_out::is_verify_switch;
use crate::url::settings::{self, Settings, host_and_port};
use crate::url::{CredentialSource, Scheme, Url};
use leasehold_wire::Space;
use std::fmt;
use std::net::Ipv6Addr;
use std::path::PathBuf;
use std::sync::Arc;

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
    /// False if `replicas` is the default, which waits only where the server and the user allow it.
    pub(crate) names_replicas: bool,
    /// False if this client takes no part in recoveries.
    pub(crate) has_recovery: bool,
    /// True if locks have copies while the server evicts keys. A read-only client reads them too.
    pub(crate) may_keep_copies: bool,
    pub(crate) in_cluster: bool,
    /// True if requests for different locks may share a command. False for the nodes of a Cluster
    /// and the servers of Redlock.
    pub(crate) may_batch: bool,
    pub(crate) read_only: bool,
    /// The user's URL, for messages. `None` if it names other servers too.
    pub(crate) url: Option<Url>,
}

const DEFAULT_PORT: u16 = 6379;

const ESCAPE_HINT: &str = "write @, /, ?, # and : of a password as %40, %2F, %3F, %23, %3A";

impl Target {
    /// Reads the URL of a single server or of sentinels. Errors never contain a password.
    pub(crate) fn parse(url: &Url, credentials: &CredentialSource) -> Result<Target, Error> {
        if url.scheme == Scheme::RedisSentinel {
            return Sentinels::parse_url(url, credentials);
        }
        if url.has_slashes && url.hosts.len() > 1 {
            return Err(Error::config(
                "the URL names several servers: write redis+cluster:// for a cluster, redis+sentinel://HOSTS/NAME for sentinels, or redlock:// for independent servers",
            ));
        }

        let settings = read_settings(url)?;
        let database = if url.is_redis_socket() { "" } else { &url.path };
        let address = parse_address(&settings, &url.hosts[0], DEFAULT_PORT)?;
        Target::new(&settings, address, database, credentials)
    }

    /// Returns a target for each host of a URL. They share the login, the database and the options.
    pub(crate) fn for_each_host(
        settings: &Settings<'_>,
        default_port: Option<u16>,
        database: &str,
        credentials: &CredentialSource,
    ) -> Result<Vec<Target>, Error> {
        let target = |host: &String| {
            if host.is_empty() {
                return Err(Error::config(
                    "the URL has an empty host between its commas",
                ));
            }
            let port = default_port.unwrap_or(DEFAULT_PORT);
            let address = parse_address(settings, host, port)?;
            Target::new(settings, address, database, credentials)
        };
        settings.url.hosts.iter().map(target).collect()
    }

    /// `database` is the part of the URL's path that names it.
    fn new(
        settings: &Settings<'_>,
        address: Address,
        database: &str,
        credentials: &CredentialSource,
    ) -> Result<Target, Error> {
        let (user, password) = settings.url.user_and_password().unwrap_or_default();
        let from_login = |encoded: &str, option: &str| match encoded {
            "" => Ok(settings.get(option).map(str::to_owned)),
            _ => decode(encoded).map(Some),
        };
        let user = from_login(user, "user")?;
        // `USER:@` names a user without a password, who logs in with a blank one.
        let blank = (user.is_some() && password == Some("")).then(String::new);
        let password = from_login(password.unwrap_or_default(), "password")?.or(blank);
        if user.is_some() && password.is_none() && !credentials.is_set() {
            return Err(Error::config(
                "the URL names a user but no password; a password alone is written redis://:PASSWORD@HOST, and a user without one redis://USER:@HOST",
            ));
        }

        let prefix = settings.get("prefix").unwrap_or(Space::DEFAULT_PREFIX);
        let space = Space::new(prefix);
        // An empty prefix is shared with other libraries, whose locks leave no trace in the counter.
        let has_recovery = settings.wants_recovery()? && !prefix.is_empty();

        Ok(Target {
            address,
            user,
            password: password.map(Secret),
            credentials: credentials.clone(),
            db: parse_database(settings, database)?,
            space: space.map_err(|error| Error::config(error.to_string()))?,
            replicas: parse_replicas(settings)?,
            names_replicas: settings.get("replicas").is_some(),
            has_recovery,
            may_keep_copies: has_recovery && settings.url.scheme != Scheme::Redlock,
            in_cluster: false,
            may_batch: false,
            read_only: false,
            url: None,
        })
    }

    /// Describes the prefix, the login and the sentinels.
    #[cfg(any(test, fuzzing))]
    pub(crate) fn describe(&self) -> String {
        let password = self.password.as_ref().map(|secret| &secret.0);
        let replicas = if self.names_replicas {
            self.replicas
        } else {
            Confirmation::None
        };
        let settings = (self.space.prefix(), &self.user, password, replicas);

        let mut text = format!("{settings:?}");
        if let Address::Sentinel(sentinels) = &self.address {
            for sentinel in sentinels.targets() {
                text += &format!(" {:?} {}", sentinel.address, sentinel.describe());
            }
        }
        text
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

/// Reads the options of any Redis URL.
///
/// # Errors
/// Config, for an unknown option, or if an unescaped character seems to split a password in two.
pub(crate) fn read_settings(url: &Url) -> Result<Settings<'_>, Error> {
    // Without the slashes, the rest would be taken for a path, and shown in errors.
    let has_host = url.has_hosts() || url.login.is_some();
    if has_host && !url.has_slashes && !url.is_redis_socket() {
        return Err(Error::config(
            "the URL is missing //: write redis://HOST:PORT",
        ));
    }

    let splits_password = match &url.login {
        Some(login) => login.contains(&['/', '?', '#']),
        None => !url.is_redis_socket() && url.text().contains('@'),
    };
    if splits_password {
        return Err(Error::config(format!(
            "the URL has an @ after its host: {ESCAPE_HINT}"
        )));
    }

    let settings = Settings::new(url)?;
    let Some(option) = settings.unknown.first() else {
        return Ok(settings);
    };

    let name = settings.name_of(option);
    if option.is_any(&["ssl", "tls"]) {
        return Err(Error::config(format!(
            "the scheme selects TLS: write rediss:// or redis://, without the option {name}"
        )));
    }
    if ["ca", "cert", "key"].contains(&name) {
        return Err(Error::config(format!(
            "the option {name} needs TLS, as in rediss://"
        )));
    }
    if url.is_redis_with_tls() && is_verify_switch(name) {
        return Err(url.invalid_option(name, option.value(), "true or false"));
    }
    settings.reject_unknown().map(|()| settings)
}

fn parse_address(settings: &Settings<'_>, host: &str, default_port: u16) -> Result<Address, Error> {
    let url = settings.url;
    if url.is_redis_socket() {
        return socket_path(url).map(Address::Unix);
    }

    let invalid = || {
        Error::config(format!(
            "the URL has an invalid or empty host or port: {ESCAPE_HINT}"
        ))
    };
    let (name, port) = host_and_port(host).ok_or_else(invalid)?;
    let name = match name.parse::<Ipv6Addr>() {
        // Redlock compares the addresses, so each has one spelling.
        Ok(address) if host.starts_with('[') => address.to_string(),
        // Beside a login or a port, an empty host is more likely an unset variable.
        _ if host.is_empty() && url.login.is_none() => "localhost".to_owned(),
        Err(_) if !name.is_empty() && !host.starts_with('[') => decode(name)?,
        _ => return Err(invalid()),
    };

    let port = port.unwrap_or(default_port);
    if settings.wants_tls(url.is_redis_with_tls())? {
        #[cfg(feature = "tls")]
        return Ok(Address::Tls(name, port, tls_config(settings)?));
    }
    Ok(Address::Tcp(name, port))
}

fn socket_path(url: &Url) -> Result<PathBuf, Error> {
    let path = decode(&format!("{}{}", url.hosts_text(), url.path))?;
    if path.len() < 2 || url.has_slashes && url.has_hosts() {
        return Err(Error::config(
            "redis+unix:// needs an absolute path, as in redis+unix:///run/redis/redis.sock",
        ));
    }

    if !path.starts_with('/') {
        return Ok(path.into());
    }

    // As in any URL, `..` in an absolute path removes the segment before it, even a symbolic link.
    let mut segments = Vec::new();
    for segment in path.split('/') {
        match segment {
            ".." if segments.len() > 1 => drop(segments.pop()),
            ".." | "." => {}
            name => segments.push(name),
        }
    }
    Ok(segments.join("/").into())
}

#[cfg(feature = "tls")]
fn tls_config(settings: &Settings<'_>) -> Result<Arc<rustls::ClientConfig>, Error> {
    let roots = settings.ca_file().into();
    crate::net::tls::client_config(roots, settings.verify, settings.client_cert())
}

/// The option `db` overrides the database in the path.
fn parse_database(settings: &Settings<'_>, path: &str) -> Result<u32, Error> {
    let in_path = decode(path.trim_matches('/'))?;
    let text = settings.get("db").unwrap_or(&in_path);
    if text.is_empty() {
        return Ok(0);
    }

    let invalid = |_| {
        settings
            .url
            .invalid_option("database", text, "a number from 0")
    };
    text.parse().map_err(invalid)
}

fn parse_replicas(settings: &Settings<'_>) -> Result<Confirmation, Error> {
    let Some(text) = settings.get("replicas") else {
        return Ok(match settings.url.scheme {
            Scheme::RedisSentinel | Scheme::RedisCluster => Confirmation::OnlineReplica,
            _ => Confirmation::None,
        });
    };

    let value = text.trim_matches([' ', '"', '\'']);
    if value.eq_ignore_ascii_case("auto") {
        return Ok(Confirmation::OnlineReplica);
    }
    match value.parse() {
        Ok(0) => Ok(Confirmation::None),
        Ok(count) => Ok(Confirmation::Replicas(count)),
        Err(_) => Err(settings.invalid("replicas", "auto, or a number from 0 to 255")),
    }
}

pub(crate) fn decode(text: &str) -> Result<String, Error> {
    settings::decode(text)
        .ok_or_else(|| Error::config("a percent-encoded part of the URL is not UTF-8"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ErrorKind;

    fn parse(url: &str) -> Result<Target, Error> {
        Target::parse(&Url::parse(url)?, &CredentialSource::default())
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
            message("redis://h?replica=1"),
            "the option \"replica\" of the URL is unknown; valid ones are replicas, prefix, db, recovery"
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
        assert!(message("rodis://h").contains("redis://, rediss://"));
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
            assert_eq!(parse(url).unwrap().replicas, replicas, "{url}");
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

        let broken = ["redis://me:7?hunter2@h", "redis://me:7?hunter2=@h"];
        let rejected = [
            "redis://me:hunter2@localhost/0?replica=1",
            "redis://me:hunter2@localhost:port",
            "foo://me:hunter2@h",
        ];

        for url in broken.into_iter().chain(rejected) {
            assert!(!parse(url).unwrap_err().to_string().contains("hunter2"));
        }
    }
}
