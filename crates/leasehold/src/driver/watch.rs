//! Reads a lock: once, or until its holders change.
//!
//! A watch repeats two steps. It waits for a notification from the engine, and reads the lock
//! itself if none arrives. On a store without notifications the first step fails at once, so the
//! watch polls.
//!
//! Only a store that reports a change without the writer's help can notify, so that locks without
//! followers pay nothing, and writers may be of any version. PostgreSQL's `NOTIFY` would have to be
//! sent with every grant and release, and it serialises the commits that use it.

use super::{Driver, shutdown_error};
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
const POLL_INTERVAL_RANGE: (Duration, Duration) =
    (Duration::from_millis(50), Duration::from_secs(1));

/// The poll interval for stores that charge per request.
const COSTLY_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The shortest delay between two reads while the store is down.
const MIN_RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// After this time the driver polls, since a notification may be lost.
const NOTIFICATION_TIMEOUT: Duration = Duration::from_secs(5);

impl Driver {
    /// Returns the holders and waiters of a resource.
    pub(crate) async fn inspect(&self, resource: &ResourceName) -> Result<Inspection, Error> {
        let engine = Arc::clone(&self.engine);
        let resource = resource.clone();
        self.wake(Some(&resource)).await?;
        self.call(READ_TIMEOUT, |io_deadline| {
            engine.inspect(resource, io_deadline)
        })
        .await
    }

    /// Waits until the holders differ from those in `previous`, even while the store is down.
    /// Without `previous`, returns the first successful read.
    pub(crate) async fn watch(
        &self,
        resource: &ResourceName,
        previous: Option<&Inspection>,
    ) -> Result<Inspection, Error> {
        let shutdown = pin!(async {
            // Create the future before the check, so that a shutdown between the two is not missed.
            let notified = self.on_shutdown.notified();
            if !self.is_shut_down.load(Ordering::Relaxed) {
                notified.await;
            }
            Err(shutdown_error())
        });

        select(shutdown, pin!(self.wait_for_change(resource, previous)))
            .await
            .factor_first()
            .0
    }

    async fn wait_for_change(
        &self,
        resource: &ResourceName,
        previous: Option<&Inspection>,
    ) -> Result<Inspection, Error> {
        let started = self.runtime.now();
        loop {
            let round_start = self.runtime.now();
            if let Some(previous) = previous {
                let engine = Arc::clone(&self.engine);
                let name = resource.clone();
                let changed = self.call(NOTIFICATION_TIMEOUT, |_| {
                    engine.watch(name, previous.clone())
                });
                // An error means that the store has no notifications, or that the wait timed out.
                if let Ok(current) = changed.await {
                    return Ok(current);
                }
            }

            let interval = self.poll_interval(round_start.since(started));
            let next_poll = match self.inspect(resource).await {
                Ok(current)
                    if previous.is_none_or(|previous| !current.has_holders_of(previous)) =>
                {
                    return Ok(current);
                }
                Ok(_) => round_start + interval,
                Err(error) if error.is_permanent() => return Err(error.with_resource(resource)),
                Err(_) => self.runtime.now() + interval.max(MIN_RETRY_INTERVAL),
            };

            // The caller's runtime may have no timers, so the driver thread sleeps. The timeout of
            // this call only has to exceed the longest sleep.
            let runtime = self.runtime.clone();
            self.call(COSTLY_POLL_INTERVAL + READ_TIMEOUT, |_| async move {
                runtime.sleep_until(next_poll).await;
                Ok(())
            })
            .await?;
        }
    }

    /// The longer a lock has not changed, the less often it is polled.
    fn poll_interval(&self, unchanged_for: Duration) -> Duration {
        // Stores that charge per request also have a longer heartbeat interval.
        if self.engine.capabilities().max_heartbeat_interval
            > HoldPolicy::DEFAULT_MAX_HEARTBEAT_INTERVAL
        {
            return COSTLY_POLL_INTERVAL;
        }

        (unchanged_for / 4).clamp(POLL_INTERVAL_RANGE.0, POLL_INTERVAL_RANGE.1)
    }
}
