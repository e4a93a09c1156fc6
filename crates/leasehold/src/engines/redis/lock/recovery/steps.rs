//! The task of each server, which takes the steps that its [`Participant`] decides.
//!
//! [`Participant`]: leasehold_core::recovery::Participant

use super::TrackedNode;
use crate::engine::{DeferEvents, Event};
use crate::engines::redis::lock::locks::{Locks, key_cmd};
use crate::engines::redis::lock::restorable::{Recovery, RestorableClaims};
use crate::engines::redis::transport::connection::Connection;
use crate::engines::redis::transport::node::{IO_TIMEOUT, Node};
use crate::engines::redis::transport::script::single_reply;
use crate::runtime::Unpoisoned;
use leasehold_core::recovery::{Claims, PING_INTERVAL, Participant, Route, Step};
use leasehold_core::{Instant, ResourceName};
use leasehold_wire::RecoveryKeys;
use leasehold_wire::recovery::{MIN_COUNTER, read_counter};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

impl Locks {
    /// Called when a server has a new connection. Starts or wakes its task.
    pub(crate) fn watch_for_recoveries(self: &Arc<Locks>, node: &Arc<Node>) {
        let (Some(_), Some(tracker)) = (self.recovery.get(), &node.recovery) else {
            return;
        };

        if tracker.needs_task() {
            self.runtime
                .spawn(watch_server(Arc::downgrade(self), Arc::downgrade(node)));
        }
        tracker.wake.notify_one();
    }

    /// Listens for the roll call of the Cluster node to which a lock's request was redirected.
    pub(in super::super) fn listen_after_redirect(&self, resource: &ResourceName) {
        if let (Some(recovery), Some(server)) = (self.recovery.get(), self.tracked_node(resource)) {
            // A redirected request uses the driver's connection anyway.
            let _claims = recovery.claims.locked();
            server.listen(self);
        }
    }
}

async fn watch_server(locks: Weak<Locks>, node: Weak<Node>) {
    while let Some(locks) = locks.upgrade()
        && let Some(node) = node.upgrade().filter(|node| !node.is_closed())
        && let Some(tracker) = node.recovery.clone()
        && let Some(recovery) = locks.recovery.get()
    {
        let server = TrackedNode { node, tracker };
        match recovery.take_step(&locks, &server) {
            // The claims report a failure.
            Step::Check => drop(locks.check_recovery(&server).await),
            Step::WaitUntil(due) => {
                // The wait must not keep the client alive.
                let runtime = locks.runtime.clone();
                let TrackedNode { node, tracker } = server;
                drop((locks, node));
                runtime.timeout_at(due, tracker.wake.notified()).await;
            }
            _ => {}
        }
    }
}

impl Recovery {
    /// Takes the next step and returns it. A check and a wait are left to the caller.
    fn take_step(&self, locks: &Locks, server: &TrackedNode) -> Step {
        let now = locks.runtime.now();
        // A new connection wakes the task, and so do the keys of a Cluster's node.
        let (Ok(conn), Some(keys)) = (server.node.driver_conn(), server.tracker.keys()) else {
            return Step::WaitUntil(now + PING_INTERVAL);
        };

        // The gate subscribes under this mutex too, so the commands keep the order of the decisions.
        let _deferred = DeferEvents::new();
        let mut claims = self.claims.locked();
        let on_server = claims_on(server, locks, &mut claims, now);
        let step = server
            .tracker
            .with(|participant| participant.poll(now, on_server));

        match step {
            Step::Ping => server.ping(&conn, &keys, now),
            Step::Subscribe => server.subscribe(&conn, &keys, now),
            Step::Unsubscribe => {
                let command = key_cmd("UNSUBSCRIBE", &keys.roll_call);
                drop(conn.request(&[command], now + IO_TIMEOUT));
            }
            Step::Renew { except_restored_in } => {
                for (id, claim) in claims.iter_mut() {
                    let is_restored =
                        claim.restored_in.is_some() && claim.restored_in == except_restored_in;
                    if !is_restored && claim.is_live(now) && locks.is_on(server, &claim.resource) {
                        self.events.send(Event::MayBeLost(id));
                    }
                }
            }
            Step::Check | Step::WaitUntil(_) => {}
        }
        step
    }
}

fn claims_on(
    server: &TrackedNode,
    locks: &Locks,
    claims: &mut RestorableClaims,
    now: Instant,
) -> Claims {
    let mut found = Claims::None;
    for (_, claim) in claims.iter_mut() {
        if locks.is_on(server, &claim.resource) {
            if claim.is_live(now) {
                return Claims::Holding;
            }
            found = Claims::Waiting;
        }
    }
    found
}

impl TrackedNode {
    /// Subscribes to the roll call if need be, ahead of a request that may lead to a hold. Returns
    /// true if that request must use the driver's connection, so that it follows the subscription.
    pub(super) fn listen(&self, locks: &Locks) -> bool {
        let route = self.tracker.with(Participant::on_request);
        if route == Route::Any {
            return false;
        }

        // The next connection subscribes in its handshake.
        let (Ok(conn), Some(keys)) = (self.node.driver_conn(), self.tracker.keys()) else {
            return false;
        };
        if route == Route::Subscribe {
            self.subscribe(&conn, &keys, locks.runtime.now());
        }
        true
    }

    /// A failure may be temporary, so it closes the connection, and the next handshake decides.
    fn subscribe(&self, conn: &Arc<Connection>, keys: &RecoveryKeys, now: Instant) {
        let tracker = Arc::clone(&self.tracker);
        let sent_on = Arc::clone(conn);
        let on_reply = Box::new(move |values| match single_reply(values, "SUBSCRIBE") {
            Ok(_) => tracker.with(Participant::on_subscribed),
            Err(_) => sent_on.close(),
        });

        // Only a connection that is closed or stalled rejects this, and it will be replaced.
        let command = key_cmd("SUBSCRIBE", &keys.roll_call);
        let _ = conn.send(&[command], now + IO_TIMEOUT, on_reply);
    }

    /// Reads the counter, which is low after a loss of data. A connection whose reply is overdue
    /// closes itself.
    fn ping(&self, conn: &Connection, keys: &RecoveryKeys, now: Instant) {
        let tracker = Arc::clone(&self.tracker);
        let on_reply =
            Box::new(
                move |values| match single_reply(values, "GET").ok().and_then(read_counter) {
                    Some(..MIN_COUNTER) => tracker.with(Participant::on_alarm),
                    Some(counter) => {
                        tracker.counter.read.fetch_max(counter, Ordering::AcqRel);
                    }
                    None => {}
                },
            );

        let command = key_cmd("GET", &keys.counter);
        let _ = conn.send(&[command], now + IO_TIMEOUT, on_reply);
    }
}
