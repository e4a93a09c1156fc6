//! The one-call SQL fence: its script, and what the script's result means.
//!
//! The other clients call the user's function once per statement. In Rust, that would take an
//! `AsyncFnMut`, and the compiler cannot prove its future `Send` if it borrows the transaction. So
//! the whole fence is one script, and the function is a plain `FnOnce`.

use super::{Fence, snapshot};
use crate::error::Error;
use std::error::Error as StdError;
use std::fmt;

/// The kind of database that [`Guard::fence_with`](crate::Guard::fence_with) writes to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Dialect {
    /// PostgreSQL.
    Postgres,
    /// MySQL and MariaDB.
    MySql,
    /// SQLite.
    Sqlite,
}

/// Why a transaction is not fenced. Roll it back after any of these errors.
#[derive(Debug)]
#[non_exhaustive]
pub enum FenceError<E> {
    /// A newer holder has written.
    Stale,
    /// The script ran outside a transaction, as on a pool.
    NoTransaction,
    /// The table is missing, the hold is not exclusive, or the function did not execute the script.
    /// On MySQL, also if the transaction has a snapshot from before the previous holder's commit.
    Invalid(Error),
    /// Any other error of your driver, such as a deadlock or a closed connection.
    Driver(E),
}

impl Dialect {
    /// Returns the statement that creates the table `leasehold_fence`, unless it exists. Run it
    /// once, or put it into a migration.
    pub const fn create_table(self) -> &'static str {
        match self {
            Dialect::Postgres | Dialect::Sqlite => include_str!("table.sql"),
            Dialect::MySql => include_str!("mysql_table.sql"),
        }
    }

    /// Returns a script without parameters, which checks for a transaction and writes each fence.
    pub(crate) fn script(self, fences: &[(&str, Fence)]) -> String {
        // A savepoint outlasts its statement only in a transaction. PostgreSQL also rejects it in
        // the implicit transaction of a script, which would allow `LOCK TABLE`.
        const PROBE: &str = "SAVEPOINT leasehold_probe;RELEASE SAVEPOINT leasehold_probe";

        // Only this error proves that the driver reports those of later statements. Its text is
        // split, so that another error cannot match by quoting the script.
        const MYSQL_END: &str =
            "SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'leasehold expects ' 'this error'";

        // A savepoint would begin a transaction in SQLite. Instead, `BEGIN` fails inside of one,
        // and the last statement fails otherwise.
        const SQLITE_END: &str = "BEGIN;ROLLBACK;RELEASE SAVEPOINT leasehold_probe";

        let writes: Vec<String> = fences
            .iter()
            .flat_map(|&(name, fence)| self.write_statements(name, fence))
            .collect();
        let writes = writes.join(";");

        match self {
            Dialect::Postgres => format!("{PROBE};{writes}"),
            Dialect::MySql => {
                let checked_writes = snapshot::checked_writes(fences, &writes);
                format!("{PROBE};{checked_writes};{MYSQL_END}")
            }
            Dialect::Sqlite => format!("{writes};{SQLITE_END}"),
        }
    }

    fn write_statements(self, name: &str, fence: Fence) -> Vec<String> {
        let mut statements = vec![self.write_statement(&self.literal(name), fence)];

        // All languages share the row of the true name. In a session whose encoding is not UTF8,
        // the parameter of `Fence::sql` selects a second row.
        if self == Dialect::Postgres && !name.is_ascii() {
            let as_parameter = postgres_literal(name, "pg_client_encoding()");
            statements.push(self.write_statement(&as_parameter, fence));
        }
        statements
    }

    fn write_statement(self, resource: &str, fence: Fence) -> String {
        let (template, placeholders) = match self {
            Dialect::Postgres | Dialect::Sqlite => (include_str!("write.sql"), "$1, $2, $3"),
            Dialect::MySql => (include_str!("mysql_guarded_write.sql"), "?, ?, ?"),
        };

        // MySQL's column for the claim may have a wide character set.
        let charset = if self == Dialect::MySql {
            "_ascii "
        } else {
            ""
        };
        let claim = self.literal(&fence.claim.to_string());

        let values = format!("{resource}, {}, {charset}{claim}", fence.token);
        without_comments(template).replace(placeholders, &values)
    }

    /// Spells a name in digits, so that nothing in it can pass for a quote or a placeholder.
    pub(super) fn literal(self, name: &str) -> String {
        match self {
            Dialect::Postgres => postgres_literal(name, "'UTF8'"),
            Dialect::MySql => format!("X'{}'", hex(name)),
            Dialect::Sqlite => sqlite_literal(name),
        }
    }

    /// Interprets what the user's function returned for [`Dialect::script`].
    pub(crate) fn interpret<T, E: fmt::Debug>(
        self,
        result: Result<T, E>,
    ) -> Result<(), FenceError<E>> {
        let expected_error = match self {
            // Any error aborts the transaction, so the script cannot end with one. For the same
            // reason, a stale holder cannot commit even if the function hides its error.
            Dialect::Postgres => None,
            Dialect::MySql => Some("leasehold expects this error"),
            Dialect::Sqlite => Some("cannot start a transaction within a transaction"),
        };

        let error = match result {
            Err(error) => error,
            Ok(_) if expected_error.is_none() => return Ok(()),
            Ok(_) => return Err(FenceError::Invalid(Error::config(NOT_EXECUTED))),
        };

        // The drivers have no error type in common, and some display only "db error".
        let text = format!("{error:?}");
        let mentions = |marker: &str| text.contains(marker);

        // This comes first, because PostgreSQL quotes the lock's name, which can be any text.
        if mentions("a_newer_holder_has_written") {
            return Err(FenceError::Stale);
        }
        if self == Dialect::MySql && OLD_SNAPSHOT_MARKERS.into_iter().any(mentions) {
            return Err(FenceError::Invalid(Error::config(OLD_SNAPSHOT)));
        }
        if expected_error.is_some_and(mentions) {
            return Ok(());
        }
        if NO_TRANSACTION_MARKERS.into_iter().any(mentions) {
            return Err(FenceError::NoTransaction);
        }
        if NO_TABLE_MARKERS.into_iter().any(mentions) {
            let message = "create the table leasehold_fence with Dialect::create_table";
            return Err(FenceError::Invalid(Error::config(message)));
        }
        Err(FenceError::Driver(error))
    }
}

