//! Creates and closes a client's [`Locks`], and passes node events to them.

use super::locks::Locks;
use super::notifications::Notifications;
use crate::engine::{Context, Event};
use crate::engines::redis::transport::node::{ClientEnd, News, Subscriber};
use crate::engines::redis::transport::servers::Servers;
use crate::world::{CallerRuntime, Unpoisoned};
use leasehold_core::ResourceName;
use leasehold_wire::{SLOTS, Space};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use tokio::sync::Notify;

/// Forwards node events to the locks, which are created after the nodes but before they connect.
#[derive(Clone, Default)]
pub(crate) struct NewsInbox(Arc<OnceLock<Weak<Locks>>>);

impl NewsInbox {
    /// `intercept` sees each event first. If it returns true, the locks do not receive the event.
    pub(crate) fn client_end(
        &self,
        space: &Space,
        context: &Context,
        listens_first: impl Fn(&News) -> bool + Send + Sync + 'static,
    ) -> ClientEnd {
        let inbox = self.clone();
        let listener = move |news| {
            let locks = inbox.0.get().and_then(Weak::upgrade);
            if let Some(locks) = locks.filter(|_| !listens_first(&news)) {
                locks.hear(news);
            }
        };
        let channel = space.channel(context.client);
        ClientEnd {
            world: context.world.clone(),
            subscriber: Subscriber { channel, listener: Arc::new(listener) },
            home: CallerRuntime::current(),
            has_worked: Arc::default(),
            outdated: Arc::default(),
        }
    }
}

impl Locks {
    pub(crate) fn new(
        space: Space,
        servers: Servers,
        context: Context,
        inbox: &NewsInbox,
    ) -> Arc<Locks> {
        let Context { world, client, about, events } = context;
        let counters = if matches!(servers, Servers::Cluster(_)) { SLOTS } else { 1 };
        let locks = Arc::new(Locks {
            servers,
            space,
            world,
            client,
            about: serde_json::to_string(&about).expect("client info is serializable"),
            events,
            floors: (0..counters).map(|_| AtomicU64::new(0)).collect(),
            notifications: Notifications::default(),
            refuses_tracking: AtomicBool::new(false),
            refuses_scripts: AtomicBool::new(false),
            refuses_info: AtomicBool::new(false),
            warnings: Mutex::default(),
            registry: Notify::new(),
            rewrite: AtomicBool::new(false),
            claims: Mutex::default(),
            expiries: Mutex::default(),
            closing: AtomicBool::new(false),
            permits: OnceLock::new(),
        });
        inbox.0.get_or_init(|| Arc::downgrade(&locks));
        locks
    }

    fn hear(self: &Arc<Locks>, news: News) {
        let (node, handshake) = match news {
            News::Message(message) => return self.message(&message),
            News::Connected(node, handshake) => (node, handshake),
        };
        if let Some(counter) = handshake.counter {
            self.floors[0].fetch_max(counter, Ordering::AcqRel);
        }
        self.notifications.connected(handshake.subscribed);
        *self.warnings.locked() = handshake.warnings;
        self.rewrite.store(true, Ordering::Release);
        self.registry.notify_one();
        // Messages may have been missed. Collect the ids first: sending an event may finish a
        // claim, which locks the claim table.
        let at_node =
            |resource: &ResourceName| self.servers.are_at(&node, self.space.slot_of(resource));
        let claims = self.claims().ids(at_node);
        claims.into_iter().for_each(|claim| self.events.send(Event::AskAgain(claim)));
    }

    pub(crate) fn close(&self) {
        self.closing.store(true, Ordering::Release);
        self.servers.close();
        self.registry.notify_one();
    }
}
