//! Parses a `postgres:` URL.

use super::pgpass;
use super::sql::Sql;
#[cfg(feature = "tls")]
use super::tls::Tls;
use crate::error::Error;
use crate::net::{Verify, dial};
use crate::runtime::Runtime;
use crate::runtime::system::user_paths;
use crate::url::libpq_tls::{LibpqTls, SSL_MODES};
use crate::url::settings::{Settings, decode, format_address, host_and_port};
use crate::url::{CredentialSource, Credentials, Url};
use percent_encoding::percent_decode_str;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;
use tokio_postgres::Config;
use tokio_postgres::config::{ChannelBinding, Host as PgHost, SslMode, SslNegotiation};

/// The servers to connect to, the credentials for them, and the schema of the tables.
pub(super) struct Target {
    pub(super) hosts: Vec<Host>,
    pub(super) sql: Sql,
    /// True if the URL sets `lock_schema`, an option that no other program uses.
    pub(super) has_lock_schema: bool,
    /// False for `recovery=off`.
    pub(super) wants_recovery: bool,
    /// Replaces the user and the password for each new connection.
    pub(super) credentials: CredentialSource,
    /// Used only if no other source has a password.
    password_file: Option<PathBuf>,
    #[cfg(feature = "tls")]
    pub(super) tls: Option<Tls>,
}

/// One of the hosts that the URL names.
#[derive(Clone)]
pub(super) struct Host {
    /// The host name, or the directory of a Unix socket.
    name: String,
    /// The host's address, for messages.
    pub(super) endpoint: String,
    pub(super) config: Config,
    /// Like `config`, but without [`SETTINGS`] and [`KEEPALIVE`]. It is the second attempt, for a
    /// pooler that rejects those.
    pub(super) minimal: Config,
    /// The environment variables that require TLS or channel binding, as `NAME=VALUE`.
    pub(super) tls_variables: Vec<String>,
}

/// Settings that the guarantees depend on; a role or a database may have other defaults. The first
/// one shows whether they reach the server, since a pooler drops or rejects them. The last three
/// keep a query plan that was made for a small table fast as the table grows.
const SETTINGS: &str = " -c leasehold.direct=on -c default_transaction_isolation=read\\ committed -c synchronous_commit=on -c client_min_messages=warning -c statement_timeout=10s -c lock_timeout=1s -c plan_cache_mode=force_generic_plan -c enable_seqscan=off -c jit=off";

/// Makes the server drop a session 25 s after the last packet from the client's host. Otherwise
/// each partition would leave a backend behind for two hours. The URL's `options` override these.
const KEEPALIVE: &str = "-c tcp_keepalives_idle=10 -c tcp_keepalives_interval=5 -c tcp_keepalives_count=3 -c tcp_user_timeout=25000";

/// The user if none is configured. Also the database if the URL has neither user nor database.
const DEFAULT_USER: &str = "postgres";

impl Target {
    /// Parses a URL. Errors never include it, since it may contain a password.
    pub(super) fn parse(url: &Url) -> Result<Target, Error> {
        Target::parse_with_env(url, |name| std::env::var(name).ok())
    }

