//! The signals that reach this process: blocked at first, then read one after the other.
//!
//! A blocked signal interrupts nothing, and stays pending until it is read from a file: a
//! `signalfd` on Linux, and a pipe with records of the same layout elsewhere.

use crate::os::{self, SIGNAL_INFO_LEN};
use nix::sys::signal::{SigSet, SigmaskHow, Signal, kill, raise};
use nix::unistd::Pid;
use rustix::event::{PollFd, PollFlags, poll};
use std::fs::File;
use std::future::pending;
use std::io::{self, Read};
use std::os::fd::{AsFd, BorrowedFd};
use tokio::net::unix::pipe::Receiver;

/// Signals that are forwarded to the command.
pub const FORWARDED: [i32; 8] = [
    libc::SIGINT,
    libc::SIGTERM,
    libc::SIGHUP,
    libc::SIGQUIT,
    libc::SIGUSR1,
    libc::SIGUSR2,
    libc::SIGWINCH,
    libc::SIGTSTP,
];

/// The signal that Ctrl-C sends.
pub const INTERRUPT: i32 = libc::SIGINT;

/// Signals that would stop a process that writes to its terminal from the background.
pub const BACKGROUND_OUTPUT: [i32; 1] = [libc::SIGTTOU];

/// Signals after which a program must restore its terminal, or set it up again.
pub const TERMINAL_RESET: [i32; 6] = [
    libc::SIGINT,
    libc::SIGTERM,
    libc::SIGHUP,
    libc::SIGQUIT,
    libc::SIGTSTP,
    libc::SIGCONT,
];

/// A received signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReceivedSignal {
    /// Its number.
    pub signal: i32,
    /// True if a key of the terminal sent it, to the whole foreground group.
    pub from_terminal: bool,
}

impl ReceivedSignal {
    /// True for Ctrl-C on the terminal.
    pub fn is_ctrl_c(self) -> bool {
        self.signal == libc::SIGINT && self.from_terminal
    }

    /// True for signals that terminate a program or cancel a wait.
    pub fn is_terminating(self) -> bool {
        matches!(
            self.signal,
            libc::SIGINT | libc::SIGTERM | libc::SIGHUP | libc::SIGQUIT
        )
    }

    /// True for a signal that asks a job to stop.
    pub fn is_suspend(self) -> bool {
        self.signal == libc::SIGTSTP
    }

    /// True for a signal that continues a stopped job.
    pub fn is_resume(self) -> bool {
        self.signal == libc::SIGCONT
    }

    /// Reads the fields `ssi_signo` and `ssi_code`.
    fn from_record(info: [u8; SIGNAL_INFO_LEN]) -> ReceivedSignal {
        let field = |offset: usize| {
            i32::from_ne_bytes(
                info[offset..offset + 4]
                    .try_into()
                    .expect("four bytes are an integer"),
            )
        };

        let signal = field(0);
        ReceivedSignal {
            signal,
            from_terminal: os::is_from_terminal(signal, field(8)),
        }
    }
}

/// Blocks those of `signals` that are not ignored, for this thread and for all that it will start.
/// Returns the signals that were blocked before.
///
/// # Errors
/// Errors of the operating system.
pub fn block(signals: &[i32]) -> io::Result<Vec<i32>> {
    // An ignored signal must stay ignored, as `nohup` requires. If it were blocked too, it would
    // become pending, and we would read it.
    let wanted = signals
        .iter()
        .copied()
        .filter(|signal| !os::is_ignored(*signal));
    let previous = to_sigset(wanted).thread_swap_mask(SigmaskHow::SIG_BLOCK)?;
    Ok(previous.iter().map(|signal| signal as i32).collect())
}

/// Blocks all signals, in a process that must outlive the others.
///
/// # Errors
/// Errors of the operating system.
pub fn block_all() -> io::Result<()> {
    Ok(SigSet::all().thread_block()?)
}

/// Calls `work` while all signals are blocked. A thread that it starts inherits that.
///
/// # Errors
/// Errors of the operating system.
pub fn with_all_blocked<T>(work: impl FnOnce() -> T) -> io::Result<T> {
    let previous = SigSet::all().thread_swap_mask(SigmaskHow::SIG_BLOCK)?;
    let output = work();
    previous.thread_set_mask()?;
    Ok(output)
}

/// Returns the set of these signals, except for real-time signals, which have no names.
pub fn to_sigset(signals: impl IntoIterator<Item = i32>) -> SigSet {
    signals
        .into_iter()
        .filter_map(|signal| Signal::try_from(signal).ok())
        .collect()
}

