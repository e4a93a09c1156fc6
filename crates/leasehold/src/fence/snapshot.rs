//! The part of the MySQL script that fails if the transaction would miss an earlier holder's commit.
//!
//! That check reads, and so takes a snapshot if there is none, which would hide later commits from
//! the caller. A rollback to a savepoint drops it, unless the transaction had used InnoDB before.
//!
//! In that case, the rollback should not undo the insert of a fence's row. MariaDB would release its
//! lock, and MySQL would keep a gap lock, which blocks the fences of other names. New rows need no
//! check, so the script ends before the rollback if all rows are new.

use super::Fence;
use super::script::{Dialect, without_comments};

/// Returns the statements that check the snapshot, and execute the fences' `writes`.
pub(super) fn checked_writes(fences: &[(&str, Fence)], writes: &str) -> String {
    let rows: Vec<Row> = fences
        .iter()
        .enumerate()
        .map(|(index, &(name, fence))| Row::new(index, name, fence))
        .collect();

    // The first check takes a snapshot if there is none, so all earlier holders must have finished.
    let mut statements = vec!["SAVEPOINT leasehold_snapshot".to_owned()];
    statements.extend(rows.iter().map(Row::lock_or_create));
    statements.extend(rows.iter().map(|row| row.find("TRUE")));
    statements.extend(rows.iter().map(Row::check_found));
    statements.push(writes.to_owned());

    let is_new: Vec<String> = rows.iter().map(Row::is_not_found).collect();
    statements.extend(rows.first().map(|row| row.end_if(&is_new.join(" AND "))));
    statements.push("ROLLBACK TO SAVEPOINT leasehold_snapshot".to_owned());

    // A set can have both kinds of rows. An earlier holder may now create one that was new.
    if rows.len() > 1 {
        statements.extend(rows.iter().map(Row::lock_or_create));
        statements.extend(rows.iter().map(|row| row.find(&row.is_not_found())));
        statements.extend(rows.iter().map(Row::check_found));
    }

    statements.push(writes.to_owned());
    statements.join(";")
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

    fn lock_or_create(&self) -> String {
        let previous = self.token.saturating_sub(1).max(1).to_string();
        self.fill(
            include_str!("mysql_lock_row.sql"),
            &[&self.resource, &previous, &self.new_claim],
        )
    }

    fn find(&self, is_unchecked: &str) -> String {
        self.fill(
            include_str!("mysql_find_row.sql"),
            &[is_unchecked, &self.new_claim, &self.resource],
        )
    }

    fn is_not_found(&self) -> String {
        format!("{} IS NULL", self.variable)
    }

    fn check_found(&self) -> String {
        // MariaDB would search for `NULL`, and thereby take a snapshot and lock a gap.
        let found = format!("{0} AND {0} IS NOT NULL", self.variable);
        self.fill(
            include_str!("mysql_snapshot_check.sql"),
            &[&found, &self.token.to_string(), &found],
        )
    }

    fn end_if(&self, condition: &str) -> String {
        self.fill(
            include_str!("mysql_end_if_new.sql"),
            &[&self.resource, condition],
        )
    }

    fn fill(&self, template: &str, parameters: &[&str]) -> String {
        let statement = without_comments(template).replace("@leasehold_row", &self.variable);
        parameters
            .iter()
            .fold(statement, |text, value| text.replacen('?', value, 1))
    }
}
