//! The schedule of the faults in a run: kills and pauses in turn, evenly spaced.

use std::time::Duration;

const FAULT_INTERVAL: Duration = Duration::from_secs(7);

/// What happens to a worker while it holds a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WorkerFault {
    Kill,
    Pause,
}

/// The faults that are still to come.
#[derive(Debug)]
pub struct FaultSchedule {
    interval: Duration,
    next_at: Duration,
    next: WorkerFault,
    may_pause: bool,
}

impl FaultSchedule {
    /// Returns a schedule that has two faults even in a short run.
    pub fn new(duration: Duration, may_pause: bool) -> FaultSchedule {
        let interval = FAULT_INTERVAL.min(duration / 2);
        FaultSchedule {
            interval,
            next_at: interval / 2,
            next: WorkerFault::Kill,
            may_pause,
        }
    }

    /// True if a fault is due at this time of the run.
    pub fn is_due(&self, elapsed: Duration) -> bool {
        elapsed >= self.next_at
    }

    /// Returns the fault that is due, and schedules the next one.
    pub fn take(&mut self, elapsed: Duration) -> WorkerFault {
        let fault = self.next;
        self.next_at = elapsed + self.interval;
        self.next = match fault {
            WorkerFault::Kill if self.may_pause => WorkerFault::Pause,
            _ => WorkerFault::Kill,
        };
        fault
    }
}

#[cfg(test)]
mod tests {
    use super::WorkerFault::{Kill, Pause};
    use super::*;

    fn faults(seconds: u64, may_pause: bool) -> Vec<WorkerFault> {
        let mut schedule = FaultSchedule::new(Duration::from_secs(seconds), may_pause);
        let mut faults = Vec::new();
        for elapsed in (0..seconds * 1_000).map(Duration::from_millis) {
            if schedule.is_due(elapsed) {
                faults.push(schedule.take(elapsed));
            }
        }
        faults
    }

    #[test]
    fn kills_and_pauses_alternate() {
        assert_eq!(faults(1, true), [Kill, Pause]);
        assert_eq!(faults(30, true), [Kill, Pause, Kill, Pause]);
    }

    #[test]
    fn kills_replace_forbidden_pauses() {
        assert_eq!(faults(1, false), [Kill, Kill]);
    }
}
