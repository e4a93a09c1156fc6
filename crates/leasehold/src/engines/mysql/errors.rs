//! Maps the errors of the MySQL driver to Leasehold's errors.

use super::config::Target;
use crate::error::Error;
use crate::net::dial;
#[cfg(feature = "tls")]
use crate::net::tls::Remedies;
use mysql_async::{Error as MyError, ServerError};
use std::error::Error as _;

/// The codes for a write to a server that has become a replica. 1048 comes from our writes, which
/// check this too, because the server itself lets administrators write.
const READ_ONLY: [u16; 4] = [1048, 1290, 1792, 1836];

pub(super) const NO_SUCH_TABLE: u16 = 1146;

/// For a lock wait timeout. Table locks and row locks have the same error code.
const LOCK_WAIT_MESSAGE: &str = "the server has the table leasehold_lock locked for another session, such as mysqldump, LOCK TABLES or a long transaction: dump with --single-transaction, or keep locks in a database of their own";

/// A Galera node has lost its cluster.
const GALERA_NOT_READY: u16 = 1047;

const DISCONNECTED: [u16; 4] = [1053, 1927, 2006, 2013];

/// True if the connection was lost, or another server has become the primary.
pub(super) fn needs_reconnect(error: &MyError) -> bool {
    let MyError::Server(server) = error else { return true };
    server.code == GALERA_NOT_READY
        || READ_ONLY.contains(&server.code)
        || DISCONNECTED.contains(&server.code)
}

/// True if the server treated several statements in one request as a syntax error, or has that
/// feature disabled, as TiDB may. It has executed none of them.
pub(super) fn rejects_multi_statement(error: &MyError) -> bool {
    matches!(error, MyError::Server(server) if [1064, 8130].contains(&server.code))
}

/// True if the server has certainly rolled back the statement that failed with this error.
pub(super) fn is_rolled_back(error: &Error) -> bool {
    // Errors during a commit or a rollback, and those of proxies.
    let is_uncertain = |code| matches!(code, 1180 | 1181 | 9000..) || DISCONNECTED.contains(&code);
    server_code(error).is_some_and(|code| !is_uncertain(code))
}

/// Maps the error of a statement. `setup_sql` creates the table and grants the user its privileges.
pub(super) fn statement_error(error: MyError, setup_sql: &str) -> Error {
    let MyError::Server(server) = &error else {
        let cause = dial::root_cause(&error);
        return Error::unavailable("the connection was lost")
            .caused_by(cause)
            .with_unknown_outcome();
    };
    let mapped = match server.code {
        1205 => Error::unavailable(LOCK_WAIT_MESSAGE),
        1213 | 1317 | 3024 => Error::unavailable("the server aborted the statement: retry"),
        code if READ_ONLY.contains(&code) => read_only_error("the server"),
        GALERA_NOT_READY => Error::unavailable("this node has lost its Galera cluster"),
        1040 | 1203 | 1021 | 1114 => {
            Error::unavailable("the server has too many connections, or a full disk")
        }
        1044 | 1045 | 1142 | 1143 => {
            // Without a privilege on the table, the server does not reveal whether it exists.
            Error::permission("the user lacks a privilege").with_fix_sql(setup_sql)
        }
        NO_SUCH_TABLE => {
            let message = "the table is missing; if its database was reset, keep locks in a database of their own";
            Error::config(message).with_fix_sql(setup_sql)
        }
        1665 => Error::config("locks do not work with binlog_format = STATEMENT")
            .with_fix_sql("SET GLOBAL binlog_format = 'MIXED';"),
        code if DISCONNECTED.contains(&code) => {
            Error::unavailable("the server closed the connection").with_unknown_outcome()
        }
        code => Error::unexpected_reply(format!("the server returned error {code}")),
    };
    mapped.caused_by(server.clone())
}

pub(super) fn is_missing_table(error: &Error) -> bool {
    server_code(error) == Some(NO_SUCH_TABLE)
}

/// True if `guard.sql` has found a row locked or missing. MariaDB reports `NOWAIT` as a timeout.
pub(super) fn is_from_guard(error: &Error) -> bool {
    matches!(server_code(error), Some(1205 | 3572 | 1242))
}

fn server_code(error: &Error) -> Option<u16> {
    Some(error.source()?.downcast_ref::<ServerError>()?.code)
}

pub(super) fn read_only_error(server: &str) -> Error {
    Error::unavailable(format!("{server} accepts no writes (read_only is on): use the primary"))
}

/// True if the server offers no TLS, or the handshake has failed.
pub(super) fn is_tls_unavailable(error: &MyError) -> bool {
    use std::io::ErrorKind::{InvalidData, UnexpectedEof};

    matches!(error, MyError::Driver(mysql_async::DriverError::NoClientSslFlagFromServer))
        || matches!(error, MyError::Io(_))
            && matches!(dial::root_cause(error).kind(), InvalidData | UnexpectedEof)
}

/// Maps the error of a connection attempt. Nothing was executed.
pub(super) fn connect_error(error: MyError, target: &Target) -> Error {
    let endpoint = &target.endpoint;
    let database = target.options.db_name().unwrap_or_default();
    let is_plaintext = target.options.ssl_opts().is_none();
    let mapped = match &error {
        MyError::Server(server) => match server.code {
            // The error code for this differs between servers.
            _ if is_plaintext && requires_tls(&server.message) => Error::permission(format!(
                "{endpoint} accepts clients over TLS only: use mysql+tls://"
            )),
            // MariaDB returns the same codes for a user that requires TLS.
            1045 | 1698 if is_plaintext => Error::permission(format!(
                "{endpoint} refuses this user or password, or accepts them over TLS only (mysql+tls://)"
            )),
            1045 | 1698 => Error::permission(format!("{endpoint} refuses this user or password")),
            1044 => Error::permission(format!(
                "{endpoint} has no database {database:?} that this user may use: create it, or grant it"
            )),
            1049 => Error::config(format!(
                "{endpoint} has no database {database:?}: create it, or name another"
            )),
            1040 | 1203 | 1226 => {
                Error::unavailable(format!("{endpoint} has too many connections"))
            }
            _ => Error::unavailable(format!("{endpoint} refuses the connection")),
        },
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

fn requires_tls(message: &str) -> bool {
    ["insecure", "secure transport", "SSL connection"].iter().any(|phrase| message.contains(phrase))
}

/// True if the failure is due to TLS or one of its files, and not to the network.
#[cfg(feature = "tls")]
fn is_tls_error(error: &MyError, cause: std::io::ErrorKind) -> bool {
    use mysql_async::{DriverError, IoError};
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
    let (roots, identity) = (target.url.ca_file(), target.url.client_cert());
    // The driver does not report which file is unusable.
    if let Err(invalid) = crate::net::tls::client_config(roots.into(), target.url.verify, identity)
    {
        return invalid;
    }
    let endpoint = &target.endpoint;
    // The driver returns this error before the handshake.
    let has_files = roots.is_some() || identity.is_some();
    if has_files && matches!(error, MyError::Io(mysql_async::IoError::Tls(_))) {
        return Error::config(format!(
            "no TLS with {endpoint}: a client certificate must be X.509 version 3, and the CA file must contain the server certificate's issuer"
        ));
    }
    if roots.is_some() && crate::net::tls::is_unsupported_cert(error) {
        return Error::config(format!(
            "no TLS with {endpoint}: its certificate must be X.509 version 3, and not self-signed"
        ));
    }
    let host = "accept any name with ca=FILE&ssl-mode=VERIFY_CA";
    crate::net::tls::rejection_error(&Remedies { host, ..Remedies::IN_URL }, endpoint, error)
}
