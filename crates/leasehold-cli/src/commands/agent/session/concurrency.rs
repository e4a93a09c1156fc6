//! Finds out that a client which holds one lock and waits for another is not blocked. Pure.
//!
//! A monitor misses short holds, so it would take such a client for part of a deadlock.

use leasehold::{ClaimId, Instant};
use std::time::Duration;

/// The time between two samples. Two of them pass before a monitor reports a deadlock.
const EVERY: Duration = Duration::from_secs(2);

/// The time between two notices, which is less than the life of one.
const REPEAT: Duration = Duration::from_secs(25);

/// The request ids of a connection's first hold and first wait, and the claim of its latest grant.
pub type ClaimSample = ((u64, u64), ClaimId);

/// Compares samples of one connection.
pub struct ConcurrencyProbe {
    due: Instant,
    last: Option<ClaimSample>,
}

impl ConcurrencyProbe {
    /// A probe whose first sample is due `now`.
    pub fn new(now: Instant) -> ConcurrencyProbe {
        ConcurrencyProbe { due: now, last: None }
    }

    /// Takes a sample if one is due. Returns a claim that was granted while a hold and a wait lasted.
    pub fn check(
        &mut self,
        now: Instant,
        sample: impl FnOnce() -> Option<ClaimSample>,
    ) -> Option<ClaimId> {
        if now < self.due {
            return None;
        }
        let before = std::mem::replace(&mut self.last, sample());
        let found = before.zip(self.last).filter(|(old, new)| old.0 == new.0 && old.1 != new.1);
        self.due = now + if found.is_some() { REPEAT } else { EVERY };
        found.map(|(_, (_, claim))| claim)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the seconds of a minute at which a notice is due.
    fn notices(wait: fn(u64) -> u64, grant: fn(u64) -> u64) -> Vec<u64> {
        let start = Instant::from_nanos(0);
        let mut probe = ConcurrencyProbe::new(start);
        let is_due = |&at: &u64| {
            let sample = || Some(((1, wait(at)), ClaimId::new(1, grant(at))));
            probe.check(start + Duration::from_secs(at), sample).is_some()
        };
        (0..60).filter(is_due).collect()
    }

    #[test]
    fn only_grants_during_a_long_wait_are_reported_and_rarely() {
        assert_eq!(notices(|_| 2, |at| at), [2, 27, 52]);
        assert_eq!(notices(|_| 2, |_| 1), [0_u64; 0]);
        assert_eq!(notices(|at| at, |at| at), [0_u64; 0]);
    }
}
