//! Helpers to implement [`Engine::watch`](super::Engine::watch) with notifications.

use super::Inspection;
use crate::error::Error;
use crate::runtime::{Runtime, Unpoisoned};
use leasehold_core::Instant;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Mutex;
use std::time::Duration;
use tokio::sync::oneshot;

/// Completes at the next change of a lock in the store, or spuriously.
pub(crate) type NextChange = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Limits reads, since the heartbeats of many waiters change a lock constantly.
const MIN_READ_INTERVAL: Duration = Duration::from_millis(50);

/// Reads a lock after each notification, until its holders differ from those in `previous`.
///
/// `subscribe_and_read` must subscribe before it reads, so that no change is missed.
pub(crate) async fn wait_for_change<F>(
    runtime: &Runtime,
    previous: &Inspection,
    subscribe_and_read: impl Fn() -> F,
) -> Result<Inspection, Error>
where
    F: Future<Output = Result<(NextChange, Inspection), Error>>,
{
    loop {
        let (change, lock) = subscribe_and_read().await?;
        if !lock.has_holders_of(previous) {
            return Ok(lock);
        }

        // A lease expires without a notification.
        let remaining = lock
            .holders
            .iter()
            .filter_map(|holder| holder.lease_left)
            .min();
        let now = runtime.now();
        runtime
            .timeout_at(
                remaining.map_or(Instant::FAR, |remaining| now + remaining),
                change,
            )
            .await;

        runtime.sleep_until(now + MIN_READ_INTERVAL).await;
    }
}

/// The tasks that wait for the next change, indexed by the key in the store's notifications.
#[derive(Debug, Default)]
pub(crate) struct Subscribers(Mutex<BTreeMap<String, Vec<oneshot::Sender<()>>>>);

impl Subscribers {
    /// Returns a future for the next change of `key`. It also completes when `self` is dropped.
    pub(crate) fn subscribe(&self, key: &str) -> NextChange {
        let (sender, change) = oneshot::channel();
        let mut keys = self.0.locked();

        // Pruning scans all keys, so it runs only at sizes that are a power of two.
        if !keys.contains_key(key) && keys.len().is_power_of_two() {
            keys.retain(|_, senders| !senders.iter().all(oneshot::Sender::is_closed));
        }

        let senders = keys.entry(key.to_owned()).or_default();
        senders.retain(|sender| !sender.is_closed());
        senders.push(sender);
        Box::pin(async { change.await.unwrap_or(()) })
    }

    /// Wakes the subscribers of `key`. False if it has none.
    pub(crate) fn notify(&self, key: &str) -> bool {
        // Dropping a sender completes the future of its subscriber.
        self.0.locked().remove(key).is_some()
    }

    /// Wakes all subscribers, since notifications may have been lost.
    pub(crate) fn notify_all(&self) {
        self.0.locked().clear();
    }
}
