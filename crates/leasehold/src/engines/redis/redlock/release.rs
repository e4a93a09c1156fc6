//! Releases: one request to every server, including those that never replied.

use super::Quorum;
use super::renew::Answers;
use crate::engine::{Reply, Request};
use crate::error::Error;
use futures_util::StreamExt;
use leasehold_core::quorum::Vote;
use leasehold_core::{Blocker, ReleaseMode, ReleaseReply, ResourceName};
use leasehold_wire::quorum::{QuorumKeys, VoteReply, quorum_release};
use leasehold_wire::{Reply as WireReply, forget};
use std::sync::Arc;
use std::time::Duration;

/// How long to wait for the remaining servers if the others disagree.
const GRACE: Duration = Duration::from_millis(100);

impl Quorum {
    pub(super) fn release(self: &Arc<Quorum>, request: Request, mode: ReleaseMode) {
        let keys = QuorumKeys::new(&self.space, &request.resource);
        let (answers, is_own) = {
            // This mutex ensures that no vote request of the claim is sent after the release.
            let mut claims = self.claims();
            let ballot = claims.get_mut(&request.claim).map(|open| {
                open.last = request.number;
                open.ballot.unwrap_or(0)
            });
            let call = quorum_release(&keys, request.claim, ballot, mode);
            (self.ask_all(&request, &call, false), ballot.is_some())
        };
        let left_gate = self.leave_gate(&request, mode);
        let (quorum, mut releases) =
            (Arc::clone(self), Releases::new(request.resource.clone(), answers));
        self.run(request.awaited, async move {
            let reply = releases.outcome(&quorum, false).await;
            let is_plain = matches!(mode, ReleaseMode::Own { keep } if keep.is_zero());
            if is_own && is_plain && matches!(reply, Some(Ok(ReleaseReply::Released))) {
                quorum.answer(&request, Reply::Release(Ok(ReleaseReply::Released)));
                return releases.late(&quorum).await;
            }
            // The rest may need a timer, which the caller's runtime may lack.
            let world = quorum.world.clone();
            world.spawn(async move {
                let mut reply = match reply {
                    Some(reply) => reply,
                    None => releases.rest(&quorum).await,
                };
                if !matches!(reply, Ok(ReleaseReply::Released))
                    && let Some(left_gate) = left_gate
                    && left_gate.await
                {
                    reply = Ok(ReleaseReply::Released);
                }
                if matches!(reply, Ok(ReleaseReply::Released)) {
                    quorum.correct_registries((&request, mode), is_own).await;
                }
                quorum.answer(&request, Reply::Release(reply));
                releases.late(&quorum).await;
            });
        });
    }

    async fn correct_registries(&self, (request, mode): (&Request, ReleaseMode), is_own: bool) {
        match mode {
            // Lets `list` find the `min_hold` cooldown. A failure here does not fail the release.
            ReleaseMode::Own { keep } if !keep.is_zero() => drop(self.outlive(request, keep).await),
            ReleaseMode::Own { .. } | ReleaseMode::RevokeNow if !is_own => {
                // The client that made the claim may have exited.
                drop(self.ask_all(
                    request,
                    &forget(&self.space, request.claim.client(), Some(request.claim)),
                    false,
                ));
            }
            _ => {}
        }
    }
}

struct Releases {
    resource: ResourceName,
    answers: Answers,
    released: usize,
    free: usize,
    rivals: Vec<Blocker>,
    errors: Vec<Error>,
}

impl Releases {
    fn new(resource: ResourceName, answers: Answers) -> Releases {
        Releases { resource, answers, released: 0, free: 0, rivals: Vec::new(), errors: Vec::new() }
    }

    /// Waits until a majority determines the outcome of the release. Returns `None` if a majority
    /// has replied without agreeing, unless it must wait for `all` servers.
    async fn outcome(&mut self, quorum: &Quorum, all: bool) -> Option<Result<ReleaseReply, Error>> {
        loop {
            let answered = self.released + self.free + self.rivals.len();
            if answered >= quorum.majority() {
                let reply = self.agreed(quorum.majority());
                if reply.is_some() || !all {
                    return reply.map(Ok);
                }
            }
            let Some((_, reply)) = self.answers.next().await else {
                // If no claim has a majority, none holds the lock.
                let reply = if answered >= quorum.majority() {
                    Ok(ReleaseReply::Absent)
                } else {
                    Err(quorum.too_few(&self.errors))
                };
                return Some(reply);
            };
            self.notice_waiters(quorum, &reply);
            match reply {
                Ok(WireReply::Int(1 | 4)) => self.released += 1,
                Ok(reply) => match VoteReply::read(&reply) {
                    Ok(VoteReply::Vote(Vote::Held(by))) => self.rivals.push(by),
                    _ => self.free += 1,
                },
                Err(error) => self.errors.push(error),
            }
        }
    }

    /// One released vote suffices, since any majority includes a server that granted the lock.
    fn agreed(&self, majority: usize) -> Option<ReleaseReply> {
        let same = |by: &&Blocker| {
            self.rivals.iter().filter(|other| other.by == by.by).count() >= majority
        };
        if self.released > 0 {
            return Some(ReleaseReply::Released);
        }
        let taken = self.rivals.iter().find(same).map(|by| ReleaseReply::Taken(*by));
        taken.or((self.free >= majority).then_some(ReleaseReply::Absent))
    }

    /// Only the gate's server reports that another claim waits.
    fn notice_waiters(&self, quorum: &Quorum, reply: &Result<WireReply, Error>) {
        if matches!(reply, Ok(WireReply::Int(4 | 5))) {
            quorum.met_others(&self.resource);
        }
    }

    /// Awaits the remaining servers. One that has lost the script gets the release only then.
    async fn late(&mut self, quorum: &Quorum) {
        while let Some((_, reply)) = self.answers.next().await {
            self.notice_waiters(quorum, &reply);
        }
    }

    async fn rest(&mut self, quorum: &Quorum) -> Result<ReleaseReply, Error> {
        let outcome = quorum
            .world
            .until(quorum.world.now() + GRACE, self.outcome(quorum, true))
            .await
            .flatten();
        outcome.unwrap_or_else(|| {
            Ok(self.rivals.first().copied().map_or(ReleaseReply::Absent, ReleaseReply::Taken))
        })
    }
}
