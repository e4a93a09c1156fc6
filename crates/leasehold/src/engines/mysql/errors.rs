//! Maps the errors of the MySQL driver to Leasehold's errors.

use super::config::Target;
use super::error_codes::{self, NO_SUCH_TABLE};
use super::products;
#[cfg(feature = "tls")]
use super::tls::Tls;
use crate::error::{Error, ErrorCause, ErrorKind};
use crate::net::dial;
#[cfg(feature = "tls")]
use crate::net::tls::{Remedies, settings_error};
use mysql_async::{DriverError, Error as MyError, ServerError};
use std::error::Error as StdError;
use std::fmt;

/// True if the connection was lost, or another server has become the primary.
pub(super) fn needs_reconnect(error: &MyError) -> bool {
    let MyError::Server(server) = error else {
        return true;
    };
    error_codes::needs_reconnect(error_codes::effective_code(server.code, &server.message))
}

/// True if the server treated several statements in one request as a syntax error, or has that
/// feature disabled, as TiDB may. It has executed none of them.
pub(super) fn rejects_multi_statement(error: &MyError) -> bool {
    matches!(error, MyError::Server(server) if [1064, 8130].contains(&server.code))
}

/// True for a syntax error, or a feature that the server says it lacks.
pub(super) fn lacks_syntax(error: &MyError) -> bool {
    matches!(error, MyError::Server(server) if [1064, 1235].contains(&server.code))
}

/// True if the statement that failed with this error has certainly had no effect.
pub(super) fn is_rolled_back(error: &Error) -> bool {
    is_too_large(error) || server_code(error).is_some_and(error_codes::is_rolled_back)
}

/// True if the statement lost against a concurrent one, and has written nothing.
pub(super) fn is_conflict(error: &Error) -> bool {
    server_code(error).is_some_and(error_codes::is_conflict)
}

/// Maps the error of a statement. `setup_sql` creates the table and grants the user its privileges.
pub(super) fn statement_error(error: MyError, setup_sql: &str) -> Error {
    let MyError::Server(server) = &error else {
        let cause = dial::root_cause(&error);
        return Error::unavailable("the connection was lost")
            .with_cause(ErrorCause::Disconnected)
            .caused_by(cause)
            .with_unknown_outcome();
    };

    let code = error_codes::effective_code(server.code, &server.message);
    error_codes::statement_error(code, setup_sql).caused_by(server.clone())
}

/// Maps the error of a statement that prepares a connection to a server with this `VERSION()`.
pub(super) fn setup_error(error: MyError, setup_sql: &str, version: &str) -> Error {
    let lacks_syntax = lacks_syntax(&error);
    let error = statement_error(error, setup_sql);

    if error.kind() == ErrorKind::Unsupported && products::is_vitess(version) {
        return error.with_hint(products::VITESS_WARNING);
    }
    if lacks_syntax {
        return error.with_hint(&format!(
            "its version {version} lacks SQL that locks need, which a standard MySQL has since 5.7, and MariaDB since 10.6"
        ));
    }
    error
}

/// The error for a request that was not sent, because it exceeds `max_allowed_packet`.
pub(super) fn too_large_error(size: usize, limit: usize) -> Error {
    Error::unavailable(error_codes::TOO_LARGE_MESSAGE).caused_by(TooLarge { size, limit })
}

pub(super) fn is_too_large(error: &Error) -> bool {
    error.source().is_some_and(|cause| cause.is::<TooLarge>())
}

#[derive(Debug)]
struct TooLarge {
    size: usize,
    limit: usize,
}

impl fmt::Display for TooLarge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "the request has {} bytes, and the limit is {}",
            self.size, self.limit
        )
    }
}

impl StdError for TooLarge {}

pub(super) fn is_missing_table(error: &Error) -> bool {
    server_code(error) == Some(NO_SUCH_TABLE)
}

/// True if `guard.sql` has found a row locked or missing. MariaDB reports `NOWAIT` as a timeout.
pub(super) fn is_from_guard(error: &Error) -> bool {
    matches!(server_code(error), Some(1205 | 3572 | 1242))
}

fn server_code(error: &Error) -> Option<u16> {
    let server = error.source()?.downcast_ref::<ServerError>()?;
    Some(error_codes::effective_code(server.code, &server.message))
}

/// True if the server offers no TLS, or the handshake has failed.
pub(super) fn is_tls_unavailable(error: &MyError) -> bool {
    use std::io::ErrorKind::{InvalidData, UnexpectedEof};

    matches!(
        error,
        MyError::Driver(DriverError::NoClientSslFlagFromServer)
    ) || matches!(error, MyError::Io(_))
        && matches!(dial::root_cause(error).kind(), InvalidData | UnexpectedEof)
}

