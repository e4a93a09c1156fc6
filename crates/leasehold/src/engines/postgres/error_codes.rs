//! Sorts PostgreSQL's error codes (SQLSTATE) by how a client must react.
//!
//! The codes are those of the appendix "PostgreSQL Error Codes" of its manual.

use super::sql::Sql;
use crate::error::{Error, ErrorCause};

/// Returns the error for a code. One that is not listed is permanent while the client connects, and
/// an outage afterwards: see [`Error::unexpected_reply`].
pub(super) fn to_error(code: &str, server: &str, sql: &Sql) -> Error {
    let unavailable = |reason: &str| Error::unavailable(format!("{server} {reason}"));
    let only_code = || format!("{server} returned error {code}");
    let class = code.get(..2).unwrap_or(code);

    match (class, code) {
        // Permanent errors, which a person must fix.
        (_, "42P01" | "3F000") => {
            // A connected client does not create them, which could break a restore that is running.
            let message = "the tables are missing: any new client or `leasehold doctor` creates them, if its user may";
            Error::config(message).with_fix_sql(sql.setup_sql())
        }
        (_, "42501") => Error::permission("the user lacks a privilege").with_fix_sql(&*sql.grants),
        (_, "22P05" | "22021") => Error::config(
            "the database's encoding lacks a character of the lock's name, of a label, or of this client's host, user or program: change that text, or keep locks in a UTF8 database",
        ),

        // Outages, in which the statement was rolled back.
        _ if is_conflict(code) => unavailable("aborted the statement: retry"),
        (_, "55P03" | "55006" | LOST_STATEMENT) => unavailable("aborted the statement: retry"),
        (_, READ_ONLY) => unavailable(
            "accepts no writes: it is a standby, or its default_transaction_read_only is on",
        ),
        (_, "57014") => unavailable("cancelled the statement"),
        (_, "57P03") => unavailable("is starting or shutting down"),
        ("53", _) => unavailable("has too many connections, a full disk, or no free memory")
            .with_cause(ErrorCause::ConnectionLimit),

        // Outages, in which it may have been committed.
        ("08" | "57", _) => unavailable("closed the connection").with_unknown_outcome(),
        ("25" | "40" | "58" | "72", _) => Error::unavailable(only_code()).with_unknown_outcome(),

        // These objects exist already, so another client or an earlier attempt was faster.
        (_, "23505" | "42P05" | "42P06" | "42P07" | "42710") => {
            Error::unexpected_reply(only_code())
        }
        // Invalid data, a violated constraint, an altered table, or a fixed limit.
        ("22" | "23" | "42" | "44" | "54", _) => Error::unsupported(only_code()),
        _ => Error::unexpected_reply(only_code()),
    }
}

const READ_ONLY: &str = "25006";

/// A pooler has lost a prepared statement.
const LOST_STATEMENT: &str = "26000";

/// True for a serialization failure or a deadlock. Behind a pooler, the server's default isolation
/// level applies, and the stricter levels fail whenever two clients write at the same time.
pub(super) fn is_conflict(code: &str) -> bool {
    matches!(code, "40001" | "40P01")
}

/// True for a feature that the server says it lacks, a syntax error, or an unknown function.
pub(super) fn lacks_feature(code: &str) -> bool {
    matches!(code, "0A000" | "42601" | "42883")
}

/// True if only a new connection can succeed, as after another server has become the primary.
pub(super) fn needs_reconnect(code: &str) -> bool {
    matches!(code, READ_ONLY | LOST_STATEMENT)
}

#[cfg(test)]
mod tests {
    use super::*;
    use leasehold_core::RequestError;

    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Reaction {
        /// The engine repeats the statement.
        Retry,
        Outage,
        /// The statement may have been committed, so the claim must be withdrawn.
        UncertainOutage,
        Permanent,
        /// Permanent while the client connects, and an uncertain outage afterwards.
        Unknown,
    }

    fn reaction_to(code: &str) -> Reaction {
        let error = to_error(code, "the server", &Sql::new("leasehold", "app"));
        match (error.is_permanent(), error.outcome_unknown()) {
            (false, false) if is_conflict(code) => Reaction::Retry,
            (false, false) => Reaction::Outage,
            (false, true) => Reaction::UncertainOutage,
            (true, false) => Reaction::Permanent,
            (true, true) => Reaction::Unknown,
        }
    }

    #[test]
    fn each_code_has_the_right_reaction() {
        use Reaction::{Outage, Permanent, Retry, UncertainOutage, Unknown};

        let table = [
            ("40001", "serialization failure", Retry),
            ("40P01", "deadlock", Retry),
            ("25006", "read-only transaction", Outage),
            ("26000", "unknown prepared statement", Outage),
            ("53100", "full disk", Outage),
            ("53200", "out of memory", Outage),
            ("53300", "too many connections", Outage),
            ("53400", "configured limit", Outage),
            ("55006", "object in use", Outage),
            ("55P03", "lock timeout", Outage),
            ("57014", "statement timeout", Outage),
            ("57P03", "starting up", Outage),
            ("08006", "connection failure", UncertainOutage),
            ("08007", "unknown result of a commit", UncertainOutage),
            ("08P01", "any error of PgBouncer", UncertainOutage),
            ("25P03", "idle transaction timeout", UncertainOutage),
            ("25P04", "transaction timeout", UncertainOutage),
            ("40003", "unknown result of a statement", UncertainOutage),
            ("57P01", "shutdown", UncertainOutage),
            ("57P02", "crash", UncertainOutage),
            ("57P05", "idle session timeout", UncertainOutage),
            ("58030", "I/O error", UncertainOutage),
            ("72000", "snapshot too old", UncertainOutage),
            ("22001", "text too long for its column", Permanent),
            ("2200H", "exhausted sequence", Permanent),
            ("22021", "invalid byte sequence", Permanent),
            ("22P05", "character outside the encoding", Permanent),
            ("23502", "added column without a default", Permanent),
            ("23514", "check constraint", Permanent),
            ("3F000", "missing schema", Permanent),
            ("42501", "missing privilege", Permanent),
            ("42703", "missing column", Permanent),
            ("42804", "wrong column type", Permanent),
            ("42883", "missing function", Permanent),
            ("42P01", "missing table", Permanent),
            ("54000", "fixed limit", Permanent),
            ("0A000", "unsupported feature, or an outdated plan", Unknown),
            ("23505", "concurrent creation of the schema", Unknown),
            (
                "42P05",
                "prepared statement of another client of a pooler",
                Unknown,
            ),
            ("55000", "hosted server without a timeline", Unknown),
            ("P0001", "exception in a trigger", Unknown),
            (
                "XX000",
                "internal error, or any error of some proxies",
                Unknown,
            ),
            ("", "malformed code", Unknown),
        ];

        for (code, meaning, expected) in table {
            assert_eq!(reaction_to(code), expected, "{code}: {meaning}");
        }
    }
}
