//! Watches the leases that this client waits for. The server reports each change at once.
//!
//! The record engine polls for its waiters, and this file serves those polls without a request. The
//! first poll starts a task that watches the `Lease` object and keeps its last state, and the task
//! ends once the polls stop.
//!
//! `Namespace::cache` has the newest lease that this client has seen in any response. If its write
//! number is above the version of the watch's last state, the watch is behind.

use super::Namespace;
use super::lease::Lease;
use crate::engines::record::store::Stored;
use crate::runtime::Unpoisoned;
use leasehold_core::{Instant, ResourceName};
use reqwest::{Method, Response};
use serde_json::Value;
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;

/// How long a watch stays open after a waiter's last poll. Also bounds each request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// The delay between attempts to watch. Without that permission, the lease is read this often.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(super) struct LeaseWatches {
    by_name: Mutex<HashMap<ResourceName, LeaseWatch>>,
    /// Notified when a watched lease has changed.
    pub(super) changed: Notify,
}

#[derive(Debug)]
struct LeaseWatch {
    polled_at: Instant,
    last: Option<Stored>,
}

impl Namespace {
    /// Returns the last state that the watch reported, unless this client has written since. Starts
    /// the watch or keeps it open.
    pub(super) fn last_seen(self: &Arc<Namespace>, name: &ResourceName) -> Option<Stored> {
        let cached_write = self
            .cache
            .locked()
            .get(name)
            .map_or(0, |lease| lease.write_number);
        self.keep_watching(name)
            .filter(|last| last.version >= cached_write)
    }

    fn keep_watching(self: &Arc<Namespace>, name: &ResourceName) -> Option<Stored> {
        let now = self.runtime.now();
        let mut watches = self.watches.by_name.locked();
        match watches.entry(name.clone()) {
            Entry::Occupied(mut watch) => {
                watch.get_mut().polled_at = now;
                watch.get().last.clone()
            }
            Entry::Vacant(slot) => {
                slot.insert(LeaseWatch {
                    polled_at: now,
                    last: None,
                });
                self.runtime.spawn(Arc::clone(self).run_watch(name.clone()));
                None
            }
        }
    }

    /// Reads the lease and then follows its events. Starts again whenever the stream ends or fails.
    async fn run_watch(self: Arc<Namespace>, name: ResourceName) {
        while self.is_awaited(&name) {
            // Errors are left to the waiter's own requests.
            let loaded = self
                .runtime
                .timeout_at(self.runtime.now() + IDLE_TIMEOUT, self.load(&name))
                .await;
            if let Some(Ok(stored)) = loaded {
                self.publish(&name, stored);
            }

            let lease = self.lease_name(&name);
            let path =
                format!("?watch=true&timeoutSeconds=240&fieldSelector=metadata.name%3D{lease}");
            let path = self.api.leases_path(&path);
            let opening = self.api.request(Method::GET, &path, None);
            if let Some(Ok(events)) = self
                .runtime
                .timeout_at(self.runtime.now() + IDLE_TIMEOUT, opening)
                .await
                && events.status().is_success()
            {
                self.read_events(&name, events).await;
            }

            self.runtime.sleep(RETRY_INTERVAL).await;
        }
    }

    /// Returns false, and removes the watch, once no waiter polls the lease any more.
    fn is_awaited(&self, name: &ResourceName) -> bool {
        let mut watches = self.watches.by_name.locked();
        let now = self.runtime.now();
        let is_awaited = watches
            .get(name)
            .is_some_and(|watch| now.since(watch.polled_at) < IDLE_TIMEOUT);
        if !is_awaited {
            watches.remove(name);
        }

        is_awaited
    }

    fn publish(&self, name: &ResourceName, stored: Stored) {
        let mut watches = self.watches.by_name.locked();
        if let Some(watch) = watches.get_mut(name) {
            watch.last = Some(stored);
            self.watches.changed.notify_one();
        }
    }

    /// True if this client has written or read a newer version than the watch has reported.
    fn is_behind(&self, name: &ResourceName) -> bool {
        let cached_write = self
            .cache
            .locked()
            .get(name)
            .map_or(0, |lease| lease.write_number);
        let watches = self.watches.by_name.locked();
        let last = watches.get(name).and_then(|watch| watch.last.as_ref());
        last.is_some_and(|last| last.version < cached_write)
    }

    /// Converts a watch event to the lock's state. A poll only checks which waiters are still
    /// queued, so for this lock's own record, the expiry of its holds is not computed.
    fn on_lease_changed(&self, name: &ResourceName, lease: Lease) -> Option<Stored> {
        let Some((_, text)) = lease
            .record
            .clone()
            .filter(|(lock, _)| lock == name.as_str())
        else {
            return Some(self.to_stored(name, lease).ok()?.0);
        };

        let stored = Stored {
            version: lease.write_number,
            token_base: lease.write_number,
            text,
            ..Stored::absent()
        };
        self.cache_lease(name, lease);
        Some(stored)
    }

    /// Reads events, one per line, until the server closes the stream.
    async fn read_events(&self, name: &ResourceName, mut events: Response) {
        let mut buffer = Vec::new();
        while self.is_awaited(name) {
            match self
                .runtime
                .timeout_at(self.runtime.now() + RETRY_INTERVAL, events.chunk())
                .await
            {
                // The watch has not reported a version that this client knows of, so its connection
                // may be dead.
                None if self.is_behind(name) => return,
                None => continue,
                Some(Ok(Some(chunk))) => buffer.extend_from_slice(&chunk),
                Some(_) => return,
            }

            // A chunk may end within an event, whose beginning then stays in the buffer.
            while let Some(end) = buffer.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = buffer.drain(..=end).collect();
                let event: Value = serde_json::from_slice(&line).unwrap_or_default();
                let stored = match (event["type"].as_str(), Lease::parse(&event["object"])) {
                    (Some("DELETED"), _) => {
                        self.cache.locked().remove(name);
                        Stored::absent()
                    }
                    (Some("ADDED" | "MODIFIED"), Some(lease)) => {
                        let Some(stored) = self.on_lease_changed(name, lease) else {
                            return;
                        };
                        stored
                    }
                    _ => return,
                };

                self.publish(name, stored);
            }
        }
    }
}