    /// Only the environment variables for login and encryption apply. The others that `psql` reads
    /// could select different locks than the URL does.
    fn parse_with_env(url: &Url, env: impl Fn(&str) -> Option<String>) -> Result<Target, Error> {
        let mut settings = Settings::new(url)?;
        settings.reject_unknown()?;
        let env = |name: &str| env(name).filter(|value| !value.is_empty());
        check_values(&settings)?;

        // This adds libpq's TLS variables, such as `PGSSLMODE`, to the options of `settings`.
        let libpq = LibpqTls::apply(&mut settings, env)?;
        let add_env_hint = |error| with_env_hint(error, &libpq.requirements);
        let mode = settings.get("sslmode");
        let is_requested = wants_tls(mode).ok_or_else(|| settings.invalid("sslmode", SSL_MODES))?;
        let encrypted = settings.wants_tls(is_requested)?;
        // Preferred TLS, as with `sslmode=prefer`, encrypts if the server can and verifies nothing.
        // It does not apply if TLS is required.
        settings.prefers_tls &= !encrypted && cfg!(feature = "tls");
        if settings.prefers_tls {
            settings.verify = Verify::Nothing;
        }

        let passfile = settings
            .get("passfile")
            .map(str::to_owned)
            .or_else(|| env("PGPASSFILE"));
        let password_file = passfile.or_else(|| user_paths::pgpass(env)).map(Into::into);

        let mut common = common_config(&settings, env).ok_or_else(invalid_url)?;
        configure_tls(&mut common, &settings, encrypted).map_err(add_env_hint)?;
        let mut hosts = parse_hosts(&settings, &common).ok_or_else(invalid_url)?;
        hosts
            .iter_mut()
            .for_each(|host| host.tls_variables.clone_from(&libpq.requirements));

        // Other programs also use the option `schema`, for their own tables.
        let option = if settings.get("lock_schema").is_some() {
            "lock_schema"
        } else {
            "schema"
        };
        let schema = settings.get(option).unwrap_or("leasehold");
        if !is_bare_identifier(schema) {
            return Err(settings.invalid(option, SCHEMA_NAMES));
        }
        let sql = Sql::new(schema, common.get_user().unwrap_or(DEFAULT_USER));

        #[cfg(feature = "tls")]
        let tls = (encrypted || settings.prefers_tls)
            .then(|| Tls::new(&settings, &libpq).map_err(add_env_hint))
            .transpose()?;

        Ok(Target {
            hosts,
            sql,
            has_lock_schema: settings.get("lock_schema").is_some(),
            wants_recovery: settings.wants_recovery()?,
            credentials: CredentialSource::default(),
            password_file,
            #[cfg(feature = "tls")]
            tls,
        })
    }

    pub(super) fn endpoints(&self) -> String {
        self.hosts
            .iter()
            .map(|host| &*host.endpoint)
            .collect::<Vec<_>>()
            .join(", ")
    }

    /// Returns the host with the credentials for a new connection.
    pub(super) async fn with_current_login(&self, host: &Host) -> Host {
        let fresh = self.credentials.current().await;
        let mut host = host.clone();
        let url_user = host.minimal.get_user().unwrap_or(DEFAULT_USER).to_owned();
        // PostgreSQL's default database has the user's name. It is fixed here from the URL, since a
        // provider's user must not select another database, which would have different locks.
        let database = host.minimal.get_dbname().unwrap_or(&url_user).to_owned();

        let (user, password) = fresh
            .map(|Credentials { user, password, .. }| (user, password))
            .unzip();
        let user = user
            .flatten()
            .filter(|user| !user.is_empty())
            .unwrap_or(url_user);

        let from_file = || {
            let port = host.minimal.get_ports().first()?.to_string();
            pgpass::find_password(
                self.password_file.as_ref()?,
                [&host.name, &port, &database, &user],
            )
        };
        let password = password
            .flatten()
            .filter(|password| !password.is_empty())
            .or_else(|| host.minimal.get_password().map(Into::into));
        let password = password.or_else(from_file);

        for config in [&mut host.config, &mut host.minimal] {
            config.user(&user).dbname(&database);
            if let Some(password) = &password {
                config.password(password);
            }
        }

        host
    }
}

/// Adds a hint to a TLS error that names the environment variables that required TLS.
pub(super) fn with_env_hint(error: Error, variables: &[String]) -> Error {
    match variables {
        [] => error,
        _ => error.with_hint(&format!("the environment sets {}", variables.join(" and "))),
    }
}

