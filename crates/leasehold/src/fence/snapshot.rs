//! The part of the MySQL script that fails if the transaction would miss an earlier holder's commit.
//!
//! That check reads, and so takes a snapshot if there is none, which would hide later commits from
//! the caller. A rollback to a savepoint drops it, unless the transaction had used InnoDB before.
//!
//! The rollback must not undo the insert of a fence's row. MariaDB would then let an earlier holder
//! write unnoticed, and MySQL would keep a gap lock, which blocks the fences of other names. So the
//! existing rows are checked before the rollback, and the others are created after it.

use super::Fence;
use super::script::{Dialect, without_comments};

const SAVEPOINT: &str = "SAVEPOINT leasehold_snapshot";
const ROLLBACK: &str = "ROLLBACK TO SAVEPOINT leasehold_snapshot";

/// Returns the statements, after which the rows of all fences are locked.
pub(super) fn checks(fences: &[(&str, Fence)]) -> String {
    let rows: Vec<Row> = fences
        .iter()
        .enumerate()
        .map(|(index, &(name, fence))| Row::new(index, name, fence))
        .collect();
    let each = |statement: fn(&Row) -> String| {
        let statements: Vec<String> = rows.iter().map(statement).collect();
        statements.join(";")
    };

    [
        SAVEPOINT,
        &each(Row::find),
        // A lock may wait for an earlier holder's commit, which the check's snapshot must include.
        ROLLBACK,
        &each(Row::lock_found),
        &each(Row::check_found),
        ROLLBACK,
        &each(Row::lock_or_create),
        // Only this check can leave a snapshot: if it has waited for the first commit of a name.
        &each(Row::find_late),
        &each(Row::check_found),
    ]
    .join(";")
}

/// The row of one fence. A script cannot branch, so a statement skips it if `variable` is `NULL`.
struct Row {
    resource: String,
    variable: String,
    token: u64,
    /// The claim that marks a row which this script has just created, as a literal.
    new_claim: String,
}

impl Row {
    fn new(index: usize, name: &str, fence: Fence) -> Row {
        let token = fence.token.as_u64();
        // No token is below the first, so its write passes only if the row already has its claim.
        let new_claim = if token > 1 {
            "''".to_owned()
        } else {
            format!("'{}'", fence.claim)
        };

        Row {
            resource: Dialect::MySql.literal(name),
            variable: format!("@leasehold_row_{index}"),
            token,
            new_claim,
        }
    }

    fn find(&self) -> String {
        self.fill(include_str!("mysql_find_row.sql"), &[&self.resource])
    }

    fn lock_found(&self) -> String {
        self.fill(include_str!("mysql_lock_found_row.sql"), &[])
    }

    fn check_found(&self) -> String {
        // MariaDB would search for `NULL`, and thereby take a snapshot and lock a gap.
        let found = format!("{0} AND {0} IS NOT NULL", self.variable);
        self.fill(
            include_str!("mysql_snapshot_check.sql"),
            &[&found, &self.token.to_string(), &found],
        )
    }

    fn lock_or_create(&self) -> String {
        let previous = self.token.saturating_sub(1).max(1).to_string();
        self.fill(
            include_str!("mysql_lock_row.sql"),
            &[&self.resource, &previous, &self.new_claim],
        )
    }

    fn find_late(&self) -> String {
        self.fill(
            include_str!("mysql_find_late_row.sql"),
            &[&self.new_claim, &self.resource],
        )
    }

    fn fill(&self, template: &str, parameters: &[&str]) -> String {
        let statement = without_comments(template).replace("@leasehold_row", &self.variable);
        parameters
            .iter()
            .fold(statement, |text, value| text.replacen('?', value, 1))
    }
}
