//! Process support for `agent` and `serve` on Unix.

use crate::os::peer::{ClientConnection, ClientProcess, ProcessState};
use rustix::fs::{Mode, OFlags, fcntl_getfl, fcntl_setfl};
use rustix::io::Errno;
use rustix::process::{
    Pid, Resource, Rlimit, getppid, getrlimit, setpgid, setrlimit, test_kill_process,
};
use rustix::stdio::{dup2_stderr, dup2_stdout};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use tokio::net::unix::pipe::{Receiver, Sender};
use tokio::signal::unix::{SignalKind, signal};

/// Returns how many files this process may open; `None` without a limit.
pub fn file_limit() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

/// Raises the limit of open files to the hard limit.
pub fn raise_file_limit() {
    let files = getrlimit(Resource::Nofile);
    let _ = setrlimit(
        Resource::Nofile,
        Rlimit {
            current: files.maximum,
            ..files
        },
    );
}

/// Leaves the caller's process group.
pub fn leave_group() {
    let _ = setpgid(None, None);
}

/// Makes stdout (1) or stderr (2) append to `path`, or discard its output if that cannot be opened.
pub fn redirect_output(descriptor: i32, path: &str) {
    // A full pipe must not block this process, and a terminal must not become its own.
    let flags = OFlags::WRONLY | OFlags::APPEND | OFlags::NONBLOCK | OFlags::NOCTTY;
    let open = |path| rustix::fs::open(path, flags | OFlags::CLOEXEC, Mode::empty());
    let Ok(file) = open(path).or_else(|_| open("/dev/null")) else {
        return;
    };

    let _ = if descriptor == libc::STDOUT_FILENO {
        dup2_stdout(file)
    } else {
        dup2_stderr(file)
    };
}

/// Waits for the first SIGTERM or SIGINT from now on. Returns true if it is SIGINT.
///
/// # Errors
/// Errors of the operating system.
pub fn shutdown_signal() -> io::Result<impl Future<Output = bool>> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => false,
            _ = interrupt.recv() => true,
        }
    })
}

/// Like [`shutdown_signal`], but also waits for SIGHUP, and ignores SIGQUIT, SIGUSR1 and SIGUSR2.
///
/// # Errors
/// Errors of the operating system.
pub fn agent_shutdown_signal() -> io::Result<impl Future<Output = bool>> {
    let shutdown = shutdown_signal()?;
    let mut hang_up = signal(SignalKind::hangup())?;

    // These signals are meant for the client, but may be sent to the agent too: Java dumps its
    // threads on SIGQUIT, and gunicorn, uWSGI and Node use them for reloads and the like. Tokio's
    // handler stays installed when its stream is dropped, so they no longer terminate the agent.
    for ignored in [
        SignalKind::quit(),
        SignalKind::user_defined1(),
        SignalKind::user_defined2(),
    ] {
        drop(signal(ignored)?);
    }

    Ok(async move {
        tokio::select! {
            is_interrupt = shutdown => is_interrupt,
            _ = hang_up.recv() => false,
        }
    })
}

/// The standard input and output, as a connection.
pub struct StandardStreams {
    // This field must be dropped first. If both streams are one terminal, they share their flags,
    // and only `input`, which was changed first, has saved the original ones.
    output: NonBlockingFd,
    input: NonBlockingFd,
}

impl StandardStreams {
    /// Makes both streams non-blocking until this is dropped.
    ///
    /// # Errors
    /// Errors of the operating system.
    pub fn new() -> io::Result<StandardStreams> {
        let input = NonBlockingFd::new(io::stdin().as_fd())?;
        Ok(StandardStreams {
            output: NonBlockingFd::new(io::stdout().as_fd())?,
            input,
        })
    }

    /// Returns the connection to the process that started this one.
    ///
    /// # Errors
    /// Permission denied for a regular file, which cannot be polled.
    pub fn connection(&self) -> io::Result<ClientConnection<Receiver, Sender>> {
        let pid = getppid().map(|pid| pid.as_raw_nonzero().get());
        Ok(ClientConnection {
            input: Receiver::from_file_unchecked(self.input.file()?)?,
            output: Sender::from_file_unchecked(self.output.file()?)?,
            process: ClientProcess {
                pid,
                is_client: false,
            },
            foreign_to_uid: None,
        })
    }
}

/// Restores the flags on drop: a terminal is shared, and later programs would lose output.
struct NonBlockingFd {
    fd: OwnedFd,
    original_flags: OFlags,
}

impl NonBlockingFd {
    fn new(original: BorrowedFd<'_>) -> io::Result<NonBlockingFd> {
        let fd = original.try_clone_to_owned()?;
        let original_flags = fcntl_getfl(&fd)?;
        fcntl_setfl(&fd, original_flags | OFlags::NONBLOCK)?;
        Ok(NonBlockingFd { fd, original_flags })
    }

    fn file(&self) -> io::Result<File> {
        Ok(File::from(self.fd.try_clone()?))
    }
}

impl Drop for NonBlockingFd {
    fn drop(&mut self) {
        let _ = fcntl_setfl(&self.fd, self.original_flags);
    }
}

/// Returns the state of a process.
pub fn process_state(pid: i32) -> ProcessState {
    let Some(process) = Pid::from_raw(pid.max(0)) else {
        return ProcessState::Running;
    };
    if test_kill_process(process) == Err(Errno::SRCH) {
        return ProcessState::Exited;
    }

    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    // The name of the program comes first, in parentheses, and may contain any character.
    let mut fields = stat
        .rsplit_once(") ")
        .map_or("", |(_, rest)| rest)
        .split(' ');
    let state = fields.next();
    // The state is field 3 of `/proc/PID/stat`, and the number of threads is field 20.
    let threads = fields.nth(16);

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
    fn own_and_unknown_processes_count_as_running() {
        for pid in [std::process::id().try_into().unwrap(), 0, -1] {
            assert_eq!(process_state(pid), ProcessState::Running);
        }
    }

    #[test]
    fn reaped_child_has_exited() {
        let mut child = Command::new("true").spawn().unwrap();
        child.wait().unwrap();

        assert_eq!(
            process_state(child.id().try_into().unwrap()),
            ProcessState::Exited
        );
    }
}
