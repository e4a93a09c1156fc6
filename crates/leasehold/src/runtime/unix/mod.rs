//! The Unix implementation, with the same items as `windows`.

#[cfg(feature = "sqlite")]
pub(crate) mod datagrams;
#[cfg(feature = "sqlite")]
pub(crate) mod files;
#[cfg_attr(target_os = "linux", path = "linux.rs")]
#[cfg_attr(not(target_os = "linux"), path = "other.rs")]
mod kernel;
#[allow(dead_code, reason = "each store uses a part")]
pub(crate) mod user_paths;

#[cfg(all(target_os = "linux", not(test)))]
pub(crate) use kernel::Alarm;
#[cfg(feature = "sqlite")]
pub(crate) use kernel::boot_clock;

use leasehold_core::Instant;
use rustix::time::clock_gettime;
use std::io;
use std::os::unix::net::UnixStream;

/// Returns the current time on a monotonic clock that counts suspend.
pub(super) fn now() -> Instant {
    let now = clock_gettime(kernel::CLOCK);
    let seconds = u64::try_from(now.tv_sec).unwrap_or(0);
    let nanos = u64::try_from(now.tv_nsec).unwrap_or(0);
    Instant::from_nanos(seconds.saturating_mul(1_000_000_000).saturating_add(nanos))
}

/// Checks that there are enough file descriptors for another tokio runtime.
pub(super) fn check_files() -> io::Result<()> {
    // A poller, its waker and copies of both, and the two ends of a socket for signals.
    let pair = UnixStream::pair;
    let _files = (pair()?, pair()?, pair()?);
    Ok(())
}

pub(crate) fn host_name() -> String {
    rustix::system::uname()
        .nodename()
        .to_string_lossy()
        .into_owned()
}

#[cfg(feature = "redis")]
pub(crate) type LocalStream = tokio::net::UnixStream;

#[cfg(feature = "redis")]
pub(crate) async fn connect_local(path: &std::path::Path) -> io::Result<LocalStream> {
    LocalStream::connect(path).await
}
