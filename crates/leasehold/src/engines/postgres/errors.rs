//! Maps the errors of the PostgreSQL driver to Leasehold's errors.

use super::config::{Host, with_env_hint};
use super::error_codes;
use super::products::{short_version, unsupported_product};
use super::session::Session;
use super::sql::{OTHER_SERVER, Sql};
use crate::error::{Error, ErrorCause};
use crate::net::dial;
#[cfg(feature = "tls")]
use crate::net::tls::{self, Remedies};
use std::error::Error as _;
#[cfg(feature = "tls")]
use std::io;
use tokio_postgres::Error as PgError;
use tokio_postgres::error::{DbError, Severity, SqlState};

pub(super) fn statement_error(error: PgError, sql: &Sql) -> Error {
    server_error("the server", error, sql)
}

/// Maps the error of a statement that prepares a session.
pub(super) fn setup_error(error: PgError, session: &Session) -> Error {
    let response = match error.as_db_error() {
        Some(response) if error_codes::lacks_feature(response.code().code()) => response.clone(),
        _ => return statement_error(error, &session.sql),
    };

    let message = match unsupported_product(&session.version) {
        Some(product) => product.to_string(),
        None => format!(
            "the server ({}) lacks SQL that locks need, which a standard PostgreSQL has since version 12",
            short_version(&session.version)
        ),
    };
    Error::unsupported(message).caused_by(response)
}

pub(super) fn is_missing_feature(error: &Error) -> bool {
    response_of(error).is_some_and(|response| error_codes::lacks_feature(response.code().code()))
}

fn response_of(error: &Error) -> Option<&DbError> {
    error.source()?.downcast_ref()
}

fn server_error(server: &str, error: PgError, sql: &Sql) -> Error {
    let Some(response) = error.as_db_error().cloned() else {
        return Error::unavailable("the connection was lost")
            .with_cause(ErrorCause::Disconnected)
            .caused_by(error)
            .with_unknown_outcome();
    };

    if is_full_notify_queue(&response) {
        return Error::unavailable(format!(
            "{server} has a full NOTIFY queue: end the long transaction of a session that listens"
        ))
        .caused_by(response);
    }

    let mut mapped = error_codes::to_error(response.code().code(), server, sql);
    if is_pooled_connection_limit(&error) {
        mapped = mapped.with_cause(ErrorCause::ConnectionLimit);
    }
    mapped.caused_by(response)
}

/// PgBouncer uses one code for its own limit, and for the server's, whose message it passes on.
fn is_pooled_connection_limit(error: &PgError) -> bool {
    [
        "max_client_conn",
        "too many clients",
        "too many connections",
    ]
    .iter()
    .any(|text| is_from_pooler(error, text))
}

/// This error shares its code with fixed limits, but passes. Its translations keep the word `NOTIFY`.
fn is_full_notify_queue(response: &DbError) -> bool {
    *response.code() == SqlState::PROGRAM_LIMIT_EXCEEDED && response.message().contains("NOTIFY")
}

/// True if the statement lost against a concurrent one, and has written nothing.
pub(super) fn is_conflict(error: &Error) -> bool {
    response_of(error).is_some_and(|response| error_codes::is_conflict(response.code().code()))
}

/// True if the server has certainly rolled back the statement that failed with this error.
pub(super) fn is_rolled_back(error: &Error) -> bool {
    // Connection errors, shutdowns, system and internal errors, and "statement completion unknown".
    let uncertain = ["08", "57P", "58", "XX", "40003"];
    response_of(error).is_some_and(|response| {
        response.parsed_severity() == Some(Severity::Error)
            && !uncertain
                .iter()
                .any(|class| response.code().code().starts_with(class))
    })
}

/// True for the warning that a commit has stopped waiting for its synchronous standby. The server
/// then reports success. The warning has no code of its own and its text is translated, so only its
/// place in the server's source identifies it.
pub(super) fn is_cancelled_commit(notice: &DbError) -> bool {
    let is_from_wait = notice.routine() == Some("SyncRepWaitForLSN")
        || notice
            .file()
            .is_some_and(|file| file.ends_with("syncrep.c"));
    is_from_wait && notice.parsed_severity() == Some(Severity::Warning)
}

