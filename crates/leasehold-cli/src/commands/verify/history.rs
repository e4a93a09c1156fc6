//! The records of a run. Instants are nanoseconds on the host's monotonic clock.

use serde::{Deserialize, Serialize};

/// All that the checker knows about a run.
#[derive(Clone, Debug, Default)]
pub struct RunHistory {
    pub holds: Vec<Hold>,
    pub disturbances: Vec<Disturbance>,
    pub witnesses: WitnessHistory,
    pub final_state: FinalState,
}

/// What became of the witnesses: locks with a fixed lease, which the store must keep.
#[derive(Clone, Debug, Default)]
pub struct WitnessHistory {
    pub kept: u64,
    /// The witnesses whose lock the store granted again before their deadline.
    pub lost: Vec<LostWitness>,
    /// How many should have outlasted an outage, but expired before they could be checked.
    pub expired: u64,
    /// The periods in which their requests failed.
    pub outages: Vec<Disturbance>,
}

/// A witness whose lock the store has granted again.
#[derive(Clone, Copy, Debug)]
pub struct LostWitness {
    pub kind: WitnessKind,
    pub hold: Hold,
}

/// How a witness keeps its lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WitnessKind {
    /// The supervisor holds it.
    Held,
    /// It is detached.
    Reservation,
    /// It was released before the end of its `min_hold`.
    Cooldown,
}

/// One hold, as its holder saw it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hold {
    pub pid: u32,
    /// The lock's number in the pool.
    pub lock: u64,
    pub kind: HoldKind,
    /// It has this many of the lock's `capacity` permits.
    pub permits: u32,
    pub capacity: u32,
    pub token: u64,
    /// True if another task of the client may have passed the lock on. The store may then have
    /// reserved the token before `requested_ns`.
    pub may_be_handed_off: bool,
    pub requested_ns: u64,
    /// The guard reported the lock as held from this instant to `until_ns`.
    pub from_ns: u64,
    pub until_ns: u64,
    pub is_renewed: bool,
    pub ending: HoldEnding,
}

impl Hold {
    /// False if the lock was lost before its holder first looked at it.
    pub fn was_held(&self) -> bool {
        self.from_ns < self.until_ns
    }

    /// True if it leaves no room for another holder.
    pub fn is_exclusive(&self) -> bool {
        self.permits == self.capacity
    }
}

/// How a lock was acquired.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HoldKind {
    Mutex,
    Set,
    Election,
    Semaphore,
    Read,
    Write,
}

/// How a hold ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HoldEnding {
    /// The holder released it.
    Released,
    /// The holder was killed, so the hold lasted until the last deadline that it reported.
    Killed,
    /// No renewal succeeded before the holder's deadline.
    Expired,
    /// The store no longer had it, although the holder's deadline had not passed.
    Dropped,
}

/// A period in which a process could not be expected to renew its locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disturbance {
    pub cause: Cause,
    /// The process that noticed it.
    pub pid: u32,
    pub from_ns: u64,
    pub until_ns: u64,
}

impl Disturbance {
    /// True if it shares an instant with that period.
    pub fn overlaps(&self, from_ns: u64, until_ns: u64) -> bool {
        self.from_ns <= until_ns && from_ns <= self.until_ns
    }
}

/// The cause of a disturbance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    /// `verify` paused the process.
    Pause,
    /// A timer of the process fired late.
    Host,
    /// A request was slow, or one failed and none has succeeded since.
    Store,
}

/// The state of the locks after the load.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum FinalState {
    /// Every lock is free.
    #[default]
    Free,
    /// A lock stayed taken for longer than any lease.
    Taken { name: String, holder: String },
    /// The check did not finish, for this reason.
    Unknown(String),
}
