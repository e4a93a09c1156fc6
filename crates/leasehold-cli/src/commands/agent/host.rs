//! The processes of this host, as the agent sees them.

use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};

/// The process at the other end of a connection.
#[derive(Clone, Copy, Debug)]
pub struct ClientProcess {
    /// Its id, if the operating system tells it.
    pub pid: Option<i32>,
    /// True if this process opened the connection. The parent of an agent on pipes may be a mere
    /// wrapper, which exits while the client lives.
    pub is_client: bool,
}

/// What a process does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProcessState {
    /// It runs, or this host does not show it.
    Running,
    /// A signal or a debugger has stopped it. Never seen without `/proc`, as on macOS.
    Stopped,
    /// It has exited, though its parent may not have noticed yet.
    Exited,
}

/// Returns the state of a process.
pub fn state_of(pid: i32) -> ProcessState {
    let Some(process) = Pid::from_raw(pid.max(0)) else { return ProcessState::Running };
    if test_kill_process(process) == Err(Errno::SRCH) {
        return ProcessState::Exited;
    }
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    // The name of the program comes first, in parentheses, and may contain any character.
    let mut fields = stat.rsplit_once(") ").map_or("", |(_, rest)| rest).split(' ');
    let (state, threads) = (fields.next(), fields.nth(16));
    match (state, threads) {
        (Some("T" | "t"), _) => ProcessState::Stopped,
        // A process whose main thread has exited looks like a zombie while other threads run.
        (Some("Z"), Some("1")) => ProcessState::Exited,
        _ => ProcessState::Running,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    fn this_process_runs_and_an_unknown_one_counts_as_running() {
        for pid in [std::process::id().try_into().unwrap(), 0, -1] {
            assert_eq!(state_of(pid), ProcessState::Running);
        }
    }

    #[test]
    fn a_child_that_was_waited_for_has_exited() {
        let mut child = Command::new("true").spawn().unwrap();
        child.wait().unwrap();

        assert_eq!(state_of(child.id().try_into().unwrap()), ProcessState::Exited);
    }
}
