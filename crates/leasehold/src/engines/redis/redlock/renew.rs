//! Renewals: a lease is extended if a majority of the servers extends it.

use super::Quorum;
use super::member::ask;
use crate::engine::{Reply, Request};
use crate::error::Error;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use leasehold_core::{LeaseSpan, RenewReply, Renewed};
use leasehold_wire::quorum::{QuorumKeys, quorum_renew};
use leasehold_wire::{Call, Detach, Reply as WireReply, detach};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

/// How long a successful renewal waits for the gate's server, which knows whether others wait.
const GRACE: Duration = Duration::from_millis(20);

/// The replies of all servers in order of arrival, each with its server's index.
pub(super) type Answers =
    FuturesUnordered<Pin<Box<dyn Future<Output = (usize, Result<WireReply, Error>)> + Send>>>;

impl Quorum {
    pub(super) fn ask_all(&self, request: &Request, call: &Call, voting: bool) -> Answers {
        let answers = self.members.iter().enumerate().map(|(at, member)| {
            let by = match member.voting(request.awaited) {
                Err(_) if !voting => {
                    member.node.connection(request.awaited).map_err(|error| member.named(error))
                }
                by => by.map(|(by, _)| by),
            };
            // A release or a registry entry may safely arrive late.
            let deadline = if voting { request.deadline } else { self.patience(request) };
            let (asked, member) =
                (by.map(|by| ask(member, &by, call.clone(), deadline)), Arc::clone(member));
            let answer = async move {
                asked?.await.map_err(|error| member.named(error.into_error(&member.locks.space)))
            };
            Box::pin(async move { (at, answer.await) }) as Pin<Box<dyn Future<Output = _> + Send>>
        });
        answers.collect()
    }

    pub(super) fn renew(self: &Arc<Quorum>, request: Request, detached: bool) {
        let ballot = self.claims().get_mut(&request.claim).and_then(|open| {
            open.last = request.number;
            open.ballot
        });
        let keys = QuorumKeys::new(&self.space, &request.resource);
        let mut answers = self.ask_all(
            &request,
            &quorum_renew(&keys, request.claim, ballot, request.terms),
            true,
        );
        let quorum = Arc::clone(self);
        self.world.spawn(async move {
            let mut missing = Vec::new();
            let mut reply = quorum.renewed(&request, &mut answers, &mut missing).await;
            let holds = matches!(reply, Ok(RenewReply::Renewed(_)));
            if detached && holds {
                let life = request.terms.ttl + request.terms.lock_delay;
                reply = quorum.outlive(&request, life).await.and(reply);
            }
            quorum.answer(&request, Reply::Renew(reply));
            if holds {
                quorum.regain_votes(&request, answers, missing).await;
            }
        });
    }

    /// Requests the missing votes after the other servers have renewed the lease. A server that was
    /// down or has restarted then counts again before the next one fails.
    async fn regain_votes(&self, request: &Request, mut answers: Answers, missing: Vec<usize>) {
        for at in missing {
            self.vote_again(request, at).await;
        }
        while let Some(Some((at, reply))) = self.world.until(request.deadline, answers.next()).await
        {
            if matches!(reply, Ok(WireReply::Int(0))) {
                self.vote_again(request, at).await;
            }
        }
    }

    /// Counts the replies to a renewal. Adds servers that have no vote for the claim to `missing`.
    async fn renewed(
        &self,
        request: &Request,
        answers: &mut Answers,
        missing: &mut Vec<usize>,
    ) -> Result<RenewReply, Error> {
        let (mut renewed, mut errors) = (0, Vec::new());
        let (gate, mut gate_is_free, mut others_wait) =
            (self.gate_server(&request.resource), false, false);
        let mut deadline = request.deadline;
        while let Some(Some((at, reply))) = self.world.until(deadline, answers.next()).await {
            match reply {
                Ok(WireReply::Int(kind @ (1 | 2))) => {
                    renewed += 1;
                    others_wait |= kind == 2;
                    gate_is_free |= kind == 1 && gate == Some(at);
                }
                Ok(_) => missing.push(at),
                Err(error) => {
                    self.server_failed(request, at);
                    errors.push(error);
                }
            }
            if missing.len() > self.members.len() - self.majority() {
                return Ok(RenewReply::Lost);
            }
            if renewed >= self.majority() {
                if others_wait || gate_is_free {
                    break;
                }
                deadline = deadline.min(self.world.now() + GRACE);
            }
        }
        if renewed < self.majority() {
            return Err(self.too_few(&errors).maybe_done());
        }
        let others_wait = others_wait || !gate_is_free;
        if others_wait {
            self.met_others(&request.resource);
        }
        Ok(RenewReply::Renewed(Renewed {
            bound: LeaseSpan::FromSend(request.terms.ttl),
            block: None,
            others_wait,
        }))
    }

    /// Registers a detached hold or a cooldown on a majority for `life`, even if its client exits.
    pub(super) async fn outlive(&self, request: &Request, life: Duration) -> Result<(), Error> {
        // Mark it first, so that the registry writers do not overwrite it with an ordinary entry.
        let tokens =
            self.members.iter().map(|member| member.locks.claims().outlives(request.claim));
        let token = tokens.collect::<Vec<_>>().into_iter().flatten().next();
        self.members.iter().for_each(|member| member.locks.unlist_after(request, life));
        let hold = Detach { claim: request.claim, life, token, resource: request.resource.clone() };
        let mut answers = self.ask_all(request, &detach(&self.space, &hold), false);
        let (mut written, mut errors) = (0, Vec::new());
        while let Some((_, reply)) = answers.next().await {
            match reply {
                Ok(_) => written += 1,
                Err(error) => errors.push(error),
            }
            if written >= self.majority() {
                return Ok(());
            }
        }
        Err(self.too_few(&errors))
    }
}
