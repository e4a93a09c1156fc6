//! Limits how long an agent outlives its clients.
//!
//! The agent releases the locks of a client that has gone, and retries during an outage for as long
//! as they last, which can be a day. A session thus outlives its client.

use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// How long an agent without clients keeps releasing. Locks with the default TTL expire before that.
pub const CLEANUP_TIMEOUT: Duration = Duration::from_secs(60);

/// Counts the clients that may still work under their locks.
#[derive(Default)]
pub struct Presence(watch::Sender<usize>);

/// Counts one client until it is dropped.
pub struct PresentClient(watch::Sender<usize>);

impl Presence {
    /// Counts a new client.
    pub fn enter(&self) -> PresentClient {
        self.0.send_modify(|count| *count += 1);
        PresentClient(self.0.clone())
    }

    /// Waits until no client has been present for `limit`.
    pub async fn absent_for(&self, limit: Duration) {
        let mut count = self.0.subscribe();
        loop {
            let _ = count.wait_for(|count| *count == 0).await;
            if timeout(limit, count.changed()).await.is_err() {
                return;
            }
        }
    }
}

impl Drop for PresentClient {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use std::pin::pin;

    #[tokio::test]
    async fn absence_counts_from_the_last_client() {
        let limit = Duration::from_millis(50);
        let presence = Presence::default();
        let mut absence = pin!(presence.absent_for(limit));
        assert!(absence.as_mut().now_or_never().is_none());

        let [first, second] = [presence.enter(), presence.enter()];
        drop(first);
        assert!(timeout(limit * 3, &mut absence).await.is_err());

        drop(second);
        assert!(timeout(CLEANUP_TIMEOUT, absence).await.is_ok());
    }
}
