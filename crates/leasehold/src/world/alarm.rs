//! An alarm for systems without a timer that counts suspend.

use super::boottime;
use leasehold_core::Instant;
use std::io;
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

/// The underlying timer stops during suspend, so the alarm fires at most this late after a resume.
const SLICE: Duration = Duration::from_millis(250);

/// An alarm that one thread waits on and any thread sets.
#[derive(Debug)]
pub(crate) struct Alarm {
    at: Mutex<Instant>,
    changed: Condvar,
}

impl Alarm {
    /// Creates an unset alarm. Never fails, but has the signature of the Linux alarm.
    pub(crate) fn new() -> io::Result<Alarm> {
        Ok(Alarm { at: Mutex::new(Instant::FAR), changed: Condvar::new() })
    }

    /// Sets the alarm, replacing any previous time.
    pub(crate) fn set(&self, at: Instant) {
        *self.at.lock().unwrap_or_else(PoisonError::into_inner) = at;
        self.changed.notify_one();
    }

    /// Blocks until the alarm fires.
    pub(crate) fn wait(&self) {
        let mut at = self.at.lock().unwrap_or_else(PoisonError::into_inner);
        while *at > boottime() {
            at = if *at == Instant::FAR {
                self.changed.wait(at).unwrap_or_else(PoisonError::into_inner)
            } else {
                let left = at.since(boottime());
                self.changed
                    .wait_timeout(at, left.min(SLICE))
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
    fn an_alarm_goes_off_when_it_is_set_and_not_before() {
        let alarm = Alarm::new().unwrap();
        // Needs more than one sleep.
        let at = boottime() + SLICE + Duration::from_millis(20);
        alarm.set(at);
        alarm.wait();
        assert!(boottime() >= at);
    }

    #[test]
    fn an_alarm_that_is_set_earlier_wakes_the_thread_that_waits_on_it() {
        let alarm = Arc::new(Alarm::new().unwrap());
        let waits = Arc::clone(&alarm);
        let waiting = thread::spawn(move || waits.wait());
        alarm.set(boottime() + Duration::from_secs(3600));
        alarm.set(boottime() + Duration::from_millis(1));
        waiting.join().unwrap();
    }
}
