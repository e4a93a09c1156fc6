//! POSIX equivalents of the Linux-specific calls, for macOS and for tests on Linux.
//!
//! Linux reads signals from a `signalfd`. This file imitates one with a signal handler and a pipe:
//! the handler writes records of the size of `signalfd_siginfo`, with the signal's number in the
//! first four bytes and zeros in the rest. So `signals` reads both in the same way.

use super::SIGNAL_INFO_LEN;
use nix::errno::Errno;
use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, sigaction};
use rustix::fs::{Mode, OFlags, open};
use rustix::io::ioctl_fionbio;
use rustix::termios::tcgetpgrp;
use std::fs::File;
use std::io::{self, PipeReader, PipeWriter};
use std::os::fd::OwnedFd;
use std::sync::OnceLock;

/// The signal handler's self-pipe. Both ends stay open until the process exits.
static SIGNAL_PIPE: OnceLock<(PipeReader, PipeWriter)> = OnceLock::new();

/// Installs a handler for these signals, and returns the non-blocking pipe to which it writes.
///
/// All calls share one pipe, so it also delivers the signals that earlier calls have named.
///
/// # Errors
/// Errors of the operating system.
pub fn signal_file(signals: &SigSet) -> io::Result<File> {
    if SIGNAL_PIPE.get().is_none() {
        let (reader, writer) = io::pipe()?;
        ioctl_fionbio(&reader, true)?;
        ioctl_fionbio(&writer, true)?;
        // If another thread was faster, this pipe is closed again.
        let _ = SIGNAL_PIPE.set((reader, writer));
    }
    let (reader, _) = SIGNAL_PIPE.get().expect("it was set above");

    let handler = SigHandler::Handler(record_signal);
    let action = SigAction::new(handler, SaFlags::SA_RESTART, SigSet::empty());
    // An ignored signal stays ignored, as `nohup` requires.
    for signal in signals
        .iter()
        .filter(|signal| !super::is_ignored(*signal as i32))
    {
        // SAFETY: the handler only makes a system call, and preserves `errno`.
        let result = unsafe { sigaction(signal, &action) };
        result?;
    }

    // The caller has blocked these signals, as a `signalfd` requires, but a handler runs only for
    // unblocked ones. Those that arrived while they were blocked are delivered now.
    signals.thread_unblock()?;
    Ok(File::from(OwnedFd::from(reader.try_clone()?)))
}

/// The signal handler. It may interrupt any other code of this process.
extern "C" fn record_signal(signal: libc::c_int) {
    let errno = Errno::last_raw();

    let mut record = [0; SIGNAL_INFO_LEN];
    record[..4].copy_from_slice(&signal.to_ne_bytes());
    if let Some((_, writer)) = SIGNAL_PIPE.get() {
        // A full pipe has hundreds of unread signals, so this one may be dropped.
        let _ = rustix::io::write(writer, &record);
    }

    Errno::set_raw(errno);
}

/// Guesses whether the terminal sent this signal, since the handler does not record the sender. The
/// guess is yes if a terminal can send this signal, and our process group is in its foreground.
/// A command in that group then has the signal already, so `run` does not forward it.
pub fn is_from_terminal(signal: i32) -> bool {
    let key_signals = [libc::SIGINT, libc::SIGQUIT, libc::SIGTSTP, libc::SIGWINCH];
    let flags = OFlags::RDWR | OFlags::CLOEXEC | OFlags::NOCTTY;
    let foreground = || tcgetpgrp(open("/dev/tty", flags, Mode::empty()).ok()?).ok();
    key_signals.contains(&signal)
        && foreground().is_some_and(|group| Some(group) == super::own_group())
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::sys::signal::{Signal, raise};
    use std::io::Read;

    #[test]
    fn handler_records_pending_and_later_signals() {
        // The signal must stay pending while it is blocked, which SIGUSR2 does. SIGWINCH would not
        // do: macOS discards a blocked signal that is ignored by default.
        let signals = SigSet::from(Signal::SIGUSR2);
        signals.thread_block().unwrap();
        raise(Signal::SIGUSR2).unwrap();

        let mut file = signal_file(&signals).unwrap();
        raise(Signal::SIGUSR2).unwrap();

        let mut record = [0; SIGNAL_INFO_LEN];
        for _ in 0..2 {
            file.read_exact(&mut record).unwrap();
            assert_eq!(record[..4], libc::SIGUSR2.to_ne_bytes());
        }
        assert_eq!(
            file.read(&mut record).unwrap_err().kind(),
            io::ErrorKind::WouldBlock
        );
    }
}
