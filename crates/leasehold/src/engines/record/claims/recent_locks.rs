//! A set of locks that forgets each of them after a while.

use leasehold_core::{Instant, ResourceName};
use rustc_hash::FxHashMap;
use std::time::Duration;

const MAX_LEN: usize = 4096;

/// A hint for the choice of a request. A forgotten lock only costs its next claim another one.
#[derive(Debug, Default)]
pub(crate) struct RecentLocks {
    /// When each lock is forgotten.
    expiries: FxHashMap<ResourceName, Instant>,
}

impl RecentLocks {
    pub(crate) fn insert(&mut self, name: &ResourceName, now: Instant, ttl: Duration) {
        if self.expiries.len() == MAX_LEN {
            self.expiries.retain(|_, expiry| now < *expiry);

            // Otherwise a set that stays nearly full would be scanned again and again.
            if self.expiries.len() > MAX_LEN / 2 {
                self.expiries.clear();
            }
        }
        self.expiries.insert(name.clone(), now + ttl);
    }

    pub(crate) fn remove(&mut self, name: &ResourceName) {
        if !self.expiries.is_empty() {
            self.expiries.remove(name);
        }
    }

    pub(crate) fn contains(&self, name: &ResourceName, now: Instant) -> bool {
        self.expiries.get(name).is_some_and(|expiry| now < *expiry)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_lock_outlasts_many_that_expire() {
        let busy = ResourceName::new("busy").unwrap();
        let mut locks = RecentLocks::default();
        let mut now = Instant::from_nanos(0);
        locks.insert(&busy, now, Duration::from_hours(1));

        for number in 0..MAX_LEN * 3 {
            let name = ResourceName::new(&format!("order:{number}")).unwrap();
            locks.insert(&name, now, Duration::from_millis(10));
            assert!(locks.contains(&name, now) && locks.expiries.len() <= MAX_LEN);

            now = now + Duration::from_millis(10);
            assert!(!locks.contains(&name, now));
        }

        assert!(locks.contains(&busy, now));
    }
}
