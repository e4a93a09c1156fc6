//! Creates and closes a client's [`Locks`], and passes node events to them.
//!
//! A *node* is one Redis server with its connections. It reports two events: a message that was
//! published to this client, and a new connection, after which the client catches up on what it may
//! have missed.

use super::locks::Locks;
use super::notifications::Notifications;
use super::pause::DelayedRequests;
use super::replica_loss::ReplicaLoss;
use super::unattended::Unattended;
use crate::engine::{Context, Event, EventSender};
use crate::engines::redis::transport::counter_raises::CounterBounds;
use crate::engines::redis::transport::node::{ClientContext, NodeEvent, Subscriber};
use crate::engines::redis::transport::servers::Servers;
use crate::runtime::{CallerRuntime, Unpoisoned};
use leasehold_core::ResourceName;
use leasehold_wire::{SLOTS, Space};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use tokio::sync::Notify;

/// Forwards node events to the locks, which are created after the nodes but before they connect.
#[derive(Clone, Default)]
pub(crate) struct NodeEventInbox(Arc<OnceLock<Weak<Locks>>>);

impl NodeEventInbox {
    /// `intercept` sees each event first. If it returns true, the locks do not receive the event.
    pub(crate) fn client_context(
        &self,
        space: &Space,
        context: &Context,
        intercept: impl Fn(&NodeEvent) -> bool + Send + Sync + 'static,
    ) -> ClientContext {
        let inbox = self.clone();
        let listener = move |event| {
            let locks = inbox.0.get().and_then(Weak::upgrade);
            if let Some(locks) = locks
                && !intercept(&event)
            {
                locks.handle_event(event);
            }
        };

        let channel = space.channel(context.client);
        ClientContext {
            runtime: context.runtime.clone(),
            subscriber: Subscriber {
                channel,
                listener: Arc::new(listener),
                hears_roll_call: false,
            },
            caller_runtime: CallerRuntime::current(),
            has_connected: Arc::default(),
            topology_stale: Arc::default(),
        }
    }

    /// Returns a sender that holds some replies back for a replica, on their way to `events`.
    pub(crate) fn with_brief_waits(&self, events: &EventSender) -> EventSender {
        let inbox = self.clone();
        let driver = events.clone();

        events.redirected(move |event| match inbox.0.get().and_then(Weak::upgrade) {
            Some(locks) => locks.send_to_driver(event, &driver),
            None => driver.send(event),
        })
    }

    /// Returns a sender whose events pass the gate of the recovery on their way to `events`.
    pub(crate) fn gated(&self, events: &EventSender) -> EventSender {
        let inbox = self.clone();
        let direct = events.clone();

        events.redirected(move |event| {
            if let Some(locks) = inbox.0.get().and_then(Weak::upgrade)
                && let Some(recovery) = locks.recovery.get()
            {
                return recovery.on_event(&locks, event);
            }
            direct.send(event);
        })
    }
}

impl Locks {
    pub(crate) fn new(
        space: Space,
        servers: Servers,
        context: Context,
        inbox: &NodeEventInbox,
    ) -> Arc<Locks> {
        let Context {
            runtime,
            client,
            client_info,
            events,
            labels,
            ..
        } = context;

        // A Cluster has a token counter in each slot.
        let counters = if matches!(servers, Servers::Cluster(_)) {
            SLOTS
        } else {
            1
        };

        let locks = Arc::new(Locks {
            servers,
            space,
            runtime,
            client,
            base_info: serde_json::to_string(&client_info).expect("client info is serializable"),
            events,
            labels,
            counters: (0..counters).map(|_| CounterBounds::default()).collect(),
            notifications: Notifications::default(),
            rejects_tracking: AtomicBool::new(false),
            rejects_scripts: AtomicBool::new(false),
            rejects_info: AtomicBool::new(false),
            warnings: Mutex::default(),
            replica_loss: ReplicaLoss::default(),
            unattended: Unattended::default(),
            has_fallback_clients: AtomicBool::new(false),
            registry_wake: Notify::new(),
            registry_stale: AtomicBool::new(false),
            claims: Mutex::default(),
            delayed: DelayedRequests::default(),
            expiries: Mutex::default(),
            closing: AtomicBool::new(false),
            permits: OnceLock::new(),
            recovery: OnceLock::new(),
        });

        inbox.0.get_or_init(|| Arc::downgrade(&locks));
        locks
    }

    fn handle_event(self: &Arc<Locks>, event: NodeEvent) {
        let (node, handshake) = match event {
            NodeEvent::Message(message) => return self.handle_message(&message),
            NodeEvent::Connected(node, handshake) => (node, handshake),
        };

        // The handshake has raised the token counter to this value. It becomes the *floor*: a
        // smaller token comes from a server that has lost data, and is rejected.
        if let Some(counter) = handshake.counter {
            self.bounds_of(None)
                .floor
                .fetch_max(counter, Ordering::AcqRel);
        }
        self.watch_for_recoveries(&node);
        self.notifications.on_connect(handshake.subscribed);
        *self.warnings.locked() = handshake.warnings;
        self.has_fallback_clients
            .fetch_or(handshake.has_fallback_clients, Ordering::Relaxed);

        // The server may have restarted or failed over, and lost the *registry*, the hash that
        // shows this client's claims to `list`. So have it rewritten.
        self.registry_stale.store(true, Ordering::Release);
        self.registry_wake.notify_one();

        // Messages may have been missed, so each claim on this node repeats its request. Collect
        // the ids first: sending an event may finish a claim, which locks the claim table.
        let is_on_node =
            |resource: &ResourceName| self.servers.is_owner(&node, self.space.slot_of(resource));
        let claims = self.claims().ids(is_on_node);
        claims
            .into_iter()
            .for_each(|claim| self.events.send(Event::AskAgain(claim)));
    }

    pub(crate) fn close(&self) {
        self.closing.store(true, Ordering::Release);
        self.servers.close();
        self.registry_wake.notify_one();
    }
}
