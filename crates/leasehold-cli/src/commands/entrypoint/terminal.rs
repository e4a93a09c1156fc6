//! Lends the terminal's foreground to the command, so that it can read input and gets Ctrl-C.

use crate::os;
use rustix::fs::{Mode, OFlags, open};
use rustix::io::Errno;
use rustix::process::Pid;
use rustix::termios::{isatty, tcgetpgrp, tcsetpgrp};
use std::cell::Cell;
use std::os::fd::OwnedFd;

/// The controlling terminal, if there is one. SIGTTOU must be blocked while this is used.
#[derive(Debug)]
pub struct ContainerTerminal {
    tty: Option<OwnedFd>,
    /// True while the command has the foreground in place of this process's group.
    is_lent: Cell<bool>,
}

impl ContainerTerminal {
    /// Opens the terminal. In a container without `/dev/tty`, standard input stands in for it.
    pub fn open() -> ContainerTerminal {
        let flags = OFlags::RDWR | OFlags::CLOEXEC | OFlags::NOCTTY;
        let stdin = rustix::stdio::stdin();
        let tty = match open("/dev/tty", flags, Mode::empty()) {
            Ok(tty) => Some(tty),
            Err(_) if isatty(stdin) => stdin.try_clone_to_owned().ok(),
            Err(_) => None,
        };

        ContainerTerminal {
            tty,
            is_lent: Cell::new(false),
        }
    }

    /// Returns true if there is a terminal.
    pub fn exists(&self) -> bool {
        self.tty.is_some()
    }

    /// Returns the function by which a new group leader takes the foreground between fork and exec,
    /// if this process has it.
    pub fn foreground_hook(&self) -> impl Fn() + Send + Sync + use<> {
        let tty = self.if_ours().and_then(|tty| tty.try_clone().ok());
        self.is_lent.set(tty.is_some());

        move || {
            if let Some(tty) = &tty {
                let _ = tcsetpgrp(tty, os::own_pid());
            }
        }
    }

    /// Gives the foreground to `group` if this process has it.
    pub fn lend(&self, group: Pid) {
        if let Some(tty) = self.if_ours() {
            self.is_lent.set(tcsetpgrp(tty, group).is_ok());
        }
    }

    /// Takes the foreground back, for a script that continues after this process.
    pub fn reclaim(&self) {
        if self.is_lent.replace(false)
            && let Some(tty) = &self.tty
            && let Some(group) = os::own_group()
        {
            let _ = tcsetpgrp(tty, group);
        }
    }

    /// Returns true if `group` has the foreground.
    pub fn is_foreground(&self, group: Pid) -> bool {
        self.tty
            .as_ref()
            .is_some_and(|tty| tcgetpgrp(tty) == Ok(group))
    }

    /// Returns the terminal if this process's group has the foreground.
    fn if_ours(&self) -> Option<&OwnedFd> {
        let tty = self.tty.as_ref()?;
        let is_ours = match os::own_group() {
            Some(group) => tcgetpgrp(tty) == Ok(group),
            // A group outside this PID namespace has the ID 0, for which rustix returns this error.
            None => tcgetpgrp(tty) == Err(Errno::OPNOTSUPP),
        };
        is_ours.then_some(tty)
    }
}
