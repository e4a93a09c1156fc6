//! Detects whether the server notifies waiters, and makes them poll where it does not.

use super::locks::Locks;
use crate::engine::{Event, Request};
use crate::engines::redis::transport::connection::Connection;
use crate::engines::redis::transport::errors::CommandError;
use crate::engines::redis::transport::node::IO_TIMEOUT;
use crate::engines::redis::transport::script::{eval_cmd, single_reply};
use leasehold_core::ResourceName;
use leasehold_wire::{LockState, Record, Reply, probe};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// How often a waiter polls if the holder's release will not notify it.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Whether notifications work, as observed since the last connect.
#[derive(Default)]
pub(crate) struct Notifications {
    is_subscribed: AtomicBool,
    is_probed: AtomicBool,
    /// True if the server rejects `PUBLISH` from a script, as ElastiCache Serverless does.
    is_rejected: AtomicBool,
}

impl Notifications {
    /// Resets the probe, since a new connection may lead to another server.
    pub(crate) fn on_connect(&self, is_subscribed: bool) {
        self.is_subscribed.store(is_subscribed, Ordering::Release);
        self.is_probed.store(false, Ordering::Release);
    }

    pub(crate) fn are_delivered(&self) -> bool {
        self.is_subscribed.load(Ordering::Acquire) && !self.is_rejected.load(Ordering::Acquire)
    }
}

impl Locks {
    /// Checks once whether scripts may publish. The probe is sent just before a request that may
    /// queue, so it adds no round trip, and its reply arrives first.
    pub(crate) fn probe_publish(self: &Arc<Locks>, conn: &Connection, resource: &ResourceName) {
        if self.events.is_read_only() || self.notifications.is_probed.swap(true, Ordering::AcqRel) {
            return;
        }

        let command = eval_cmd(&probe::publish(self.space.keys(resource)), true);
        let locks = Arc::clone(self);
        let on_reply = Box::new(move |values| {
            let Notifications {
                is_probed,
                is_rejected,
                ..
            } = &locks.notifications;
            match single_reply(values, "EVAL") {
                Ok(reply) => is_rejected.store(reply != Reply::Int(1), Ordering::Release),
                // Without `EVAL`, another probe would fail too.
                Err(CommandError::Rejected { code, .. }) if code == "NOPERM" || code == "ERR" => {}
                Err(_) => is_probed.store(false, Ordering::Release),
            }
        });

        if conn
            .send(&[command], self.runtime.now() + IO_TIMEOUT, on_reply)
            .is_err()
        {
            self.notifications.is_probed.store(false, Ordering::Release);
        }
    }

    /// Schedules a poll if the release of `holder` will not notify the waiter: either notifications
    /// do not work, or the holder uses another library, which publishes nothing.
    pub(crate) fn poll_unless_notified(self: &Arc<Locks>, request: &Request, holder: &LockState) {
        // A semaphore's or a read-write lock's record also parses as `Foreign`, but is ours.
        let is_foreign =
            matches!(holder.record, Record::Foreign(_)) && !self.is_record(&holder.record);
        // The waiter retries anyway when the lease expires.
        let expires_soon = holder.left.is_some_and(|left| left <= POLL_INTERVAL);
        if expires_soon || (!is_foreign && self.notifications.are_delivered()) {
            return;
        }

        let locks = Arc::clone(self);
        let request = request.clone();
        self.runtime.spawn(async move {
            locks.runtime.sleep(POLL_INTERVAL).await;

            // A later request has its own timer.
            let is_latest = locks.claims().is_latest(&request);
            if is_latest {
                locks.events.send(Event::AskAgain(request.claim));
            }
        });
    }
}
