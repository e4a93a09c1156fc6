//! Parses a `postgres:` URL.

use super::pgpass;
use super::sql::Sql;
#[cfg(feature = "tls")]
use super::tls::Tls;
use crate::error::Error;
use crate::net::{Verify, dial};
use crate::url::opt_out::is_prefer_tls;
use crate::url::settings::{StoreUrl, decode, format_address, host_and_port};
use crate::url::{CredentialSource, Credentials};
use crate::world::system::user_paths;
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
    pub(super) chooses_schema: bool,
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
    pub(super) place: String,
    pub(super) config: Config,
    /// Like `config`, but without [`SETTINGS`] and [`KEEPALIVE`].
    pub(super) plain: Config,
    /// The environment variables that require TLS or channel binding, as `NAME=VALUE`.
    pub(super) tls_variables: Vec<String>,
}

/// The valid URL options. Those from `application_name` on are ignored: locks need fixed values.
const OPTIONS: &[&str] = &[
    "lock_schema",
    "schema",
    "user",
    "password",
    "passfile",
    "dbname",
    "host",
    "hostaddr",
    "port",
    "options",
    "connect_timeout",
    "tls",
    "ssl",
    "sslmode",
    "ca",
    "sslrootcert",
    "cert",
    "sslcert",
    "key",
    "sslkey",
    "channel_binding",
    "sslnegotiation",
    "application_name",
    "keepalives",
    "keepalives_idle",
    "keepalives_interval",
    "keepalives_retries",
    "load_balance_hosts",
    "sslaccept",
    "target_session_attrs",
    "tcp_user_timeout",
];

/// Settings that the guarantees depend on; a role or a database may have other defaults. The first
/// one shows whether they reach the server, since a pooler drops or rejects them. The last three
/// keep a query plan that was made for a small table fast as the table grows.
const SETTINGS: &str = " -c leasehold.direct=on -c default_transaction_isolation=read\\ committed -c synchronous_commit=on -c statement_timeout=10s -c lock_timeout=1s -c plan_cache_mode=force_generic_plan -c enable_seqscan=off -c jit=off";

/// Makes the server drop a session 25 s after the last packet from the client's host. Otherwise
/// each partition would leave a backend behind for two hours. The URL's `options` override these.
const KEEPALIVE: &str = "-c tcp_keepalives_idle=10 -c tcp_keepalives_interval=5 -c tcp_keepalives_count=3 -c tcp_user_timeout=25000";

/// The user if none is configured. Also the database if the URL has neither user nor database.
const DEFAULT: &str = "postgres";

impl Target {
    /// Parses a URL. Errors never include it, since it may contain a password.
    pub(super) fn read(url: &str) -> Result<Target, Error> {
        Target::read_with(url, |name| std::env::var(name).ok())
    }

    /// Only the environment variables for login and encryption apply. The others that `psql` reads
    /// could select different locks than the URL does.
    fn read_with(url: &str, variable: impl Fn(&str) -> Option<String>) -> Result<Target, Error> {
        let mut own = StoreUrl::parse(url, OPTIONS)?;
        own.reject_unknown("lock_schema, sslmode, ca, cert, key and most of those of psql")?;
        let variable = |name: &str| variable(name).filter(|value| !value.is_empty());
        let tls_variables = add_tls_variables(&mut own, variable)?;
        let blame = |error| naming_variables(error, &tls_variables);
        check_values(&own)?;
        let encrypted = own.wants_tls(wants_tls(own.get("sslmode"))?)?;
        own.prefers_tls &= !encrypted && cfg!(feature = "tls");
        if own.prefers_tls {
            own.verify = Verify::Nothing;
        }
        let named = own.get("passfile").map(str::to_owned).or_else(|| variable("PGPASSFILE"));
        let password_file = named.or_else(|| user_paths::pgpass(variable)).map(Into::into);
        let mut common = common(&own, variable).ok_or_else(unreadable)?;
        secure(&mut common, &own, encrypted).map_err(blame)?;
        let mut hosts = hosts(&own, &common).ok_or_else(unreadable)?;
        hosts.iter_mut().for_each(|host| host.tls_variables.clone_from(&tls_variables));
        // Other programs also use the option `schema`, for their own tables.
        let named = ["lock_schema", "schema"].iter().find_map(|name| Some((*name, own.get(name)?)));
        let schema = schema(named.unwrap_or(("schema", "leasehold")))?;
        let sql = Sql::new(schema, common.get_user().unwrap_or(DEFAULT));
        #[cfg(feature = "tls")]
        let tls =
            (encrypted || own.prefers_tls).then(|| Tls::read(&own).map_err(blame)).transpose()?;
        #[cfg(not(feature = "tls"))]
        if encrypted {
            return Err(blame(Error::unsupported(
                "TLS needs the feature tls, which this build lacks",
            )));
        }
        Ok(Target {
            hosts,
            sql,
            chooses_schema: own.get("lock_schema").is_some(),
            credentials: CredentialSource::default(),
            password_file,
            #[cfg(feature = "tls")]
            tls,
        })
    }

