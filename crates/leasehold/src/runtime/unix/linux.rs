//! The clock and the alarm of Linux.

#[cfg(feature = "sqlite")]
use crate::runtime::boot_clock::{BootClock, HOST_NAMESPACE};
use leasehold_core::Instant;
use rustix::time::{ClockId, Itimerspec, Timespec};
use rustix::time::{
    TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, timerfd_create, timerfd_settime,
};
use std::io;

/// The clock for leases. It keeps counting while the machine is suspended, as a store's clock does.
pub(super) const CLOCK: ClockId = ClockId::Boottime;

/// Identifies the clock that all processes of this boot share. Needs `/proc`.
#[cfg(feature = "sqlite")]
pub(crate) fn boot_clock() -> io::Result<BootClock> {
    use std::os::unix::fs::MetadataExt;

    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
    let id_of = |namespace: u64| format!("{}/{namespace}", boot.trim());
    let inode = |path: &str| std::fs::metadata(path).map_or(0, |metadata| metadata.ino());

    // Kernels without time namespaces have one clock for all.
    let namespace = inode("/proc/self/ns/time");
    if namespace == 0 || namespace == HOST_NAMESPACE {
        return Ok(BootClock::unshifted(id_of(namespace)));
    }

    // The kernel shows the offsets of the namespace that children would get. If this process's own
    // offset is unknown, its clock is comparable only within its namespace.
    let shows_own_offsets = inode("/proc/self/ns/time_for_children") == namespace;
    let offsets = std::fs::read_to_string("/proc/self/timens_offsets").unwrap_or_default();
    let Some(offset_ns) = parse_offset(&offsets).filter(|_| shows_own_offsets) else {
        return Ok(BootClock::unshifted(id_of(namespace)));
    };

    Ok(BootClock {
        id: id_of(HOST_NAMESPACE),
        namespace_id: Some(id_of(namespace)),
        offset_ns,
    })
}

/// Returns the offset of [`CLOCK`] from the host's, in nanoseconds; see `time_namespaces(7)`.
#[cfg(feature = "sqlite")]
fn parse_offset(offsets: &str) -> Option<i64> {
    let line = offsets
        .lines()
        .find_map(|line| line.strip_prefix("boottime"))?;
    let mut fields = line.split_whitespace();
    let seconds: i64 = fields.next()?.parse().ok()?;
    let nanos: i64 = fields.next()?.parse().ok()?;
    seconds.checked_mul(1_000_000_000)?.checked_add(nanos)
}

/// A timer of the suspend-counting clock that one thread waits on and any thread sets.
#[derive(Debug)]
pub(crate) struct Alarm {
    timer: rustix::fd::OwnedFd,
}

impl Alarm {
    /// Creates an unset alarm.
    pub(crate) fn new() -> io::Result<Alarm> {
        Ok(Alarm {
            timer: timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::CLOEXEC)?,
        })
    }

    /// Sets the alarm, replacing any previous time.
    pub(crate) fn set(&self, at: Instant) {
        // A time of zero would disarm the timer, instead of firing it at once.
        let nanos = at.as_nanos().clamp(1, i64::MAX as u64);
        let it_value = Timespec {
            tv_sec: (nanos / 1_000_000_000) as _,
            tv_nsec: (nanos % 1_000_000_000) as _,
        };
        let it_interval = Timespec {
            tv_sec: 0,
            tv_nsec: 0,
        };

        timerfd_settime(
            &self.timer,
            TimerfdTimerFlags::ABSTIME,
            &Itimerspec {
                it_interval,
                it_value,
            },
        )
        .expect("the timer is open and the time is valid");
    }

    /// Blocks until the alarm fires.
    pub(crate) fn wait(&self) {
        let mut count = [0; 8];
        // An interrupted read only causes an early check, which is harmless.
        let _ = rustix::io::read(&self.timer, &mut count);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::boottime;
    use std::time::Duration;

    #[cfg(feature = "sqlite")]
    #[test]
    fn offset_is_that_of_the_boot_clock() {
        assert_eq!(
            parse_offset("monotonic  9  0\nboottime  -2  5\n"),
            Some(-1_999_999_995)
        );
        assert_eq!(parse_offset("monotonic  0  0\n"), None);
    }

    #[test]
    fn alarm_does_not_fire_early() {
        let alarm = Alarm::new().unwrap();
        let at = boottime() + Duration::from_millis(20);
        alarm.set(at);
        alarm.wait();
        assert!(boottime() >= at);
    }
}
