//! The messages between `leasehold` and its keeper: first the setup, then orders and events.

use super::rules::EndingTimes;
use crate::store::Store;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The data that the keeper needs before it starts the command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeeperSetup {
    /// The lease's first deadline, in nanoseconds of CLOCK_BOOTTIME.
    pub deadline_ns: u64,
    /// When the tree is told to end, and when it is killed.
    pub times: EndingTimes,
    /// False for `--on-lost warn`.
    pub kills: bool,
    /// How long the command may run.
    pub max_runtime: Option<Duration>,
    /// The shell's process group for the job.
    pub job_group: i32,
    /// True if `leasehold` leads that group. Then it is the whole job, or the first part of a
    /// pipeline.
    pub leads: bool,
    /// The signals that were blocked when `leasehold` started; the command gets this mask back.
    pub mask: Vec<i32>,
    /// The locks that the keeper releases if `leasehold` is killed.
    pub holds: Vec<HeldLock>,
    /// The claims of the run, except for the one in `LEASEHOLD_CLAIM`. They stand on the keeper's
    /// command line, where inner runs look for them.
    pub more_claims: Vec<String>,
}

/// A lock that the keeper can release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldLock {
    /// The store.
    pub store: Store,
    /// The lock's name.
    pub name: String,
    /// The claim that holds it.
    pub claim: String,
    /// Others are kept out until this instant of CLOCK_BOOTTIME, in nanoseconds, if the command has
    /// done its job (`--min-hold`).
    pub closed_until_ns: u64,
    /// True if a command that failed counts as done.
    pub with_failures: bool,
    /// How much longer others wait after a lock that its holder did not release (`--lock-delay`).
    pub delay_ms: u64,
}

/// An order from `leasehold` to its keeper.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeeperOrder {
    /// The lease was renewed until this instant of CLOCK_BOOTTIME, in nanoseconds.
    Renewed(u64),
    /// The store no longer has the lease.
    Lost,
    /// A signal for the command.
    Signal(i32),
    /// The job was continued.
    Continue,
    /// The run is over: end the processes that the command left behind.
    Sweep,
    /// The run is over, and these processes go on without the lock.
    Leave,
}

/// An event that the keeper reports to `leasehold`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeeperEvent {
    /// The command runs. If the keeper dies, this process group is killed beside the tree.
    Started(i32),
    /// The command could not be started, with this error number of the system.
    NotStarted(i32),
    /// The command shares the job's process group, so the terminal signals it directly.
    Shared,
    /// A signal stopped the command.
    Stopped,
    /// The command ended with this code.
    Exited(i32),
    /// A signal ended the command.
    Killed {
        /// Its number.
        signal: i32,
        /// True if the command had the terminal, whose keys send signals.
        in_front: bool,
        /// True if it had borrowed the terminal from a script or a pipeline.
        borrowed: bool,
    },
    /// The whole tree was told to end, since the lease is lost, or almost lost.
    Ending,
    /// The whole tree is being terminated, since the command has reached `--max-runtime`.
    TimedOut,
    /// The whole tree is being killed.
    Killing,
    /// This user may not kill this many processes.
    Immune(u32),
    /// No process of the tree is left. True if the lease was lost before.
    Gone(bool),
}

/// How the command ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum CommandEnd {
    /// The command exited with this code.
    Exited(i32),
    /// This signal ended the command.
    Killed(i32),
    /// The command never started, because of this error of the system.
    NotStarted(i32),
}

impl CommandEnd {
    /// True if the command did its job, so that `--min-hold` keeps others out. A failure counts as
    /// done if `with_failures`.
    pub fn is_done(self, with_failures: bool) -> bool {
        match self {
            CommandEnd::Exited(0) => true,
            // This is how a shell reports that a signal ended its program.
            CommandEnd::Exited(129..=159) => false,
            // On Windows, these are the codes of a crash and of Ctrl-C.
            CommandEnd::Exited(code) if code as u32 >> 16 == 0xC000 => false,
            CommandEnd::Exited(_) => with_failures,
            CommandEnd::Killed(_) | CommandEnd::NotStarted(_) => false,
        }
    }
}
