//! Sorts the error codes of MySQL and MariaDB by how a client must react.
//!
//! Each server has its own codes from 1900 on. Those listed here mean nothing on the other server
//! that a statement or a login of this client could cause. `perror CODE` describes a code.

use crate::error::{Error, ErrorCause};

pub(super) const NO_SUCH_TABLE: u16 = 1146;

/// A Galera node has lost its cluster.
const GALERA_NOT_READY: u16 = 1047;

/// The codes for a write to a server that has become a replica. 1048 comes from our writes, which
/// check this too, because the server itself lets administrators write.
const READ_ONLY: [u16; 6] = [1036, 1048, FORBIDDEN_BY_OPTION, 1792, 1836, 1874];

/// The message names the option of the server, which is usually `--read-only`.
const FORBIDDEN_BY_OPTION: u16 = 1290;

const MISSING_PRIVILEGE: u16 = 1227;

/// The server has lost a prepared statement, as a proxy may.
const LOST_STATEMENT: u16 = 1243;

/// The overflow with which `put_batch.sql` rejects a version. A retry draws another one.
const VERSION_IN_USE: u16 = 1690;

const DEADLOCK: u16 = 1213;

const COMMIT_FAILED: u16 = 1180;

/// The storage engine's own code for a deadlock, which the message of [`COMMIT_FAILED`] contains.
const ENGINE_DEADLOCK: &str = "149";

/// Group Replication has rolled back a write that conflicts with one of another member.
const CERTIFICATION_FAILED: u16 = 3101;

/// For a lock wait timeout. Table locks and row locks have the same error code.
const LOCK_WAIT_MESSAGE: &str = "the server has the table leasehold_lock locked for another session, such as mysqldump, LOCK TABLES or a long transaction: dump with --single-transaction, or keep locks in a database of their own";

pub(super) const TOO_LARGE_MESSAGE: &str =
    "the server's max_allowed_packet is too small for this lock's record: raise it";

/// Returns the code by which to judge a server's error.
pub(super) fn effective_code(code: u16, message: &str) -> u16 {
    let mut numbers = message.split(|c: char| !c.is_ascii_digit());
    let engine_code = numbers.find(|number| !number.is_empty());

    match code {
        // Group Replication aborts a commit that is in the way of a replicated write, and reports
        // that as a failed commit. Only the first number in the message, in any language, shows
        // the rollback.
        COMMIT_FAILED if engine_code == Some(ENGINE_DEADLOCK) => DEADLOCK,
        // A server without accounts rejects the statements about them, but it accepts writes.
        FORBIDDEN_BY_OPTION if message.contains("--skip-grant-tables") => MISSING_PRIVILEGE,
        _ => code,
    }
}

/// Returns the error for a statement's code. One that is not listed is permanent while the client
/// connects, and an outage afterwards: see [`Error::unexpected_reply`].
///
/// `setup_sql` creates the table and grants the user its privileges.
pub(super) fn statement_error(code: u16, setup_sql: &str) -> Error {
    let only_code = || format!("the server returned error {code}");

    match code {
        // Permanent errors, which a person must fix.
        1044 | 1045 | 1142 | 1143 | MISSING_PRIVILEGE => {
            // Without a privilege on the table, the server does not reveal whether it exists.
            Error::permission("the user lacks a privilege").with_fix_sql(setup_sql)
        }
        1820 => Error::permission("the user's password has expired"),
        1046 | 1049 | NO_SUCH_TABLE => {
            let message = "the table is missing: any new client or `leasehold doctor` creates it, if its user may; if its database was reset, keep locks in a database of their own";
            Error::config(message).with_fix_sql(setup_sql)
        }
        1665 => Error::config("locks do not work with binlog_format = STATEMENT")
            .with_fix_sql("SET GLOBAL binlog_format = 'MIXED';"),
        1300 | 1366 | 1977 | 3854 | 3988 => Error::config(
            "the server's character set lacks a character of the lock's name, of a label, or of this client's host, user or program: change that text, or let clients use utf8mb4",
        ),
        // An altered table, a violated constraint, or syntax that the server lacks.
        1054 | 1064 | 1176 | 1235 | 1264 | 1267 | 1286 | 1364 | 1406 | 3819 | 4025 => {
            Error::unsupported(only_code())
        }

        // Outages, in which the statement was rolled back.
        _ if is_conflict(code) => Error::unavailable(format!(
            "the server aborted the statement (error {code}): retry"
        )),
        1317 | 3024 | 3572 | LOST_STATEMENT => {
            Error::unavailable("the server aborted the statement: retry")
        }
        1205 => Error::unavailable(LOCK_WAIT_MESSAGE),
        _ if READ_ONLY.contains(&code) => read_only_error("the server"),
        GALERA_NOT_READY => Error::unavailable("this node has lost its Galera cluster"),
        1021 | 1040 | 1114 | 1203 => {
            Error::unavailable("the server has too many connections, or a full disk")
                .with_cause(ErrorCause::ConnectionLimit)
        }
        // A record shrinks again as its waiters leave.
        1153 | 1301 => Error::unavailable(TOO_LARGE_MESSAGE),
        // Memory, or a quota of the user or the server.
        1037 | 1038 | 1041 | 1135 | 1197 | 1206 | 1226 | 1461 | 1637 => {
            Error::unavailable(format!("the server has reached a limit (error {code})"))
        }

        // Outages, in which it may have been committed.
        _ if is_disconnect(code) => {
            Error::unavailable("the server closed the connection").with_unknown_outcome()
        }
        // Errors of the disk, the commit or replication, and MariaDB's statement timeout.
        1026 | 1030 | COMMIT_FAILED | 1181 | 1969 | 3100 => {
            Error::unavailable(only_code()).with_unknown_outcome()
        }

        _ => Error::unexpected_reply(only_code()),
    }
}