fn check_values(settings: &Settings<'_>) -> Result<(), Error> {
    let is_ok = |name: &str, is_valid: fn(&str) -> bool| settings.get(name).is_none_or(is_valid);
    let ports = |text: &str| {
        text.split(',')
            .all(|port| port.is_empty() || port.parse::<u16>().is_ok())
    };
    let addresses = |text: &str| {
        text.split(',')
            .all(|address| address.parse::<IpAddr>().is_ok())
    };
    let seconds = |text: &str| text.parse::<u64>().is_ok();

    let (name, expected) = if !is_ok("port", ports) {
        ("port", "a port number")
    } else if !is_ok("hostaddr", addresses) {
        ("hostaddr", "an IP address")
    } else if !is_ok("connect_timeout", seconds) {
        ("connect_timeout", "a number of seconds, without a unit")
    } else if !is_ok("sslnegotiation", |text| {
        ["postgres", "direct"].contains(&text)
    }) {
        ("sslnegotiation", "postgres or direct")
    } else if !is_ok("sslaccept", |text| text.eq_ignore_ascii_case("strict")) {
        ("sslaccept", "strict or accept_invalid_certs")
    } else {
        return Ok(());
    };

    Err(settings.invalid(name, expected))
}

fn invalid_url() -> Error {
    Error::config(
        "the URL cannot be read: write postgres://USER:PASSWORD@HOST:PORT/DATABASE, and @ : / ? # % of a password as %40 %3A %2F %3F %23 %25",
    )
}

/// The settings that all hosts share: the user, the database and the connection options.
fn common_config(settings: &Settings<'_>, env: impl Fn(&str) -> Option<String>) -> Option<Config> {
    let (name, password) = settings.url.user_and_password().unwrap_or_default();
    let name = settings
        .get("user")
        .map_or_else(|| decode(name), |name| Some(name.to_owned()))?;
    // As in libpq, a blank password counts as none.
    let passwords: [Option<Vec<u8>>; 3] = [
        password.map(|password| percent_decode_str(password).collect()),
        settings.get("password").map(Into::into),
        env("PGPASSWORD").map(Into::into),
    ];
    let password = passwords.into_iter().flatten().find(|one| !one.is_empty());

    let path = settings.url.path.strip_prefix('/').unwrap_or_default();
    let path = decode(path.strip_suffix('/').unwrap_or(path))?;
    let database = settings.get("dbname").unwrap_or(&path);

    let mut config = Config::new();
    config.application_name("leasehold");
    // A connection that only listens sends nothing, so it would not notice that it is broken.
    config
        .keepalives_idle(Duration::from_secs(10))
        .tcp_user_timeout(dial::RETRANSMISSION_TIMEOUT);
    if let Some(password) = password {
        config.password(password);
    }

    // A user from the environment must not select the database, which would have different locks.
    // If the URL has a user, the server's default applies.
    if !database.is_empty() {
        config.dbname(database);
    } else if name.is_empty() {
        config.dbname(DEFAULT_USER);
    }
    let from_env = || env("PGUSER").unwrap_or_else(|| DEFAULT_USER.to_owned());
    config.user(if name.is_empty() { from_env() } else { name });

    if let Some(options) = settings.get("options") {
        config.options(options);
    }
    let seconds = settings
        .get("connect_timeout")
        .map_or(Some(0), |seconds| seconds.parse().ok())?;
    if seconds > 0 {
        config.connect_timeout(Duration::from_secs(seconds));
    }

    Some(config)
}

fn configure_tls(
    config: &mut Config,
    settings: &Settings<'_>,
    encrypted: bool,
) -> Result<(), Error> {
    let optional_mode = if settings.prefers_tls {
        SslMode::Prefer
    } else {
        SslMode::Disable
    };
    config.ssl_mode(if encrypted {
        SslMode::Require
    } else {
        optional_mode
    });

    config.channel_binding(
        match settings
            .get("channel_binding")
            .map(str::to_ascii_lowercase)
            .as_deref()
        {
            None | Some("prefer") => ChannelBinding::Prefer,
            Some("disable") => ChannelBinding::Disable,
            Some("require") if encrypted => ChannelBinding::Require,
            Some("require") => {
                return Err(Error::config(
                    "channel_binding=require needs TLS: add sslmode=require",
                ));
            }
            Some(_) => {
                return Err(settings.invalid("channel_binding", "disable, prefer or require"));
            }
        },
    );

    if settings.get("sslnegotiation") == Some("direct") {
        if !encrypted {
            return Err(Error::config(
                "sslnegotiation=direct needs TLS: add sslmode=require",
            ));
        }
        config.ssl_negotiation(SslNegotiation::Direct);
    }

    Ok(())
}

