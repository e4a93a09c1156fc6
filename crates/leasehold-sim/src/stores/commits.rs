//! Row locks and snapshots, as PostgreSQL has them at `READ COMMITTED`.
//!
//! Writers get a row's lock in arrival order, so the database applies each write at once. This
//! module only decides when the write becomes visible.

use crate::executor::now;
use leasehold::simulation::Row;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// The uncommitted writes of each row, oldest first.
#[derive(Default)]
pub(super) struct PendingCommits(BTreeMap<String, VecDeque<PendingCommit>>);

struct PendingCommit {
    at: Duration,
    old_row: Row,
}

impl PendingCommits {
    /// Adds a write, which starts to commit when the row's earlier ones have.
    pub(super) fn push(&mut self, name: &str, old_row: Row, latency: Duration) {
        let at = self.unlocked_at(name) + latency;
        let pending = self.0.entry(name.to_owned()).or_default();
        pending.retain(|commit| now() < commit.at);
        pending.push_back(PendingCommit { at, old_row });
    }

    pub(super) fn unlocked_at(&self, name: &str) -> Duration {
        let last = self.0.get(name).and_then(VecDeque::back);
        last.map_or(now(), |commit| commit.at.max(now()))
    }

    /// What a statement sees of a row that has uncommitted writes.
    pub(super) fn snapshot(&self, name: &str) -> Option<Row> {
        let next = self.0.get(name)?.iter().find(|commit| now() < commit.at)?;
        Some(next.old_row.clone())
    }
}
