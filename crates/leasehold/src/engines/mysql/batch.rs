//! Writes many records in one commit, without waiting for locked rows.
//!
//! The write is a single statement, so no row lock outlives it, even after an error. An `INSERT`
//! cannot skip rows, so a guard query runs first in the same round trip. If it finds a locked row,
//! the batch is sent again without the locked rows. New rows are written separately from existing
//! ones: an insert can wait for a gap lock, and must not keep other holders' rows locked meanwhile.

use super::session::{QueryResult, ScriptError, Session};
use super::{
    CHECK_VERSION, NOW, SAME_FORMAT, TOKENS_PER_WRITE, WRITABLE, column, errors, not_replaced,
    parse_row, select_sql,
};
use crate::engines::record::batch::BatchError;
use crate::engines::record::batch_statement::{Statement, StatementKind};
use crate::engines::record::store::{Change, Stored, Write};
use crate::error::Error;
use leasehold_core::ResourceName;
use mysql_async::Row;
use rustc_hash::{FxHashMap, FxHashSet};

/// See [`BatchDatabase::execute_batch`](crate::engines::record::batch::BatchDatabase::execute_batch).
pub(super) async fn execute(
    session: &Session,
    statements: &[&Statement],
) -> Result<Vec<Option<Write>>, BatchError> {
    let writes: Vec<&Statement> = statements
        .iter()
        .copied()
        .filter(|it| it.is_write())
        .collect();
    let read = select_sql(&format!("name IN ({})", name_list(statements)));

    if let Some(outcome) = run_writes(session, Some(guard_sql(&writes)), &writes, &read).await? {
        return Ok(statements
            .iter()
            .map(|it| outcome.result(it, &writes))
            .collect());
    }

    // The guard found a row locked or missing, and nothing was written.
    let unlocked = fill(
        include_str!("sql/unlocked.sql"),
        &[("{names}", &name_list(&writes))],
    );
    let results = session
        .run_script(vec![unlocked, read.clone()])
        .await
        .map_err(batch_error)?;
    let unlocked = parse_names(&results[0])?;
    let records = parse_records(&results[1])?;

    let is_new = |it: &Statement| {
        it.kind == StatementKind::Create && !records.contains_key(it.name.as_str())
    };
    let (new, mut existing): (Vec<&Statement>, Vec<_>) = writes.iter().partition(|it| is_new(it));
    existing.retain(|it| unlocked.contains(it.name.as_str()));

    // Rows that were unlocked a moment ago are worth waiting for: in a busy table, another client
    // is always committing some of them.
    let write_unguarded = async |writes: &[&Statement]| {
        let outcome = run_writes(session, None, writes, &read).await?;
        Ok::<_, BatchError>(outcome.expect("only a guard stops a script"))
    };

    let updated = write_unguarded(&existing).await?;
    let inserted = match &new[..] {
        [] => None,
        new => match write_unguarded(new).await {
            // The first part is committed, so only the new rows are retried.
            Err(BatchError::RolledBack(_)) if !existing.is_empty() => None,
            outcome => Some(outcome?),
        },
    };

    let result = |it: &&Statement| match &inserted {
        Some(inserted) if is_new(it) => inserted.result(it, &new),
        _ => updated.result(it, &existing),
    };
    Ok(statements.iter().map(result).collect())
}

/// What a script has written and read.
struct Outcome {
    /// For each write (by index) whose row existed: the new version, or 0 if it replaced nothing.
    log: FxHashMap<usize, u64>,
    /// The records after the commit.
    records: FxHashMap<String, Stored>,
}

impl Outcome {
    /// `writes` are the statements that were sent, sorted by name.
    fn result(&self, statement: &Statement, writes: &[&Statement]) -> Option<Write> {
        let record = self.records.get(statement.name.as_str());
        let stored = || record.cloned().unwrap_or_else(Stored::absent);

        // The statement is a load or a skipped write. A skipped swap whose version is outdated
        // would fail anyway, so it need not wait for its row.
        let Ok(index) = writes.binary_search_by(|it| it.name.cmp(&statement.name)) else {
            let version = record.map_or(0, |record| record.version);
            let is_outdated = statement.kind == StatementKind::Swap && version != statement.version;
            return (!statement.is_write() || is_outdated).then(|| Write::Conflict(stored()));
        };

        Some(match (self.log.get(&index), record) {
            (Some(0), _) => not_replaced(statement, stored()),
            (Some(version), _) => Write::Done(version * TOKENS_PER_WRITE),
            // The row was deleted after the guard had seen it, so the swap has inserted a free lock.
            (None, _) if statement.kind == StatementKind::Swap => Write::Conflict(stored()),
            // The row is new, and other clients have at most appended queue entries since.
            (None, Some(record)) if record.text.starts_with(&statement.text) => {
                Write::Done(record.token_base)
            }
            // Another client has already rewritten the new row, so this write's version is unknown.
            // Claims are idempotent, so the engine applies this one to the record again.
            (None, _) => Write::Conflict(stored()),
        })
    }
}

