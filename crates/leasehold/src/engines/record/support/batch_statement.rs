//! One read or write of one record.
//!
//! A record is the state of one lock as text. A *load* reads it. A *create* writes the record of a
//! free lock, and a *swap* replaces the version that was read. The SQL stores queue these
//! statements, so that many can share one commit.

use crate::engines::record::store::{Change, Notification};
use leasehold_core::hand_off::HandOff;
use leasehold_core::table::Edit;
use leasehold_core::{Instant, ResourceName};
use std::time::Duration;

/// A call of [`RecordStore`](crate::engines::record::store::RecordStore) that owns its arguments.
#[derive(Debug)]
pub(crate) struct Statement {
    pub(crate) name: ResourceName,
    pub(crate) kind: StatementKind,
    /// The version that a swap replaces, otherwise 0.
    pub(crate) version: u64,
    /// The store's time that the times in `text` count from. `None` means the time of this write.
    pub(crate) time_base: Option<Instant>,
    /// A swap fails once this much time has passed since the record's old time base.
    pub(crate) valid_for: Duration,
    pub(crate) text: String,
    /// The queue entry that a create appends if the lock is not free.
    pub(crate) entry: String,
    pub(crate) notifications: Vec<Notification>,
    /// True for a load on which no claim depends.
    pub(crate) is_inspection: bool,
    /// True for a write that is sent even while the client is paused.
    pub(crate) is_for_recovery: bool,
}

/// The method of `RecordStore` that a statement stands for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum StatementKind {
    Load,
    Create,
    Swap,
    /// Never part of a batch.
    Edit(Box<Edit>),
    /// Never part of a batch.
    HandOff(HandOff),
}

impl Statement {
    pub(crate) fn load(name: &ResourceName) -> Statement {
        Statement {
            kind: StatementKind::Load,
            ..Statement::swap(name, Change::new(0, ""))
        }
    }

    pub(super) fn inspect(name: &ResourceName) -> Statement {
        Statement {
            is_inspection: true,
            ..Statement::load(name)
        }
    }

    pub(crate) fn create(name: &ResourceName, text: &str, entry: &str) -> Statement {
        let kind = StatementKind::Create;
        let entry = entry.to_owned();
        Statement {
            kind,
            entry,
            ..Statement::swap(name, Change::new(0, text))
        }
    }

    pub(crate) fn edit(name: &ResourceName, edit: &Edit) -> Statement {
        Statement {
            kind: StatementKind::Edit(Box::new(edit.clone())),
            ..Statement::load(name)
        }
    }

    pub(crate) fn hand_off(name: &ResourceName, hand_off: HandOff) -> Statement {
        Statement {
            kind: StatementKind::HandOff(hand_off),
            ..Statement::load(name)
        }
    }

    pub(crate) fn swap(name: &ResourceName, change: Change<'_>) -> Statement {
        Statement {
            name: name.clone(),
            kind: StatementKind::Swap,
            version: change.version,
            time_base: change.time_base,
            valid_for: change.valid_for,
            text: change.text.to_owned(),
            entry: String::new(),
            notifications: change.notifications.to_vec(),
            is_inspection: false,
            is_for_recovery: false,
        }
    }

    /// See [`RecoveryStore::write`](crate::engines::record::store::RecoveryStore::write).
    pub(super) fn in_recovery(name: &ResourceName, change: Change<'_>) -> Statement {
        let write = match change.version {
            0 => Statement::create(name, change.text, ""),
            _ => Statement::swap(name, change),
        };
        Statement {
            is_for_recovery: true,
            ..write
        }
    }

    pub(crate) fn is_write(&self) -> bool {
        self.kind != StatementKind::Load
    }

    /// False for a statement that is never part of a batch.
    pub(super) fn fits_batch(&self) -> bool {
        use StatementKind::{Create, Load, Swap};
        matches!(self.kind, Load | Create | Swap)
    }

    /// True for a create that can only take a free lock. One with an empty text is not: it must wait
    /// for the writes in progress.
    pub(crate) fn needs_free_lock(&self) -> bool {
        self.kind == StatementKind::Create && self.entry.is_empty() && !self.text.is_empty()
    }

    pub(crate) fn time_base_micros(&self) -> Option<u64> {
        self.time_base.map(|instant| instant.as_nanos() / 1000)
    }

    pub(crate) fn valid_for_micros(&self) -> u64 {
        u64::try_from(self.valid_for.as_micros()).unwrap_or(u64::MAX)
    }

    /// The number of bytes that count against the size limit of a batch.
    pub(super) fn size(&self) -> usize {
        self.name.as_str().len() + self.text.len() + self.entry.len()
    }
}
