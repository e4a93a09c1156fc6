//! Reads a lock: once, or until its holders change.

use super::{Driver, shut_down};
use crate::engine::Inspection;
use crate::error::Error;
use futures_util::future::select;
use leasehold_core::{HoldPolicy, RequestError, ResourceName};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// The minimum and maximum poll interval, if the store sends no notifications.
const POLL_INTERVAL: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));

/// For stores that charge per request.
const COSTLY_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Applies while the store is down.
const INTERVAL_AFTER_ERROR: Duration = Duration::from_millis(500);

/// After this time the driver polls, since a notification may be lost.
const NOTIFICATION_TIMEOUT: Duration = Duration::from_secs(5);

impl Driver {
    /// Returns the holders and waiters of a resource.
    pub(crate) async fn inspect(&self, resource: &ResourceName) -> Result<Inspection, Error> {
        let (engine, resource) = (Arc::clone(&self.engine), resource.clone());
        self.call(READ_TIMEOUT, |io_deadline| engine.inspect(resource, io_deadline)).await
    }

    /// Waits until the holders differ from those in `previous`, even while the store is down.
    pub(crate) async fn watch(
        &self,
        resource: &ResourceName,
        seen: Option<&Inspection>,
    ) -> Result<Inspection, Error> {
        let shutdown = pin!(async {
            let notified = self.was_shut.notified();
            if !self.shut.load(Ordering::Relaxed) {
                notified.await;
            }
            Err(shut_down())
        });
        select(shutdown, pin!(self.until_changed(resource, seen))).await.factor_first().0
    }

    async fn until_changed(
        &self,
        resource: &ResourceName,
        seen: Option<&Inspection>,
    ) -> Result<Inspection, Error> {
        let begun = self.world.now();
        loop {
            let round = self.world.now();
            if let Some(seen) = seen {
                let (engine, name) = (Arc::clone(&self.engine), resource.clone());
                let changed = self.call(NOTIFICATION_TIMEOUT, |_| engine.watch(name, seen.clone()));
                // An error means that the store has no notifications, or that the wait timed out.
                if let Ok(now) = changed.await {
                    return Ok(now);
                }
            }
            let interval = self.poll_interval(round.since(begun));
            let next = match self.inspect(resource).await {
                Ok(now) if seen.is_none_or(|seen| !now.has_holders_of(seen)) => return Ok(now),
                Ok(_) => round + interval,
                Err(error) if error.is_permanent() => return Err(error.about(resource)),
                Err(_) => self.world.now() + interval.max(INTERVAL_AFTER_ERROR),
            };
            let world = self.world.clone();
            self.call(COSTLY_POLL_INTERVAL + READ_TIMEOUT, |_| async move {
                world.sleep_until(next).await;
                Ok(())
            })
            .await?;
        }
    }

    fn poll_interval(&self, unchanged: Duration) -> Duration {
        // Stores that charge per request also have a longer heartbeat interval.
        if self.engine.capabilities().longest_beat > HoldPolicy::LONGEST_BEAT {
            return COSTLY_POLL_INTERVAL;
        }
        (unchanged / 4).clamp(POLL_INTERVAL.0, POLL_INTERVAL.1)
    }
}
