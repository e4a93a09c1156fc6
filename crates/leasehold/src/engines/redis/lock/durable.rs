//! Durable locks: a grant or a renewal counts only once it is on the replicas or on disk.
//!
//! This file chooses the scripts that prove a grant, and `transport/confirmations.rs` runs them and
//! waits with `WAIT` or `WAITAOF`. Those commands wait only for a write of their own connection, so
//! the last script always writes.

use super::locks::Locks;
use crate::engine::{Event, Operation, Parked, Request};
use crate::engines::record::lost_before_durable;
use crate::engines::redis::transport::confirmations::{Interest, IsPatient, OnConfirmed};
use crate::engines::redis::transport::servers::Servers;
use crate::error::Error;
use leasehold_core::{Confirmation, Instant, ResourceName};
use leasehold_wire::{Call, LockCall, RenewOutcome, Reply, renew};
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl Locks {
    /// See [`Engine::confirmation`](crate::engine::Engine::confirmation).
    pub(crate) fn confirmation(&self, resource: &ResourceName) -> Confirmation {
        let confirmation = self.servers.target().replicas;
        let is_waived = || {
            let node = self.servers.node_for(self.slot(resource));
            node.is_ok_and(|node| node.waives_replica_wait())
        };

        if confirmation == Confirmation::OnlineReplica && is_waived() {
            return Confirmation::None;
        }
        confirmation
    }

    /// Calls `on_done` once the claim's hold is as durable as its request requires.
    pub(crate) fn when_durable(
        self: &Arc<Locks>,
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
        self: &Arc<Locks>,
        request: Request,
        on_done: impl FnOnce(Result<(), Error>) + Send + 'static,
    ) {
        // Raising the token counter to the server's clock is harmless.
        let raise = self.write_before_wait(&request.resource, 0);

        // An extended wait can end too late for the claim itself, which must then be repeated.
        let send_by = request.extended_deadline.map_or(Instant::FAR, |_| {
            request
                .deadline
                .before(request.terms.heartbeat_interval / 4)
        });
        let runtime = self.runtime.clone();
        let check_time = move |_| {
            if runtime.now() > send_by {
                return Err(Error::unavailable("the replicas have only just caught up"));
            }
            Ok(())
        };

        let on_done =
            Box::new(move |reply: Result<Reply, Error>| on_done(reply.and_then(check_time)));
        self.confirm(request, vec![raise], on_done);
    }

    /// Runs a script, and passes its reply to `on_done` once what it read or wrote is durable.
    pub(crate) fn call_durably(
        self: &Arc<Locks>,
        request: Request,
        call: LockCall,
        on_done: OnConfirmed,
    ) {
        // After a failover, the new primary may have the same claim, but a counter below the token
        // that the old primary gave it.
        let seen = self.seen_token(&request.resource);
        let raise = self.write_before_wait(&request.resource, seen);
        let call = self.prepare_confirmation(&request, call);
        self.confirm(request, vec![call, raise], on_done);
    }

    pub(super) fn prepare_confirmation(&self, request: &Request, call: LockCall) -> Call {
        let call = self.declare_keys(call);
        self.prepare_for(request, &call).into_owned()
    }

    fn confirm(self: &Arc<Locks>, request: Request, calls: Vec<Call>, on_done: OnConfirmed) {
        self.events
            .send(Event::Parked(request.claim, Parked::UntilDurable));
        self.send_confirmation(request, calls, Interest::Always, on_done);
    }

    pub(super) fn send_confirmation(
        self: &Arc<Locks>,
        request: Request,
        calls: Vec<Call>,
        interest: Interest,
        on_done: OnConfirmed,
    ) {
        match self.servers.node_for(self.slot(&request.resource)) {
            Ok(node) => {
                let on_done = self.refresh_slots_on_error(on_done);
                let is_patient = self.patience_of(request.clone());
                node.confirm(request, calls, interest, is_patient, on_done)
            }
            Err(error) => on_done(Err(error.with_unknown_outcome())),
        }
    }

    /// A request is patient unless it is a non-blocking claim, or its claim has moved on.
    fn patience_of(self: &Arc<Locks>, request: Request) -> IsPatient {
        let is_try = matches!(request.operation, Operation::Claim(options) if !options.wait);
        let locks = Arc::downgrade(self);

        Box::new(move || {
            let is_latest = |locks: Arc<Locks>| locks.claims().is_latest(&request);
            !is_try && locks.upgrade().is_some_and(is_latest)
        })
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
