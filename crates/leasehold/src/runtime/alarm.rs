//! An alarm for systems without a timer that counts suspend.
//!
//! The deadline thread sleeps on it until a lease expires. Leases keep running while the machine is
//! suspended, so the alarm sleeps in short steps, and checks `boottime`, which counts suspend.

use super::boottime;
use leasehold_core::Instant;
use std::io;
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

/// The underlying timer stops during suspend, so the alarm fires at most this late after a resume.
const MAX_SLEEP: Duration = Duration::from_millis(250);

/// An alarm that one thread waits on and any thread sets.
#[derive(Debug)]
pub(crate) struct Alarm {
    deadline: Mutex<Instant>,
    changed: Condvar,
}

impl Alarm {
    /// Creates an unset alarm. Never fails, but has the signature of the Linux alarm.
    pub(crate) fn new() -> io::Result<Alarm> {
        Ok(Alarm {
            deadline: Mutex::new(Instant::FAR),
            changed: Condvar::new(),
        })
    }

    /// Sets the alarm, replacing any previous time.
    pub(crate) fn set(&self, at: Instant) {
        *self.deadline.lock().unwrap_or_else(PoisonError::into_inner) = at;
        self.changed.notify_one();
    }

    /// Blocks until the alarm fires.
    pub(crate) fn wait(&self) {
        let mut at = self.deadline.lock().unwrap_or_else(PoisonError::into_inner);
        while *at > boottime() {
            at = if *at == Instant::FAR {
                self.changed
                    .wait(at)
                    .unwrap_or_else(PoisonError::into_inner)
            } else {
                let remaining = at.since(boottime());
                self.changed
                    .wait_timeout(at, remaining.min(MAX_SLEEP))
                    .unwrap_or_else(PoisonError::into_inner)
                    .0
            };
        }

        *at = Instant::FAR;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::thread;

    #[test]
    fn alarm_does_not_fire_early() {
        let alarm = Alarm::new().unwrap();
        // Needs more than one sleep.
        let at = boottime() + MAX_SLEEP + Duration::from_millis(20);
        alarm.set(at);
        alarm.wait();
        assert!(boottime() >= at);
    }

    #[test]
    fn setting_earlier_time_wakes_waiting_thread() {
        let alarm = Arc::new(Alarm::new().unwrap());
        let shared = Arc::clone(&alarm);
        let waiter = thread::spawn(move || shared.wait());
        alarm.set(boottime() + Duration::from_hours(1));
        alarm.set(boottime() + Duration::from_millis(1));
        waiter.join().unwrap();
    }
}