/// The URL's hosts. As in `psql`, the options `host`, `hostaddr` and `port` take precedence.
fn parse_hosts(settings: &Settings<'_>, common: &Config) -> Option<Vec<Host>> {
    let addresses = settings.get("hostaddr");
    let names = match settings.get("host") {
        None if !settings.url.has_hosts() => addresses,
        names => names,
    };
    let list = |text: Option<&str>| -> Vec<String> {
        text.map(|text| text.split(',').map(str::to_owned).collect())
            .unwrap_or_default()
    };
    let addresses = list(addresses);
    let ports = list(settings.get("port"));
    let port_in = |text: &String| host_and_port(text).and_then(|(_, port)| port);
    let url_ports: Vec<Option<u16>> = settings.url.hosts.iter().map(port_in).collect();

    let host = |(index, text): (usize, &str)| {
        let (name, port) = if text.starts_with('/') {
            (text, None)
        } else {
            host_and_port(text)?
        };
        let port = match ports
            .get(index)
            .or(ports.first())
            .filter(|port| !port.is_empty())
        {
            Some(port) => port.parse().ok()?,
            // Without the option `port`, use the port beside the name. A name from the option
            // `host` may have none, and then keeps that of the URL's only or n-th host.
            None => port
                .or(url_ports
                    .get(if url_ports.len() == 1 { 0 } else { index })
                    .copied()
                    .flatten())
                .unwrap_or(5432),
        };

        let name = Some(decode(name)?).filter(|name| !name.is_empty());
        let mut config = common.clone();
        if let Some(address) = addresses.get(index) {
            config.hostaddr(address.parse().ok()?);
        }
        Some(Host::new(
            config,
            name.as_deref().unwrap_or("localhost"),
            port,
        ))
    };

    match names {
        Some(names) => names.split(',').enumerate().map(host).collect(),
        None => {
            let names = settings.url.hosts.iter().map(String::as_str);
            names.enumerate().map(host).collect()
        }
    }
}

