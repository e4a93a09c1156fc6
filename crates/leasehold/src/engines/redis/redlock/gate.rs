//! The gate: puts the claims that wait in order. Only the claim that has it sends vote requests.
//!
//! It is an ordinary lock on one of the servers, so its queue is the one of `redis://`. It decides
//! which claim tries next, and never which one holds: if the gate is lost, or there are two, that
//! costs time only. The server that has it tells its holder when the lock is released.

use super::Quorum;
use super::member::ask;
use crate::engine::{Event, Request};
use crate::engines::redis::transport::node::News;
use crate::error::Error;
use leasehold_core::{ClaimId, ClaimOptions, Instant, ReleaseMode, RequestError, ResourceName};
use leasehold_wire::quorum::{QuorumKeys, gate_claim};
use leasehold_wire::{ClaimOutcome, Push, ReleaseOutcome, release, slot};
use std::time::Duration;

/// How long after a release other servers may still be about to hear of it.
const NEWS: Duration = Duration::from_millis(100);

/// What a claim knows of the gate.
#[derive(Debug, Default)]
pub(super) struct Gate {
    /// The server where it has requested the gate last.
    at: Option<usize>,
    /// When it was last known to have it.
    had_at: Option<Instant>,
    /// When the server last said that the lock was released.
    freed_at: Option<Instant>,
}

impl Quorum {
    /// Gets the news of a server first. True for what its locks are not to hear of.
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

    /// The server that has the gate of a resource, as far as it can be reached: all clients rank
    /// the servers in the same way.
    pub(super) fn gate_server(&self, resource: &ResourceName) -> Option<usize> {
        let rank = |at: &usize| {
            let run =
                self.members[*at].node.driver().ok().and_then(|by| by.run().map(str::to_owned));
            let run = run.unwrap_or_default();
            (slot(&format!("{run}{resource}")), run)
        };
        let reachable =
            (0..self.members.len()).filter(|at| self.members[*at].node.driver().is_ok());
        reachable.min_by_key(rank)
    }

    /// Requests the gate, or keeps the claim's place there. True if the claim has it.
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
            // Another server may have come back, or one may be gone. A place that is left behind
            // would hold up the claims that come there later.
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
            // The server can't write, for example because its memory is full, so it puts no claims
            // in order. The other servers can still grant the lock.
            Err(error) if !error.outcome_unknown() && !error.is_permanent() => true,
            Err(error) => return Err(member.named(error)),
        };
        if let Some(open) = self.claims().get_mut(&request.claim) {
            open.gate.had_at = has_it.then(|| self.world.now());
        }
        Ok(has_it)
    }

    /// True if the lock was released just now, so that a server which refused may vote yes in a
    /// moment.
    pub(super) fn was_freed(&self, claim: ClaimId) -> bool {
        let freed_at = self.claims().get(&claim).and_then(|open| open.gate.freed_at);
        freed_at.is_some_and(|at| self.world.now().since(at) < NEWS)
    }

    /// Gives the gate, or the place there, to the next claim. `None` if the claim was not there;
    /// the reply is true if the server says that it was.
    pub(super) fn leave_gate(
        &self,
        request: &Request,
        mode: ReleaseMode,
    ) -> Option<impl Future<Output = bool> + Send + use<>> {
        let server = match self.claims().get_mut(&request.claim) {
            Some(open) => std::mem::take(&mut open.gate).at,
            // A claim of another client may wait there.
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
        let asked = ask(member, &member.node.driver().ok()?, call, self.patience(request));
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

/// The error of a request that a later one of its claim has replaced.
pub(super) fn replaced() -> Error {
    Error::unavailable("a later request of the claim came first")
}