pub(super) fn read_only_error(server: &str) -> Error {
    Error::unavailable(format!(
        "{server} accepts no writes (read_only is on): use the primary"
    ))
}

/// True if the statement lost against a concurrent write or a change of the table. Galera reports
/// conflicts between its nodes as deadlocks.
pub(super) fn is_conflict(code: u16) -> bool {
    matches!(
        code,
        1020 | DEADLOCK | 1412 | 1615 | VERSION_IN_USE | CERTIFICATION_FAILED
    )
}

/// True if only a new connection can succeed, as after another server has become the primary.
pub(super) fn needs_reconnect(code: u16) -> bool {
    matches!(code, GALERA_NOT_READY | LOST_STATEMENT)
        || READ_ONLY.contains(&code)
        || is_disconnect(code)
}

/// True if the server has certainly rolled back the statement.
pub(super) fn is_rolled_back(code: u16) -> bool {
    // Errors of the disk, during a commit or a rollback, and those of proxies.
    !matches!(code, 1026 | 1030 | COMMIT_FAILED | 1181 | 3100 | 9000..) && !is_disconnect(code)
}

/// True for a shutdown, a killed or idle session, and a network error.
fn is_disconnect(code: u16) -> bool {
    matches!(
        code,
        1053 | 1152..=1161 | 1184 | 1927 | 2006 | 2013 | 3169 | 4031
    )
}

