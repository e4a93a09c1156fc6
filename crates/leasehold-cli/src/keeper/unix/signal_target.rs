//! The process group that stands for the command's tree where the system does not show that tree.

use super::tree;
use rustix::io::Errno;
use rustix::process::{
    Pid, Signal, WaitOptions, kill_process_group, test_kill_process, test_kill_process_group,
    waitpgid,
};

/// The processes of a command that are known without its tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SignalTarget {
    /// None: the command has not started, or the system shows the tree.
    Nothing,
    /// The process group that the command leads.
    Group(i32),
}

impl SignalTarget {
    /// Returns the processes of a new command. Without a visible tree, it always leads a group.
    pub fn of(command: Pid) -> SignalTarget {
        let group = SignalTarget::Group(command.as_raw_nonzero().get());
        if tree::is_shown() { SignalTarget::Nothing } else { group }
    }

    /// Sends a signal to all of them. Returns true if they refuse it.
    pub fn signal(self, signal: Signal) -> bool {
        self.group().is_some_and(|group| is_refused(kill_process_group(group, signal), group))
    }

    /// Returns true if none of them is left that this user can end.
    pub fn is_gone(self) -> bool {
        // macOS also refuses a signal to a group whose last processes have just ended.
        self.group().is_none_or(|group| test_kill_process_group(group).is_err())
    }

    /// Takes note of the ends of those that have become children of this process.
    pub fn reap(self) {
        let Some(group) = self.group() else { return };
        while let Ok(Some(_)) = waitpgid(group, WaitOptions::NOHANG) {}
    }

    fn group(self) -> Option<Pid> {
        let SignalTarget::Group(group) = self else { return None };
        Pid::from_raw(group)
    }
}

/// Returns true if a signal to the group of `leader` failed because that belongs to another user.
/// macOS gives the same error for a group of zombies, but not for a single one.
pub fn is_refused(sent: Result<(), Errno>, leader: Pid) -> bool {
    sent == Err(Errno::PERM) && test_kill_process(leader) == Err(Errno::PERM)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::process::{WaitId, WaitIdOptions, waitid};

    #[test]
    fn a_zombie_does_not_count_as_a_process_of_another_user() {
        let mut child = std::process::Command::new("true").spawn().unwrap();
        let pid = Pid::from_child(&child);
        waitid(WaitId::Pid(pid), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT).unwrap();

        assert!(!is_refused(Err(Errno::PERM), pid));
        child.wait().unwrap();
    }
}
