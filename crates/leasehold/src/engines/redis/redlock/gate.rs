//! The gate, which orders the waiters: only the waiter that holds it sends vote requests.
//!
//! The gate is an ordinary lock on one of the servers, so it has the queue of `redis://`. It
//! decides which claim tries next, never which one holds the lock. If the gate is lost, or exists
//! twice, that only costs time. Its server notifies the gate's holder when the lock is released.

use super::Quorum;
use super::member::eval_on;
use crate::engine::{Event, Request};
use crate::engines::redis::transport::node::NodeEvent;
use crate::engines::redis::transport::script::eval_cmd;
use crate::error::Error;
use leasehold_core::{ClaimId, ClaimOptions, Instant, ReleaseMode, RequestError, ResourceName};
use leasehold_wire::quorum::{QuorumKeys, gate_claim};
use leasehold_wire::{ClaimOutcome, Push, ReleaseOutcome, raise, release, slot};
use std::time::Duration;

/// How long after one server reported a release the others may still be about to receive it.
const MAX_RELEASE_SKEW: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(super) struct Gate {
    /// The server on which the claim last requested the gate.
    server: Option<usize>,
    /// When the claim was last known to hold the gate.
    held_at: Option<Instant>,
    /// When the server last reported that the lock was released.
    freed_at: Option<Instant>,
}

impl Quorum {
    /// Sees a server's events before its `Locks` do. Returns true to hide the event from them.
    pub(super) fn handle_event(&self, event: &NodeEvent) -> bool {
        // `Granted` means that the claim has got the gate, and `AskAgain` that the lock was
        // released.
        let (claim, is_grant) = match event {
            NodeEvent::Connected(..) => {
                self.members_changed.notify_one();
                return false;
            }
            NodeEvent::Message(message) => match Push::read(message) {
                Some(Push::Granted { claim, .. }) => (claim, true),
                Some(Push::AskAgain(claim)) => (claim, false),
                _ => return false,
            },
        };

        let now = self.runtime.now();
        if let Some(open) = self.claims().get_mut(&claim) {
            let time = if is_grant {
                &mut open.gate.held_at
            } else {
                &mut open.gate.freed_at
            };
            *time = Some(now);
        }

        // A grant of the gate is not a grant of the lock: the claim must still request votes.
        self.events.send(Event::AskAgain(claim));
        true
    }

    /// Picks the reachable server that hosts a lock's gate: the one with the smallest hash of its
    /// run ID and the lock's name. All clients rank the servers alike.
    pub(super) fn gate_server(&self, resource: &ResourceName) -> Option<usize> {
        let rank = |i: &usize| {
            let conn = self.members[*i].node.driver_conn().ok();

            // The run ID, which Redis draws at each start, is the same for all clients, whichever
            // address they use for the server. `slot` only serves as a hash function.
            let run_id = conn
                .and_then(|conn| conn.run_id().map(str::to_owned))
                .unwrap_or_default();
            (slot(&format!("{run_id}{resource}")), run_id)
        };

        let reachable =
            (0..self.members.len()).filter(|i| self.members[*i].node.driver_conn().is_ok());
        reachable.min_by_key(rank)
    }