/// Blocked signals, as a file that is readable while one is pending.
#[derive(Debug)]
pub struct SignalFile(File);

impl SignalFile {
    /// Reads these signals, which must be blocked in every thread.
    ///
    /// # Errors
    /// Errors of the operating system.
    pub fn open(signals: &[i32]) -> io::Result<SignalFile> {
        os::signal_file(&to_sigset(signals.iter().copied())).map(SignalFile)
    }

    /// Returns the next pending signal, if there is one.
    pub fn next(&self) -> Option<ReceivedSignal> {
        let mut info = [0; SIGNAL_INFO_LEN];
        (&self.0)
            .read_exact(&mut info)
            .ok()
            .map(|()| ReceivedSignal::from_record(info))
    }
}

impl AsFd for SignalFile {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// The signals that reach this process, as events of a runtime.
#[derive(Debug)]
pub struct Signals(Receiver);

impl Signals {
    /// Starts to receive the forwarded signals, which must be blocked before any thread starts.
    ///
    /// # Errors
    /// Errors of the operating system.
    pub fn open() -> io::Result<Signals> {
        Ok(Signals(Receiver::from_file_unchecked(
            SignalFile::open(&FORWARDED)?.0,
        )?))
    }

    /// Waits for the next signal. Cancel safe.
    pub async fn next(&self) -> ReceivedSignal {
        let mut info = [0; SIGNAL_INFO_LEN];
        loop {
            match self.0.try_read(&mut info) {
                Ok(SIGNAL_INFO_LEN) => return ReceivedSignal::from_record(info),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                _ => return pending().await,
            }

            // An error is returned by the next read, too.
            let _ = self.0.readable().await;
        }
    }

    /// Waits for the next signal that cancels a wait. Cancel safe.
    pub async fn next_terminating(&self) -> ReceivedSignal {
        loop {
            let received = self.next().await;
            if received.is_terminating() {
                return received;
            }
            if received.is_suspend() {
                suspend(false);
            }
        }
    }
}

/// Returns a function that waits for one of these signals, which must be blocked in every thread.
///
/// # Errors
/// Errors of the operating system.
pub fn blocking_reader(signals: &[i32]) -> io::Result<impl Fn() -> ReceivedSignal + Send + use<>> {
    let file = SignalFile::open(signals)?;
    Ok(move || {
        loop {
            if let Some(received) = file.next() {
                return received;
            }
            let _ = poll(&mut [PollFd::new(&file, PollFlags::IN)], None);
        }
    })
}

/// Stops this process, or its whole group, by SIGTSTP. Returns when it is continued, or at once if
/// no shell could continue it (an orphaned group).
pub fn suspend(whole_group: bool) {
    let sigtstp = SigSet::from(Signal::SIGTSTP);
    let Ok(previous) = sigtstp.thread_swap_mask(SigmaskHow::SIG_UNBLOCK) else {
        return;
    };

    // The system sends a signal for process 0 to our own process group.
    let receiver = if whole_group {
        Pid::from_raw(0)
    } else {
        Pid::this()
    };
    os::with_default_action(Signal::SIGTSTP, || {
        let _ = kill(receiver, Signal::SIGTSTP);
    });

    if previous.contains(Signal::SIGTSTP) {
        let _ = sigtstp.thread_block();
    }
}

/// Raises SIGINT in this process, or its whole group, as callers expect of an interrupted program.
pub fn die_of_interrupt(whole_group: bool) {
    let _ = SigSet::from(Signal::SIGINT).thread_unblock();
    os::with_default_action(Signal::SIGINT, || {
        if whole_group {
            let _ = kill(Pid::from_raw(0), Signal::SIGINT);
        }
        let _ = raise(Signal::SIGINT);
    });
}

/// Returns the name of a signal.
pub fn name(number: i32) -> String {
    Signal::try_from(number).map_or_else(
        |_| format!("signal {number}"),
        |signal| signal.as_str().to_owned(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocked_signal_is_read_and_old_mask_is_returned() {
        let previous = block(&[libc::SIGUSR1]).unwrap();
        assert!(!previous.contains(&libc::SIGUSR1));
        assert!(block(&[libc::SIGUSR2]).unwrap().contains(&libc::SIGUSR1));
        let signals = SignalFile::open(&[libc::SIGUSR1]).unwrap();
        assert_eq!(signals.next(), None);
        raise(Signal::SIGUSR1).unwrap();
        assert_eq!(
            signals.next(),
            Some(ReceivedSignal {
                signal: libc::SIGUSR1,
                from_terminal: false
            })
        );
        to_sigset(previous).thread_set_mask().unwrap();
    }
}
