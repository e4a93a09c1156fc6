//! Renewals: a lease is extended if a majority of the servers extends it.
//!
//! Each server has its own *vote* for the holder, which a renewal extends but never creates. A
//! server that lacks the vote, for example after a restart, is asked for it again after the
//! renewal.

use super::Quorum;
use super::member::eval_on;
use crate::engine::{Reply, Request};
use crate::error::Error;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use leasehold_core::{Block, LeaseSpan, RenewReply, Renewed, Token};
use leasehold_wire::quorum::{QuorumKeys, quorum_renew};
use leasehold_wire::{Call, Detach, Reply as WireReply, detach};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// How long a successful renewal waits for the gate's server, which knows whether others wait.
/// The gate is an ordinary lock on one server, which the first waiter holds.
const GATE_REPLY_TIMEOUT: Duration = Duration::from_millis(20);

/// The replies of all servers in order of arrival, each with its server's index.
pub(super) type Replies =
    FuturesUnordered<Pin<Box<dyn Future<Output = (usize, Result<WireReply, Error>)> + Send>>>;

impl Quorum {
    /// Sends `call` to the servers. A renewal sets `only_voters`, since only their replies count.
    /// Without it, the call also goes to quarantined servers, and may arrive after the deadline.
    pub(super) fn broadcast(&self, request: &Request, call: &Call, only_voters: bool) -> Replies {
        let replies = self.members.iter().enumerate().map(|(i, member)| {
            let conn = match member.voter(request.awaited) {
                Err(_) if !only_voters => member
                    .node
                    .connection(request.awaited)
                    .map_err(|error| member.with_addr(error)),
                conn => conn.map(|(conn, _)| conn),
            };

            // A release or a registry entry may safely arrive late.
            let deadline = if only_voters {
                request.deadline
            } else {
                self.cleanup_deadline(request)
            };

            let sent = conn.map(|conn| eval_on(member, &conn, call.clone(), deadline));
            let member = Arc::clone(member);
            let reply = async move {
                sent?
                    .await
                    .map_err(|error| member.with_addr(error.into_error(&member.locks.space)))
            };
            Box::pin(async move { (i, reply.await) }) as Pin<Box<dyn Future<Output = _> + Send>>
        });

        replies.collect()
    }

    /// Renews a hold. Only a resume gets a spare token, which takes a round of its own: tasks that
    /// share a claim get theirs more cheaply with a new grant.
    pub(super) fn renew(self: &Arc<Quorum>, request: Request, detached: bool, tokens: u32) {
        let is_resume = tokens > 0 && !self.claims().contains_key(&request.claim);
        if !is_resume {
            return self.send_renewal(request, detached, None);
        }

        let quorum = Arc::clone(self);
        self.runtime.spawn(async move {
            match quorum.reserve_token(&request).await {
                Ok(token) => quorum.send_renewal(request, detached, token),
                Err(error) => quorum.reply(&request, request.refuse(error)),
            }
        });
    }

    /// `reserved` is a token that the reply passes on.
    fn send_renewal(self: &Arc<Quorum>, request: Request, detached: bool, reserved: Option<Token>) {
        let ballot = self.claims().get_mut(&request.claim).and_then(|open| {
            open.latest = request.number;
            open.ballot
        });
        let releases = self.foreign_releases.load(Ordering::Relaxed);

        let keys = QuorumKeys::new(&self.space, &request.resource);
        let call = quorum_renew(&keys, request.claim, ballot, request.terms);
        let mut replies = match self.missing_majority(&request) {
            Some(errors) => errors,
            None => self.broadcast(&request, &call, true),
        };

        let quorum = Arc::clone(self);
        self.runtime.spawn(async move {
            let mut missing = Vec::new();
            let mut reply = quorum
                .tally_renewal(&request, &mut replies, &mut missing)
                .await;
            if let Ok(RenewReply::Renewed(renewed)) = &mut reply {
                renewed.block = reserved.map(|first| Block { first, count: 1 });
            }

            let is_held = matches!(reply, Ok(RenewReply::Renewed(_)));
            if detached && is_held {
                let life = request.terms.ttl + request.terms.lock_delay;
                reply = quorum.register_detached(&request, life).await.and(reply);
            }

            quorum.reply(&request, Reply::Renew(reply));
            if is_held {
                quorum
                    .regain_votes(&request, replies, missing, releases)
                    .await;
            }
        });
    }

