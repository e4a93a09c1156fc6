//! One round of voting: a vote request to each server, and the outcome.
//!
//! Each server votes for one claim at a time, and a majority grants the lock. A round has a number,
//! its *ballot*, which becomes the fencing token; a server rejects a ballot that is not larger than
//! those it has accepted. The core's `Round` counts the votes, and this file does the I/O.

use super::Quorum;
use super::member::eval_on;
use crate::engine::{Event, Request};
use crate::error::Error;
use crate::runtime::Unpoisoned;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use leasehold_core::quorum::{Round, RoundOutcome, Vote};
use leasehold_core::{ReleaseMode, Token};
use leasehold_wire::Call;
use leasehold_wire::quorum::{
    Membership, QuorumKeys, VoteReply, VoteRequest, quorum_release, quorum_withdraw, reserve, vote,
};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

type PendingVote = Pin<Box<dyn Future<Output = (usize, Result<VoteReply, Error>)> + Send>>;

pub(super) struct VoteRound {
    pub(super) ballot: u64,
    /// How many further tokens are reserved after the ballot, for hand-offs within this client.
    pub(super) spare: u32,
    round: Round,
    replies: FuturesUnordered<PendingVote>,
    errors: Vec<Error>,
    /// The servers that vote for another claim. Any other may have a vote from this round or an
    /// earlier one.
    opposed: Vec<usize>,
}

pub(super) enum RoundError {
    /// The claim was already released or revoked.
    Stale,
    /// A `redis://` client uses this lock name on one of the servers.
    NameConflict(Error),
}

impl Quorum {
    /// Sends a vote request to each server, while holding the mutex that any later request of the
    /// claim takes before it is sent. Returns `None` if there already was a later request: a claim
    /// sent after its own release would hold the lock without an owner.
    pub(super) fn request_votes(&self, request: &Request, spare: u32) -> Option<VoteRound> {
        let keys = QuorumKeys::new(&self.space, &request.resource);
        let mut claims = self.claims();
        let open = claims
            .get_mut(&request.claim)
            .filter(|open| open.latest == request.number)?;
        let now = self.runtime.now();

        let votes = self.start_round(request, spare, |ballot, membership| {
            let vote_request = VoteRequest {
                claim: request.claim,
                terms: request.terms,
                ballot,
                spare,
            };
            vote(&keys, vote_request, membership)
        });
        open.ballot = Some(votes.ballot);
        // Until then, `Quorum::claim` lets a retry of this claim skip the waiters' queue: if the
        // replies get lost, the claim may hold the lock without knowing it.
        open.may_hold_until = now + request.terms.ttl;
        Some(votes)
    }

    /// Returns a token that a majority has accepted, so it lies between the lock's earlier and later
    /// ballots. It belongs to a hold only if that is renewed afterwards.
    pub(super) async fn reserve_token(&self, request: &Request) -> Result<Option<Token>, Error> {
        let keys = QuorumKeys::new(&self.space, &request.resource);
        loop {
            let call = |token, membership: &Membership| reserve(&keys, token, membership);
            let mut round = self.start_round(request, 0, call);

            match round.outcome(self, request).await {
                Ok(RoundOutcome::Granted) => return Ok(Token::new(0, round.ballot)),
                // The replies have raised this client's next ballot.
                Ok(RoundOutcome::TooLow) if self.runtime.now() < request.deadline => {}
                _ => return Err(round.error(self)),
            }
        }
    }

    /// Draws a ballot, and sends each server that votes its `call` for it.
    fn start_round(
        &self,
        request: &Request,
        spare: u32,
        call: impl Fn(u64, &Membership) -> Call,
    ) -> VoteRound {
        // A server that lost its data has forgotten the ballots that it accepted. So its
        // *membership record*, which says whether it votes, has a floor that new ballots must
        // exceed. `membership::update_members` passes the floor to `self.ballots` before `voter`
        // can return the record, which is why the records are read before the ballot is drawn.
        let voters: Vec<_> = self
            .members
            .iter()
            .map(|member| member.voter(request.awaited))
            .collect();
        let ballot = self.ballots.locked().draw(self.runtime.now(), 1 + spare);

        let replies = self
            .members
            .iter()
            .zip(voters)
            .enumerate()
            .map(|(i, (member, voter))| {
                let member = Arc::clone(member);
                let sent = voter.map(|(conn, membership)| {
                    eval_on(&member, &conn, call(ballot, &membership), request.deadline)
                });

                let result = async move {
                    let reply = sent?.await.and_then(|reply| Ok(VoteReply::read(&reply)?));
                    reply.map_err(|error| member.with_addr(error.into_error(&member.locks.space)))
                };
                Box::pin(async move { (i, result.await) }) as PendingVote
            });

        VoteRound {
            ballot,
            spare,
            round: Round::new(request.claim, self.members.len()),
            replies: replies.collect(),
            errors: Vec::new(),
            opposed: Vec::new(),
        }
    }

