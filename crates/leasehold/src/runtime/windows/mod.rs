//! The Windows implementation, with the same items as `unix`.

#[cfg(feature = "sqlite")]
pub(crate) mod datagrams;
#[cfg(feature = "sqlite")]
pub(crate) mod files;
#[allow(dead_code, reason = "each store uses a part")]
pub(crate) mod user_paths;

#[cfg(feature = "sqlite")]
use crate::runtime::boot_clock::BootClock;
use leasehold_core::Instant;
use std::io;
use std::sync::LazyLock;
use windows_sys::Win32::System::Performance::{QueryPerformanceCounter, QueryPerformanceFrequency};
use windows_sys::Win32::System::SystemInformation::{ComputerNameDnsHostname, GetComputerNameExW};

/// Returns the current time on a monotonic clock that counts suspend.
// The performance counter is the same in all processes, and includes standby and hibernation:
// https://learn.microsoft.com/windows/win32/sysinfo/acquiring-high-resolution-time-stamps
pub(super) fn now() -> Instant {
    static TICKS_PER_SECOND: LazyLock<i64> = LazyLock::new(|| {
        let mut frequency = 0;
        // SAFETY: the call writes one number. It cannot fail.
        unsafe { QueryPerformanceFrequency(&mut frequency) };
        frequency
    });

    let mut ticks = 0;
    // SAFETY: as above.
    unsafe { QueryPerformanceCounter(&mut ticks) };
    let nanos = i128::from(ticks) * 1_000_000_000 / i128::from(*TICKS_PER_SECOND);
    Instant::from_nanos(u64::try_from(nanos).unwrap_or(0))
}

/// Identifies the clock that all processes of this boot share.
#[cfg(feature = "sqlite")]
pub(crate) fn boot_clock() -> io::Result<BootClock> {
    use windows_sys::Wdk::System::SystemInformation::{
        NtQuerySystemInformation, SystemTimeOfDayInformation,
    };
    let mut fields = [0_i64; 6];
    let buffer = fields.as_mut_ptr().cast();
    let size = size_of_val(&fields) as u32;
    // SAFETY: the buffer has this size, which is that of SYSTEM_TIMEOFDAY_INFORMATION.
    if unsafe { NtQuerySystemInformation(SystemTimeOfDayInformation, buffer, size, &mut 0) } < 0 {
        return Err(io::ErrorKind::Unsupported.into());
    }

    // Setting the wall clock shifts the boot time and its bias by the same amount, so their
    // difference stays the same until the next boot.
    let [boot_time, _, _, _, bias, _] = fields;
    let id = format!("windows/{}", boot_time.wrapping_sub(bias));
    Ok(BootClock::unshifted(id))
}

/// Always succeeds: Windows has no low limit on open files.
pub(super) fn check_files() -> io::Result<()> {
    Ok(())
}

pub(crate) fn host_name() -> String {
    let mut name = [0; 256];
    let mut length = name.len() as u32;
    // SAFETY: the buffer has this length.
    if unsafe { GetComputerNameExW(ComputerNameDnsHostname, name.as_mut_ptr(), &mut length) } == 0 {
        return String::new();
    }
    String::from_utf16_lossy(&name[..length as usize])
}

/// A placeholder for a connection to a Unix socket.
#[cfg(feature = "redis")]
pub(crate) type LocalStream = tokio::io::Empty;

#[cfg(feature = "redis")]
pub(crate) async fn connect_local(_: &std::path::Path) -> io::Result<LocalStream> {
    Err(io::Error::new(
        io::ErrorKind::Unsupported,
        "Unix sockets are not supported on Windows",
    ))
}