/// Runs the guard, the writes and `read` in one round trip. `None` if the guard failed.
async fn run_writes(
    session: &Session,
    guard: Option<String>,
    writes: &[&Statement],
    read: &str,
) -> Result<Option<Outcome>, BatchError> {
    if writes.is_empty() {
        let results = session
            .run_script(vec![read.to_owned()])
            .await
            .map_err(batch_error)?;
        return Ok(Some(Outcome {
            log: FxHashMap::default(),
            records: parse_records(&results[0])?,
        }));
    }

    let is_guarded = guard.is_some();
    let mut script = Vec::from_iter(guard);
    let begin = fill(
        include_str!("sql/begin_batch.sql"),
        &[("{writable}", WRITABLE), ("{now}", NOW)],
    );
    script.extend([begin, put_sql(writes)]);
    let read_index = script.len();
    script.extend([read.to_owned(), "SELECT @leasehold_log".to_owned()]);

    let results = match session.run_script(script).await {
        Ok(results) => results,
        Err(ScriptError { index: 0, error }) if is_guarded && errors::is_from_guard(&error) => {
            return Ok(None);
        }

        // The write was already committed, and only its result is missing.
        Err(ScriptError { index, error }) if index >= read_index => {
            Err(error.with_unknown_outcome())?
        }
        Err(error) => Err(batch_error(error))?,
    };

    let missing_log = || Error::unexpected_reply("the server did not report the writes of a batch");
    let log = results[read_index + 1]
        .rows
        .first()
        .and_then(|row| column::<String>(row, 0).ok());
    let log = log.as_deref().and_then(parse_log).ok_or_else(missing_log)?;
    let records = parse_records(&results[read_index]).map_err(Error::with_unknown_outcome)?;
    Ok(Some(Outcome { log, records }))
}

fn batch_error(ScriptError { error, .. }: ScriptError) -> BatchError {
    if errors::is_rolled_back(&error) {
        BatchError::RolledBack(error)
    } else {
        error.into()
    }
}

fn guard_sql(writes: &[&Statement]) -> String {
    // A swap of a missing row would insert a free lock, and so could wait for a gap lock.
    let has_swaps = writes.iter().any(|it| it.kind == StatementKind::Swap);
    let counts = format!("{}{}", if has_swaps { "" } else { "0, " }, writes.len());
    fill(
        include_str!("sql/guard.sql"),
        &[("{counts}", &counts), ("{names}", &name_list(writes))],
    )
}

fn put_sql(writes: &[&Statement]) -> String {
    let (swaps, creates): (Vec<&Statement>, Vec<&Statement>) =
        writes.iter().partition(|it| it.kind == StatementKind::Swap);
    let (appends, others): (Vec<&Statement>, Vec<&Statement>) =
        creates.iter().partition(|it| !it.entry.is_empty());
    let may_create = format!(
        "(body = '' OR {} AND {SAME_FORMAT})",
        is_one_of(&appends, &others)
    );

    let may_write = case(&swaps, &may_create, |it| {
        let version = it.version / TOKENS_PER_WRITE;
        let valid_for = it.valid_for_micros();
        if it.valid_for == Change::NO_LIMIT {
            return format!("version = {version}");
        }
        format!("version = {version} AND @leasehold_now - time_base < {valid_for}")
    });

    // A release writes an empty text, which its row already has.
    let rewrites: Vec<&Statement> = swaps
        .iter()
        .copied()
        .filter(|it| !it.text.is_empty())
        .collect();
    let rows = writes.iter().copied().map(row_sql);

    let values = [
        (
            "{appends}",
            &*format!("body <> '' AND {}", is_one_of(&creates, &swaps)),
        ),
        (
            "{body}",
            &case(&rewrites, "VALUES(body)", |it| literal(&it.text)),
        ),
        ("{check_version}", CHECK_VERSION),
        ("{may}", &may_write),
        ("{names}", &name_list(writes)),
        ("{place}", &case(&appends, "''", |it| literal(&it.entry))),
        ("{rows}", &rows.collect::<Vec<_>>().join(",")),
    ];
    fill(include_str!("sql/put_batch.sql"), &values)
}

