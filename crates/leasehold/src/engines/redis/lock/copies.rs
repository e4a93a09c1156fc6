//! Uses the [copies](leasehold_wire::copies) of the locks on a server that may evict keys.
//!
//! Only scripts keep them, so such a server gets no native claims, and no batches of renewals or
//! releases.

use super::inspect::{LockSnapshot, read_lock};
use super::locks::Locks;
use crate::engine::{Operation, Request};
use crate::engines::redis::transport::connection::Connection;
use crate::engines::redis::transport::errors::CommandError;
use crate::engines::redis::transport::eviction::has_evicted;
use crate::engines::redis::transport::info::Info;
use crate::engines::redis::transport::node::Node;
use crate::engines::redis::transport::script::single_reply;
use crate::engines::redis::transport::servers::Servers;
use leasehold_core::{Instant, ResourceName};
use leasehold_wire::copies::{Copies, LockCopy, STATE_FIELD, UNKNOWN_RUN};
use leasehold_wire::{Call, LockCall, Record};
use redis::cmd;
use std::borrow::Cow;
use std::sync::Arc;

impl Locks {
    pub(super) fn keeps_copies(&self, resource: &ResourceName) -> bool {
        self.node_with_copies(resource).is_some()
    }

    fn node_with_copies(&self, resource: &ResourceName) -> Option<Arc<Node>> {
        match &self.servers {
            Servers::One(node) => node.keeps_copies().then(|| Arc::clone(node)),
            Servers::Cluster(cluster) => {
                let owner = cluster.owner(self.slot(resource));
                owner.ok().filter(|node| node.keeps_copies())
            }
        }
    }

    /// Makes a script on a lock's key sendable. It keeps the lock's copy, if its server needs one.
    /// The locks of one call must be in the slot of `resource`.
    pub(crate) fn prepare<'c>(&self, resource: &ResourceName, call: &'c LockCall) -> Cow<'c, Call> {
        self.prepare_with_mark(resource, call, false)
    }

    /// Like [`Locks::prepare`], for a script that serves `request`.
    pub(crate) fn prepare_for<'c>(&self, request: &Request, call: &'c LockCall) -> Cow<'c, Call> {
        let is_detached = matches!(request.operation, Operation::Renew { detached: true, .. });
        self.prepare_with_mark(&request.resource, call, is_detached)
    }

    fn prepare_with_mark<'c>(
        &self,
        resource: &ResourceName,
        call: &'c LockCall,
        is_detached: bool,
    ) -> Cow<'c, Call> {
        // A read-only client has no recoveries, and restores nothing.
        let (Some(node), Some(_)) = (self.node_with_copies(resource), self.recovery.get()) else {
            return call.to_call(None);
        };

        let conn = node.driver_conn().ok();
        let run_id = conn.as_ref().and_then(|conn| conn.run_id());
        call.to_call(Some(Copies {
            hash: self.space.copies(resource),
            recovery: match &self.servers {
                Servers::One(node) => Some(self.space.recovery(node.target.db)),
                Servers::Cluster(_) => None,
            },
            run_id: run_id.unwrap_or(UNKNOWN_RUN),
            is_detached,
        }))
    }

    /// Like [`read_lock`], but shows an evicted lock as a script would restore it. Writes nothing.
    pub(super) async fn read_lock_or_copy(
        &self,
        conn: &Arc<Connection>,
        resource: &ResourceName,
        deadline: Instant,
    ) -> Result<LockSnapshot, CommandError> {
        let keys = self.space.keys(resource);
        let copy = self.keeps_copies(resource).then(|| {
            let mut read = cmd("HMGET");
            read.arg(self.space.copies(resource));
            read.arg(STATE_FIELD).arg(&keys.lock);
            conn.request(&[read], deadline)
        });

        let mut snapshot = read_lock(self, conn, keys, deadline).await?;
        let reply = match copy {
            Some(values) => single_reply(values.await, "HMGET").ok(),
            None => None,
        };
        let run_id = conn.run_id().unwrap_or(UNKNOWN_RUN);
        let Some(copy) =
            reply.and_then(|reply| LockCopy::read(&reply, run_id, snapshot.view.now_us))
        else {
            return Ok(snapshot);
        };

        let holder = &mut snapshot.view.holder;
        if holder.record == Record::Free
            && (copy.may_be_evicted || may_have_evicted(conn, deadline).await)
        {
            *holder = copy.state.clone();
        }
        snapshot.is_detached = copy.is_detached && holder.record == copy.state.record;
        Ok(snapshot)
    }
}

async fn may_have_evicted(conn: &Connection, deadline: Instant) -> bool {
    let values = conn.request(&[Info::query("stats")], deadline);
    let stats = single_reply(values.await, "INFO").ok();
    stats.as_ref().and_then(has_evicted).unwrap_or(true)
}