    pub(super) fn places(&self) -> String {
        self.hosts.iter().map(|host| &*host.place).collect::<Vec<_>>().join(", ")
    }

    /// Returns the host with the credentials for a new connection.
    pub(super) async fn with_current_login(&self, host: &Host) -> Host {
        let (fresh, mut host) = (self.credentials.current().await, host.clone());
        let own_user = host.plain.get_user().unwrap_or(DEFAULT).to_owned();
        // A different user must not select a different database.
        let database = host.plain.get_dbname().unwrap_or(&own_user).to_owned();
        let (user, password) =
            fresh.map(|Credentials { user, password, .. }| (user, password)).unzip();
        let user = user.flatten().filter(|user| !user.is_empty()).unwrap_or(own_user);
        let in_file = || {
            let port = host.plain.get_ports().first()?.to_string();
            pgpass::password(self.password_file.as_ref()?, [&host.name, &port, &database, &user])
        };
        let password = password.flatten().or_else(|| host.plain.get_password().map(Into::into));
        let password = password.or_else(in_file);
        for config in [&mut host.config, &mut host.plain] {
            config.user(&user).dbname(&database);
            if let Some(password) = &password {
                config.password(password);
            }
        }
        host
    }
}

/// Applies libpq's environment variables for encryption. The URL's options override them. Returns
/// those that impose a requirement, as `NAME=VALUE`.
fn add_tls_variables(
    own: &mut StoreUrl,
    variable: impl Fn(&str) -> Option<String>,
) -> Result<Vec<String>, Error> {
    if variable("PGGSSENCMODE").is_some_and(|mode| !["disable", "prefer"].contains(&&*mode))
        && !own.specifies_tls()
    {
        return Err(Error::config(
            "PGGSSENCMODE requires GSSAPI encryption, which is not supported: add sslmode=verify-full or sslmode=disable to the URL",
        ));
    }
    let mut demands = Vec::new();
    if let Some(binding) = variable("PGCHANNELBINDING") {
        if own.get("channel_binding").is_none() && !["disable", "prefer"].contains(&&*binding) {
            demands.push(format!("PGCHANNELBINDING={binding}"));
        }
        own.set_default("channel_binding", binding);
    }
    let legacy = variable("PGREQUIRESSL").filter(|it| it == "1").map(|_| "require".to_owned());
    let Some(mode) = variable("PGSSLMODE").or(legacy).filter(|_| !own.specifies_tls()) else {
        return Ok(demands);
    };
    if is_prefer_tls(&format!("sslmode={mode}")) {
        own.prefers_tls = true;
        return Ok(demands);
    }
    let demand =
        variable("PGSSLMODE").map_or("PGREQUIRESSL=1".to_owned(), |it| format!("PGSSLMODE={it}"));
    if mode == "no-verify" {
        own.verify = Verify::Nothing;
        own.set_default("sslmode", "require".to_owned());
        demands.push(demand);
        return Ok(demands);
    }
    let invalid = |_| Error::config(format!("invalid PGSSLMODE {mode:?}: expected {SSL_MODES}"));
    if wants_tls(Some(&mode)).map_err(invalid)? {
        demands.push(demand);
        for (option, name) in
            [("sslrootcert", "PGSSLROOTCERT"), ("sslcert", "PGSSLCERT"), ("sslkey", "PGSSLKEY")]
        {
            variable(name).into_iter().for_each(|file| own.set_default(option, file));
        }
    }
    own.set_default("sslmode", mode);
    Ok(demands)
}

/// Adds a hint to a TLS error that names the environment variables that required TLS.
pub(super) fn naming_variables(error: Error, variables: &[String]) -> Error {
    match variables {
        [] => error,
        _ => error.with_hint(&format!("the environment sets {}", variables.join(" and "))),
    }
}