/// Returns the error for the code with which a server has rejected a connection.
pub(super) fn login_error(code: u16, endpoint: &str, database: &str, is_plaintext: bool) -> Error {
    let permission = |reason: &str| Error::permission(format!("{endpoint} {reason}"));

    match code {
        // MariaDB returns the same codes for a user that requires TLS.
        1045 | 1698 if is_plaintext => permission(
            "refuses this user or password, or accepts them over TLS only (mysql+tls://)",
        ),
        1045 | 1698 => permission("refuses this user or password"),
        1044 => permission(&format!(
            "has no database {database:?} that this user may use: create it, or grant it"
        )),
        1130 => permission("has no user that may connect from this host"),
        1251 | 1524 => {
            permission("cannot authenticate this user: change its authentication plugin")
        }
        1820 | 1862 => permission("refuses this user, whose password has expired"),
        3118 | 3955 | 4150 | 4151 => permission("has locked this user's account"),
        1049 => Error::config(format!(
            "{endpoint} has no database {database:?}: create it, or name another"
        )),
        1040 | 1203 | 1226 => Error::unavailable(format!("{endpoint} has too many connections"))
            .with_cause(ErrorCause::ConnectionLimit),
        _ => Error::unavailable(format!("{endpoint} refuses the connection")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ErrorKind;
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

    fn reaction_to(code: u16) -> Reaction {
        let error = statement_error(code, "");
        match (error.is_permanent(), error.outcome_unknown()) {
            (false, false) if is_conflict(code) => Reaction::Retry,
            (false, false) => Reaction::Outage,
            (false, true) => Reaction::UncertainOutage,
            (true, false) => Reaction::Permanent,
            (true, true) => Reaction::Unknown,
        }
    }

    #[test]
    fn connection_limits_have_their_cause() {
        for error in [
            statement_error(1040, ""),
            login_error(1203, "h:1", "app", true),
        ] {
            assert!(error.has_cause(ErrorCause::ConnectionLimit), "{error}");
        }
    }

    #[test]
    fn each_statement_code_has_the_right_reaction() {
        use Reaction::{Outage, Permanent, Retry, UncertainOutage, Unknown};

        let table = [
            (1020, "row changed since the snapshot", Retry),
            (1213, "deadlock", Retry),
            (1412, "table definition changed", Retry),
            (1615, "statement must be prepared again", Retry),
            (1690, "our own check of the drawn version", Retry),
            (3101, "conflict in Group Replication", Retry),
            (1021, "full disk", Outage),
            (1041, "out of memory", Outage),
            (1047, "Galera node without its cluster", Outage),
            (1048, "our own check for read_only", Outage),
            (1114, "full table", Outage),
            (1153, "packet too large", Outage),
            (1205, "lock wait timeout", Outage),
            (1226, "quota of the user", Outage),
            (1243, "unknown prepared statement", Outage),
            (1290, "read_only", Outage),
            (1301, "result larger than a packet", Outage),
            (1317, "killed query", Outage),
            (1461, "too many prepared statements", Outage),
            (1874, "innodb_read_only", Outage),
            (3024, "statement timeout of MySQL", Outage),
            (3572, "locked row with NOWAIT", Outage),
            (1030, "error of the storage engine", UncertainOutage),
            (1053, "shutdown", UncertainOutage),
            (1160, "network error", UncertainOutage),
            (1180, "error during the commit", UncertainOutage),
            (1927, "killed session of MariaDB", UncertainOutage),
            (1969, "statement timeout of MariaDB", UncertainOutage),
            (3100, "error of a replication plugin", UncertainOutage),
            (3169, "killed session of MySQL", UncertainOutage),
            (4031, "idle timeout of MySQL", UncertainOutage),
            (1049, "dropped database", Permanent),
            (1054, "missing column", Permanent),
            (1064, "unknown syntax", Permanent),
            (1142, "missing privilege", Permanent),
            (1146, "missing table", Permanent),
            (1364, "added column without a default", Permanent),
            (1366, "character outside the character set", Permanent),
            (1406, "text too long for its column", Permanent),
            (1665, "statement-based binary log", Permanent),
            (1820, "expired password", Permanent),
            (3819, "check constraint of MySQL", Permanent),
            (4025, "check constraint of MariaDB", Permanent),
            (1105, "unknown error", Unknown),
            (1644, "signal in a trigger", Unknown),
            (9001, "error of a proxy", Unknown),
        ];

        for (code, meaning, expected) in table {
            assert_eq!(reaction_to(code), expected, "{code}: {meaning}");
        }
    }

    /// A batch that failed is split and sent again only if it was rolled back.
    #[test]
    fn conflicts_are_rolled_back_and_failed_commits_may_not_be() {
        for code in (0..=u16::MAX).filter(|code| is_conflict(*code)) {
            assert!(is_rolled_back(code), "{code}");
        }
        for code in [1030, 1053, 1160, 1180, 1927, 3100, 3169, 9001] {
            assert!(!is_rolled_back(code), "{code}");
        }
    }

    #[test]
    fn failed_commit_is_retried_only_after_a_deadlock() {
        let reaction = |message| reaction_to(effective_code(COMMIT_FAILED, message));

        for message in [
            "Got error 149 - 'Lock deadlock; Retry transaction' during COMMIT",
            "Fehler 149 - 'Lock deadlock; Retry transaction' beim COMMIT",
        ] {
            assert_eq!(reaction(message), Reaction::Retry, "{message}");
        }
        for message in [
            "Got error 1 - 'Operation not permitted' during COMMIT",
            "Got error 1490 - 'Unknown error 149' during COMMIT",
            "",
        ] {
            assert_eq!(reaction(message), Reaction::UncertainOutage, "{message}");
        }
    }

    #[test]
    fn only_a_read_only_option_ends_the_connection() {
        let reconnects = |option| {
            let message = format!("The server is running with the {option} option");
            needs_reconnect(effective_code(FORBIDDEN_BY_OPTION, &message))
        };

        assert!(reconnects("--read-only"));
        assert!(reconnects("--super-read-only"));
        assert!(!reconnects("--skip-grant-tables"));
    }

    #[test]
    fn each_login_code_has_the_right_kind() {
        use ErrorKind::{Config, Permission, Unavailable};

        let table = [
            (1044, "no access to the database", Permission),
            (1045, "wrong password", Permission),
            (1130, "unknown host", Permission),
            (1524, "missing authentication plugin", Permission),
            (1862, "expired password", Permission),
            (3118, "locked account of MySQL", Permission),
            (4151, "locked account of MariaDB", Permission),
            (1049, "missing database", Config),
            (1040, "too many connections", Unavailable),
            (1053, "shutdown", Unavailable),
            (1129, "host blocked after network errors", Unavailable),
            (3032, "offline mode", Unavailable),
        ];

        for (code, meaning, expected) in table {
            assert_eq!(
                login_error(code, "db", "app", true).kind(),
                expected,
                "{code}: {meaning}"
            );
        }
    }
}
