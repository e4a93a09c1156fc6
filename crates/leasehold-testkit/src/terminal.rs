//! Keeps the terminal of the person who runs the tests away from the programs under test.

use rustix::fs::{Mode, OFlags, open};
use std::os::fd::AsRawFd;

/// Gives up this process's controlling terminal, if it has one. Output and Ctrl-C work as before.
/// Safe between fork and exec.
///
/// With a terminal, `leasehold run` puts its command into the process group of all tests. If that
/// group leads its session, as under `ssh -t`, each exit of a command orphans the group again. The
/// kernel then sends SIGHUP and SIGCONT, which wakes the servers that other tests have frozen.
pub fn detach() {
    // A session leader would hang up its whole session.
    // SAFETY: both calls only read IDs of this process.
    if unsafe { libc::getsid(0) == libc::getpid() } {
        return;
    }

    let flags = OFlags::RDWR | OFlags::CLOEXEC | OFlags::NOCTTY;
    if let Ok(terminal) = open(c"/dev/tty", flags, Mode::empty()) {
        // SAFETY: the descriptor is open, and this request takes no argument.
        unsafe { libc::ioctl(terminal.as_raw_fd(), libc::TIOCNOTTY as _) };
    }
}
