//! The one statement that writes records, and the log in which it reports what it did.
//!
//! This file fills in `sql/put_batch.sql`, an `INSERT … ON DUPLICATE KEY UPDATE` with one row per
//! write. A *create* takes a free lock or appends a queue entry, and a *swap* replaces the version
//! that was read. MySQL returns no result per row, so the statement writes each outcome into a
//! session variable, the *log*.
//!
//! The engine's versions are those of the table times `TOKENS_PER_WRITE`. A `body` is a lock's
//! record, and is empty while the lock is free.
//!
//! A lone write uses this statement too, since each statement that decides a grant is a chance for
//! two holders. A shorter one would have to report its outcome through the insert ID, which a
//! trigger changes. MySQL deprecates assigning variables inside a statement, but has no other way
//! to report on each row. On MariaDB, a batch that meets a newer version counts on instead of
//! aborting, or one busy lock could starve the renewals that share its batches.

use super::literals::{fill, literal, name_list};
use super::settings::ServerSettings;
use super::{NOW, TOKENS_PER_WRITE};
use crate::engines::record::store::Change;
use crate::engines::record::support::batch_statement::{Statement, StatementKind};
use rustc_hash::FxHashMap;

/// Selects the log of the last write.
pub(super) const READ_LOG: &str = "SELECT @leasehold_log";

/// Sets the variables of [`Texts::InVariables`]. Its parameters are the record and the queue entry.
pub(super) const SET_TEXTS: &str = "SET @leasehold_text = ?, @leasehold_entry = ?";

/// True if a record has the same format version as the one that the statement would write.
pub(super) const SAME_FORMAT: &str =
    "SUBSTRING_INDEX(body, ' ', 1) = SUBSTRING_INDEX(VALUES(body), ' ', 1)";

/// Where the statement finds the records and the queue entries that it writes.
#[derive(Clone, Copy, Debug)]
pub(super) enum Texts {
    Inline,
    /// For a lone write whose literals, at twice the size, would exceed `max_allowed_packet`.
    InVariables,
}

impl Texts {
    fn record(self, statement: &Statement) -> String {
        match self {
            Texts::Inline => literal(&statement.text),
            Texts::InVariables => "CAST(@leasehold_text AS BINARY)".to_owned(),
        }
    }

    fn entry(self, statement: &Statement) -> String {
        match self {
            Texts::Inline => literal(&statement.entry),
            Texts::InVariables => "CAST(@leasehold_entry AS BINARY)".to_owned(),
        }
    }
}

/// Returns the statements that execute `writes` in one commit.
pub(super) fn script(
    writes: &[&Statement],
    texts: Texts,
    settings: &ServerSettings,
) -> [String; 2] {
    [begin_sql(settings), put_sql(writes, texts)]
}

pub(super) fn begin_sql(settings: &ServerSettings) -> String {
    fill(
        include_str!("sql/begin_batch.sql"),
        &[("{writable}", &settings.may_write()), ("{now}", NOW)],
    )
}

fn put_sql(writes: &[&Statement], texts: Texts) -> String {
    let (swaps, creates): (Vec<&Statement>, Vec<&Statement>) = writes
        .iter()
        .partition(|write| write.kind == StatementKind::Swap);
    let (appends, others): (Vec<&Statement>, Vec<&Statement>) =
        creates.iter().partition(|create| !create.entry.is_empty());

    // One statement serves all rows, so each condition selects its rows by name. A create may write
    // if the lock is free, or if it has an entry to append to a record of the same format.
    let may_create = format!(
        "(body = '' OR {} AND {SAME_FORMAT})",
        is_one_of(&appends, &others)
    );
    let may_write = case(&swaps, &may_create, may_swap);
    let is_append = format!("body <> '' AND {}", is_one_of(&creates, &swaps));

    // A swap's row in `VALUES` has an empty body, so that a deleted record is never inserted again.
    // Its new text therefore needs a `CASE` branch of its own. A release needs none, since its text
    // is empty too.
    let mut rewrites = swaps;
    rewrites.retain(|swap| !swap.text.is_empty());
    let body = case(&rewrites, "VALUES(body)", |swap| texts.record(swap));
    let entry = case(&appends, "''", |append| texts.entry(append));
    let rows: Vec<String> = writes.iter().map(|write| row_sql(write, texts)).collect();

    let values = [
        ("{appends}", &*is_append),
        ("{may}", &may_write),
        ("{names}", &name_list(writes)),
        ("{body}", &body),
        ("{entry}", &entry),
        ("{rows}", &rows.join(",")),
    ];
    fill(include_str!("sql/put_batch.sql"), &values)
}

fn may_swap(swap: &Statement) -> String {
    let version = swap.version / TOKENS_PER_WRITE;
    if swap.valid_for == Change::NO_LIMIT {
        return format!("version = {version}");
    }

    let valid_for = swap.valid_for_micros();
    format!("version = {version} AND @leasehold_now - time_base < {valid_for}")
}

/// The row that a statement inserts if its name has none.
fn row_sql(statement: &Statement, texts: Texts) -> String {
    // `@leasehold_version` starts as NULL, so this is NULL and the server assigns the version.
    // `put_batch.sql` sets the variable when MariaDB's numbers could collide with those of another
    // statement, and the remaining rows then count on from it.
    const VERSION: &str = "@leasehold_version:=@leasehold_version+@@auto_increment_increment";

    let name = literal(statement.name.as_str());
    let body = if statement.kind == StatementKind::Create {
        texts.record(statement)
    } else {
        literal("")
    };

    match statement.time_base_micros() {
        // On a read-only server, `@leasehold_now` is NULL. Adding it times zero makes this value
        // NULL too, so that the statement fails.
        Some(time_base) => format!("({name},{VERSION},{time_base} + 0 * @leasehold_now,{body})"),
        None => format!("({name},{VERSION},@leasehold_now,{body})"),
    }
}

/// A condition that is true for the rows of `included`, and false for those of `excluded`.
fn is_one_of(included: &[&Statement], excluded: &[&Statement]) -> String {
    match (included, excluded) {
        ([], _) => "FALSE".to_owned(),
        (_, []) => "TRUE".to_owned(),
        _ => format!("name IN ({})", name_list(included)),
    }
}

/// An expression that yields `value` for the row of each statement, and `default` for other rows.
fn case(statements: &[&Statement], default: &str, value: impl Fn(&Statement) -> String) -> String {
    if statements.is_empty() {
        return default.to_owned();
    }

    let mut sql = "CASE name ".to_owned();
    for statement in statements {
        let name = literal(statement.name.as_str());
        sql += &format!("WHEN {name} THEN {} ", value(statement));
    }
    sql + &format!("ELSE {default} END")
}

/// Parses the log. For each write (by index) whose row existed, it has the new version, or 0 if the
/// write replaced nothing.
pub(super) fn parse_log(log: &str) -> Option<FxHashMap<usize, u64>> {
    let parse_entry = |entry: &str| {
        let (position, version) = entry.split_once(':')?;
        let index = position.parse::<usize>().ok()?.checked_sub(1)?;
        Some((index, version.parse::<u64>().ok()? * TOKENS_PER_WRITE))
    };
    log.split_whitespace().map(parse_entry).collect()
}