impl Host {
    fn new(mut minimal: Config, name: &str, port: u16) -> Host {
        minimal.host(name).port(port);
        let endpoint = if name.starts_with('/') {
            // A Unix socket has no TLS.
            minimal.ssl_mode(SslMode::Disable);
            format!("{name}/.s.PGSQL.{port}")
        } else {
            format_address(name, port)
        };

        let mut config = minimal.clone();
        config.options(format!(
            "{KEEPALIVE} {}{SETTINGS}",
            minimal.get_options().unwrap_or_default()
        ));

        Host {
            name: name.into(),
            endpoint,
            config,
            minimal,
            tls_variables: Vec::new(),
        }
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// Resolves the host name. Empty for a Unix socket, or if the URL sets `hostaddr`.
    pub(super) async fn addresses(&self, runtime: &Runtime) -> Result<Vec<SocketAddr>, Error> {
        let ([PgHost::Tcp(name)], []) = (self.minimal.get_hosts(), self.minimal.get_hostaddrs())
        else {
            return Ok(Vec::new());
        };
        dial::resolve(runtime, name, 0)
            .await
            .map_err(|error| dial::connect_error(&self.endpoint, error))
    }
}

const SCHEMA_NAMES: &str =
    "1 to 63 of a-z, 0-9 and _, with no leading digit; ?lock_schema=leasehold selects the default";

/// Returns `None` for an unknown mode.
fn wants_tls(mode: Option<&str>) -> Option<bool> {
    match mode.map(str::to_ascii_lowercase).as_deref() {
        None | Some("disable") => Some(false),
        Some("require" | "verify-ca" | "verify-full") => Some(true),
        Some(_) => None,
    }
}

/// True for a name that needs no quotes.
pub(super) fn is_bare_identifier(name: &str) -> bool {
    let is_valid = |byte: u8| byte.is_ascii_lowercase() || byte == b'_' || byte.is_ascii_digit();
    (1..=63).contains(&name.len())
        && name.bytes().all(is_valid)
        && !name.as_bytes()[0].is_ascii_digit()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(url: &str) -> Result<Target, Error> {
        Target::parse(&Url::parse(url)?)
    }

    /// Returns the login, endpoint and database of each host.
    fn resolve(url: &str) -> Vec<String> {
        let env = |name: &str| match name {
            "PGUSER" => Some("me".to_owned()),
            "PGPASSWORD" => Some("secret".to_owned()),
            _ => None,
        };
        let target = Target::parse_with_env(&Url::parse(url).unwrap(), env)
            .unwrap_or_else(|error| panic!("{error:?}"));
        let formatted = target.hosts.iter().map(
            |Host {
                 endpoint, config, ..
             }| {
                let password = String::from_utf8_lossy(config.get_password().unwrap_or_default());
                let user = config.get_user().unwrap_or_default();
                format!(
                    "{user}:{password}@{endpoint}/{}",
                    config.get_dbname().unwrap_or_default()
                )
            },
        );
        formatted.collect()
    }

    #[test]
    fn url_error_never_shows_password() {
        for url in [
            "postgres://u:hunter2@h:x/db",
            "postgres://u:hunter2@h/db?sslmode=maybe",
            "postgres://u:hunter2@h/?schema=A",
            "postgres://u:hunter2@h/?shema=1",
            "postgres://u:hunter2",
        ] {
            let error = parse(url).err().unwrap();
            assert!(!format!("{error:?}").contains("hunter2"), "{error:?}");
        }
    }

    #[test]
    fn url_resolves_as_in_psql() {
        for (url, endpoints) in [
            (
                "postgres://u:p@a:1,b/db?connect_timeout=1",
                "u:p@a:1/db u:p@b:5432/db",
            ),
            ("postgres://u:p@a,[::1]:2", "u:p@a:5432/ u:p@[::1]:2/"),
            ("postgres://u:p@h/db?port=7", "u:p@h:7/db"),
            (
                "postgres://u:p@/db?host=a,b&port=1,2",
                "u:p@a:1/db u:p@b:2/db",
            ),
            (
                "postgres://u:p@localhost/db?host=/run/x:y",
                "u:p@/run/x:y/.s.PGSQL.5432/db",
            ),
            (
                "postgres://u:p@%2Frun%2Fpg:7/db",
                "u:p@/run/pg/.s.PGSQL.7/db",
            ),
            ("postgres://u:p@h/db?hostaddr=127.0.0.1", "u:p@h:5432/db"),
            (
                "postgresql:///db?user=u&password=p%40ss",
                "u:p@ss@localhost:5432/db",
            ),
            ("postgres://u:@h/db", "u:secret@h:5432/db"),
            ("postgres://u@h/db?password=", "u:secret@h:5432/db"),
            ("postgres://u:p@ss@h/db", "u:p@ss@h:5432/db"),
            ("postgres://u:p@h:7/db?host=/run", "u:p@/run/.s.PGSQL.7/db"),
            ("postgres://u:p@a:1,b/db", "u:p@a:1/db u:p@b:5432/db"),
            ("postgres://u:p@s/s@h/db/", "u:p@s/s@h:5432/db"),
            (
                "postgresql+psycopg://u:p@/db?host=a:1&host=b:2",
                "u:p@a:1/db u:p@b:2/db",
            ),
        ] {
            assert_eq!(resolve(url).join(" "), endpoints, "{url}");
        }
    }

    #[test]
    fn environment_sets_login_but_never_database() {
        assert_eq!(resolve("postgres://h"), ["me:secret@h:5432/postgres"]);
        assert_eq!(resolve("postgres://h/db"), ["me:secret@h:5432/db"]);
        assert_eq!(resolve("postgres://u@h"), ["u:secret@h:5432/"]);
        let without_env =
            Target::parse_with_env(&Url::parse("postgres://h").unwrap(), |_| None).unwrap();
        assert_eq!(without_env.hosts[0].config.get_user(), Some("postgres"));
    }

    #[test]
    fn lock_schema_overrides_schema_option() {
        let schema = |url: &str| parse(url).map(|target| target.sql.check_hold);
        let in_schema = |name: &str| Sql::new(name, "postgres").check_hold;
        assert_eq!(schema("postgres://h/db").unwrap(), in_schema("leasehold"));
        assert_eq!(
            schema("postgres://h/db?schema=public").unwrap(),
            in_schema("public")
        );
        let both = "postgres://h/db?schema=My%20App&lock_schema=leasehold";
        assert_eq!(schema(both).unwrap(), in_schema("leasehold"));
        assert!(schema("postgres://h/db?schema=My%20App").is_err());
    }

    #[test]
    fn tls_options_require_tls_scheme_or_sslmode() {
        let mode = |url: &str| parse(url).map(|target| target.hosts[0].config.get_ssl_mode());
        assert_eq!(mode("postgres://h/db").unwrap(), SslMode::Prefer);

        for option in [
            "ca=/nowhere",
            "sslrootcert=/nowhere",
            "sslmode=disable&channel_binding=require",
        ] {
            let rejected = mode(&format!("postgres://h/db?{option}"))
                .unwrap_err()
                .to_string();
            assert!(rejected.contains("needs TLS"), "{rejected}");
        }

        for url in [
            "postgres+tls://h/db?ca=/nowhere",
            "postgres://h/db?sslmode=verify-ca&sslrootcert=/nowhere",
        ] {
            let missing = mode(url).unwrap_err().to_string();
            assert!(missing.contains("/nowhere"), "{missing}");
        }
    }

    #[test]
    #[cfg(feature = "tls")]
    fn environment_sets_tls_unless_url_overrides_it() {
        for (options, assignment, expected) in [
            ("", "PGSSLMODE=verify-full", Ok(SslMode::Require)),
            ("", "PGSSLMODE=no-verify", Ok(SslMode::Require)),
            ("", "PGREQUIRESSL=1", Ok(SslMode::Require)),
            ("", "PGSSLMODE=prefer", Ok(SslMode::Prefer)),
            ("", "PGSSLMODE=", Ok(SslMode::Prefer)),
            (
                "sslmode=disable",
                "PGSSLMODE=verify-full",
                Ok(SslMode::Disable),
            ),
            ("sslmode=require", "PGSSLMODE=disable", Ok(SslMode::Require)),
            ("", "PGSSLMODE=verify_all", Err("invalid PGSSLMODE")),
            ("", "PGGSSENCMODE=require", Err("GSSAPI")),
            ("sslmode=prefer", "PGGSSENCMODE=require", Err("GSSAPI")),
            ("sslmode=disable", "PGGSSENCMODE=require", Err("GSSAPI")),
            (
                "sslmode=require",
                "PGGSSENCMODE=require",
                Ok(SslMode::Require),
            ),
            ("", "PGGSSENCMODE=disable", Ok(SslMode::Prefer)),
            ("", "PGSSLROOTCERT=system", Ok(SslMode::Require)),
            ("", "PGCHANNELBINDING=require", Ok(SslMode::Require)),
            ("", "PGCHANNELBINDING=prefer", Ok(SslMode::Prefer)),
            (
                "sslmode=disable",
                "PGCHANNELBINDING=require",
                Err("sets PGCHANNELBINDING=require"),
            ),
            ("", "PGCHANNELBINDING=yes", Err("sets PGCHANNELBINDING=yes")),
        ] {
            let (name, value) = assignment.split_once('=').unwrap();
            let env = |key: &str| (key == name).then(|| value.to_owned());

            let url = Url::parse(&format!("postgres://h/db?{options}")).unwrap();
            let target = Target::parse_with_env(&url, env);

            match (
                target.map(|target| target.hosts[0].config.get_ssl_mode()),
                expected,
            ) {
                (Err(error), Err(text)) => assert!(error.to_string().contains(text), "{error}"),
                (mode, expected) => assert_eq!(mode.ok(), expected.ok(), "{name}={value}"),
            }
        }
    }
}
