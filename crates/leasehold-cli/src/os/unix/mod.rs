//! The system calls of Unix.
//!
//! `linux` has the Linux-specific calls, and `portable` their POSIX equivalents.

pub mod child_process;
pub mod files;
#[cfg(target_os = "linux")]
pub mod init;
#[cfg(target_os = "linux")]
mod linux;
pub mod listener;
mod portable;
pub mod service;
pub mod shell;
pub mod signals;

#[cfg(target_os = "linux")]
pub use linux::clock_correction;
pub use rustix::process::{Pid, getpid as own_pid};

use leasehold::Instant;
use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, sigaction};
use rustix::io::{FdFlags, fcntl_setfd};
use rustix::process::{getpriority_process, setpriority_process};
use rustix::time::{ClockId, clock_gettime};
use std::ffi::{CStr, CString};
use std::fs::File;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, FromRawFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

/// The clock of all deadlines. It also counts while the host is suspended.
#[cfg(target_os = "linux")]
const CLOCK: ClockId = ClockId::Boottime;
#[cfg(not(target_os = "linux"))]
const CLOCK: ClockId = ClockId::Monotonic;

/// The error number for too many open files.
pub const TOO_MANY_FILES: i32 = libc::EMFILE;

/// The size of a signal record: that of Linux's `signalfd_siginfo`.
pub const SIGNAL_INFO_LEN: usize = 128;

/// True if the Linux-specific calls are used. Tests of a debug build can select the portable ones.
pub fn uses_linux_calls() -> bool {
    cfg!(target_os = "linux")
        && !(cfg!(debug_assertions) && std::env::var_os("LEASEHOLD_PORTABLE").is_some())
}

/// Returns the current time on the deadline clock.
pub fn now() -> Instant {
    let now = clock_gettime(CLOCK);
    Instant::from_nanos(now.tv_sec as u64 * 1_000_000_000 + now.tv_nsec as u64)
}

/// Returns the path of this executable.
pub fn own_executable() -> PathBuf {
    // On Linux, this also works if the file was replaced meanwhile.
    let proc_exe = PathBuf::from("/proc/self/exe");
    if proc_exe.exists() {
        return proc_exe;
    }

    let argv0 = || std::env::args_os().next().unwrap_or_default().into();
    std::env::current_exe().unwrap_or_else(|_| argv0())
}

/// Opens `/dev/null`.
///
/// # Errors
/// The error names the device, since a minimal container may lack it.
pub fn open_dev_null() -> io::Result<File> {
    let opened = File::options().read(true).write(true).open("/dev/null");
    opened.map_err(|error| io::Error::new(error.kind(), format!("/dev/null: {error}")))
}

/// Takes ownership of a descriptor inherited from the parent, and sets it to close on exec.
///
/// # Errors
/// Fails if there is no such descriptor.
pub fn take_inherited_fd(fd: i32) -> io::Result<OwnedFd> {
    // SAFETY: the call only checks that the descriptor exists.
    if unsafe { libc::fcntl(fd, libc::F_GETFD) } < 0 {
        return Err(io::Error::last_os_error());
    }

    // SAFETY: the descriptor is open, and by the protocol of the hidden subcommand nothing else in
    // this process owns it.
    let fd = unsafe { OwnedFd::from_raw_fd(fd) };
    fcntl_setfd(&fd, FdFlags::CLOEXEC)?;
    Ok(fd)
}

/// Makes `command` start with this mask, after `prepare` has run in the new process. On Linux, the
/// kernel kills the command if this process is killed.
///
/// `prepare` runs between fork and exec. If this process has other threads, it must only make system
/// calls: no allocation, no lock.
pub fn before_exec(
    command: &mut Command,
    mask: SigSet,
    prepare: impl Fn() + Send + Sync + 'static,
) {
    #[cfg(target_os = "linux")]
    let is_linux = uses_linux_calls();
    let hook = move || {
        #[cfg(target_os = "linux")]
        if is_linux {
            linux::die_with_parent();
        }
        prepare();
        Ok(mask.thread_set_mask()?)
    };

    // SAFETY: the hook itself only makes system calls, and `prepare` follows the rule above.
    unsafe { command.pre_exec(hook) };
}

/// Sets these variables to the id of this process, for the program that it executes next.
///
/// Must run between fork and exec of a single-threaded process. It allocates and calls `setenv`,
/// which could deadlock if another thread had held their locks at the fork.
pub fn set_to_own_pid(variables: &[&CStr]) {
    if variables.is_empty() {
        return;
    }

    let pid = CString::new(std::process::id().to_string()).expect("digits have no NUL byte");
    for name in variables {
        // SAFETY: both are C strings, and no other thread reads the environment.
        unsafe { libc::setenv(name.as_ptr(), pid.as_ptr(), 1) };
    }

    // systemd's optional LISTEN_PIDFDID identifies the same process as LISTEN_PID, so it would
    // still name the old one.
    //
    // SAFETY: as above.
    unsafe { libc::unsetenv(c"LISTEN_PIDFDID".as_ptr()) };
}

