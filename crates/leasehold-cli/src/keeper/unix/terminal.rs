//! Gives the terminal's foreground to the command, and reclaims it when the command stops or exits.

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
    Apart,
    /// In a process group of its own, which has the foreground while the job has it.
    Foreground,
    /// In the job's process group, which shares the terminal with the command.
    Shared,
    /// In a process group of its own, which gets the foreground once it uses the terminal. This
    /// replaces `Shared` where only a group can reach the command's children.
    OnDemand,
}

/// The controlling terminal, if there is one, and the job that it belonged to.
#[derive(Debug)]
pub struct Terminal {
    tty: Option<OwnedFd>,
    /// The job's process group; `None` if it is outside this pid namespace.
    job: Option<Pid>,
    alone: bool,
    modes: Option<Termios>,
    /// The command's relation to the terminal.
    pub role: TerminalRole,
}

impl Terminal {
    /// Inspects the terminal of the process group `job`, which `leasehold` leads if `is_leader`.
    pub fn inspect(job: Option<Pid>, leads: bool) -> Terminal {
        let tty =
            open("/dev/tty", OFlags::RDWR | OFlags::CLOEXEC | OFlags::NOCTTY, Mode::empty()).ok();
        let in_front = tty.as_ref().is_some_and(|tty| is_front(tty, job));
        // A script or a pipeline is signalled, stopped and continued as a whole, so its command
        // stays in its group.
        let alone = leads && isatty(rustix::stdio::stdin()) && isatty(rustix::stdio::stdout());
        let role = match (in_front, alone) {
            (true, true) => TerminalRole::Foreground,
            (true, false) if tree::is_shown() => TerminalRole::Shared,
            (true, false) => TerminalRole::OnDemand,
            (false, _) => TerminalRole::Apart,
        };
        let modes = tty.as_ref().filter(|_| in_front).and_then(|tty| tcgetattr(tty).ok());
        Terminal { tty, job, alone, modes, role }
    }

    /// Returns the descriptor by which a new command takes the foreground before it runs.
    pub fn for_command(&self) -> Option<OwnedFd> {
        self.tty.as_ref().filter(|_| self.role == TerminalRole::Foreground)?.try_clone().ok()
    }

    /// Gives the foreground to `group` if the job has it.
    pub fn give(&self, group: Pid) {
        // The keeper blocks SIGTTOU, so a background process may do this.
        if let Some(tty) = self.tty.as_ref().filter(|tty| self.alone && is_front(tty, self.job)) {
            let _ = tcsetpgrp(tty, group);
        }
    }

    /// Gives the foreground to a command that `signal` has stopped because it used the terminal.
    /// Returns true if the command can continue.
    pub fn lend(&self, group: Pid, signal: i32) -> bool {
        let is_due =
            self.role == TerminalRole::OnDemand && [libc::SIGTTIN, libc::SIGTTOU].contains(&signal);
        let tty = self.tty.as_ref().filter(|tty| is_due && is_front(tty, self.job));
        tty.is_some_and(|tty| tcsetpgrp(tty, group).is_ok())
    }

    /// True if the command has borrowed the foreground, so that the keys do not reach the job.
    pub fn is_lent(&self, group: Pid) -> bool {
        self.role == TerminalRole::OnDemand
            && self.tty.as_ref().is_some_and(|tty| is_front(tty, Some(group)))
    }

    /// True if the terminal's keys signal the command, through its own `group` or through the job.
    pub fn is_at(&self, group: Pid) -> bool {
        let by_job = matches!(self.role, TerminalRole::Shared | TerminalRole::OnDemand);
        let is_at = |tty| is_front(tty, Some(group)) || (by_job && is_front(tty, self.job));
        self.tty.as_ref().is_some_and(is_at)
    }

    /// Reclaims the foreground from `group`. After a kill, also restores the terminal's modes.
    pub fn take_back(&self, group: Pid, killed: bool) {
        let Some(tty) = &self.tty else { return };
        let ours =
            [Some(group), self.job, os::group()].into_iter().any(|group| is_front(tty, group));
        if let Some(modes) = self.modes.as_ref().filter(|_| killed && ours) {
            let _ = tcsetattr(tty, OptionalActions::Now, modes);
        }
        if let Some(job) =
            self.job.filter(|_| self.role != TerminalRole::Shared && is_front(tty, Some(group)))
        {
            let _ = tcsetpgrp(tty, job);
        }
    }

    /// True if a shell can stop and continue the job.
    pub fn has_job_control(&self) -> bool {
        self.tty.is_some()
    }
}

fn is_front(tty: &OwnedFd, group: Option<Pid>) -> bool {
    tcgetpgrp(tty).is_ok_and(|front| Some(front) == group)
}
