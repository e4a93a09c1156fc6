//! Writes this client's holds back to a server on which a recovery is open.

use super::TrackedNode;
use crate::engine::{AdoptedHold, DeferEvents, Event};
use crate::engines::redis::lock::locks::Locks;
use crate::engines::redis::lock::restorable::Recovery;
use crate::engines::redis::transport::connection::Connection;
use crate::engines::redis::transport::node::IO_TIMEOUT;
use crate::engines::redis::transport::script::{eval_cmd, single_reply};
use crate::engines::redis::transport::servers::Servers;
use crate::runtime::Unpoisoned;
use leasehold_core::ClaimId;
use leasehold_wire::Call;
use leasehold_wire::recovery::{Restore, Restored, restore};
use std::sync::Arc;

/// The most holds that one script call restores. The server serves no other client meanwhile.
const MAX_BATCH_SIZE: usize = 500;

impl Recovery {
    /// Restores what the recovery `id` still needs. Returns false if something is left for later.
    pub(super) async fn restore(
        &self,
        locks: &Arc<Locks>,
        server: &TrackedNode,
        conn: &Connection,
        id: u64,
    ) -> bool {
        let now = locks.runtime.now();
        let mut is_complete = true;
        let mut replies = Vec::new();

        // The calls are sent under the mutex, so that each later release follows them.
        {
            let mut claims = self.claims.locked();
            let mut ids = Vec::new();
            let mut holds = Vec::new();
            for (claim_id, claim) in claims.iter_mut() {
                if claim.restored_in == Some(id) || !locks.is_on(server, &claim.resource) {
                    continue;
                }
                // If that release finds no lock, it needs this recovery to be open.
                if claim.is_releasing() {
                    is_complete = false;
                } else if let Some(hold) =
                    claim.to_restore(claim_id, locks.has_permits(claim_id), now)
                {
                    claim.was_sent_back = true;
                    ids.push(claim_id);
                    holds.push(hold);
                }
            }

            let batch_size = match locks.servers {
                Servers::One(_) => MAX_BATCH_SIZE,
                Servers::Cluster(_) => 1,
            };
            for (ids, holds) in ids.chunks(batch_size).zip(holds.chunks(batch_size)) {
                // The first call has the script's source, and caches it for the others.
                let command = eval_cmd(&restore_call(locks, id, holds), replies.is_empty());
                replies.push((ids.to_vec(), conn.request(&[command], now + IO_TIMEOUT)));
            }
        }

        for (ids, reply) in replies {
            let reply = single_reply(reply.await, "restore").ok();
            let statuses = reply.and_then(|reply| Restored::read(&reply).ok());
            is_complete &= self.on_restored(id, &ids, &statuses.unwrap_or_default());
            self.mark_detached(locks, &ids).await;
        }
        is_complete
    }

    /// Marks the adopted holds among `ids` as detached again, or a release would only revoke them.
    async fn mark_detached(&self, locks: &Arc<Locks>, ids: &[ClaimId]) {
        for &id in ids {
            let now = locks.runtime.now();
            let adopted = (self.claims.locked().get_mut(id))
                .filter(|claim| claim.is_live(now))
                .and_then(|claim| claim.adopted.clone());

            if let Some(AdoptedHold { mut renewal, .. }) = adopted.map(|hold| *hold) {
                renewal.deadline = now + IO_TIMEOUT;
                // If this fails, the next renewal does it.
                let _ = locks.register_detached(&renewal, renewal.terms.ttl).await;
            }
        }
    }

    /// Records the statuses of one call, and returns true if all its claims are done.
    fn on_restored(&self, id: u64, ids: &[ClaimId], statuses: &[Restored]) -> bool {
        let _deferred = DeferEvents::new();
        let mut claims = self.claims.locked();

        for (&claim_id, &status) in ids.iter().zip(statuses) {
            let Some(claim) = claims.get_mut(claim_id) else {
                continue;
            };
            if status != Restored::Blocked {
                claim.restored_in = Some(id);
            }

            if status != Restored::Kept && claim.mark_lost() {
                self.events.send(Event::Lost(claim_id));
            } else if status == Restored::Kept && claim.hold.is_some() {
                self.events.send(Event::Restored(claim_id));
            }
        }

        statuses.len() == ids.len() && !statuses.contains(&Restored::Blocked)
    }
}

fn restore_call(locks: &Locks, id: u64, holds: &[Restore]) -> Call {
    let space = &locks.space;
    let call = match &locks.servers {
        Servers::One(node) => restore(space, &space.recovery(node.target.db), Some(id), holds),
        Servers::Cluster(_) => {
            restore(space, &space.slot_recovery(&holds[0].resource), None, holds)
        }
    };
    locks.prepare(&holds[0].resource, &call).into_owned()
}
