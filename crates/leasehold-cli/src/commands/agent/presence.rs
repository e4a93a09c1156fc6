//! Limits how long an agent outlives its clients.
//!
//! The agent releases the locks of a client that has gone, and retries during an outage for as long
//! as they last, which can be a day. That is cheap for a few locks, and frees them when the store
//! returns. So the agent gives up sooner the more releases it has to repeat.

use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// How long the agent retries without progress at least. The default TTL is over by then.
const MIN_CLEANUP_TIMEOUT: Duration = Duration::from_mins(1);

/// Limits the sum of the times for which all pending releases are retried: a day for ten of them.
const TOTAL_RETRY_LIMIT: Duration = Duration::from_hours(10 * 24);

const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// What an agent still has to stay for.
#[derive(Default)]
pub struct Presence {
    /// The clients that may still work under their locks.
    pub clients: Counter,
    /// The locks that are being released.
    pub releases: Counter,
}

/// Counts unfinished work.
#[derive(Default)]
pub struct Counter(watch::Sender<usize>);

/// Stays in its [`Counter`] until it is dropped.
pub struct CounterGuard {
    total: watch::Sender<usize>,
    amount: usize,
}

impl Presence {
    /// Waits until no client is left, and no release has finished for too long.
    pub async fn cleanup_timeout(&self) {
        let mut clients = self.clients.0.subscribe();
        let mut stalled_for = Duration::ZERO;

        loop {
            let _ = clients.wait_for(|count| *count == 0).await;
            let pending = self.releases.get();
            let had_client = timeout(PROGRESS_INTERVAL, clients.changed()).await.is_ok();
            if had_client || self.releases.get() != pending {
                stalled_for = Duration::ZERO;
                continue;
            }

            stalled_for += PROGRESS_INTERVAL;
            if should_give_up(stalled_for, pending) {
                return;
            }
        }
    }
}

fn should_give_up(stalled_for: Duration, releases: usize) -> bool {
    stalled_for >= MIN_CLEANUP_TIMEOUT && stalled_for.mul_f64(releases as f64) >= TOTAL_RETRY_LIMIT
}

impl Counter {
    /// Adds `amount` until the result is dropped.
    pub fn add(&self, amount: usize) -> CounterGuard {
        let total = self.0.clone();
        total.send_modify(|count| *count += amount);
        CounterGuard { total, amount }
    }

    fn get(&self) -> usize {
        *self.0.borrow()
    }
}

impl Drop for CounterGuard {
    fn drop(&mut self) {
        self.total.send_modify(|count| *count -= self.amount);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_releases_are_retried_for_as_long_as_any_lease() {
        for (releases, seconds, expected) in [
            (9, 86_400, false),
            (1000, 600, false),
            (1000, 900, true),
            (20_000, 55, false),
            (20_000, 60, true),
        ] {
            let gives_up = should_give_up(Duration::from_secs(seconds), releases);
            assert_eq!(gives_up, expected, "{releases} after {seconds} s");
        }
    }
}
