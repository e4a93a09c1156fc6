//! Decides what each write has done, from the statement's log and the records that were read back.
//!
//! The *log* is a session variable in which the statement of `put.rs` reports on each row that
//! already existed: its new version, or 0 if its record was not replaced. A row that was inserted
//! has no log entry.
//!
//! A *create* takes a free lock or appends a queue entry (`entry`) to its record, and a *swap*
//! replaces the version that was read. A record's `token_base` is the version of its last write
//! other than an append.

use crate::engines::record::claims::Claims;
use crate::engines::record::store::text;
use crate::engines::record::store::{Stored, TIME_ZERO, Write};
use crate::engines::record::support::batch_statement::{Statement, StatementKind};
use leasehold_core::table::{HoldEntry, Record};
use rustc_hash::FxHashMap;

/// What a script has written and read.
pub(super) struct Outcome {
    /// For each write whose row existed, by its index in the batch: the new version, or 0 if it
    /// replaced nothing.
    pub(super) log: FxHashMap<usize, u64>,
    /// The records after the commit.
    pub(super) records: FxHashMap<String, Stored>,
}

impl Outcome {
    /// `writes` are the statements that were sent, sorted by name. Returns `None` for a write that
    /// was skipped, usually because its row was locked, and must be retried.
    pub(super) fn result(
        &self,
        statement: &Statement,
        writes: &[&Statement],
        claims: &Claims,
    ) -> Option<Write> {
        let record = self.records.get(statement.name.as_str());
        let stored = record.cloned().unwrap_or_else(Stored::absent);
        let is_swap = statement.kind == StatementKind::Swap;

        // A statement that is not among `writes` is a load or a skipped write. A load returns its
        // record as a `Conflict`. So does a skipped swap whose version is outdated: it would fail
        // anyway, and need not wait for its row.
        let Ok(index) = writes.binary_search_by(|write| write.name.cmp(&statement.name)) else {
            let is_outdated = is_swap && stored.version != statement.version;
            return (!statement.is_write() || is_outdated).then_some(Write::Conflict(stored));
        };

        Some(match self.log.get(&index).copied() {
            // The engine checks in the record whether a queue entry was really appended.
            Some(0) if !statement.entry.is_empty() => Write::Appended(stored),
            Some(0) => Write::Conflict(stored),
            Some(version) if has_grants(&stored, statement, version, claims) => {
                Write::Done(version)
            }
            // The row is new, and other clients have at most appended queue entries since.
            None if !is_swap && record.is_some() && stored.text.starts_with(&statement.text) => {
                Write::Done(stored.token_base)
            }
            // The record does not show this write, or a swap of a deleted row has inserted a free
            // lock. Claims are idempotent, so the engine applies the request to the record again.
            Some(_) | None => Write::Conflict(stored),
        })
    }
}

/// True if `stored` has each hold that a write with this version grants to one of `claims`, this
/// client's open claims.
///
/// The log alone must not decide a grant: it says what the statement meant to do, while a trigger
/// or a cluster may have stored something else.
fn has_grants(stored: &Stored, write: &Statement, version: u64, claims: &Claims) -> bool {
    let is_unchanged = stored.token_base == version && stored.text.starts_with(&write.text);
    let frees_lock = write.text.is_empty();
    if is_unchanged || frees_lock {
        return true;
    }

    // Another client may have rewritten the record since, which keeps our holds. A record's tokens
    // are offsets from the version of its write. Times are not compared, so any time base will do.
    let written = Record::read(&write.text, TIME_ZERO, version);
    let (Ok(written), Ok(current)) = (written, text::read(stored)) else {
        return false;
    };
    let is_stored = |granted: &HoldEntry| {
        let is_same = |hold: &HoldEntry| hold.claim == granted.claim && hold.token == granted.token;
        current.holds.iter().any(is_same)
    };

    written
        .holds
        .iter()
        .filter(|hold| claims.awaits_grant(hold.claim))
        .all(is_stored)
}