    /// Requests the gate, or refreshes the claim's queue entry. Returns true if the claim holds it.
    pub(super) async fn acquire_gate(
        &self,
        request: &Request,
        options: ClaimOptions,
    ) -> Result<bool, Error> {
        let server = self
            .gate_server(&request.resource)
            .ok_or_else(|| self.unreachable_error())?;
        let member = &self.members[server];
        let conn = member.node.driver_conn()?;

        let pending = {
            let mut claims = self.claims();
            let Some(open) = claims
                .get_mut(&request.claim)
                .filter(|open| open.latest == request.number)
            else {
                return Err(superseded());
            };

            // A gate that was granted or refreshed within the last heartbeat interval needs no
            // further round trip.
            let now = self.runtime.now();
            let is_fresh = |held_at: Instant| now.since(held_at) < request.terms.heartbeat_interval;
            if open.gate.server == Some(server) && open.gate.held_at.is_some_and(is_fresh) {
                return Ok(true);
            }

            // The gate moves when a server returns or fails. A queue entry left on the old server
            // would delay the claims that queue there later.
            let mode = ReleaseMode::Own {
                keep: Duration::ZERO,
            };
            if let Some(previous) = open.gate.server.replace(server)
                && previous != server
            {
                drop(self.leave_gate_at(previous, request, mode));
            }

            let keys = QuorumKeys::new(&self.space, &request.resource);
            let call = gate_claim(&keys, request.claim, request.terms, options);
            let call = member.locks.prepare_for(request, &call).into_owned();
            eval_on(member, &conn, call, request.deadline)
        };

        let reply = pending
            .await
            .and_then(|reply| Ok(ClaimOutcome::read(&reply)?));
        let is_granted = match reply.map_err(|error| error.into_error(&self.space)) {
            // The server was flushed. It orders claims again once it has a counter.
            Ok(ClaimOutcome::LowCounter) => {
                let raise = eval_cmd(&raise(self.space.counter()), true);
                drop(conn.request(&[raise], self.cleanup_deadline(request)));
                true
            }
            Ok(reply) => matches!(reply, ClaimOutcome::Granted { .. }),
            // The server cannot write, for example because its memory is full, so it orders no
            // claims. The other servers can still grant the lock, so continue as if the claim held
            // the gate.
            Err(error) if !error.outcome_unknown() && !error.is_permanent() => true,
            Err(error) => return Err(member.with_addr(error)),
        };

        if let Some(open) = self.claims().get_mut(&request.claim) {
            open.gate.held_at = is_granted.then(|| self.runtime.now());
        }
        Ok(is_granted)
    }

    /// True if the lock was just released, so a server that voted no may soon vote yes.
    pub(super) fn was_just_released(&self, claim: ClaimId) -> bool {
        let freed_at = self
            .claims()
            .get(&claim)
            .and_then(|open| open.gate.freed_at);
        freed_at.is_some_and(|at| self.runtime.now().since(at) < MAX_RELEASE_SKEW)
    }

    /// Releases the gate, or the claim's queue entry. Returns `None` if the claim was not at the
    /// gate. The future yields true if the server confirms that it was, and need not be awaited.
    pub(super) fn leave_gate(
        &self,
        request: &Request,
        mode: ReleaseMode,
    ) -> Option<impl Future<Output = bool> + Send + use<>> {
        let server = match self.claims().get_mut(&request.claim) {
            Some(open) => std::mem::take(&mut open.gate).server,
            // Another client's claim may be waiting there.
            None => self.gate_server(&request.resource),
        };

        // A cooldown or a pending revocation of the gate would only delay the other waiters.
        let mode = match mode {
            ReleaseMode::Own { .. } => ReleaseMode::Own {
                keep: Duration::ZERO,
            },
            ReleaseMode::Revoke | ReleaseMode::RevokeNow => ReleaseMode::RevokeNow,
        };

        self.leave_gate_at(server?, request, mode)
    }

    fn leave_gate_at(
        &self,
        server: usize,
        request: &Request,
        mode: ReleaseMode,
    ) -> Option<impl Future<Output = bool> + Send + use<>> {
        let member = &self.members[server];
        let call = release(
            QuorumKeys::new(&self.space, &request.resource).gate,
            request.claim,
            mode,
        );
        let call = member.locks.prepare_for(request, &call).into_owned();

        let conn = member.node.driver_conn().ok()?;
        let pending = eval_on(member, &conn, call, self.cleanup_deadline(request));
        let pending = self.spawn_release(pending);

        Some(async move {
            let Some(Ok(reply)) = pending.await else {
                return false;
            };
            ReleaseOutcome::read(&reply) == Ok(ReleaseOutcome::Released)
        })
    }

    fn unreachable_error(&self) -> Error {
        let errors: Vec<Error> = self
            .members
            .iter()
            .filter_map(|member| member.voter(false).err())
            .collect();
        self.no_majority(&errors)
    }
}

pub(super) fn superseded() -> Error {
    Error::unavailable("superseded by a later request of the claim")
}
