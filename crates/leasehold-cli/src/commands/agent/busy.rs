//! Finds out who holds a lock for which an `acquire` is about to time out.
//!
//! The lookup starts before the timeout, and the response never waits for it. The waits of a process
//! share their lookups, since a store on which many time out is often overloaded.

use crate::os::{now, spawn_local};
use crate::output::view::client_text;
use leasehold::internal::Caller;
use leasehold::{Client, Inspection, Instant, ResourceName};
use std::cell::{OnceCell, RefCell};
use std::collections::HashMap;
use std::convert::Infallible;
use std::future::pending;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::sleep;

/// How long before a timeout its lookup starts at most, and for how long others share that.
const LOOKUP_INTERVAL: Duration = Duration::from_millis(500);

/// An older result may name an earlier holder.
const RESULT_AGE_LIMIT: Duration = Duration::from_millis(1500);

/// How many locks a process looks up within that time.
const MAX_LOOKUPS: usize = 128;

/// The recent lookups of one process.
#[derive(Default)]
pub struct HolderLookups {
    by_lock: RefCell<HashMap<ResourceName, Rc<HolderLookup>>>,
}

struct HolderLookup {
    started_at: Instant,
    result: OnceCell<Inspection>,
}

impl HolderLookups {
    /// Looks up the lock that `caller` waits for shortly before its `timeout`.
    pub async fn prepare(&self, client: &Client, caller: &Caller, timeout: Duration) -> Infallible {
        if !timeout.is_zero() {
            sleep(timeout - LOOKUP_INTERVAL.min(timeout / 2)).await;
            caller.waits_for().inspect(|name| self.start(client, name));
        }
        pending().await
    }

    fn start(&self, client: &Client, name: &ResourceName) {
        let now = now();
        let mut by_lock = self.by_lock.borrow_mut();
        by_lock.retain(|_, lookup| now.since(lookup.started_at) < RESULT_AGE_LIMIT);

        let is_recent = |lookup: &Rc<HolderLookup>| now.since(lookup.started_at) < LOOKUP_INTERVAL;
        let is_full = by_lock.len() >= MAX_LOOKUPS;
        if by_lock.get(name).map_or(is_full, is_recent) {
            return;
        }

        let lookup = Rc::new(HolderLookup {
            started_at: now,
            result: OnceCell::new(),
        });
        by_lock.insert(name.clone(), Rc::clone(&lookup));

        let client = client.clone();
        let name = name.clone();
        spawn_local(async move {
            if let Ok(lock) = client.inspect(name).await {
                lookup.result.get_or_init(|| lock);
            }
        });
    }

    /// Returns the state of a lock, if a recent lookup has read it.
    pub fn result(&self, name: &ResourceName) -> Option<Inspection> {
        let by_lock = self.by_lock.borrow();
        let lookup = by_lock.get(name)?;
        let is_recent = now().since(lookup.started_at) < RESULT_AGE_LIMIT;
        lookup.result.get().filter(|_| is_recent).cloned()
    }
}

/// Says who holds a lock, as far as that is known.
pub fn holder_phrase(lock: Option<&Inspection>, is_held_by_caller: bool) -> Option<String> {
    let holders = lock.map_or(&[][..], |lock| &lock.holders);
    let holder = match holders {
        [only] if is_held_by_caller => format!("this process ({})", client_text(only)),
        _ if is_held_by_caller => "this process".to_owned(),
        _ => client_text(holders.first()?),
    };

    Some(match holders.len() {
        0 | 1 => format!("held by {holder}"),
        count => format!("held by {holder} and {} more", count - 1),
    })
}
