//! The system calls of Windows.

pub mod child_process;
pub mod command;
pub mod files;
pub mod job;
pub mod listener;
pub mod service;
pub mod shell;
pub mod signals;

use leasehold::Instant;
use std::ffi::OsStr;
use std::io;
use std::os::windows::ffi::OsStrExt;
use std::os::windows::io::{FromRawHandle, OwnedHandle};
use std::sync::LazyLock;
use windows_sys::Win32::Foundation::{HANDLE, INVALID_HANDLE_VALUE};
use windows_sys::Win32::System::Performance::{QueryPerformanceCounter, QueryPerformanceFrequency};
use windows_sys::Win32::System::Threading::{
    GetCurrentThread, SetThreadPriority, THREAD_PRIORITY_TIME_CRITICAL,
};
use windows_sys::core::BOOL;

/// The id of a process.
pub type Pid = u32;

/// The error number for too many open files: `WSAEMFILE`.
pub const TOO_MANY_FILES: i32 = 10024;

/// Returns the current time on the deadline clock, which the library uses too.
pub fn now() -> Instant {
    static TICKS_PER_SECOND: LazyLock<i64> = LazyLock::new(|| {
        let mut frequency = 0;
        // SAFETY: the call writes one number. It cannot fail.
        unsafe { QueryPerformanceFrequency(&mut frequency) };
        frequency
    });

    let mut ticks = 0;
    // SAFETY: as above.
    unsafe { QueryPerformanceCounter(&mut ticks) };
    Instant::from_nanos((i128::from(ticks) * 1_000_000_000 / i128::from(*TICKS_PER_SECOND)) as u64)
}

/// Returns the id of this process.
pub fn own_pid() -> Pid {
    std::process::id()
}

/// Returns no process group, since Windows has no job control.
pub fn shell_job() -> (i32, bool) {
    (0, false)
}

/// Gives this thread the highest priority that any user may choose. No new process inherits it.
pub fn raise_priority() {
    // SAFETY: the handle of the current thread is always valid.
    unsafe { SetThreadPriority(GetCurrentThread(), THREAD_PRIORITY_TIME_CRITICAL) };
}

fn check_bool(result: BOOL) -> io::Result<()> {
    if result == 0 {
        Err(io::Error::last_os_error())
    } else {
        Ok(())
    }
}

/// Takes ownership of the handle that a call has returned, or returns the call's error.
///
/// # Safety
/// Nothing else may close the handle.
unsafe fn own_handle(handle: HANDLE) -> io::Result<OwnedHandle> {
    if handle.is_null() || handle == INVALID_HANDLE_VALUE {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: by this function's rule.
    Ok(unsafe { OwnedHandle::from_raw_handle(handle) })
}

/// Encodes a string as NUL-terminated UTF-16.
fn to_wide(text: impl AsRef<OsStr>) -> Vec<u16> {
    text.as_ref().encode_wide().chain([0]).collect()
}

#[cfg(test)]
mod tests {
    use leasehold::internal::Runtime;

    #[test]
    fn clock_matches_library_clock() {
        let runtime = Runtime::with_thread("clock").unwrap();
        let before = runtime.now();
        let ours = super::now();
        let after = runtime.now();
        assert!(before <= ours && ours <= after);
        runtime.stop();
    }
}
