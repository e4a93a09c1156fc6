//! Gives the terminal's foreground to the command, and reclaims it when the command stops or exits.
//!
//! The *job* is the process group in which the shell started `leasehold run`. Only the terminal's
//! foreground group may read input and gets Ctrl-C, so a command in a group of its own needs it.

use super::tree;
use crate::os;
use rustix::fs::{Mode, OFlags, open};
use rustix::process::Pid;
use rustix::termios::{
    OptionalActions, Termios, isatty, tcgetattr, tcgetpgrp, tcsetattr, tcsetpgrp,
};
use std::os::fd::OwnedFd;

/// The command's relation to the terminal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TerminalRole {
    /// In a process group of its own, without the foreground.
    Background,
    /// In a process group of its own, which has the foreground while the job has it.
    Foreground,
    /// In the job's process group, which shares the terminal with the command.
    Shared,
    /// In a process group of its own, which gets the foreground once it uses the terminal. This
    /// replaces `Shared` on systems without `/proc`, where the keeper can kill the command's
    /// children only through a group of their own.
    OnDemand,
}

/// The controlling terminal, if there is one, and the job that it belonged to.
#[derive(Debug)]
pub struct Terminal {
    tty: Option<OwnedFd>,
    /// The job's process group; `None` if it is outside this pid namespace.
    job: Option<Pid>,
    /// True if `leasehold` leads the job, and its input and output are both a terminal.
    is_sole_job: bool,
    /// The terminal's settings before the command started.
    modes: Option<Termios>,
    /// The command's relation to the terminal.
    pub role: TerminalRole,
}

impl Terminal {
    /// Inspects the terminal of the process group `job`, which `leasehold` leads if `is_leader`.
    pub fn inspect(job: Option<Pid>, is_leader: bool) -> Terminal {
        let tty = open(
            "/dev/tty",
            OFlags::RDWR | OFlags::CLOEXEC | OFlags::NOCTTY,
            Mode::empty(),
        )
        .ok();
        let is_active = tty.as_ref().is_some_and(|tty| has_foreground(tty, job));

        // A script or a pipeline is signalled, stopped and continued as a whole, so its command
        // stays in its group.
        let is_sole_job =
            is_leader && isatty(rustix::stdio::stdin()) && isatty(rustix::stdio::stdout());
        let role = match (is_active, is_sole_job) {
            (true, true) => TerminalRole::Foreground,
            (true, false) if tree::is_visible() => TerminalRole::Shared,
            (true, false) => TerminalRole::OnDemand,
            (false, _) => TerminalRole::Background,
        };

        // A command that is killed cannot undo its changes, such as raw mode, so `reclaim` does.
        let modes = match &tty {
            Some(tty) if is_active => tcgetattr(tty).ok(),
            _ => None,
        };

        Terminal {
            tty,
            job,
            is_sole_job,
            modes,
            role,
        }
    }

    /// Returns the descriptor by which a new command takes the foreground before it runs.
    pub fn foreground_fd(&self) -> Option<OwnedFd> {
        if self.role != TerminalRole::Foreground {
            return None;
        }
        self.tty.as_ref()?.try_clone().ok()
    }

    /// Gives the foreground to `group` if the job has it.
    pub fn give_foreground(&self, group: Pid) {
        // The keeper blocks SIGTTOU, so a background process may do this.
        if let Some(tty) = self
            .tty
            .as_ref()
            .filter(|tty| self.is_sole_job && has_foreground(tty, self.job))
        {
            let _ = tcsetpgrp(tty, group);
        }
    }

    /// Gives the foreground to a command that `signal` has stopped because it used the terminal.
    /// Returns true if the command can continue.
    pub fn lend_foreground(&self, group: Pid, signal: i32) -> bool {
        let needs_tty =
            self.role == TerminalRole::OnDemand && [libc::SIGTTIN, libc::SIGTTOU].contains(&signal);
        let tty = self
            .tty
            .as_ref()
            .filter(|tty| needs_tty && has_foreground(tty, self.job));
        tty.is_some_and(|tty| tcsetpgrp(tty, group).is_ok())
    }

    /// True if the command has borrowed the foreground, so that the keys do not reach the job.
    pub fn is_lent(&self, group: Pid) -> bool {
        self.role == TerminalRole::OnDemand
            && self
                .tty
                .as_ref()
                .is_some_and(|tty| has_foreground(tty, Some(group)))
    }

    /// True if the terminal's keys signal the command, through its own `group` or through the job.
    pub fn keys_reach(&self, group: Pid) -> bool {
        let via_job = matches!(self.role, TerminalRole::Shared | TerminalRole::OnDemand);
        let reaches =
            |tty| has_foreground(tty, Some(group)) || (via_job && has_foreground(tty, self.job));
        self.tty.as_ref().is_some_and(reaches)
    }

    /// Reclaims the foreground from `group`. After a kill, also restores the terminal's modes.
    pub fn reclaim(&self, group: Pid, killed: bool) {
        let Some(tty) = &self.tty else { return };

        // If another job has the foreground by now, the modes are that job's.
        let is_ours = [Some(group), self.job, os::own_group()]
            .into_iter()
            .any(|group| has_foreground(tty, group));
        if let Some(modes) = &self.modes
            && killed
            && is_ours
        {
            let _ = tcsetattr(tty, OptionalActions::Now, modes);
        }

        if let Some(job) = self.job
            && self.role != TerminalRole::Shared
            && has_foreground(tty, Some(group))
        {
            let _ = tcsetpgrp(tty, job);
        }
    }

    /// True if a shell can stop and continue the job.
    pub fn has_job_control(&self) -> bool {
        self.tty.is_some()
    }
}

fn has_foreground(tty: &OwnedFd, group: Option<Pid>) -> bool {
    tcgetpgrp(tty).is_ok_and(|current| Some(current) == group)
}
