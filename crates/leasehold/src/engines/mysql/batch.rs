//! Writes many records in one commit, without waiting for locked rows.
//!
//! The write is a single statement, so no row lock outlives it, even after an error. An `INSERT`
//! cannot skip rows, so a guard query runs first in the same round trip. If it finds a locked row,
//! the batch is sent again without the locked rows. New rows are written separately from existing
//! ones: an insert can wait for a gap lock, and must not keep other holders' rows locked meanwhile.
//!
//! Each lock is one row. A *create* writes the record of a free lock, a *swap* replaces the version
//! that was read, and a *load* reads. A script ends by reading the records back, and the *log*: a
//! session variable in which the write reports its outcome for each row.
//!
//! A record's version is the row's `version` column times `TOKENS_PER_WRITE`.

use super::literals::{fill, literal, literals, name_list};
use super::outcome::Outcome;
use super::put::{self, Texts};
use super::session::{QueryResult, ScriptError, Session};
use super::{TOKENS_PER_WRITE, WRITABLE, column, errors, parse_row, select_sql};
use crate::engines::record::claims::Claims;
use crate::engines::record::store::{Stored, Write};
use crate::engines::record::support::batch::BatchError;
use crate::engines::record::support::batch_statement::{Statement, StatementKind};
use crate::error::Error;
use leasehold_core::ResourceName;
use mysql_async::Row;
use rustc_hash::{FxHashMap, FxHashSet};

/// Executes a write as a batch of its own without a guard, so that it waits for its row.
pub(super) async fn execute_alone(
    session: &Session,
    write: &Statement,
    claims: &Claims,
) -> Result<Write, Error> {
    let writes = [write];
    let read = read_sql(&writes);

    let outcome = match run_unguarded(session, &writes, Texts::Inline, &read).await {
        // Hex literals double the size of the texts, so send those as parameters instead.
        Err(BatchError::RolledBack(error)) if errors::is_too_large(&error) => {
            let texts = vec![write.text.as_str().into(), write.entry.as_str().into()];
            session.run(put::SET_TEXTS, texts).await?;
            run_unguarded(session, &writes, Texts::InVariables, &read).await
        }
        outcome => outcome,
    };

    match outcome {
        Ok(outcome) => Ok(outcome
            .result(write, &writes, claims)
            .expect("a write that was sent is not skipped")),
        Err(BatchError::RolledBack(error) | BatchError::Failed(error)) => Err(error),
    }
}

/// Returns a result for each statement, or `None` if it was skipped and must be retried: see
/// [`BatchDatabase::execute_batch`](crate::engines::record::support::batch::BatchDatabase::execute_batch).
pub(super) async fn execute(
    session: &Session,
    statements: &[&Statement],
    claims: &Claims,
) -> Result<Vec<Option<Write>>, BatchError> {
    let mut writes = statements.to_vec();
    writes.retain(|statement| statement.is_write());
    let read = read_sql(statements);

    let guard = Some(guard_sql(&writes));
    if let Some(outcome) = run_writes(session, guard, &writes, Texts::Inline, &read).await? {
        return Ok(statements
            .iter()
            .map(|statement| outcome.result(statement, &writes, claims))
            .collect());
    }

    // The guard found a row locked or missing, and nothing was written. Find out which rows exist
    // and are unlocked. Those are written first, then the new ones, and the rest are skipped.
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

    let is_new = |statement: &Statement| {
        statement.kind == StatementKind::Create && !records.contains_key(statement.name.as_str())
    };
    let (new, mut existing): (Vec<&Statement>, Vec<_>) =
        writes.iter().partition(|write| is_new(write));
    existing.retain(|write| unlocked.contains(write.name.as_str()));

    // These writes have no guard, and so may wait briefly. In a busy table, another client is
    // always committing some of the rows, so a guard could fail every time.
    let updated = run_unguarded(session, &existing, Texts::Inline, &read).await?;
    let inserted = match &new[..] {
        [] => None,
        new => match run_unguarded(session, new, Texts::Inline, &read).await {
            // The first part is committed, so only the new rows are retried.
            Err(BatchError::RolledBack(_)) if !existing.is_empty() => None,
            outcome => Some(outcome?),
        },
    };

    let result = |statement: &&Statement| match &inserted {
        Some(inserted) if is_new(statement) => inserted.result(statement, &new, claims),
        _ => updated.result(statement, &existing, claims),
    };
    Ok(statements.iter().map(result).collect())
}

fn read_sql(statements: &[&Statement]) -> String {
    select_sql(&format!("name IN ({})", name_list(statements)))
}

async fn run_unguarded(
    session: &Session,
    writes: &[&Statement],
    texts: Texts,
    read: &str,
) -> Result<Outcome, BatchError> {
    let outcome = run_writes(session, None, writes, texts, read).await?;
    Ok(outcome.expect("only a guard stops a script"))
}

/// Runs the guard, the writes and `read` in one round trip. `None` if the guard failed.
async fn run_writes(
    session: &Session,
    guard: Option<String>,
    writes: &[&Statement],
    texts: Texts,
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
    script.extend(put::script(writes, texts, &session.settings));
    let read_index = script.len();
    script.extend([read.to_owned(), put::READ_LOG.to_owned()]);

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
    let log = log
        .as_deref()
        .and_then(put::parse_log)
        .ok_or_else(missing_log)?;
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
    // The guard passes only if all rows exist, or if none does and there is no swap. A swap of a
    // missing row would insert a free lock, and so could wait for a gap lock.
    let has_swaps = writes.iter().any(|write| write.kind == StatementKind::Swap);
    let counts = format!("{}{}", if has_swaps { "" } else { "0, " }, writes.len());
    fill(
        include_str!("sql/guard.sql"),
        &[("{counts}", &counts), ("{names}", &name_list(writes))],
    )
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

    // No two rows ever have the same version, so two lists suffice. The time to evaluate pairs of
    // name and version would grow quadratically. `+ 0` keeps the server from using the index on
    // versions.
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

/// See [`RecordStore::remove`](crate::engines::record::store::RecordStore::remove). Skips locked rows
/// if the server can.
pub(super) async fn remove(session: &Session, records: &[(&str, u64)]) -> Result<(), Error> {
    let run = async |sql| {
        session
            .run_script(vec![sql])
            .await
            .map_err(|failure| failure.error)
    };

    let mut names = literals(records.iter().map(|(name, _)| *name));
    if session.settings.skips_locked_rows {
        let select = fill(include_str!("sql/unlocked.sql"), &[("{names}", &names)]);
        let unlocked = parse_names(&run(select).await?[0])?;
        if unlocked.is_empty() {
            return Ok(());
        }
        names = literals(unlocked.iter().map(String::as_str));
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
        ("{names}", &names),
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
