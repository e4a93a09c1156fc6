//! Writes this client's holds back to a server on which a recovery is open.

use super::TrackedNode;
use crate::engine::{AdoptedHold, DeferEvents, Event};
use crate::engines::redis::lock::locks::Locks;
use crate::engines::redis::lock::restorable::Recovery;
use crate::engines::redis::transport::connection::{Connection, Values};
use crate::engines::redis::transport::node::IO_TIMEOUT;
use crate::engines::redis::transport::recovery::Run;
use crate::engines::redis::transport::script::{eval_cmd, to_replies};
use crate::engines::redis::transport::servers::Servers;
use crate::runtime::Unpoisoned;
use leasehold_core::ClaimId;
use leasehold_wire::recovery::{Restore, Restored, extend, restore};
use leasehold_wire::{Call, RecoveryKeys, Reply};
use std::collections::VecDeque;
use std::sync::Arc;

/// The most holds in one request. A single server serves no other client while it restores them.
const MAX_BATCH_SIZE: usize = 500;

/// Enough to keep a distant server busy, and few enough that renewals get through a narrow link.
const MAX_BATCHES_IN_FLIGHT: usize = 4;

/// One pass over the claims that the recovery `id` still needs.
struct Pass<'a> {
    recovery: &'a Recovery,
    locks: &'a Arc<Locks>,
    conn: &'a Connection,
    keys: &'a RecoveryKeys,
    id: u64,
    /// The run that has written the server's data, if that is known.
    source: Option<Run>,
    /// True once a request has carried the script's source, which the server then caches.
    has_sent_source: bool,
    /// False if something is left for a later pass.
    is_complete: bool,
}

/// The claims of one request.
struct Batch {
    ids: Vec<ClaimId>,
    /// True if the request begins by extending the pause.
    extends: bool,
}

impl Recovery {
    /// Restores what the recovery `id` still needs. Returns false if something is left for later.
    pub(super) async fn restore(
        &self,
        locks: &Arc<Locks>,
        server: &TrackedNode,
        conn: &Connection,
        keys: &RecoveryKeys,
        id: u64,
    ) -> bool {
        let ids: Vec<ClaimId> = (self.claims.locked().iter_mut())
            .filter(|(_, claim)| claim.restored_in != Some(id))
            .filter(|(_, claim)| locks.is_on(server, &claim.resource))
            .map(|(claim_id, _)| claim_id)
            .collect();

        let mut pass = Pass {
            recovery: self,
            locks,
            conn,
            keys,
            id,
            source: server.tracker.source(),
            has_sent_source: false,
            is_complete: true,
        };
        let sent = pass.run(&ids).await;
        self.mark_detached(locks, &sent).await;
        pass.is_complete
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
}

impl Pass<'_> {
    /// Restores the claims `ids` in batches, and returns those that it has sent.
    async fn run(&mut self, ids: &[ClaimId]) -> Vec<ClaimId> {
        let mut unsent = ids.chunks(MAX_BATCH_SIZE);
        let mut in_flight = VecDeque::new();
        let mut sent = Vec::new();
        let mut is_open = true;

        loop {
            while is_open
                && in_flight.len() < MAX_BATCHES_IN_FLIGHT
                && let Some(ids) = unsent.next()
            {
                in_flight.extend(self.send(ids));
            }
            let Some((batch, values)) = in_flight.pop_front() else {
                self.is_complete &= is_open;
                return sent;
            };

            is_open &= self.on_reply(&batch, values.await);
            sent.extend(batch.ids);
        }
    }

    /// Sends one batch, unless none of the claims `ids` has anything to restore.
    fn send(&mut self, ids: &[ClaimId]) -> Option<(Batch, impl Future<Output = Values> + use<>)> {
        let now = self.locks.runtime.now();
        let mut holds = Vec::new();
        let mut batch = Batch {
            ids: Vec::new(),
            extends: false,
        };

        // The request is sent under the mutex, so that each later release follows it.
        let _deferred = DeferEvents::new();
        let mut claims = self.recovery.claims.locked();
        for &id in ids {
            let Some(claim) = claims.get_mut(id) else {
                continue;
            };
            // Otherwise its confirmation could start a task while the restore revokes the grant.
            if claim.give_up_unconfirmed() {
                self.recovery.events.send(Event::Lost(id));
            }

            // If that release finds no lock, it needs this recovery to be open.
            if claim.is_releasing() {
                self.is_complete = false;
            } else if let Some(hold) = claim.to_restore(id, self.locks.has_permits(id), now) {
                // A hold that cannot be restored must not keep the recovery open.
                batch.extends |= claim.sent_in.replace(self.id) != Some(self.id);
                batch.ids.push(id);
                holds.push(Restore {
                    intact_at: claim.intact_at(self.source),
                    ..hold
                });
            }
        }
        if holds.is_empty() {
            return None;
        }

        let mut commands = Vec::new();
        if batch.extends {
            commands.push(eval_cmd(&extend(self.keys, self.id), true));
        }
        for holds in holds.chunks(self.holds_per_call()) {
            commands.push(eval_cmd(&self.restore_call(holds), !self.has_sent_source));
            self.has_sent_source = true;
        }
        Some((batch, self.conn.request(&commands, now + IO_TIMEOUT)))
    }

    /// On a Cluster, each hold may be in another slot.
    fn holds_per_call(&self) -> usize {
        match self.locks.servers {
            Servers::One(_) => MAX_BATCH_SIZE,
            Servers::Cluster(_) => 1,
        }
    }

    fn restore_call(&self, holds: &[Restore]) -> Call {
        let space = &self.locks.space;
        let resource = &holds[0].resource;
        let call = match self.locks.servers {
            Servers::One(_) => restore(space, self.keys, Some(self.id), holds),
            Servers::Cluster(_) => restore(space, &space.slot_recovery(resource), None, holds),
        };
        self.locks.prepare(resource, &call).into_owned()
    }

    /// Records what has become of a batch. Returns false if further batches would be in vain.
    fn on_reply(&mut self, batch: &Batch, values: Values) -> bool {
        let Ok(replies) = to_replies(values) else {
            return false;
        };
        let (extended, replies) = replies.split_at(usize::from(batch.extends));

        for (ids, reply) in batch.ids.chunks(self.holds_per_call()).zip(replies) {
            let statuses = Restored::read(reply).unwrap_or_default();
            self.is_complete &=
                statuses.len() == ids.len() && !statuses.contains(&Restored::Blocked);
            self.record_statuses(ids, &statuses);
        }
        extended != [Reply::Int(0)]
    }

    fn record_statuses(&self, ids: &[ClaimId], statuses: &[Restored]) {
        let Recovery { claims, events } = self.recovery;
        let _deferred = DeferEvents::new();
        let mut claims = claims.locked();

        for (&id, &status) in ids.iter().zip(statuses) {
            let Some(claim) = claims.get_mut(id) else {
                continue;
            };
            if status != Restored::Blocked {
                claim.restored_in = Some(self.id);
            }

            if status != Restored::Kept && claim.mark_lost() {
                events.send(Event::Lost(id));
            } else if status == Restored::Kept && claim.hold.is_some() {
                events.send(Event::Restored(id));
            }
        }
    }
}