/// Gives a process the highest priority if this user may do that; `None` means this process.
/// Returns its earlier niceness.
pub fn raise_priority(pid: Option<Pid>) -> i32 {
    let niceness = getpriority_process(pid).unwrap_or(0);
    // Most users may not do this. Then the process keeps its normal priority.
    let _ = setpriority_process(pid, -20);
    niceness
}

/// Restores the earlier niceness of this process. Safe between fork and exec.
pub fn restore_priority(niceness: i32) {
    // This only undoes `raise_priority`, and any user may lower a priority.
    let _ = setpriority_process(None, niceness);
}

/// Returns this process's group; `None` if it is outside our pid namespace, as for the first
/// process of a container. Safe between fork and exec.
pub fn own_group() -> Option<Pid> {
    Pid::from_raw(nix::unistd::getpgrp().as_raw())
}

/// Returns the shell's process group for this job, and whether this process leads it.
pub fn shell_job() -> (i32, bool) {
    (
        own_group().map_or(0, |group| group.as_raw_nonzero().get()),
        own_group() == Some(own_pid()),
    )
}

/// Makes this process a subreaper, which adopts orphaned descendants, where that is supported.
///
/// # Errors
/// Errors of the operating system.
pub fn adopt_orphans() -> io::Result<()> {
    #[cfg(target_os = "linux")]
    rustix::process::set_child_subreaper(Some(rustix::process::getpid())).map_err(|error| {
        let reason = "without it the command could outlive the lock, and some emulators lack it";
        io::Error::other(format!("PR_SET_CHILD_SUBREAPER: {error}; {reason}"))
    })?;
    Ok(())
}

/// Returns true if this process ignores a signal.
pub fn is_ignored(signal: i32) -> bool {
    // SAFETY: the fields are integers and a signal set, for which zero is valid.
    let mut action: libc::sigaction = unsafe { MaybeUninit::zeroed().assume_init() };
    // SAFETY: the structure is valid for writes. Without a new action, the call changes nothing.
    let result = unsafe { libc::sigaction(signal, std::ptr::null(), &mut action) };
    result == 0 && action.sa_sigaction == libc::SIG_IGN
}

/// Runs `work` with the signal's default action installed, unless the signal is ignored.
pub fn with_default_action(signal: Signal, work: impl FnOnce()) {
    if is_ignored(signal as i32) {
        return work();
    }

    let default = SigAction::new(SigHandler::SigDfl, SaFlags::empty(), SigSet::empty());
    // SAFETY: the default action runs no handler.
    let previous = unsafe { sigaction(signal, &default) };

    work();

    if let Ok(previous) = previous {
        // SAFETY: this restores the previous action.
        let _ = unsafe { sigaction(signal, &previous) };
    }
}

/// Opens a file from which these signals can be read, as records whose first field is the number.
/// They must be blocked in every thread, or not have arrived yet.
///
/// # Errors
/// Errors of the operating system.
pub fn signal_file(signals: &SigSet) -> io::Result<File> {
    #[cfg(target_os = "linux")]
    if uses_linux_calls() {
        return linux::signal_file(signals);
    }
    portable::signal_file(signals)
}

/// Returns true if a key of the terminal sent this signal. `code` is the `ssi_code` of its record,
/// which on Linux tells the kernel's terminal driver from a process that called `kill`.
pub fn is_from_terminal(signal: i32, code: i32) -> bool {
    #[cfg(target_os = "linux")]
    if uses_linux_calls() {
        return code == libc::SI_KERNEL;
    }
    let _ = code;
    portable::is_from_terminal(signal)
}

/// Wakes a `poll` at an instant, on the clock that counts suspend.
#[derive(Debug)]
pub struct PollTimer {
    /// `None` where the system has no such timer.
    file: Option<OwnedFd>,
}

impl PollTimer {
    /// Without a timer, this bounds how late a `poll` returns after a suspend.
    const MAX_POLL_TIMEOUT: Duration = Duration::from_millis(250);

    /// Creates a disarmed timer.
    ///
    /// # Errors
    /// Errors of the operating system.
    pub fn new() -> io::Result<PollTimer> {
        #[cfg(target_os = "linux")]
        if uses_linux_calls() {
            return Ok(PollTimer {
                file: Some(linux::create_timer()?),
            });
        }
        Ok(PollTimer { file: None })
    }

    /// Arms the timer. Returns the timeout that `poll` needs if the timer cannot wake it.
    pub fn set(&self, at: Instant) -> Option<Duration> {
        #[cfg(target_os = "linux")]
        if let Some(file) = &self.file {
            linux::set_timer(file, at);
            return None;
        }
        (at != Instant::FAR).then(|| at.since(now()).min(PollTimer::MAX_POLL_TIMEOUT))
    }

    /// Returns the descriptor to poll.
    pub fn fd(&self) -> Option<BorrowedFd<'_>> {
        self.file.as_ref().map(AsFd::as_fd)
    }
}

/// Sets the name of this process in process lists, where that is supported.
pub fn set_process_name(name: &str) {
    #[cfg(target_os = "linux")]
    linux::set_process_name(name);
    #[cfg(not(target_os = "linux"))]
    let _ = name;
}