fn check_values(own: &StoreUrl) -> Result<(), Error> {
    let has = |name: &str, fits: fn(&str) -> bool| own.get(name).is_none_or(fits);
    let ports =
        |text: &str| text.split(',').all(|port| port.is_empty() || port.parse::<u16>().is_ok());
    let addresses = |text: &str| text.split(',').all(|address| address.parse::<IpAddr>().is_ok());
    let seconds = |text: &str| text.parse::<u64>().is_ok();
    let (name, value) = if !has("port", ports) {
        ("port", "the number of a port")
    } else if !has("hostaddr", addresses) {
        ("hostaddr", "an IP address")
    } else if !has("connect_timeout", seconds) {
        ("connect_timeout", "a number of seconds, without a unit")
    } else if !has("sslnegotiation", |text| ["postgres", "direct"].contains(&text)) {
        ("sslnegotiation", "postgres or direct")
    } else if !has("sslaccept", |text| text.eq_ignore_ascii_case("strict")) {
        ("sslaccept", "strict or accept_invalid_certs")
    } else {
        return Ok(());
    };
    Err(Error::config(format!("the option {name} of the URL is {value}")))
}

fn unreadable() -> Error {
    Error::config(
        "the URL cannot be read: write postgres://USER:PASSWORD@HOST:PORT/DATABASE, and @ : / ? # % of a password as %40 %3A %2F %3F %23 %25",
    )
}

/// The settings that all hosts share: the user, the database and the connection options.
fn common(own: &StoreUrl, variable: impl Fn(&str) -> Option<String>) -> Option<Config> {
    let (name, password) = own.login().unwrap_or_default();
    let name = own.get("user").map_or_else(|| decode(name), |name| Some(name.to_owned()))?;
    let password = password.map(|password| percent_decode_str(password).collect::<Vec<u8>>());
    let password = password
        .or_else(|| own.get("password").map(Into::into))
        .or_else(|| variable("PGPASSWORD").map(Into::into));
    let path = own.path.strip_prefix('/').unwrap_or_default();
    let path = decode(path.strip_suffix('/').unwrap_or(path))?;
    let database = own.get("dbname").unwrap_or(&path);
    let mut config = Config::new();
    config.application_name("leasehold");
    // A connection that only listens sends nothing, so it would not notice that it is broken.
    config.keepalives_idle(Duration::from_secs(10)).tcp_user_timeout(dial::RETRANSMISSION_TIMEOUT);
    if let Some(password) = password {
        config.password(password);
    }
    // A user from the environment must not select the database, which would have different locks.
    // If the URL has a user, the server's default applies.
    if !database.is_empty() {
        config.dbname(database);
    } else if name.is_empty() {
        config.dbname(DEFAULT);
    }
    let by_variable = || variable("PGUSER").unwrap_or_else(|| DEFAULT.to_owned());
    config.user(if name.is_empty() { by_variable() } else { name });
    if let Some(options) = own.get("options") {
        config.options(options);
    }
    let seconds = own.get("connect_timeout").map_or(Some(0), |seconds| seconds.parse().ok())?;
    if seconds > 0 {
        config.connect_timeout(Duration::from_secs(seconds));
    }
    Some(config)
}

fn secure(config: &mut Config, own: &StoreUrl, encrypted: bool) -> Result<(), Error> {
    let otherwise = if own.prefers_tls { SslMode::Prefer } else { SslMode::Disable };
    config.ssl_mode(if encrypted { SslMode::Require } else { otherwise });
    config.channel_binding(match own.get("channel_binding") {
        None | Some("prefer") => ChannelBinding::Prefer,
        Some("disable") => ChannelBinding::Disable,
        Some("require") if encrypted => ChannelBinding::Require,
        Some("require") => {
            return Err(Error::config("channel_binding=require needs TLS: add sslmode=require"));
        }
        Some(_) => {
            return Err(Error::config("the option channel_binding is disable, prefer or require"));
        }
    });
    if own.get("sslnegotiation") == Some("direct") {
        if !encrypted {
            return Err(Error::config("sslnegotiation=direct needs TLS: add sslmode=require"));
        }
        config.ssl_negotiation(SslNegotiation::Direct);
    }
    Ok(())
}

/// The URL's hosts. As in `psql`, the options `host`, `hostaddr` and `port` take precedence.
fn hosts(own: &StoreUrl, common: &Config) -> Option<Vec<Host>> {
    let addresses = own.get("hostaddr");
    let names = own.get("host").or(addresses.filter(|_| own.hosts.is_empty()));
    let list = |text: Option<&str>| -> Vec<String> {
        text.map(|text| text.split(',').map(str::to_owned).collect()).unwrap_or_default()
    };
    let (addresses, ports) = (list(addresses), list(own.get("port")));
    let port_in = |text: &str| host_and_port(text).and_then(|(_, port)| port);
    let of_url: Vec<Option<u16>> = own.hosts.split(',').map(port_in).collect();
    let host = |(at, text): (usize, &str)| {
        let (name, port) = if text.starts_with('/') { (text, None) } else { host_and_port(text)? };
        let port = match ports.get(at).or(ports.first()).filter(|port| !port.is_empty()) {
            Some(port) => port.parse().ok()?,
            // The option `host` does not override the URL's port.
            None => port
                .or(of_url.get(if of_url.len() == 1 { 0 } else { at }).copied().flatten())
                .unwrap_or(5432),
        };
        let name = Some(decode(name)?).filter(|name| !name.is_empty());
        let mut config = common.clone();
        if let Some(address) = addresses.get(at) {
            config.hostaddr(address.parse().ok()?);
        }
        Some(Host::new(config, name.as_deref().unwrap_or("localhost"), port))
    };
    names.unwrap_or(&own.hosts).split(',').enumerate().map(host).collect()
}

