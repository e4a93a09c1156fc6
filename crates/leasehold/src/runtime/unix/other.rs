//! The clock of macOS and of other Unix systems except Linux.

#[cfg(feature = "sqlite")]
use crate::runtime::boot_clock::BootClock;
use rustix::time::ClockId;

/// Counts suspend on macOS.
pub(super) const CLOCK: ClockId = ClockId::Monotonic;

/// Identifies the clock that all processes of this boot share.
#[cfg(feature = "sqlite")]
pub(crate) fn boot_clock() -> std::io::Result<BootClock> {
    let sysctl = std::process::Command::new("/usr/sbin/sysctl")
        .args(["-n", "kern.bootsessionuuid"])
        .output()?;
    let id = String::from_utf8_lossy(&sysctl.stdout).trim().to_owned();
    if id.is_empty() {
        Err(std::io::ErrorKind::Unsupported.into())
    } else {
        Ok(BootClock::unshifted(id))
    }
}
