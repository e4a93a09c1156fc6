//! The server and the login that a `mysql:` URL names, as options of the driver.
//!
//! `Settings` first takes the options that all stores share, including those that relax TLS. This
//! file reads MySQL's own options, and leaves the rest to the driver.

#[cfg(feature = "tls")]
use super::tls::Tls;
use super::{CLEAR, FLOOR, SCHEMA, fill_floor_sql};
use crate::engines::record::support::statements::one_line;
use crate::error::Error;
use crate::net::Verify;
use crate::url::settings::{Settings, decode, format_address, host_and_port};
use crate::url::{CredentialSource, Url, unknown_option};
use leasehold_core::ResourceName;
use mysql_async::{Opts, OptsBuilder, UrlError};
use percent_encoding::percent_decode_str;
use std::time::Duration;

/// The server to connect to, and the credentials for it.
pub(super) struct Target {
    /// Without the URL's TLS settings, which [`Target::current_options`] adds.
    pub(super) options: Opts,
    /// True if the client falls back to plain text when the server has no usable TLS.
    pub(super) prefers_tls: bool,
    /// False for `recovery=off`.
    pub(super) wants_recovery: bool,
    /// The server's address, for messages.
    pub(super) endpoint: String,
    /// Replaces the user and the password for each new connection.
    pub(super) credentials: CredentialSource,
    #[cfg(feature = "tls")]
    pub(super) tls: Option<Tls>,
}

impl Target {
    /// Parses a URL. Errors never include it, since it may contain a password.
    pub(super) fn parse(url: &Url) -> Result<Target, Error> {
        let mut settings = Settings::new(url)?;
        let encrypted = settings.wants_tls(mysql_options_require_tls(&settings)?)?;

        let [host] = &url.hosts[..] else {
            return Err(Error::config(
                "the URL names several servers: name only the primary",
            ));
        };
        let (name, port) = host_and_port(host).ok_or_else(invalid_url)?;
        let name = decode(name).ok_or_else(invalid_url)?;
        let name = if name.is_empty() {
            "localhost".to_owned()
        } else {
            name
        };
        let port = port.unwrap_or(3306);

        let decode_lossy =
            |encoded: &str| percent_decode_str(encoded).decode_utf8_lossy().into_owned();
        let database = url
            .path
            .split('/')
            .nth(1)
            .map(decode_lossy)
            .filter(|name| !name.is_empty());
        if database.is_none() {
            return Err(Error::config(
                "the URL names no database: write mysql://HOST/DATABASE",
            ));
        }

        let (user, password) = url.user_and_password().unwrap_or_default();
        // The driver parses the options that Leasehold does not know, from a URL with a dummy host.
        let unknown: Vec<String> = settings.unknown.iter().map(|it| it.to_string()).collect();
        let driver_options = Opts::from_url(&format!("mysql://host/?{}", unknown.join("&")));
        let builder =
            OptsBuilder::from_opts(driver_options.map_err(|error| option_error(url, error))?)
                .ip_or_hostname(&*name)
                .tcp_port(port)
                .user(Some(decode_lossy(user)).filter(|user| !user.is_empty()))
                .pass(password.map(decode_lossy))
                .db_name(database)
                // The driver would otherwise reconnect to a local server through its Unix socket.
                .prefer_socket(false)
                .client_found_rows(false)
                .tcp_nodelay(true)
                // A firewall may silently drop an idle connection.
                .tcp_keepalive(Some(Duration::from_secs(10)));

        // The driver calls this option `socket`.
        let builder = match settings.get("unix_socket") {
            Some(file) => builder.socket(Some(file)),
            None => builder,
        };

        let options = Opts::from(builder);
        // Preferred TLS, the default, encrypts without verification, and falls back to plain text.
        // It does not apply if TLS is mandatory, as the driver's own `require_ssl=true` also makes
        // it, or on a Unix socket, which has no TLS.
        let has_mode = settings.specifies_tls()
            || settings.get("ssl-mode").is_some()
            || url.option("require_ssl").is_some();
        let prefers_tls = (settings.prefers_tls || !has_mode)
            && !encrypted
            && cfg!(feature = "tls")
            && options.ssl_opts().is_none()
            && options.socket().is_none();
        if prefers_tls {
            settings.verify = Verify::Nothing;
        }

        let endpoint = options
            .socket()
            .map_or_else(|| format_address(&name, port), str::to_owned);
        Ok(Target {
            options,
            prefers_tls,
            wants_recovery: settings.wants_recovery()?,
            endpoint,
            credentials: CredentialSource::default(),
            #[cfg(feature = "tls")]
            tls: (encrypted || prefers_tls).then(|| Tls::new(&settings)),
        })
    }

    pub(super) fn database(&self) -> &str {
        self.options.db_name().unwrap_or_default()
    }

    /// True if a connection at least tries TLS.
    pub(super) fn uses_tls(&self) -> bool {
        #[cfg(feature = "tls")]
        if self.tls.is_some() {
            return true;
        }
        self.options.ssl_opts().is_some()
    }

    /// Returns the driver's options with the credentials and certificates for a new connection.
    pub(super) async fn current_options(&self) -> Opts {
        let mut options = OptsBuilder::from_opts(self.options.clone());
        if let Some(fresh) = self.credentials.current().await {
            let (user, password) = fresh.with_default_user(self.options.user());
            options = options.user(user).pass(password);
        }

        #[cfg(feature = "tls")]
        if let Some(tls) = &self.tls {
            options = options.ssl_opts(tls.current_options());
        }
        options.into()
    }

