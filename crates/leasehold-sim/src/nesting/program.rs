//! What the tasks of a nested workload do, as plain data.

use std::time::Duration;

/// A sequence of steps on one client.
#[derive(Clone, Debug)]
pub struct NestedTask {
    /// The index of its host.
    pub host: usize,
    /// An acquire that gets no lock ends these, and releases all of the task's locks.
    pub steps: Vec<Step>,
    /// How often it then starts again, at once.
    pub retries: u32,
}

/// One step of a task.
#[derive(Clone, Debug)]
pub enum Step {
    /// Sleeps for so long.
    Sleep(Duration),
    /// Sleeps until this time of the run.
    SleepUntil(Duration),
    /// Runs steps under a lock.
    Hold(Acquire, Vec<Step>),
}

/// One acquire, and what its caller says about it.
#[derive(Clone, Debug)]
pub struct Acquire {
    /// The name of the lock or the pool.
    pub name: String,
    /// What it takes of that.
    pub target: Target,
    /// How long it waits.
    pub limit: Limit,
    /// False if the caller says that it may give up.
    pub is_wait_certain: bool,
    /// False if the caller says that other code may release the hold.
    pub is_hold_certain: bool,
    /// True if the caller says that a long wait is normal.
    pub is_standby: bool,
    /// The lock's `max_hold`.
    pub max_hold: Option<Duration>,
}

/// A kind of lock, and how much of it an acquire takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// A mutex.
    Mutex,
    /// The leadership of an election.
    Leader,
    /// A reader.
    Read,
    /// A writer.
    Write,
    /// Permits of a semaphore.
    Permits {
        /// How many it takes.
        count: u32,
        /// How many there are.
        of: u32,
    },
    /// Members of a pool.
    Members {
        /// How many it takes.
        count: u32,
        /// How many there are.
        of: u32,
    },
    /// A set of so many mutexes: the name, and the name followed by `+`, `++` and so on.
    Set(usize),
}

/// What ends a wait that gets no lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// Nothing.
    Forever,
    /// A timeout that the library knows.
    Timeout(Duration),
    /// The task drops the acquire after so long, which the library cannot foresee.
    CancelAfter(Duration),
}

impl NestedTask {
    /// Creates a task that does not retry.
    pub fn new(host: usize, steps: impl Into<Vec<Step>>) -> NestedTask {
        NestedTask {
            host,
            steps: steps.into(),
            retries: 0,
        }
    }
}

impl Acquire {
    /// Creates a certain wait for a certain hold.
    pub fn new(name: impl Into<String>, target: Target) -> Acquire {
        Acquire {
            name: name.into(),
            target,
            limit: Limit::Forever,
            is_wait_certain: true,
            is_hold_certain: true,
            is_standby: false,
            max_hold: None,
        }
    }

    /// Returns the step that runs `steps` under this lock.
    pub fn hold(self, steps: impl Into<Vec<Step>>) -> Step {
        Step::Hold(self, steps.into())
    }

    /// Returns the names of its locks, in the order in which it takes them.
    pub(super) fn names(&self) -> Vec<String> {
        let count = match self.target {
            Target::Set(count) => count,
            _ => 1,
        };
        let name = |index| self.name.clone() + &"+".repeat(index);
        (0..count).map(name).collect()
    }
}

impl Target {
    /// Returns the share of its lock that it takes, in millionths. So many readers fit.
    pub(super) fn share(self) -> u32 {
        match self {
            Target::Mutex | Target::Leader | Target::Write | Target::Set(_) => WHOLE_LOCK,
            Target::Read => 1,
            Target::Permits { count, of } | Target::Members { count, of } => {
                WHOLE_LOCK / of * count
            }
        }
    }
}

/// The [share](Target::share) of an exclusive holder.
pub(super) const WHOLE_LOCK: u32 = 1_000_000;