/// The error for a commit that has stopped waiting for its synchronous standby. The write is
/// visible, but a failover may undo it. No later read turns it into a grant or a renewal: each of
/// those needs a write of its own, whose confirmation also covers earlier ones.
pub(super) fn cancelled_commit_error() -> Error {
    Error::unavailable("the wait for the synchronous standby was cancelled").with_unknown_outcome()
}

/// True if a write has failed the check of [`Sql::require_identity`]. The server's message quotes
/// the text that it could not convert, in every language.
pub(super) fn is_from_other_server(error: &PgError) -> bool {
    error.as_db_error().is_some_and(|response| {
        *response.code() == SqlState::INVALID_TEXT_REPRESENTATION
            && response.message().contains(OTHER_SERVER)
    })
}

pub(super) fn is_missing_table(error: &PgError) -> bool {
    error
        .code()
        .is_some_and(|state| ["42P01", "3F000"].contains(&state.code()))
}

/// Maps the error of a read-only client's statement.
pub(super) fn read_error(error: PgError, sql: &Sql) -> Error {
    let lacks_privilege = error.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE);
    let error = statement_error(error, sql);
    if lacks_privilege {
        error.with_fix_sql(&*sql.read_grants)
    } else {
        error
    }
}

pub(super) fn is_missing_schema(error: &PgError) -> bool {
    error.code().is_some_and(|state| state.code() == "3F000")
}

/// True if a statement failed because another client has just created the same object.
pub(super) fn is_duplicate(error: &PgError) -> bool {
    error.code() == Some(&SqlState::UNIQUE_VIOLATION)
}

/// Maps the error of an attempt to create the tables.
pub(super) fn create_error(error: PgError, session: &Session) -> Error {
    if error.code() != Some(&SqlState::INSUFFICIENT_PRIVILEGE) {
        return setup_error(error, session);
    }

    Error::permission("the tables are missing, and this user may not create them")
        .with_fix_sql(session.sql.setup_sql())
        .caused_by(dial::root_cause(&error))
}

/// True if the server, or a pooler in front of it, may have rejected the client's settings. Other
/// errors would also occur without the settings.
pub(super) fn rejects_settings(error: &PgError) -> bool {
    // A rejected login, an unknown database, insufficient resources, or a server that is starting.
    let unrelated = ["28", "3D", "53", "57"];
    error.code().is_some_and(|state| {
        !unrelated
            .iter()
            .any(|class| state.code().starts_with(class))
    })
}

/// Maps the error of a connection attempt. Nothing was executed.
pub(super) fn connect_error(error: PgError, sql: &Sql, host: &Host) -> Error {
    let endpoint = &host.endpoint;
    let cause = dial::root_cause(&error);
    let add_env_hint = |error| with_env_hint(error, &host.tls_variables);

    let mapped = match error.code() {
        Some(state) if *state == SqlState::INVALID_PASSWORD => {
            Error::permission(format!("{endpoint} refuses this user or password"))
        }
        // `pg_hba.conf` has no entry for clients without TLS.
        Some(_) if cause.to_string().contains("no encryption") => Error::permission(format!(
            "{endpoint} refuses this user without TLS: add ?sslmode=require to the URL, or an entry to its pg_hba.conf"
        )),
        Some(_) if cause.to_string().contains("client certificate") => Error::permission(format!(
            "{endpoint} requires a client certificate: add sslcert=FILE&sslkey=FILE to the URL"
        )),
        Some(state) if *state == SqlState::INVALID_AUTHORIZATION_SPECIFICATION => {
            Error::permission(format!(
                "{endpoint} does not know this user, or refuses this host"
            ))
        }
        Some(_) if is_from_pooler(&error, "authentication failed") => {
            Error::permission(format!("{endpoint} refuses this user or password"))
        }
        Some(state)
            if *state == SqlState::UNDEFINED_DATABASE
                || is_from_pooler(&error, "no such database") =>
        {
            let name = host
                .config
                .get_dbname()
                .or(host.config.get_user())
                .unwrap_or_default();
            Error::config(format!(
                "{endpoint} has no database {name:?}: create it, or name another"
            ))
        }
        Some(_) => return server_error(endpoint, error, sql),
        #[cfg(feature = "tls")]
        None if is_tls_error(&error, &cause) => {
            let host = "accept any name with ca=FILE&sslmode=verify-ca";
            let roots =
                "name its CA file with ?ca=, or disable verification with sslmode=no-verify";
            return add_env_hint(tls::rejection_error(
                &Remedies {
                    roots,
                    host,
                    ..Remedies::IN_URL
                },
                endpoint,
                &error,
            ));
        }
        // The driver exposes the kind of an error only in its message.
        None => match error.to_string().as_str() {
            "invalid configuration" => Error::permission(format!(
                "{endpoint} requires a password: set it in the URL, in PGPASSWORD, or in a ~/.pgpass with mode 600"
            )),
            "authentication error" if cause.to_string().contains("channel binding") => {
                add_env_hint(auth_error(endpoint, &cause.to_string()))
            }
            "authentication error" => auth_error(endpoint, &cause.to_string()),
            _ => dial::no_connection(endpoint, cause.kind()),
        },
    };

    mapped.caused_by(cause)
}

