//! The system calls of an init process on Linux. They cover real-time signals, which have no names.

use super::Pid;
use nix::errno::Errno;
use nix::sys::signal::{SigHandler, SigSet, SigmaskHow, Signal, signal};
use std::ffi::{CStr, OsStr};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{self, PathBuf};
use std::ptr;
use std::time::Duration;

/// Blocks all signals, for [`wait_for_signal`]. Returns the previous mask.
///
/// # Errors
/// Errors of the operating system.
pub fn take_over_signals() -> io::Result<SigSet> {
    let previous = SigSet::all().thread_swap_mask(SigmaskHow::SIG_BLOCK)?;

    // If SIGCHLD was inherited as ignored, the kernel would discard the command's exit status.
    // SAFETY: the default action runs no handler.
    unsafe { signal(Signal::SIGCHLD, SigHandler::SigDfl) }?;
    Ok(previous)
}

/// Returns the next signal; `None` after the timeout, or if the call was interrupted.
pub fn wait_for_signal(timeout: Option<Duration>) -> Option<i32> {
    let timeout = timeout.map(|timeout| libc::timespec {
        tv_sec: timeout.as_secs() as _,
        tv_nsec: timeout.subsec_nanos() as _,
    });
    let timeout = timeout.as_ref().map_or(ptr::null(), ptr::from_ref);

    // SAFETY: the set is valid for the call, and each of the other pointers is valid or null.
    let signal = unsafe { libc::sigtimedwait(SigSet::all().as_ref(), ptr::null_mut(), timeout) };
    (signal > 0).then_some(signal)
}

/// Sends a signal by its number.
///
/// # Errors
/// The process does not exist, or belongs to another user.
pub fn send_signal(pid: Pid, signal: i32) -> io::Result<()> {
    // SAFETY: the call takes no pointers.
    Errno::result(unsafe { libc::kill(pid.as_raw_nonzero().get(), signal) })?;
    Ok(())
}

/// Sends a signal by its number to a process group.
///
/// # Errors
/// No process of the group has received it.
pub fn send_group_signal(group: Pid, signal: i32) -> io::Result<()> {
    // SAFETY: the call takes no pointers.
    Errno::result(unsafe { libc::killpg(group.as_raw_nonzero().get(), signal) })?;
    Ok(())
}

/// Returns a path by which other processes can start this executable, also without `/proc`.
pub fn own_path() -> PathBuf {
    if let Ok(path) = std::env::current_exe() {
        return path;
    }

    // SAFETY: the call takes no pointers.
    let address = unsafe { libc::getauxval(libc::AT_EXECFN) } as *const libc::c_char;
    if address.is_null() {
        return super::own_executable();
    }

    // SAFETY: the kernel has put the path of `execve` on the initial stack, as a C string.
    let path = OsStr::from_bytes(unsafe { CStr::from_ptr(address) }.to_bytes());
    path::absolute(path).unwrap_or_else(|_| path.into())
}
