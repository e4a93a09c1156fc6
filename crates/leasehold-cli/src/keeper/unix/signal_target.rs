//! The process group that stands in for the command's process tree on systems without `/proc`.

use super::tree;
use rustix::io::Errno;
use rustix::process::{
    Pid, Signal, WaitOptions, kill_process_group, test_kill_process, test_kill_process_group,
    waitpgid,
};

/// The processes of a command that can be reached without walking its tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SignalTarget {
    /// The command has not started, or the tree is visible.
    Nothing,
    /// The process group that the command leads.
    Group(i32),
}

impl SignalTarget {
    /// Returns the target for a new command. Without a visible tree, it always leads a group.
    pub fn for_command(command: Pid) -> SignalTarget {
        let group = SignalTarget::Group(command.as_raw_nonzero().get());
        if tree::is_visible() {
            SignalTarget::Nothing
        } else {
            group
        }
    }

    /// Signals the group. Returns true if permission is denied.
    pub fn signal(self, signal: Signal) -> bool {
        self.group()
            .is_some_and(|group| is_denied(kill_process_group(group, signal), group))
    }

    /// Returns true if the group has no process left that this user can signal.
    pub fn is_gone(self) -> bool {
        // macOS also denies a signal to a group whose last processes have just exited.
        self.group()
            .is_none_or(|group| test_kill_process_group(group).is_err())
    }

    /// Reaps the exited members that have become children of this process.
    pub fn reap(self) {
        let Some(group) = self.group() else { return };
        while let Ok(Some(_)) = waitpgid(group, WaitOptions::NOHANG) {}
    }

    fn group(self) -> Option<Pid> {
        let SignalTarget::Group(group) = self else {
            return None;
        };
        Pid::from_raw(group)
    }
}

/// Returns true if a signal to the group of `leader` failed because it belongs to another user.
/// macOS returns the same error for a group of zombies, but not for a single zombie.
pub fn is_denied(sent: Result<(), Errno>, leader: Pid) -> bool {
    sent == Err(Errno::PERM) && test_kill_process(leader) == Err(Errno::PERM)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::process::{WaitId, WaitIdOptions, waitid};

    #[test]
    fn zombie_is_not_mistaken_for_other_users_process() {
        let mut child = std::process::Command::new("true").spawn().unwrap();
        let pid = Pid::from_child(&child);
        waitid(
            WaitId::Pid(pid),
            WaitIdOptions::EXITED | WaitIdOptions::NOWAIT,
        )
        .unwrap();

        assert!(!is_denied(Err(Errno::PERM), pid));
        child.wait().unwrap();
    }
}