pub(super) fn without_comments(statement: &str) -> String {
    let lines = statement.lines().filter(|line| !line.starts_with("--"));
    lines.collect::<Vec<_>>().join("\n")
}

const OLD_SNAPSHOT: &str = "this transaction read data before the previous holder of the lock had \
    committed, and would keep seeing that old data: roll back, and retry in a new transaction that \
    fences before its first read";

const NOT_EXECUTED: &str = "the fence's function reported no error for a script whose last \
    statement fails: execute all statements, and return the driver's error";

/// These lists have messages as well as SQLSTATE codes, because Diesel omits the codes.
const NO_TRANSACTION_MARKERS: [&str; 4] = [
    "25P01",
    "SAVEPOINT can only be used in transaction blocks",
    "leasehold_probe does not exist",
    "no such savepoint: leasehold_probe",
];

/// With `innodb_snapshot_isolation`, MariaDB's own error 1020 comes before that of the check.
const OLD_SNAPSHOT_MARKERS: [&str; 5] = [
    "leasehold_old_snapshot",
    "code: 1020,",
    "number: 1020,",
    "ERROR 1020 ",
    "Record has changed since last read",
];

const NO_TABLE_MARKERS: [&str; 4] = [
    "42P01",
    r#"relation \"leasehold_fence\" does not exist"#,
    "42S02",
    "no such table: leasehold_fence",
];

fn postgres_literal(name: &str, encoding: &str) -> String {
    format!("convert_from(decode('{}', 'hex'), {encoding})", hex(name))
}

fn hex(name: &str) -> String {
    name.bytes().map(|byte| format!("{byte:02x}")).collect()
}

/// Uses code points, because bytes would depend on the encoding of the database.
fn sqlite_literal(name: &str) -> String {
    const MAX_ARGUMENTS: usize = 100;

    let points: Vec<String> = name.chars().map(|c| u32::from(c).to_string()).collect();
    let calls: Vec<String> = points
        .chunks(MAX_ARGUMENTS)
        .map(|chunk| format!("char({})", chunk.join(", ")))
        .collect();
    calls.join(" || ")
}

impl<E> fmt::Display for FenceError<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FenceError::Stale => f.write_str("a newer holder has written"),
            FenceError::NoTransaction => {
                f.write_str("a fence protects only its own transaction: begin one first")
            }
            FenceError::Invalid(error) => error.fmt(f),
            FenceError::Driver(_) => f.write_str("the database did not write the fence"),
        }
    }
}

impl<E: StdError + 'static> StdError for FenceError<E> {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        match self {
            FenceError::Driver(error) => Some(error),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The cases that all clients share.
    const TABLE: &str = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../suites/conformance/fences.txt"
    );

    #[test]
    fn fence_writes_the_shared_statements() {
        let table = std::fs::read_to_string(TABLE).unwrap();
        let cases: Vec<&str> = table.split("\ncase ").skip(1).collect();
        assert!(!cases.is_empty());

        for case in cases {
            let header = case.lines().next().unwrap();
            let words: Vec<&str> = header.splitn(4, ' ').collect();
            let dialect = match words[0] {
                "postgres" => Dialect::Postgres,
                "mysql" => Dialect::MySql,
                "sqlite" => Dialect::Sqlite,
                other => panic!("unknown database {other}"),
            };
            let fence: Fence = format!("{}-{}", words[1], words[2]).parse().unwrap();

            let statements = dialect.write_statements(words[3], fence);

            let written: Vec<String> = statements.iter().map(|sql| one_line(sql)).collect();
            assert_eq!(written, expected_writes(case), "{header}");
        }
    }

    fn expected_writes(case: &str) -> Vec<String> {
        let mut writes = Vec::new();

        for write in case.split("\nwrite ").skip(1) {
            let mut lines = write.lines();
            let clients = lines.next().unwrap();
            let statement: String = lines.take_while(|line| line.starts_with(' ')).collect();

            if clients.split(',').any(|client| client == "rust") {
                writes.push(one_line(&statement));
            }
        }
        writes
    }

    fn one_line(statement: &str) -> String {
        statement.split_whitespace().collect::<Vec<_>>().join(" ")
    }
}
