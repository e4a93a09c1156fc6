//! The messages between `leasehold` and its keeper: first the setup, then requests and events.
//!
//! The binary may be replaced while `run` is running, so the keeper may be of another version. The
//! JSON names are therefore fixed, and `rename` separates them from the names of the fields.

use super::kill_rules::KillTimes;
use crate::store::Store;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The data that the keeper needs before it starts the command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeeperSetup {
    /// The lease's first deadline, in nanoseconds of CLOCK_BOOTTIME.
    pub deadline_ns: u64,
    /// When the process tree gets SIGTERM and SIGKILL.
    pub times: KillTimes,
    /// False for `--on-lost warn`.
    #[serde(rename = "kills")]
    pub kill_on_loss: bool,
    /// How long the command may run.
    pub max_runtime: Option<Duration>,
    /// The shell's process group for the job.
    pub job_group: i32,
    /// True if `leasehold` leads that group, as the whole job or the first part of a pipeline.
    #[serde(rename = "leads")]
    pub is_group_leader: bool,
    /// The signals that were blocked when `leasehold` started; the command gets this mask back.
    pub mask: Vec<i32>,
    /// The locks that the keeper releases if `leasehold` is killed.
    pub holds: Vec<HeldLock>,
    /// The run's claims other than `LEASEHOLD_CLAIM`. Inner runs find them in the keeper's `argv`.
    pub more_claims: Vec<String>,
}

/// A lock that the keeper can release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldLock {
    pub store: Store,
    pub name: String,
    /// The claim that holds it.
    pub claim: String,
    /// When the `--min-hold` cooldown of a finished job ends, in nanoseconds of CLOCK_BOOTTIME.
    #[serde(rename = "closed_until_ns")]
    pub cooldown_end_ns: u64,
    /// True if a command that failed counts as done.
    #[serde(rename = "with_failures")]
    pub failure_is_done: bool,
    /// The cooldown after a lock that its holder did not release (`--lock-delay`).
    pub delay_ms: u64,
}

/// A request from `leasehold` to its keeper.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeeperRequest {
    /// The lease was renewed until this instant of CLOCK_BOOTTIME, in nanoseconds.
    Renewed(u64),
    /// The store no longer has the lease.
    Lost,
    /// A signal for the command.
    Signal(i32),
    /// The job was continued.
    Continue,
    /// The run has finished, and its leftover processes get a moment to exit by themselves.
    AwaitLeftovers,
    /// The run has finished: terminate the command's leftover processes.
    #[serde(rename = "Sweep")]
    KillLeftovers,
    /// The run has finished: let the leftover processes continue without the lock.
    #[serde(rename = "Leave")]
    DetachLeftovers,
}

/// An event that the keeper reports to `leasehold`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeeperEvent {
    /// The command started in this process group. Sent only where the process tree is not visible,
    /// so that `leasehold` can kill the group if the keeper dies.
    Started(i32),
    /// The command could not be started, with this OS error code.
    NotStarted(i32),
    /// The command shares the job's process group, so the terminal signals it directly.
    Shared,
    /// A signal stopped the command.
    Stopped,
    /// The command exited with this code.
    Exited(i32),
    /// A signal terminated the command.
    Killed {
        /// Its number.
        signal: i32,
        /// True if the command was in the foreground, where the terminal's keys send signals.
        #[serde(rename = "in_front")]
        in_foreground: bool,
        /// True if it had borrowed the terminal from a script or a pipeline.
        borrowed: bool,
    },
    /// The whole tree is being terminated, since the lease is lost or about to expire.
    #[serde(rename = "Ending")]
    Terminating,
    /// The whole tree is being terminated, since the command has reached `--max-runtime`.
    TimedOut,
    /// The whole tree is being killed.
    Killing,
    /// This many processes cannot be killed, since they belong to another user.
    #[serde(rename = "Immune")]
    Unkillable(u32),
    /// No process of the tree is left. True if the lease was lost before.
    #[serde(rename = "Gone")]
    TreeExited(bool),
}

/// The outcome of the command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum CommandOutcome {
    /// The command exited with this code.
    Exited(i32),
    /// This signal terminated the command.
    Killed(i32),
    /// The command never started, because of this OS error code.
    NotStarted(i32),
}

impl CommandOutcome {
    /// Returns true if the command finished its job, so that the `--min-hold` cooldown applies.
    pub fn has_completed_job(self, failure_is_done: bool) -> bool {
        match self {
            CommandOutcome::Exited(0) => true,
            CommandOutcome::Exited(code) => failure_is_done && !is_abnormal_exit(code),
            CommandOutcome::Killed(_) | CommandOutcome::NotStarted(_) => false,
        }
    }
}

/// Returns true if an exit code says that a process was killed or has crashed.
pub fn is_abnormal_exit(code: i32) -> bool {
    // A shell reports a child that a signal terminated as 128 + the signal.
    let is_signal = (129..=159).contains(&code);
    // On Windows, these are the codes of a crash and of Ctrl-C.
    let is_windows_exception = code as u32 >> 16 == 0xC000;

    is_signal || is_windows_exception
}
