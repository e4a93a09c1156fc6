//! Forwards signals to the command or its process group, and reports those that are rejected.

use crate::os::init;
use crate::output::stderr::print_message;
use nix::sys::signal::Signal;
use rustix::process::Pid;
use std::io;

/// The receiver of the signals that the entrypoint gets.
#[derive(Debug)]
pub struct Forwarding {
    /// The command's process, which leads its group.
    pub command: Pid,
    /// True once the command's whole group has got a SIGTERM.
    pub has_terminated_group: bool,
    includes_group: bool,
}

impl Forwarding {
    /// Forwards to the command, or to its whole group.
    pub fn new(command: Pid, includes_group: bool) -> Forwarding {
        Forwarding {
            command,
            has_terminated_group: false,
            includes_group,
        }
    }

    /// Forwards a signal by its number.
    pub fn forward(&mut self, signal: i32) {
        // The group may be empty, if the command has moved to another.
        if self.includes_group && init::send_group_signal(self.command, signal).is_ok() {
            self.has_terminated_group |= signal == libc::SIGTERM;
            return;
        }

        send_or_warn(self.command, signal);
    }
}

/// Sends a signal, and prints a warning if that fails although the process exists.
pub fn send_or_warn(pid: Pid, signal: i32) {
    if let Err(error) = init::send_signal(pid, signal)
        && let Some(warning) = failure_warning(pid, signal, &error)
    {
        print_message(warning);
    }
}

fn failure_warning(pid: Pid, signal: i32, error: &io::Error) -> Option<String> {
    if error.raw_os_error() == Some(libc::ESRCH) {
        return None;
    }

    let name = match Signal::try_from(signal) {
        Ok(named) => named.to_string(),
        Err(_) => format!("signal {signal}"),
    };
    Some(format!(
        "warning: cannot send {name} to process {}: {error}; run the entrypoint as the same user, or with CAP_KILL",
        pid.as_raw_nonzero()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejected_signal_is_logged_but_an_exited_process_is_not() {
        let pid = Pid::from_raw(7).unwrap();
        let warning =
            |code| failure_warning(pid, libc::SIGTERM, &io::Error::from_raw_os_error(code));

        assert!(
            warning(libc::EPERM)
                .unwrap()
                .contains("SIGTERM to process 7")
        );
        assert_eq!(warning(libc::ESRCH), None);
    }
}
