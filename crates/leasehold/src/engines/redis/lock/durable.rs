//! Durable locks: a grant or a renewal counts once replicas, or the server's disk, have it.

use super::locks::Locks;
use crate::engine::Request;
use crate::engines::redis::transport::confirmations::Told;
use crate::error::Error;
use leasehold_core::{Durability, ResourceName};
use leasehold_wire::{Call, raise, renew};
use std::sync::atomic::Ordering;

impl Locks {
    /// Calls `then` once a claim that holds is as durable as its request wants.
    pub(crate) fn once_durable(
        &self,
        request: Request,
        then: impl FnOnce(Result<(), Error>) + Send + 'static,
    ) {
        if request.durability == Durability::Server {
            return then(Ok(()));
        }
        let renewal = renew(self.keys(&request), request.claim, request.terms, 0);
        self.confirm(request, renewal, Box::new(then));
    }

    /// Calls `then` once a write is durable that is no claim.
    pub(crate) fn once_following(
        &self,
        request: Request,
        then: impl FnOnce(Result<(), Error>) + Send + 'static,
    ) {
        let raise = raise(&self.keys(&request).counter);
        self.confirm(request, raise, Box::new(then));
    }

    fn confirm(&self, request: Request, write: Call, then: Told) {
        match self.servers.of(self.slot(&request.resource)) {
            Ok(node) => node.confirm(request, write, then),
            Err(error) => then(Err(error.maybe_done())),
        }
    }

    /// True if the replicas, or the disk, did not have the last write in time.
    pub(crate) fn lags(&self, resource: &ResourceName) -> bool {
        let node = self.servers.of(self.slot(resource));
        node.is_ok_and(|node| node.confirmations.lags.load(Ordering::Relaxed))
    }
}