impl Host {
    fn new(mut plain: Config, name: &str, port: u16) -> Host {
        plain.host(name).port(port);
        let place = if name.starts_with('/') {
            // A Unix socket has no TLS.
            plain.ssl_mode(SslMode::Disable);
            format!("{name}/.s.PGSQL.{port}")
        } else {
            format_address(name, port)
        };
        let mut config = plain.clone();
        config
            .options(format!("{KEEPALIVE} {}{SETTINGS}", plain.get_options().unwrap_or_default()));
        Host { name: name.into(), place, config, plain, tls_variables: Vec::new() }
    }

    /// Resolves the host name. Empty for a Unix socket, or if the URL sets `hostaddr`.
    pub(super) async fn addresses(&self) -> Result<Vec<SocketAddr>, Error> {
        let ([PgHost::Tcp(name)], []) = (self.plain.get_hosts(), self.plain.get_hostaddrs()) else {
            return Ok(Vec::new());
        };
        dial::resolve(name, 0).await.map_err(|error| dial::connect_error(&self.place, error))
    }
}

const SSL_MODES: &str = "disable, prefer, require, verify-ca or verify-full";

fn wants_tls(mode: Option<&str>) -> Result<bool, Error> {
    match mode.map(str::to_ascii_lowercase).as_deref() {
        None | Some("disable") => Ok(false),
        Some("require" | "verify-ca" | "verify-full") => Ok(true),
        Some(_) => Err(Error::config(format!("the option sslmode is {SSL_MODES}"))),
    }
}