/// PgBouncer has one code for all of its errors, so only their texts differ.
fn is_from_pooler(error: &PgError, text: &str) -> bool {
    error.as_db_error().is_some_and(|response| {
        *response.code() == SqlState::PROTOCOL_VIOLATION && response.message().contains(text)
    })
}

/// True if the handshake has failed, or the server has rejected the login over TLS. With
/// `sslmode=prefer`, libpq then tries plain text, for which `pg_hba.conf` may have another rule.
#[cfg(feature = "tls")]
pub(super) fn rejects_tls(error: &PgError) -> bool {
    // With TLS 1.3, a server rejects a client certificate after the handshake, and may have closed
    // the connection before the client reads the reason.
    let kind = dial::root_cause(error).kind();
    let was_closed = matches!(
        kind,
        io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe
    );

    error.to_string() == "error performing TLS handshake"
        || tls::is_rejection(error, false)
        || was_closed
        || is_rejected_by_pooler(error)
        || error
            .code()
            .is_some_and(|state| state.code().starts_with("28"))
}

/// True if `pg_hba.conf` or a pooler admits no client without TLS.
#[cfg(feature = "tls")]
pub(super) fn rejects_plain_text(error: &PgError) -> bool {
    let demands_tls = error.as_db_error().is_some_and(|response| {
        response.message().contains("no encryption") || response.message() == "SSL required"
    });
    demands_tls || is_rejected_by_pooler(error)
}

/// True if PgBouncer's HBA file does not admit the connection. Its other errors have the same code,
/// and must not send a password in plain text.
#[cfg(feature = "tls")]
fn is_rejected_by_pooler(error: &PgError) -> bool {
    error.as_db_error().is_some_and(|response| {
        ["login rejected", "no authentication method is found"].contains(&response.message())
    })
}

/// True if the failure is due to TLS, and not to the network.
#[cfg(feature = "tls")]
fn is_tls_error(error: &PgError, cause: &io::Error) -> bool {
    let in_handshake = error.to_string() == "error performing TLS handshake";
    cause.kind() == io::ErrorKind::InvalidData
        || (in_handshake && cause.kind() == io::ErrorKind::Other)
}

fn auth_error(endpoint: &str, cause: &str) -> Error {
    Error::permission(match cause {
        "server did not use channel binding" => {
            format!("{endpoint} did not use channel binding: remove channel_binding=require")
        }
        cause if cause.starts_with("unsupported") => {
            format!("{endpoint} requires a login method other than password or certificate")
        }
        _ => format!("{endpoint} cannot prove that it knows the password"),
    })
}

/// `state` is the result of the query [`READ_ONLY`](super::sql::READ_ONLY).
pub(super) fn read_only_error(endpoint: &str, state: &str) -> Error {
    Error::unavailable(match state {
        "standby" => {
            format!(
                "{endpoint} is a standby and accepts no writes: name the primary in the URL, or all hosts"
            )
        }
        _ => format!(
            "{endpoint} accepts no writes, since default_transaction_read_only is on for this server, database or user: turn it off for this user with ALTER ROLE"
        ),
    })
}
