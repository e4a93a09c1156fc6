//! What really happened in a nested workload, in true time.

use super::program::{Acquire, Limit};
use crate::history::History;
use std::time::Duration;

/// The record of one run.
#[derive(Clone, Debug, Default)]
pub struct NestedHistory {
    /// The events, the requests and the violations.
    pub run: History,
    /// The waits, in the order of their beginning. A set has one for each lock that it waits for.
    pub waits: Vec<WaitRecord>,
    /// When a holder lost a lock that has no `max_hold`, and its name.
    pub losses: Vec<(Duration, String)>,
    /// How many notices the clients have posted.
    pub posted_notices: usize,
    /// The notices that were still there, or were still renewed, after the last task had ended.
    pub left_notices: Vec<String>,
}

/// A task's wait for one lock.
#[derive(Clone, Debug)]
pub struct WaitRecord {
    /// The index of the task.
    pub task: usize,
    /// The index of its host.
    pub host: usize,
    /// The acquire.
    pub acquire: Acquire,
    /// The lock or the pool that it waits for.
    pub name: String,
    /// What the task holds throughout the wait.
    pub holds: Vec<HeldLock>,
    /// When it began.
    pub began: Duration,
    /// When it returned or its host crashed; `Duration::MAX` if neither happened.
    pub ended: Duration,
    /// How it ended.
    pub outcome: WaitOutcome,
    /// The warnings that its caller got, with their times.
    pub warnings: Vec<(Duration, String)>,
}

/// A lock of a waiting task.
#[derive(Clone, Debug)]
pub struct HeldLock {
    /// The name of the lock or the pool.
    pub name: String,
    /// The acquire that took it.
    pub acquire: Acquire,
}

/// How a wait ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WaitOutcome {
    /// It did not.
    Pending,
    /// The task got the lock.
    Granted,
    /// It timed out or was cancelled.
    GaveUp,
    /// It was the victim of a deadlock.
    Deadlock,
    /// Another error, with its message.
    Failed(String),
    /// Its host crashed.
    Crashed,
}

impl WaitRecord {
    /// Returns the times of its warnings of a likely deadlock.
    pub fn cycle_warnings(&self) -> impl Iterator<Item = Duration> {
        let warnings = self.warnings.iter();
        let of_cycles = warnings.filter(|(_, text)| text.starts_with("likely deadlock"));
        of_cycles.map(|(at, _)| *at)
    }

    pub(super) fn has_timeout(&self) -> bool {
        matches!(self.acquire.limit, Limit::Timeout(_))
    }
}
