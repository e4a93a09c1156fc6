//! Keeps locks exclusive when a server loses data, as in a restart, a flush or a failover.
//!
//! The server then opens a [recovery](leasehold_wire::recovery), and grants nothing while holders
//! write their locks back. This folder is the client's part. `gate` sees each request and reply of
//! the engine, whatever the kind of lock, and keeps the table in `restorable`. `steps` does what
//! the core's state machine decides for each server. Among those, `check` asks whether a recovery is
//! open, and takes part in it with `restore`.

mod check;
mod gate;
mod restore;
mod steps;

use super::locks::Locks;
use crate::engine::FirstPause;
use crate::engines::redis::transport::node::Node;
use crate::engines::redis::transport::recovery::RecoveryTracker;
use crate::runtime::Unpoisoned;
use leasehold_core::{ClaimId, ResourceName};
use leasehold_wire::recovery::raise_slot;
use leasehold_wire::{Call, LockState, Record, raise};
use std::sync::Arc;
use std::time::Duration;

/// How long connecting waits for a recovery. Only restores make one last longer.
const MAX_FIRST_PAUSE: Duration = Duration::from_secs(5);

/// A server that has recoveries.
#[derive(Clone)]
pub(super) struct TrackedNode {
    node: Arc<Node>,
    pub(super) tracker: Arc<RecoveryTracker>,
}

impl TrackedNode {
    fn new(node: Arc<Node>) -> Option<TrackedNode> {
        let tracker = node.recovery.clone()?;
        (!tracker.is_denied()).then_some(TrackedNode { node, tracker })
    }
}

impl Locks {
    /// Returns a lock's server, if it has recoveries.
    pub(super) fn tracked_node(&self, resource: &ResourceName) -> Option<TrackedNode> {
        self.recovery.get()?;
        TrackedNode::new(self.servers.node_for(self.slot(resource)).ok()?)
    }

    /// True if a recovery may be open on a lock's server.
    pub(super) fn is_paused(&self, resource: &ResourceName) -> bool {
        self.tracked_node(resource)
            .is_some_and(|server| server.tracker.is_paused())
    }

    /// Returns the call that raises the counter of a lock's slot, unless that would hide a flush.
    pub(super) fn raise_slot_call(&self, resource: &ResourceName) -> Call {
        let counter = self.space.counter_of(resource);
        let server = self.tracked_node(resource);
        match server.and_then(|server| server.tracker.keys()) {
            Some(node) => raise_slot(&counter, &node),
            None => raise(&counter),
        }
    }

    /// Remembers whether a waiter is behind a cooldown, which no holder would write back.
    pub(super) fn note_blocker(&self, claim: ClaimId, blocker: &LockState) {
        let Some(recovery) = self.recovery.get() else {
            return;
        };

        let cooldown = match (&blocker.record, blocker.left) {
            (Record::Cooldown(owner), Some(left)) => Some((*owner, self.runtime.now() + left)),
            _ => None,
        };
        if let Some(waiter) = recovery.claims.locked().get_mut(claim) {
            waiter.cooldown = cooldown;
        }
    }

    /// Waits for the recoveries that were open on connecting, so that a first lock with a short
    /// timeout does not fail on a new server. If they last too long, the claims report that.
    pub(crate) async fn await_first_pause(&self, first_pause: &FirstPause) {
        let servers = self.servers.primaries().into_iter();
        let paused: Vec<Arc<RecoveryTracker>> = servers
            .filter(|node| node.driver_conn().is_ok())
            .filter_map(|node| node.recovery.clone())
            .filter(|tracker| tracker.is_paused() && tracker.keys().is_some())
            .collect();
        if paused.is_empty() || first_pause.is_skipped() {
            return;
        }

        let runtime = self.runtime.clone();
        let deadline = runtime.now() + MAX_FIRST_PAUSE;
        first_pause.set_end(deadline);

        // The caller's runtime may have no timers.
        let waiting = self.runtime.spawn_with_output(async move {
            for tracker in paused {
                runtime.timeout_at(deadline, tracker.settle()).await;
            }
        });
        waiting.await;
        first_pause.set_end(self.runtime.now());
    }
}
