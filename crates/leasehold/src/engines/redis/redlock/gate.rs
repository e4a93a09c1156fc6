//! The gate, which orders the waiters: only the waiter that holds it sends vote requests.
//!
//! The gate is an ordinary lock on one of the servers, so it has the queue of `redis://`. It
//! decides which claim tries next, never which one holds the lock. If the gate is lost, or exists
//! twice, that only costs time. Its server notifies the gate's holder when the lock is released.

use super::Quorum;
use super::member::ask;
use crate::engine::{Event, Request};
use crate::engines::redis::transport::node::News;
use crate::error::Error;
use leasehold_core::{ClaimId, ClaimOptions, Instant, ReleaseMode, RequestError, ResourceName};
use leasehold_wire::quorum::{QuorumKeys, gate_claim};
use leasehold_wire::{ClaimOutcome, Push, ReleaseOutcome, release, slot};
use std::time::Duration;

/// How long after one server reported a release the others may still be about to receive it.
const NEWS: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(super) struct Gate {
    /// The server on which the claim last requested the gate.
    at: Option<usize>,
    /// When the claim was last known to hold the gate.
    had_at: Option<Instant>,
    /// When the server last reported that the lock was released.
    freed_at: Option<Instant>,
}

impl Quorum {
    /// Sees a server's events before its `Locks` do. Returns true to hide the event from them.
    pub(super) fn hear(&self, news: &News) -> bool {
        let (claim, is_grant) = match news {
            News::Connected(..) => {
                self.changed.notify_one();
                return false;
            }
            News::Message(message) => match Push::read(message) {
                Some(Push::Granted { claim, .. }) => (claim, true),
                Some(Push::AskAgain(claim)) => (claim, false),
                _ => return false,
            },
        };
        let now = self.world.now();
        if let Some(open) = self.claims().get_mut(&claim) {
            let known = if is_grant { &mut open.gate.had_at } else { &mut open.gate.freed_at };
            *known = Some(now);
        }
        self.events.send(Event::AskAgain(claim));
        true
    }

    /// Picks the reachable server that hosts a lock's gate. All clients rank the servers alike.
    pub(super) fn gate_server(&self, resource: &ResourceName) -> Option<usize> {
        let rank = |at: &usize| {
            let by = self.members[*at].node.driver().ok();
            let run = by.and_then(|by| by.run().map(str::to_owned)).unwrap_or_default();
            (slot(&format!("{run}{resource}")), run)
        };
        let reachable =
            (0..self.members.len()).filter(|at| self.members[*at].node.driver().is_ok());
        reachable.min_by_key(rank)
    }

    /// Requests the gate, or refreshes the claim's queue entry. Returns true if the claim holds it.
    pub(super) async fn pass_gate(
        &self,
        request: &Request,
        ask_for: ClaimOptions,
    ) -> Result<bool, Error> {
        let server = self.gate_server(&request.resource).ok_or_else(|| self.unreachable())?;
        let member = &self.members[server];
        let by = member.node.driver()?;
        let asked = {
            let mut claims = self.claims();
            let Some(open) =
                claims.get_mut(&request.claim).filter(|open| open.last == request.number)
            else {
                return Err(replaced());
            };
            let now = self.world.now();
            let fresh = |had_at: Instant| now.since(had_at) < request.terms.place_margin;
            if open.gate.at == Some(server) && open.gate.had_at.is_some_and(fresh) {
                return Ok(true);
            }
            // The gate moves when a server returns or fails. A queue entry left on the old server
            // would delay the claims that queue there later.
            let own = ReleaseMode::Own { keep: Duration::ZERO };
            if let Some(before) = open.gate.at.replace(server).filter(|at| *at != server)
                && let Some(left) = self.leave_gate_at(before, request, own)
            {
                self.world.spawn(async move {
                    left.await;
                });
            }
            let keys = QuorumKeys::new(&self.space, &request.resource);
            ask(
                member,
                &by,
                gate_claim(&keys, request.claim, request.terms, ask_for),
                request.deadline,
            )
        };
        let reply = asked.await.and_then(|reply| Ok(ClaimOutcome::read(&reply)?));
        let has_it = match reply.map_err(|error| error.into_error(&self.space)) {
            Ok(reply) => matches!(reply, ClaimOutcome::Granted { .. }),
            // The server can't write, for example because its memory is full, so it orders no
            // claims. The other servers can still grant the lock.
            Err(error) if !error.outcome_unknown() && !error.is_permanent() => true,
            Err(error) => return Err(member.named(error)),
        };
        if let Some(open) = self.claims().get_mut(&request.claim) {
            open.gate.had_at = has_it.then(|| self.world.now());
        }
        Ok(has_it)
    }

    /// True if the lock was just released, so a server that voted no may soon vote yes.
    pub(super) fn was_freed(&self, claim: ClaimId) -> bool {
        let freed_at = self.claims().get(&claim).and_then(|open| open.gate.freed_at);
        freed_at.is_some_and(|at| self.world.now().since(at) < NEWS)
    }

    /// Releases the gate, or the claim's queue entry. Returns `None` if the claim was not at the
    /// gate. The future yields true if the server confirms that it was.
    pub(super) fn leave_gate(
        &self,
        request: &Request,
        mode: ReleaseMode,
    ) -> Option<impl Future<Output = bool> + Send + use<>> {
        let server = match self.claims().get_mut(&request.claim) {
            Some(open) => std::mem::take(&mut open.gate).at,
            // Another client's claim may be waiting there.
            None => self.gate_server(&request.resource),
        };
        let mode = match mode {
            ReleaseMode::Own { .. } => ReleaseMode::Own { keep: Duration::ZERO },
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
        let call =
            release(QuorumKeys::new(&self.space, &request.resource).gate, request.claim, mode);
        let by = member.node.driver().ok()?;
        let asked = ask(member, &by, call, self.patience(request));
        Some(async move {
            let outcome = asked.await.and_then(|reply| Ok(ReleaseOutcome::read(&reply)?));
            matches!(outcome, Ok(ReleaseOutcome::Released))
        })
    }

    fn unreachable(&self) -> Error {
        let errors: Vec<Error> =
            self.members.iter().filter_map(|member| member.voting(false).err()).collect();
        self.too_few(&errors)
    }
}

pub(super) fn replaced() -> Error {
    Error::unavailable("superseded by a later request of the claim")
}
