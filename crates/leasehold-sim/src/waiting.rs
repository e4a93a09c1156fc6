//! Measures how much of the waiting for locks the checkers excuse.

use std::fmt;
use std::ops::AddAssign;
use std::time::Duration;

/// The time that jobs have spent in their acquires.
#[derive(Clone, Copy, Debug, Default)]
pub struct WaitingTime {
    pub(crate) total: Duration,
    /// From the start of a fault until the leases that it may have left behind have expired.
    pub(crate) in_recovery: Duration,
    /// The part of that in which the waiter's own requests may fail, or the lock has no holder.
    pub(crate) excused: Duration,
}

impl WaitingTime {
    /// The excused share of all waiting time, in percent.
    pub fn excused_percent(&self) -> f64 {
        self.percent(self.excused)
    }

    fn percent(&self, part: Duration) -> f64 {
        if self.total.is_zero() {
            0.0
        } else {
            part.div_duration_f64(self.total) * 100.0
        }
    }
}

impl AddAssign for WaitingTime {
    fn add_assign(&mut self, other: WaitingTime) {
        self.total += other.total;
        self.in_recovery += other.in_recovery;
        self.excused += other.excused;
    }
}

impl fmt::Display for WaitingTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:.1} % of the waiting time was excused, and {:.1} % fell into the recovery from a fault",
            self.excused_percent(),
            self.percent(self.in_recovery)
        )
    }
}
