//! Durable locks: a grant or a renewal counts only once it is on the replicas or on disk.
//!
//! This file chooses the scripts that prove a grant, and `transport/confirmations.rs` runs them and
//! waits with `WAIT` or `WAITAOF`. Those commands wait only for a write of their own connection, so
//! the last script always writes.

use super::locks::Locks;
use crate::engine::{Event, Operation, Parked, Request};
use crate::engines::record::lost_before_durable;
use crate::engines::redis::transport::confirmations::{Interest, OnConfirmed};
use crate::engines::redis::transport::node::Node;
use crate::engines::redis::transport::servers::Servers;
use crate::error::Error;
use leasehold_core::{Confirmation, ResourceName};
use leasehold_wire::{Call, RenewOutcome, Reply, renew};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

impl Locks {
    /// Calls `on_done` once the claim's hold is as durable as its request requires.
    pub(crate) fn when_durable(
        &self,
        request: Request,
        on_done: impl FnOnce(Result<(), Error>) + Send + 'static,
    ) {
        if request.confirmation == Confirmation::None {
            return on_done(Ok(()));
        }

        // After a failover, the confirmation may reach another server than the one that granted the
        // lock. The renewal proves that this server has the grant.
        let renewal = renew(self.keys(&request), request.claim, request.terms, 0);
        let check_held = |reply: Reply| match RenewOutcome::read(&reply) {
            Ok(RenewOutcome::Renewed { .. }) => Ok(()),
            _ => Err(lost_before_durable()),
        };

        self.call_durably(
            request,
            renewal,
            Box::new(move |reply| on_done(reply.and_then(check_held))),
        );
    }

    /// Calls `on_done` once the replicas or the disk catch up. This proves nothing about a claim.
    pub(crate) fn when_caught_up(
        &self,
        request: Request,
        on_done: impl FnOnce(Result<(), Error>) + Send + 'static,
    ) {
        // `WAIT` needs a preceding write. Raising the token counter to the server's clock always
        // writes, and is harmless.
        let raise = self.raise_call(&request.resource, 0);
        self.confirm(
            request,
            vec![raise],
            Box::new(move |reply| on_done(reply.map(drop))),
        );
    }

    /// Runs a script, and passes its reply to `on_done` once what it read or wrote is durable.
    pub(crate) fn call_durably(&self, request: Request, call: Call, on_done: OnConfirmed) {
        // After a failover, the new primary may have the same claim, but a counter below the token
        // that the old primary gave it.
        let seen = self.seen_token(&request.resource);
        let raise = self.raise_call(&request.resource, seen);
        self.confirm(request, vec![call, raise], on_done);
    }

    fn confirm(&self, request: Request, calls: Vec<Call>, on_done: OnConfirmed) {
        self.events
            .send(Event::Parked(request.claim, Parked::UntilDurable));
        self.send_confirmation(request, calls, Interest::Always, on_done);
    }

    pub(super) fn send_confirmation(
        &self,
        request: Request,
        calls: Vec<Call>,
        interest: Interest,
        on_done: OnConfirmed,
    ) {
        match self.servers.node_for(self.slot(&request.resource)) {
            Ok(node) => {
                let calls = calls
                    .into_iter()
                    .map(|call| self.declare_keys(call))
                    .collect();
                let mut on_done = self.refresh_slots_on_error(on_done);
                if request.waits_for_online_replica() {
                    on_done = self.warn_of_replica_loss(&node, &request.resource, on_done);
                }
                node.confirm(request, calls, interest, on_done)
            }
            Err(error) => on_done(Err(error.with_unknown_outcome())),
        }
    }

    /// Makes a failed confirmation reread a Cluster's slots. The node may lack its replicas because
    /// one of them has taken over from it.
    fn refresh_slots_on_error(&self, on_done: OnConfirmed) -> OnConfirmed {
        let Servers::Cluster(cluster) = &self.servers else {
            return on_done;
        };
        let cluster = Arc::downgrade(cluster);

        Box::new(move |reply| {
            if reply.is_err()
                && let Some(cluster) = cluster.upgrade()
            {
                cluster.request_refresh();
            }
            on_done(reply);
        })
    }

    fn warn_of_replica_loss(
        &self,
        node: &Arc<Node>,
        resource: &ResourceName,
        on_done: OnConfirmed,
    ) -> OnConfirmed {
        let replica_loss = Arc::clone(&self.replica_loss);
        let node = Arc::downgrade(node);
        let slot = self.slot(resource);
        let cluster = match &self.servers {
            Servers::Cluster(cluster) => Arc::downgrade(cluster),
            Servers::One(_) => Weak::new(),
        };

        Box::new(move |reply| {
            if reply.is_ok()
                && let Some(node) = node.upgrade()
            {
                replica_loss.check(&node, slot, cluster.upgrade().as_deref());
            }
            on_done(reply);
        })
    }

    /// Returns the error for a waiter's first request if the replicas were just found silent. The
    /// waiter retries, and meanwhile knows why it has no lock, in case it times out.
    pub(super) fn recent_silence(&self, request: &Request) -> Option<Error> {
        let is_new_waiter =
            matches!(request.operation, Operation::Claim(options) if options.first && options.wait);
        if !is_new_waiter || !request.waits_for_online_replica() {
            return None;
        }

        let node = self.servers.node_for(self.slot(&request.resource)).ok()?;
        node.confirmations.recent_silence(self.runtime.now())
    }

    /// Returns the error that names the lock's replicas, if `replicas=auto` has found them silent.
    pub(crate) fn stall_reason(&self, resource: &ResourceName) -> Option<Error> {
        let node = self.servers.node_for(self.slot(resource)).ok()?;
        node.confirmations.stall_reason(self.runtime.now())
    }

    /// True if the replicas or the disk did not confirm the last write in time.
    pub(crate) fn is_lagging(&self, resource: &ResourceName) -> bool {
        let node = self.servers.node_for(self.slot(resource));
        node.is_ok_and(|node| node.confirmations.is_lagging.load(Ordering::Relaxed))
    }
}