/// True if the server has refused a login in plain text, and TLS would not help.
pub(super) fn is_refused_login(error: &MyError) -> bool {
    matches!(error, MyError::Server(server) if !requires_tls(&server.message))
}

/// Maps the error of a connection attempt. Nothing was executed.
pub(super) fn connect_error(error: MyError, target: &Target) -> Error {
    let endpoint = &target.endpoint;
    let database = target.options.db_name().unwrap_or_default();
    let is_plaintext = !target.uses_tls();

    let mapped = match &error {
        // The error code for this differs between servers.
        MyError::Server(server) if is_plaintext && requires_tls(&server.message) => {
            Error::permission(format!(
                "{endpoint} accepts clients over TLS only: use mysql+tls://"
            ))
        }
        MyError::Server(server) => {
            error_codes::login_error(server.code, endpoint, database, is_plaintext)
        }
        MyError::Driver(DriverError::UnknownAuthPlugin { name }) => plugin_error(endpoint, name),
        // The driver follows only one request to switch the plugin.
        MyError::Driver(DriverError::UnexpectedPacket { payload })
            if payload.first() == Some(&0xfe) =>
        {
            Error::permission(format!(
                "{endpoint} refuses this password for the user's first login method, and the others are not supported: use the first method's password"
            ))
        }
        MyError::Driver(DriverError::MysqlOldPasswordDisabled) => {
            plugin_error(endpoint, "mysql_old_password")
        }
        MyError::Driver(DriverError::CleartextPluginDisabled) => Error::permission(format!(
            "{endpoint} requires the authentication plugin mysql_clear_password: add enable_cleartext_plugin=true to a mysql+tls:// URL"
        )),
        _ => {
            let cause = dial::root_cause(&error);
            #[cfg(feature = "tls")]
            if !is_plaintext && is_tls_error(&error, cause.kind()) {
                return tls_error(&error, target);
            }
            dial::no_connection(endpoint, cause.kind())
        }
    };

    match error {
        MyError::Server(response) => mapped.caused_by(response),
        error => mapped.caused_by(dial::root_cause(&error)),
    }
}

/// MySQL names a random plugin for a user that does not exist.
fn plugin_error(endpoint: &str, plugin: &str) -> Error {
    Error::permission(format!(
        "{endpoint} requires the unsupported authentication plugin {plugin:?}: check the user's name, or give it caching_sha2_password, mysql_native_password, ed25519 or parsec"
    ))
}

fn requires_tls(message: &str) -> bool {
    ["insecure", "secure transport", "SSL connection"]
        .iter()
        .any(|phrase| message.contains(phrase))
}

/// True if the failure is due to TLS or one of its files, and not to the network.
#[cfg(feature = "tls")]
fn is_tls_error(error: &MyError, cause: std::io::ErrorKind) -> bool {
    use mysql_async::IoError;
    use std::io::ErrorKind::{InvalidData, NotFound, PermissionDenied};

    let from_driver = matches!(
        error,
        MyError::Io(IoError::Tls(_))
            | MyError::Driver(DriverError::NoClientSslFlagFromServer | DriverError::NoKeyFound)
    );
    from_driver || matches!(cause, InvalidData | NotFound | PermissionDenied)
}

#[cfg(feature = "tls")]
fn tls_error(error: &MyError, target: &Target) -> Error {
    let tls = target.tls.as_ref();
    if let Some(Err(unusable)) = tls.map(Tls::check_files) {
        return unusable;
    }

    let endpoint = &target.endpoint;
    // The driver returns this error before the handshake.
    let has_files = tls.is_some_and(Tls::has_files);
    if has_files && matches!(error, MyError::Io(mysql_async::IoError::Tls(_))) {
        return settings_error(
            endpoint,
            "a client certificate must be X.509 version 3, and the CA file must contain the server certificate's issuer",
        );
    }

    if tls.is_some_and(Tls::has_ca_file) && crate::net::tls::is_unsupported_cert(error) {
        return settings_error(
            endpoint,
            "its certificate must be X.509 version 3, and not self-signed",
        );
    }

    let host = "accept any name with ca=FILE&ssl-mode=VERIFY_CA";
    crate::net::tls::rejection_error(
        &Remedies {
            host,
            ..Remedies::IN_URL
        },
        endpoint,
        error,
    )
}
