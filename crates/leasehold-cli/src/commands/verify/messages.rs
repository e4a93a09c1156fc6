//! The messages between the supervisor and its workers: one line of JSON each.

use super::history::{Disturbance, Hold};
use super::plan::Plan;
use serde::{Deserialize, Serialize};

/// The first message to a worker. It goes over the socket because the URL may hold a password.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WorkerSetup {
    pub plan: Plan,
    /// Selects the worker's choices.
    pub index: usize,
}

/// What a worker is to do. The supervisor sends each change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    Connect,
    /// Run the load, whose time counts from this instant.
    Run {
        started_ns: u64,
    },
    /// Release all locks, but stay connected.
    Stop,
}

/// A message from a worker.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum WorkerMessage {
    /// The worker is connected to the store.
    Connected,
    /// A long hold has started or was renewed. This is its record if the worker is now killed.
    Holding(Hold),
    /// A hold has ended. Its release is sent only after this message.
    Ended(Hold),
    Disturbed(Disturbance),
    /// The attempts without a grant since the last such message.
    Attempted(AttemptCounts),
    /// An error that no outage explains.
    Failed(String),
    /// The store has rejected a connection with this error, because it has too many.
    OutOfConnections(String),
    /// All tasks have finished.
    Stopped,
}

/// How many attempts ended without a grant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptCounts {
    pub busy: u64,
    pub timed_out: u64,
    pub cancelled: u64,
    pub failed: u64,
}

impl AttemptCounts {
    /// Adds the counts of `other`.
    pub fn add(&mut self, other: AttemptCounts) {
        self.busy += other.busy;
        self.timed_out += other.timed_out;
        self.cancelled += other.cancelled;
        self.failed += other.failed;
    }
}