/// Accepts only a name that needs no quotes.
fn schema<'a>((option, name): (&str, &'a str)) -> Result<&'a str, Error> {
    let legal = |byte: u8| byte.is_ascii_lowercase() || byte == b'_' || byte.is_ascii_digit();
    if name.is_empty()
        || name.len() > 63
        || !name.bytes().all(legal)
        || name.as_bytes()[0].is_ascii_digit()
    {
        return Err(Error::config(format!(
            "the option {option} is a name of a-z, 0-9 and _; ?lock_schema=leasehold names the usual one"
        )));
    }
    Ok(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the login, endpoint and database of each host.
    fn read(url: &str) -> Vec<String> {
        let variables = |name: &str| match name {
            "PGUSER" => Some("me".to_owned()),
            "PGPASSWORD" => Some("secret".to_owned()),
            _ => None,
        };
        let target = Target::read_with(url, variables).unwrap_or_else(|error| panic!("{error:?}"));
        let shown = target.hosts.iter().map(|Host { place, config, .. }| {
            let password = String::from_utf8_lossy(config.get_password().unwrap_or_default());
            let user = config.get_user().unwrap_or_default();
            format!("{user}:{password}@{place}/{}", config.get_dbname().unwrap_or_default())
        });
        shown.collect()
    }

    #[test]
    fn a_password_is_never_shown() {
        for url in [
            "postgres://u:hunter2@h:x/db",
            "postgres://u:hunter2@h/db?sslmode=maybe",
            "postgres://u:hunter2@h/?schema=A",
            "postgres://u:hunter2@h/?nope=1",
            "postgres://u:hunter2",
        ] {
            let error = Target::read(url).err().unwrap();
            assert!(!format!("{error:?}").contains("hunter2"), "{error:?}");
        }
    }

    #[test]
    fn a_url_leads_where_it_leads_psql() {
        for (url, places) in [
            ("postgres://u:p@a:1,b/db?connect_timeout=1", "u:p@a:1/db u:p@b:5432/db"),
            ("postgres://u:p@a,[::1]:2", "u:p@a:5432/ u:p@[::1]:2/"),
            ("postgres://u:p@h/db?port=7", "u:p@h:7/db"),
            ("postgres://u:p@/db?host=a,b&port=1,2", "u:p@a:1/db u:p@b:2/db"),
            ("postgres://u:p@localhost/db?host=/run/x:y", "u:p@/run/x:y/.s.PGSQL.5432/db"),
            ("postgres://u:p@%2Frun%2Fpg:7/db", "u:p@/run/pg/.s.PGSQL.7/db"),
            ("postgres://u:p@h/db?hostaddr=127.0.0.1", "u:p@h:5432/db"),
            ("postgresql:///db?user=u&password=p%40ss", "u:p@ss@localhost:5432/db"),
            ("postgres://u:p@ss@h/db", "u:p@ss@h:5432/db"),
            ("postgres://u:p@h:7/db?host=/run", "u:p@/run/.s.PGSQL.7/db"),
            ("postgres://u:p@a:1,b/db", "u:p@a:1/db u:p@b:5432/db"),
            ("postgres://u:p@s/s@h/db/", "u:p@s/s@h:5432/db"),
            ("postgresql+psycopg://u:p@/db?host=a:1&host=b:2", "u:p@a:1/db u:p@b:2/db"),
        ] {
            assert_eq!(read(url).join(" "), places, "{url}");
        }
    }

    #[test]
    fn the_environment_has_a_user_and_a_password_and_never_a_database() {
        assert_eq!(read("postgres://h"), ["me:secret@h:5432/postgres"]);
        assert_eq!(read("postgres://h/db"), ["me:secret@h:5432/db"]);
        assert_eq!(read("postgres://u@h"), ["u:secret@h:5432/"]);
        let alone = Target::read_with("postgres://h", |_| None).unwrap();
        assert_eq!(alone.hosts[0].config.get_user(), Some("postgres"));
    }

    #[test]
    fn lock_schema_wins_over_the_schema_that_other_programs_mean() {
        let schema = |url: &str| Target::read(url).map(|target| target.sql.holds);
        let in_schema = |name: &str| Sql::new(name, "postgres").holds;
        assert_eq!(schema("postgres://h/db").unwrap(), in_schema("leasehold"));
        assert_eq!(schema("postgres://h/db?schema=public").unwrap(), in_schema("public"));
        let both = "postgres://h/db?schema=My%20App&lock_schema=leasehold";
        assert_eq!(schema(both).unwrap(), in_schema("leasehold"));
        assert!(schema("postgres://h/db?schema=My%20App").is_err());
    }

    #[test]
    fn tls_is_on_by_scheme_or_option_and_certificates_need_it() {
        let mode =
            |url: &str| Target::read(url).map(|target| target.hosts[0].config.get_ssl_mode());
        assert_eq!(mode("postgres://h/db").unwrap(), SslMode::Disable);
        for option in ["ca=/nowhere", "sslrootcert=/nowhere", "channel_binding=require"] {
            let refused = mode(&format!("postgres://h/db?{option}")).unwrap_err().to_string();
            assert!(refused.contains("needs TLS"), "{refused}");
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
    fn the_environment_demands_tls_unless_the_url_decides() {
        for (options, variable, expected) in [
            ("", "PGSSLMODE=verify-full", Ok(SslMode::Require)),
            ("", "PGSSLMODE=no-verify", Ok(SslMode::Require)),
            ("", "PGREQUIRESSL=1", Ok(SslMode::Require)),
            ("", "PGSSLMODE=prefer", Ok(SslMode::Prefer)),
            ("", "PGSSLMODE=", Ok(SslMode::Disable)),
            ("sslmode=disable", "PGSSLMODE=verify-full", Ok(SslMode::Disable)),
            ("sslmode=require", "PGSSLMODE=disable", Ok(SslMode::Require)),
            ("", "PGSSLMODE=verify_all", Err("invalid PGSSLMODE")),
            ("", "PGGSSENCMODE=require", Err("GSSAPI")),
            ("", "PGCHANNELBINDING=require", Err("sets PGCHANNELBINDING=require")),
            ("", "PGCHANNELBINDING=yes", Err("sets PGCHANNELBINDING=yes")),
        ] {
            let (name, value) = variable.split_once('=').unwrap();
            let variable = |asked: &str| (asked == name).then(|| value.to_owned());

            let target = Target::read_with(&format!("postgres://h/db?{options}"), variable);

            match (target.map(|target| target.hosts[0].config.get_ssl_mode()), expected) {
                (Err(error), Err(words)) => assert!(error.to_string().contains(words), "{error}"),
                (mode, expected) => assert_eq!(mode.ok(), expected.ok(), "{name}={value}"),
            }
        }
    }

    #[test]
    fn every_option_may_follow_a_password() {
        for name in OPTIONS {
            assert!(crate::url::known::is_known_option(name), "{name}");
        }
    }
}
