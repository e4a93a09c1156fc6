//! Watches the leases that this client waits for. The server reports each change at once.

use super::Namespace;
use super::lease::Lease;
use crate::engines::record::store::Stored;
use crate::world::Unpoisoned;
use leasehold_core::{Instant, ResourceName};
use reqwest::{Method, Response};
use serde_json::Value;
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;

/// How long a watch stays open after a waiter's last poll. Also bounds each request.
const KEPT: Duration = Duration::from_secs(5);

/// The delay between attempts to watch. Without that permission, the lease is read this often.
const PAUSE: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(super) struct Followed {
    seen: Mutex<HashMap<ResourceName, Seen>>,
    /// Notified when a watched lease has changed.
    pub(super) changed: Notify,
}

#[derive(Debug)]
struct Seen {
    looked_at: Instant,
    last: Option<Stored>,
}

impl Namespace {
    /// Returns the last state that the watch reported, unless this client has written since. Starts
    /// the watch or keeps it open.
    pub(super) fn last_seen(self: &Arc<Namespace>, name: &ResourceName) -> Option<Stored> {
        let written = self.known.locked().get(name).map_or(0, |lease| lease.write);
        self.follow_on(name).filter(|last| last.version >= written)
    }

    fn follow_on(self: &Arc<Namespace>, name: &ResourceName) -> Option<Stored> {
        let now = self.world.now();
        let mut followed = self.followed.seen.locked();
        match followed.entry(name.clone()) {
            Entry::Occupied(mut seen) => {
                seen.get_mut().looked_at = now;
                seen.get().last.clone()
            }
            Entry::Vacant(place) => {
                place.insert(Seen { looked_at: now, last: None });
                self.world.spawn(Arc::clone(self).follow(name.clone()));
                None
            }
        }
    }

    async fn follow(self: Arc<Namespace>, name: ResourceName) {
        while self.is_awaited(&name) {
            // Errors are left to the waiter's own requests.
            let loaded = self.world.until(self.world.now() + KEPT, self.load(&name)).await;
            if let Some(Ok(stored)) = loaded {
                self.note(&name, stored);
            }
            let lease = self.lease_name(&name);
            let path =
                format!("?watch=true&timeoutSeconds=240&fieldSelector=metadata.name%3D{lease}");
            let path = self.api.leases(&path);
            let opening = self.api.open(Method::GET, &path, None);
            if let Some(Ok(changes)) = self.world.until(self.world.now() + KEPT, opening).await
                && changes.status().is_success()
            {
                self.read(&name, changes).await;
            }
            self.world.sleep(PAUSE).await;
        }
    }

    /// Returns false, and removes the watch, once no waiter polls the lease any more.
    fn is_awaited(&self, name: &ResourceName) -> bool {
        let mut followed = self.followed.seen.locked();
        let now = self.world.now();
        let is_awaited = followed.get(name).is_some_and(|seen| now.since(seen.looked_at) < KEPT);
        if !is_awaited {
            followed.remove(name);
        }
        is_awaited
    }

    fn note(&self, name: &ResourceName, stored: Stored) {
        let mut followed = self.followed.seen.locked();
        if let Some(seen) = followed.get_mut(name) {
            seen.last = Some(stored);
            self.followed.changed.notify_one();
        }
    }

    /// True if this client has written since the last watch event.
    fn is_behind(&self, name: &ResourceName) -> bool {
        let written = self.known.locked().get(name).map_or(0, |lease| lease.write);
        let followed = self.followed.seen.locked();
        let last = followed.get(name).and_then(|seen| seen.last.as_ref());
        last.is_some_and(|last| last.version < written)
    }

    /// Converts a watch event. Waiters need only their queue entries, so leases are not measured.
    fn pushed(&self, name: &ResourceName, lease: Lease) -> Option<Stored> {
        let Some((_, text)) = lease.record.clone().filter(|(of, _)| of == name.as_str()) else {
            return Some(self.stored(name, lease).ok()?.0);
        };
        let stored =
            Stored { version: lease.write, token_base: lease.write, text, ..Stored::absent() };
        self.remember(name, lease);
        Some(stored)
    }

    /// Reads events, one per line, until the server closes the stream.
    async fn read(&self, name: &ResourceName, mut changes: Response) {
        let mut text = Vec::new();
        while self.is_awaited(name) {
            match self.world.until(self.world.now() + PAUSE, changes.chunk()).await {
                // This client's own write was not reported, so the connection may be dead.
                None if self.is_behind(name) => return,
                None => continue,
                Some(Ok(Some(chunk))) => text.extend_from_slice(&chunk),
                Some(_) => return,
            }
            while let Some(end) = text.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = text.drain(..=end).collect();
                let change: Value = serde_json::from_slice(&line).unwrap_or_default();
                let stored = match (change["type"].as_str(), Lease::read(&change["object"])) {
                    (Some("DELETED"), _) => {
                        self.known.locked().remove(name);
                        Stored::absent()
                    }
                    (Some("ADDED" | "MODIFIED"), Some(lease)) => {
                        let Some(stored) = self.pushed(name, lease) else { return };
                        stored
                    }
                    _ => return,
                };
                self.note(name, stored);
            }
        }
    }
}
