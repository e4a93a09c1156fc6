//! Durable locks: a grant or a renewal counts only once it is on the replicas or on disk.

use super::locks::Locks;
use crate::engine::Request;
use crate::engines::record::durable::lost_before_durable;
use crate::engines::redis::transport::confirmations::OnConfirmed;
use crate::error::Error;
use leasehold_core::{Durability, ResourceName};
use leasehold_wire::{Call, RenewOutcome, Reply, raise, renew};
use std::sync::atomic::Ordering;

impl Locks {
    /// Calls `on_done` once the claim's hold is as durable as its request requires.
    pub(crate) fn once_durable(
        &self,
        request: Request,
        then: impl FnOnce(Result<(), Error>) + Send + 'static,
    ) {
        if request.durability == Durability::Server {
            return then(Ok(()));
        }
        let renewal = renew(self.keys(&request), request.claim, request.terms, 0);
        let still_holds = |reply: Reply| match RenewOutcome::read(&reply) {
            Ok(RenewOutcome::Renewed { .. }) => Ok(()),
            _ => Err(lost_before_durable()),
        };
        self.confirm(
            request,
            vec![renewal],
            Box::new(move |reply| then(reply.and_then(still_holds))),
        );
    }

    /// Calls `on_done` once the replicas or the disk catch up. This proves nothing about a claim.
    pub(crate) fn once_following(
        &self,
        request: Request,
        then: impl FnOnce(Result<(), Error>) + Send + 'static,
    ) {
        let raise = raise(&self.keys(&request).counter);
        self.confirm(request, vec![raise], Box::new(move |reply| then(reply.map(drop))));
    }

    /// Runs the script `read`, and passes its reply to `on_done` once what it read is durable.
    pub(crate) fn read_durably(&self, request: Request, read: Call, then: OnConfirmed) {
        let raise = raise(&self.keys(&request).counter);
        self.confirm(request, vec![read, raise], then);
    }

    fn confirm(&self, request: Request, calls: Vec<Call>, then: OnConfirmed) {
        match self.servers.of(self.slot(&request.resource)) {
            Ok(node) => {
                let calls = calls.into_iter().map(|call| self.declared(call)).collect();
                node.confirm(request, calls, then)
            }
            Err(error) => then(Err(error.maybe_done())),
        }
    }

    /// True if the replicas or the disk did not confirm the last write in time.
    pub(crate) fn lags(&self, resource: &ResourceName) -> bool {
        let node = self.servers.of(self.slot(resource));
        node.is_ok_and(|node| node.confirmations.lags.load(Ordering::Relaxed))
    }
}