    /// The SQL that an administrator runs so that `user` (`NAME@HOST`) can use locks.
    pub(super) fn setup_sql(&self, user: &str, read_only: bool) -> String {
        let database = self.database().replace('`', "``");
        let privileges = if read_only {
            "SELECT"
        } else {
            "SELECT, INSERT, UPDATE, DELETE"
        };
        let (name, host) = user.rsplit_once('@').unwrap_or((user, "%"));
        // The server treats a backslash as an escape character.
        let [name, host] = [name, host].map(|text| text.replace('\\', "\\\\").replace('\'', "''"));

        // A new table would start its tokens at 1.
        let row = ResourceName::reserved("floor");
        let [floor, clear] = [FLOOR, CLEAR].map(|sql| one_line(&fill_floor_sql(sql, &row)));

        format!(
            "USE `{database}`; {} {floor}; {clear}; GRANT {privileges} ON leasehold_lock TO '{name}'@'{host}';",
            one_line(SCHEMA),
        )
    }
}

fn invalid_url() -> Error {
    Error::config(
        "the URL cannot be read: write mysql://USER:PASSWORD@HOST:PORT/DATABASE, and @ : / ? # % of a password as %40 %3A %2F %3F %23 %25",
    )
}

/// The error for an option that is passed to the driver.
fn option_error(url: &Url, error: UrlError) -> Error {
    match error {
        UrlError::UnknownParameter { param } => {
            unknown_option(&param, "ssl-mode, ca, cert, key and socket")
        }
        UrlError::InvalidParamValue { param, value } => url.invalid_option(
            &param,
            &value,
            "a value of the type that the crate mysql_async documents",
        ),
        _ => invalid_url(),
    }
}

/// Reads `ssl-mode` and `sslaccept`. The values `PREFERRED` and `accept_invalid_certs` are valid
/// too, but never arrive here, because `Settings` has taken them.
fn mysql_options_require_tls(settings: &Settings<'_>) -> Result<bool, Error> {
    let ssl_accept = settings.get("sslaccept").map(str::to_ascii_lowercase);
    let mode = settings
        .get("ssl-mode")
        .map(|mode| mode.to_ascii_uppercase().replace('-', "_"));

    match mode.as_deref() {
        None => match ssl_accept.as_deref() {
            None => Ok(false),
            Some("strict") => Ok(true),
            Some(_) => Err(settings.invalid("sslaccept", "strict or accept_invalid_certs")),
        },
        Some("DISABLED" | "DISABLE") => Ok(false),
        Some("REQUIRED" | "REQUIRE" | "VERIFY_CA" | "VERIFY_IDENTITY" | "VERIFY_FULL") => Ok(true),
        Some(_) => Err(settings.invalid(
            "ssl-mode",
            "DISABLED, PREFERRED, REQUIRED, VERIFY_CA or VERIFY_IDENTITY",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(url: &str) -> Result<Target, Error> {
        Target::parse(&Url::parse(url)?)
    }

    #[test]
    fn url_yields_endpoint_login_and_database() {
        for (url, endpoint, user, password, database) in [
            ("mysql://u:p@h/db", "h:3306", "u", "p", "db"),
            ("mysql://u:p/w?rd@h:7/db", "h:7", "u", "p/w?rd", "db"),
            (
                "mysql://a%40b:p%40ss@[::1]/my%20db",
                "[::1]:3306",
                "a@b",
                "p@ss",
                "my db",
            ),
            (
                "mariadb+pymysql://u:p@/db?charset=utf8mb4",
                "localhost:3306",
                "u",
                "p",
                "db",
            ),
            (
                "mysql://u:p@h/db?socket=/run/my.sock",
                "/run/my.sock",
                "u",
                "p",
                "db",
            ),
            (
                "mysql+pymysql://u:p@/db?unix_socket=/run/my.sock",
                "/run/my.sock",
                "u",
                "p",
                "db",
            ),
            ("mysql://u:p@s/s@h/db/", "h:3306", "u", "p@s/s", "db"),
        ] {
            let Target {
                options,
                endpoint: actual,
                ..
            } = parse(url).unwrap();

            assert_eq!(actual, endpoint, "{url}");
            assert_eq!(
                (options.user(), options.pass(), options.db_name()),
                (Some(user), Some(password), Some(database)),
                "{url}"
            );
        }
    }

    #[test]
    fn url_error_names_option_but_not_password() {
        for (url, expected) in [
            ("mysql://u:hunter2@h", "names no database"),
            ("mysql://u:hunter2@a,b/db", "only the primary"),
            ("mysql://u:hunter2@h/db?database=hunter2", "\"database\""),
            (
                "mysql://u:hunter2@h/db?stmt_cache_size=hunter2@h",
                "stmt_cache_size",
            ),
            ("mysql://u:hunter2@h/db?ssl-mode=MAYBE", "expected DISABLED"),
            ("mysql://u:hunter2@h:x/db", "cannot be read"),
        ] {
            let error = parse(url).err().unwrap();
            assert!(error.to_string().contains(expected), "{error}");
            assert!(!format!("{error:?}").contains("hunter2"), "{error:?}");
        }
    }

    #[test]
    fn setup_sql_is_one_line_with_quoted_names() {
        let sql = parse("mysql://u@h/my-app")
            .unwrap()
            .setup_sql("o'neill@10.%", false);
        assert!(sql.starts_with("USE `my-app`; CREATE TABLE IF NOT EXISTS leasehold_lock ("));
        assert!(sql.ends_with(" ON leasehold_lock TO 'o''neill'@'10.%';") && !sql.contains('\n'));
        let sql = parse("mysql://u@h/app")
            .unwrap()
            .setup_sql("CORP\\joe@%", false);
        assert!(sql.ends_with(r" TO 'CORP\\joe'@'%';"), "{sql}");
    }
}