    /// Requests one server's vote for a claim that a majority of the others has just renewed.
    ///
    /// This is safe because the claim already holds the lock, and a server that votes for another
    /// claim refuses. The vote changes neither the token nor the holder's deadline: it only counts
    /// towards the majority of later renewals.
    ///
    /// The new ballot is recorded as the claim's largest, which its release names. A server that
    /// gets the release first treats that ballot as used, and rejects this request as too low.
    ///
    /// `releases` is the value of `foreign_releases` when the renewal was sent.
    pub(super) async fn regain_vote(&self, request: &Request, i: usize, releases: u64) {
        let member = &self.members[i];
        let Ok((conn, membership)) = member.voter(false) else {
            return;
        };

        let sent = {
            let mut claims = self.claims();
            let ballot = self.ballots.locked().draw(self.runtime.now(), 1);
            let may_be_released = self.foreign_releases.load(Ordering::Relaxed) != releases;
            match claims.get_mut(&request.claim) {
                Some(open) if open.latest == request.number => open.ballot = Some(ballot),
                // This client renews a detached hold of another client, so it has no entry for it.
                // If the release was for another hold, the next renewal requests the vote.
                None if request.claim.client() != member.locks.client && !may_be_released => {}
                _ => return,
            }

            let keys = QuorumKeys::new(&self.space, &request.resource);
            let vote_request = VoteRequest {
                claim: request.claim,
                terms: request.terms,
                ballot,
                spare: 0,
            };
            let call = vote(&keys, vote_request, &membership);
            eval_on(member, &conn, call, self.cleanup_deadline(request))
        };

        let reply = sent.await.and_then(|reply| Ok(VoteReply::read(&reply)?));
        if let Ok(VoteReply::TooLow(largest)) = reply {
            self.ballots.locked().observe(self.runtime.now(), largest);
        }
    }
}

impl VoteRound {
    /// Waits for the outcome. If it is `Missing`, [`VoteRound::error`] gives the reason.
    pub(super) async fn outcome(
        &mut self,
        quorum: &Quorum,
        request: &Request,
    ) -> Result<RoundOutcome, RoundError> {
        loop {
            if let Some(outcome) = self.round.outcome() {
                return Ok(outcome);
            }

            let Some((i, reply)) = self.replies.next().await else {
                return Ok(RoundOutcome::Missing);
            };
            let vote = self.record_reply(quorum, request, i, reply)?;
            self.round.add(vote);
        }
    }

    fn record_reply(
        &mut self,
        quorum: &Quorum,
        request: &Request,
        i: usize,
        reply: Result<VoteReply, Error>,
    ) -> Result<Vote, RoundError> {
        let addr = &quorum.members[i].addr;
        Ok(match reply {
            Ok(VoteReply::Vote(vote)) => {
                if matches!(vote, Vote::Held(_)) {
                    self.opposed.push(i);
                }
                vote
            }
            Ok(VoteReply::TooLow(largest)) => {
                quorum
                    .ballots
                    .locked()
                    .observe(quorum.runtime.now(), largest);
                Vote::TooLow
            }
            Ok(VoteReply::Stale) => return Err(RoundError::Stale),
            Ok(VoteReply::SingleServer) => {
                return Err(RoundError::NameConflict(name_conflict(addr)));
            }
            Ok(VoteReply::NoMember) => {
                quorum.members_changed.notify_one();
                self.errors
                    .push(Error::unavailable(format!("{addr} has lost its data")));
                Vote::Missing
            }
            Err(error) => {
                quorum.report_failure(request, i);
                self.errors.push(error);
                Vote::Missing
            }
        })
    }

    /// Reads the replies that arrive after the grant. If one reports that a `redis://` client uses
    /// the name, the lock is lost, and the next claim fails.
    pub(super) async fn drain(mut self, quorum: &Quorum, request: &Request) {
        while let Some((i, reply)) = self.replies.next().await {
            if let Err(RoundError::NameConflict(_)) = self.record_reply(quorum, request, i, reply) {
                quorum
                    .name_conflicts
                    .locked()
                    .insert(request.resource.clone(), i);
                quorum.events.send(Event::Revoked(request.claim));
            }
        }
    }

    /// Explains why too few servers voted. The outcome is unknown, since some may have.
    pub(super) fn error(&self, quorum: &Quorum) -> Error {
        quorum.no_majority(&self.errors).with_unknown_outcome()
    }

    /// Withdraws this round's votes, including those still in flight.
    pub(super) fn withdraw(&self, quorum: &Quorum, request: &Request) {
        // Without votes the claim cannot hold the lock, so `Quorum::claim` queues its next request
        // as usual. But if a later round has started, that round's votes stay.
        if let Some(open) = quorum
            .claims()
            .get_mut(&request.claim)
            .filter(|open| open.ballot == Some(self.ballot))
        {
            open.may_hold_until = quorum.runtime.now();
        }

        let keys = QuorumKeys::new(&quorum.space, &request.resource);

        // While another claim holds the lock, withdrawing frees nothing, so no waiter is notified.
        // After a split vote the lock is free, and an ordinary release notifies the first waiter.
        // If every withdrawal did, a crowd of new claims would make that waiter retry without end.
        let call = if let Some(RoundOutcome::Held(_)) = self.round.outcome() {
            quorum_withdraw(&keys, request.claim, self.ballot)
        } else {
            let mode = ReleaseMode::Own {
                keep: Duration::ZERO,
            };
            quorum_release(&keys, request.claim, Some(self.ballot), mode)
        };

        let may_vote = quorum
            .members
            .iter()
            .enumerate()
            .filter(|(i, _)| !self.opposed.contains(i));
        for (_, member) in may_vote {
            let Ok(conn) = member.node.connection(request.awaited) else {
                continue;
            };

            let sent = eval_on(
                member,
                &conn,
                call.clone(),
                quorum.cleanup_deadline(request),
            );
            drop(quorum.spawn_release(sent));
        }
    }
}

pub(super) fn name_conflict(addr: &str) -> Error {
    Error::config(format!(
        "this name is in use by a client of redis:// on {addr}: use each name with either redis:// or redlock://"
    ))
}