/// The row that a statement inserts if its name has none.
fn row_sql(statement: &Statement) -> String {
    // While this is NULL, the server assigns the version: see `put_batch.sql`.
    const VERSION: &str = "@leasehold_version:=@leasehold_version+@@auto_increment_increment";

    let name = literal(statement.name.as_str());
    let body = literal(if statement.kind == StatementKind::Create {
        &statement.text
    } else {
        ""
    });

    match statement.time_base_micros() {
        // The product keeps the NULL of a read-only server.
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

    let when = |it: &&Statement| format!("WHEN {} THEN {} ", literal(it.name.as_str()), value(it));
    format!(
        "CASE name {}ELSE {default} END",
        statements.iter().map(when).collect::<String>()
    )
}

fn parse_log(log: &str) -> Option<FxHashMap<usize, u64>> {
    let parse_entry = |parse_entry: &str| {
        let (position, version) = parse_entry.split_once(':')?;
        Some((
            position.parse::<usize>().ok()?.checked_sub(1)?,
            version.parse().ok()?,
        ))
    };
    log.split_whitespace().map(parse_entry).collect()
}

/// The number of records that [`load_changed`] and [`remove`] can handle in one packet.
pub(super) fn max_names(session: &Session) -> usize {
    // A name occurs at most twice, in hex, beside its version.
    const SIZE_PER_NAME: usize = 4 * ResourceName::MAX_BYTES + 64;
    const TEMPLATE_SIZE: usize = 1024;

    (session.settings.max_packet.saturating_sub(TEMPLATE_SIZE) / SIZE_PER_NAME).max(1)
}

/// See [`RecordStore::load_changed`](crate::engines::record::store::RecordStore::load_changed).
pub(super) async fn load_changed(
    session: &Session,
    versions: &[(ResourceName, u64)],
) -> Result<Vec<(ResourceName, Stored)>, Error> {
    let names = literals(versions.iter().map(|(name, _)| name.as_str()));
    let numbers = versions
        .iter()
        .map(|(_, version)| (version / TOKENS_PER_WRITE).to_string());
    let numbers = numbers.collect::<Vec<_>>().join(",");

    // No two rows ever have the same version, so two lists suffice. The time to evaluate pairs would
    // grow quadratically. The sum keeps the server from using the index on versions.
    let sql = select_sql(&format!(
        "name IN ({names}) AND version + 0 NOT IN ({numbers})"
    ));
    let results = session
        .run_script(vec![sql])
        .await
        .map_err(|failure| failure.error)?;

    let parse = |row: &Row| {
        Ok((
            ResourceName::stored(&column::<String>(row, 5)?)?,
            parse_row(row)?,
        ))
    };
    results[0].rows.iter().map(parse).collect()
}

/// See [`RecordStore::remove`](crate::engines::record::store::RecordStore::remove). Skips locked rows.
pub(super) async fn remove(session: &Session, records: &[(&str, u64)]) -> Result<(), Error> {
    let run = async |sql| {
        session
            .run_script(vec![sql])
            .await
            .map_err(|failure| failure.error)
    };

    let all = literals(records.iter().map(|(name, _)| *name));
    let unlocked = run(fill(include_str!("sql/unlocked.sql"), &[("{names}", &all)])).await?;
    let unlocked = parse_names(&unlocked[0])?;
    if unlocked.is_empty() {
        return Ok(());
    }

    let when = |&(name, version)| {
        format!(
            "WHEN {} THEN {} ",
            literal(name),
            version / TOKENS_PER_WRITE
        )
    };
    let values = [
        ("{writable}", WRITABLE),
        ("{names}", &literals(unlocked.iter().map(String::as_str))),
        ("{versions}", &records.iter().map(when).collect::<String>()),
    ];
    run(fill(include_str!("sql/remove.sql"), &values))
        .await
        .map(drop)
}

fn parse_names(result: &QueryResult) -> Result<FxHashSet<String>, Error> {
    result.rows.iter().map(|row| column(row, 0)).collect()
}

fn parse_records(result: &QueryResult) -> Result<FxHashMap<String, Stored>, Error> {
    result
        .rows
        .iter()
        .map(|row| Ok((column(row, 5)?, parse_row(row)?)))
        .collect()
}

/// Strips the comments from a statement, and substitutes its placeholders.
fn fill(template: &str, values: &[(&str, &str)]) -> String {
    let sql: String = template
        .split_inclusive('\n')
        .filter(|it| !it.starts_with("--"))
        .collect();
    values.iter().fold(sql, |sql, (placeholder, value)| {
        sql.replace(placeholder, value)
    })
}

fn name_list(statements: &[&Statement]) -> String {
    literals(statements.iter().map(|statement| statement.name.as_str()))
}

fn literals<'a>(texts: impl Iterator<Item = &'a str>) -> String {
    texts.map(literal).collect::<Vec<_>>().join(",")
}

/// A script cannot have parameters, so user input is hex-encoded, which needs no escaping.
fn literal(text: &str) -> String {
    let digit = |nibble: u8| char::from(b"0123456789abcdef"[usize::from(nibble)]);
    let mut literal = String::with_capacity(2 * text.len() + 3);
    literal.push_str("X'");
    for byte in text.bytes() {
        literal.extend([digit(byte >> 4), digit(byte & 15)]);
    }
    literal + "'"
}
