//! Cluster support: requests follow redirects, and each slot has its own token counter.

use super::locks::{Locks, Script, When};
use crate::engine::Operation;
use crate::engines::redis::transport::cluster::{Cluster, Redirect, Refused};
use crate::engines::redis::transport::connection::Connection;
use crate::engines::redis::transport::errors::CommandError;
use crate::engines::redis::transport::node::CONNECT;
use crate::engines::redis::transport::script::{eval, only_reply};
use crate::engines::redis::transport::servers::Servers;
use leasehold_core::{Instant, ResourceName};
use leasehold_wire::{counter, raise};
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl Locks {
    /// Resends a request that a node redirected, and therefore did not execute.
    pub(crate) fn redirect(
        self: &Arc<Locks>,
        mut script: Script,
        (cluster, redirect): (Arc<Cluster>, Redirect),
    ) {
        let locks = Arc::clone(self);
        self.world.spawn(async move {
            let refused = Refused {
                by: &script.by,
                before: script.refusals,
                may_ask: matches!(script.request.operation, Operation::Renew { .. }),
                deadline: script.request.deadline,
            };
            let Some(next) = cluster.follow(&redirect, refused).await else {
                return (script.then)(&locks, script, Err(CommandError::NotSent));
            };
            if matches!(script.request.operation, Operation::Claim(_)) {
                locks.claims().moves(script.request.claim, &script.by, &next.by);
            }
            (script.by, script.asking) = (next.by, next.asking);
            script.refusals += 1;
            locks.run(script, When::Again, false);
        });
    }

    /// Returns the connection on which to retry a request that belongs to no claim, or `error` if
    /// that is not a redirect. On a Cluster, this must run on the driver thread.
    pub(crate) async fn next_after(
        &self,
        error: CommandError,
        (by, before): (&Arc<Connection>, u32),
        deadline: Instant,
    ) -> Result<Arc<Connection>, CommandError> {
        let Some((cluster, redirect)) = self.servers.refused(by, &error) else {
            return Err(error);
        };
        let refused = Refused { by, before, may_ask: false, deadline };
        let next = cluster.follow(&redirect, refused).await;
        next.map(|next| next.by).ok_or(CommandError::NotSent)
    }

    /// Raises a slot's token counter to the server's clock before a connection's first request in
    /// that slot. The server may be a replica that was promoted without the latest grants.
    pub(crate) fn raise_first(self: &Arc<Locks>, by: &Arc<Connection>, resource: &ResourceName) {
        if !matches!(self.servers, Servers::Cluster(_)) || !by.is_first_in(self.slot(resource)) {
            return;
        }
        // Send the source, since the server may not have the script cached.
        let raise = eval(&raise(&self.space.keys(resource).counter), true);
        let (locks, resource) = (Arc::clone(self), resource.clone());
        let carrier = Arc::clone(by);
        let raised = Box::new(move |values| match only_reply(values, "raise").map(counter) {
            Ok(Ok(counter)) => {
                locks.floor(&resource).fetch_max(counter, Ordering::AcqRel);
            }
            // The next request raises it.
            _ => carrier.forget_slot(locks.slot(&resource)),
        });
        // If this cannot be sent, neither can the request that follows it.
        let _ = by.send(&[raise], self.world.now() + CONNECT, raised);
    }
}
