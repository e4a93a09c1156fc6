//! The clock and the alarm of Linux.

use leasehold_core::Instant;
use rustix::time::{ClockId, Itimerspec, Timespec};
use rustix::time::{
    TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, timerfd_create, timerfd_settime,
};
use std::io;

/// The clock for leases. It keeps counting while the machine is suspended, as a store's clock does.
pub(super) const CLOCK: ClockId = ClockId::Boottime;

/// Identifies the clock that all processes of this boot and time namespace share. Needs `/proc`.
#[cfg(feature = "sqlite")]
pub(crate) fn boot_id() -> io::Result<String> {
    use std::os::unix::fs::MetadataExt;
    let id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
    // Kernels without time namespaces have one clock for all.
    let namespace = std::fs::metadata("/proc/self/ns/time").map_or(0, |metadata| metadata.ino());
    Ok(format!("{}/{namespace}", id.trim()))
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

    #[test]
    fn alarm_does_not_fire_early() {
        let alarm = Alarm::new().unwrap();
        let at = boottime() + Duration::from_millis(20);
        alarm.set(at);
        alarm.wait();
        assert!(boottime() >= at);
    }
}
