//! Uses the [copies](leasehold_wire::copies) of the locks on a server that evicts keys.
//!
//! Only scripts keep them, so such a server gets no native claims, and no batches of renewals or
//! releases.

use super::inspect::{LockSnapshot, read_lock};
use super::locks::Locks;
use crate::engine::{Operation, Request};
use crate::engines::redis::transport::connection::Connection;
use crate::engines::redis::transport::errors::CommandError;
use crate::engines::redis::transport::handshake::info_field;
use crate::engines::redis::transport::script::single_reply;
use crate::engines::redis::transport::servers::Servers;
use leasehold_core::{Instant, ResourceName};
use leasehold_wire::copies::{CopyKeys, LockCopy, STATE_FIELD};
use leasehold_wire::{Call, Record};
use redis::cmd;
use std::sync::Arc;

impl Locks {
    pub(super) fn keeps_copies(&self, resource: &ResourceName) -> bool {
        match &self.servers {
            Servers::One(node) => node.keeps_copies(),
            Servers::Cluster(cluster) => {
                let owner = cluster.owner(self.slot(resource));
                owner.is_ok_and(|node| node.keeps_copies())
            }
        }
    }

    /// Makes a script keep the lock's copy, if its server needs one.
    pub(super) fn with_copies(&self, resource: &ResourceName, call: Call) -> Call {
        self.with_marked_copies(resource, call, false)
    }

    /// Like [`Locks::with_copies`], for a script that serves `request`.
    pub(super) fn with_copies_for(&self, request: &Request, call: Call) -> Call {
        let is_detached = matches!(request.operation, Operation::Renew { detached: true, .. });
        self.with_marked_copies(&request.resource, call, is_detached)
    }

    fn with_marked_copies(&self, resource: &ResourceName, call: Call, is_detached: bool) -> Call {
        // A read-only client has no recoveries, and restores nothing.
        if !self.keeps_copies(resource) || self.recovery.get().is_none() {
            return call;
        }

        let keys = CopyKeys {
            copies: self.space.copies(resource),
            recovery: match &self.servers {
                Servers::One(node) => Some(self.space.recovery(node.target.db)),
                Servers::Cluster(_) => None,
            },
        };
        call.with_copies(keys, is_detached)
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
        let Some(copy) = reply.and_then(|reply| LockCopy::read(&reply, snapshot.view.now_us))
        else {
            return Ok(snapshot);
        };

        let holder = &mut snapshot.view.holder;
        if holder.record == Record::Free && (copy.has_evicted || has_evicted(conn, deadline).await)
        {
            *holder = copy.state.clone();
        }
        snapshot.is_detached = copy.is_detached && holder.record == copy.state.record;
        Ok(snapshot)
    }
}

async fn has_evicted(conn: &Connection, deadline: Instant) -> bool {
    let values = conn.request(&[cmd("INFO").arg("stats").clone()], deadline);
    let count = single_reply(values.await, "INFO").map(|info| info_field(&info, "evicted_keys"));
    !matches!(count, Ok(Some(count)) if count == "0")
}
