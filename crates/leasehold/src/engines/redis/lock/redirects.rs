//! Cluster support: requests follow redirects, and each slot has its own token counter.

use super::locks::{Locks, Script, SendKind};
use crate::engine::Operation;
use crate::engines::redis::transport::cluster::{Cluster, Redirect, Redirected};
use crate::engines::redis::transport::connection::Connection;
use crate::engines::redis::transport::errors::CommandError;
use crate::engines::redis::transport::node::IO_TIMEOUT;
use crate::engines::redis::transport::script::{eval_cmd, single_reply};
use crate::engines::redis::transport::servers::Servers;
use leasehold_core::{Instant, ResourceName};
use leasehold_wire::counter;
use leasehold_wire::recovery::MIN_COUNTER;
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl Locks {
    /// Resends a request that a node redirected, and therefore did not execute.
    pub(crate) fn redirect(
        self: &Arc<Locks>,
        mut script: Script,
        cluster: Arc<Cluster>,
        redirect: Redirect,
    ) {
        let locks = Arc::clone(self);
        self.runtime.spawn(async move {
            let rejected = Redirected {
                conn: &script.conn,
                redirects: script.redirects,
                follows_ask: matches!(script.request.operation, Operation::Renew { .. }),
                deadline: script.request.deadline,
            };
            let Some(next) = cluster.follow(&redirect, rejected).await else {
                return (script.handler)(&locks, script, Err(CommandError::NotSent));
            };

            // A later release must follow the claim on its new connection.
            if matches!(script.request.operation, Operation::Claim(_)) {
                locks
                    .claims()
                    .reroute(script.request.claim, &script.conn, &next.conn);
            }

            locks.listen_after_redirect(&script.request.resource);
            script.conn = next.conn;
            script.asking = next.asking;
            script.redirects += 1;
            locks.run(script, SendKind::Resend, false);
        });
    }

    /// Returns the connection on which to retry a request that belongs to no claim, or `error` if
    /// that is not a redirect. On a Cluster, this must run on the driver thread.
    pub(crate) async fn follow_redirect(
        &self,
        error: CommandError,
        conn: &Arc<Connection>,
        redirects: u32,
        deadline: Instant,
    ) -> Result<Arc<Connection>, CommandError> {
        let Some((cluster, redirect)) = self.servers.on_rejection(conn, &error) else {
            return Err(error);
        };

        let rejected = Redirected {
            conn,
            redirects,
            follows_ask: false,
            deadline,
        };
        let next = cluster.follow(&redirect, rejected).await;
        next.map(|next| next.conn).ok_or(CommandError::NotSent)
    }

    /// Raises a slot's token counter to the server's clock before a connection's first request in
    /// that slot. The server may be a replica that was promoted without the latest grants.
    pub(crate) fn init_slot(self: &Arc<Locks>, conn: &Arc<Connection>, resource: &ResourceName) {
        if !matches!(self.servers, Servers::Cluster(_))
            || !conn.counter_raises().mark_slot_used(self.slot(resource))
        {
            return;
        }

        // During a recovery, the counter shows holders whether the server has known their tokens.
        if self.is_paused(resource) {
            return conn.counter_raises().forget_slot(self.slot(resource));
        }

        // Send the source, since the server may not have the script cached.
        let raise = eval_cmd(&self.raise_slot_call(resource), true);
        let locks = Arc::clone(self);
        let resource = resource.clone();
        let sent_on = Arc::clone(conn);
        let on_reply = Box::new(
            move |values| match single_reply(values, "raise").map(counter) {
                // The node may have been flushed, which the claim's low token makes it check.
                Ok(Ok(..MIN_COUNTER)) => {}
                Ok(Ok(counter)) => {
                    locks
                        .counter_bounds(&resource)
                        .floor
                        .fetch_max(counter, Ordering::AcqRel);
                }
                // The next request in this slot tries again to raise the counter.
                _ => sent_on.counter_raises().forget_slot(locks.slot(&resource)),
            },
        );

        // If this cannot be sent, neither can the request that follows it.
        let _ = conn.send(&[raise], self.runtime.now() + IO_TIMEOUT, on_reply);
    }
}