    /// Returns the errors of the servers that cannot vote, if the others are no majority.
    ///
    /// Renewing on those others would be of no use. After an outage, it would fill the queue of the
    /// first server that returns, and each retry would have to wait for that.
    fn missing_majority(&self, request: &Request) -> Option<Replies> {
        let errors = Replies::new();
        for (i, member) in self.members.iter().enumerate() {
            if let Err(error) = member.voter(request.awaited) {
                errors.push(Box::pin(std::future::ready((i, Err(error)))));
            }
        }

        if errors.len() <= self.members.len() - self.majority() {
            return None;
        }
        Some(errors)
    }

    /// Requests the missing votes after the other servers have renewed the lease. The hold then has
    /// the vote of a server that was down or has restarted, and can survive the failure of another.
    async fn regain_votes(
        &self,
        request: &Request,
        mut replies: Replies,
        missing: Vec<usize>,
        releases: u64,
    ) {
        for i in missing {
            self.regain_vote(request, i, releases).await;
        }

        while let Some(Some((i, reply))) = self
            .runtime
            .timeout_at(request.deadline, replies.next())
            .await
        {
            // 0 means that this server has no vote for the claim: see `quorum_renew.lua`.
            if matches!(reply, Ok(WireReply::Int(0))) {
                self.regain_vote(request, i, releases).await;
            }
        }
    }

    /// Counts the replies to a renewal. Adds servers that have no vote for the claim to `missing`.
    async fn tally_renewal(
        &self,
        request: &Request,
        replies: &mut Replies,
        missing: &mut Vec<usize>,
    ) -> Result<RenewReply, Error> {
        let mut renewed = 0;
        let mut errors = Vec::new();
        let gate = self.gate_server(&request.resource);
        let mut gate_is_free = false;
        let mut others_wait = false;
        // A renewal that succeeds after its deadline still counts, so wait up to a TTL longer. A
        // dead server does not use up that time: its connection fails at the request's deadline.
        let mut deadline = request.deadline + request.terms.ttl;

        while let Some(Some((i, reply))) = self.runtime.timeout_at(deadline, replies.next()).await {
            match reply {
                // 1 means renewed, and 2 that another claim also waits: see `quorum_renew.lua`.
                Ok(WireReply::Int(kind @ (1 | 2))) => {
                    renewed += 1;
                    others_wait |= kind == 2;
                    gate_is_free |= kind == 1 && gate == Some(i);
                }
                Ok(_) => missing.push(i),
                Err(error) => {
                    self.report_failure(request, i);
                    errors.push(error);
                }
            }

            // The lease is certainly lost only if the remaining servers cannot form a majority.
            if missing.len() > self.members.len() - self.majority() {
                return Ok(RenewReply::Lost);
            }
            if renewed >= self.majority() {
                if others_wait || gate_is_free {
                    break;
                }
                deadline = deadline.min(self.runtime.now() + GATE_REPLY_TIMEOUT);
            }
        }

        if renewed < self.majority() {
            return Err(self.no_majority(&errors).with_unknown_outcome());
        }

        // Unless the gate's server has reported otherwise, assume that other claims wait. The
        // client then does not keep passing the lock between its own tasks indefinitely.
        let others_wait = others_wait || !gate_is_free;
        if others_wait {
            self.mark_contended(&request.resource);
        }

        Ok(RenewReply::Renewed(Renewed {
            bound: LeaseSpan::FromSend(request.terms.ttl),
            block: None,
            others_wait,
        }))
    }

    /// Registers a detached hold or a cooldown on a majority for `life`, even if its client exits.
    pub(super) async fn register_detached(
        &self,
        request: &Request,
        life: Duration,
    ) -> Result<(), Error> {
        // Mark the claim as detached first, so that the tasks that write the client's registries
        // (its claims, for `list`) do not overwrite it with an ordinary entry.
        let tokens = self
            .members
            .iter()
            .map(|member| member.locks.claims().mark_detached(request.claim));

        // Collecting first marks the claim on every server, not only up to the first token.
        let token = tokens.collect::<Vec<_>>().into_iter().flatten().next();
        self.members
            .iter()
            .for_each(|member| member.locks.unregister_after(request, life));

        let hold = Detach {
            claim: request.claim,
            life,
            token,
            resource: request.resource.clone(),
        };
        let mut replies = self.broadcast(request, &detach(&self.space, &hold), false);

        let mut written = 0;
        let mut errors = Vec::new();
        while let Some((_, reply)) = replies.next().await {
            match reply {
                Ok(_) => written += 1,
                Err(error) => errors.push(error),
            }
            if written >= self.majority() {
                return Ok(());
            }
        }

        Err(self.no_majority(&errors))
    }
}
