//! One round of voting: a vote request to each server, and the outcome.

use super::Quorum;
use super::member::ask;
use crate::engine::{Event, Request};
use crate::error::Error;
use crate::world::Unpoisoned;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use leasehold_core::ReleaseMode;
use leasehold_core::quorum::{Round, RoundOutcome, Vote};
use leasehold_wire::quorum::{QuorumKeys, VoteReply, VoteRequest, quorum_release, vote};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

type PendingVote = Pin<Box<dyn Future<Output = (usize, Result<VoteReply, Error>)> + Send>>;

pub(super) struct Votes {
    pub(super) ballot: u64,
    /// How many spare tokens follow the ballot.
    pub(super) spare: u32,
    round: Round,
    answers: FuturesUnordered<PendingVote>,
    errors: Vec<Error>,
    /// The servers that vote for another claim. Any other may have a vote from this round or an
    /// earlier one.
    others: Vec<usize>,
}

pub(super) enum Unusable {
    /// The claim was already released or revoked.
    Stale,
    Error(Error),
}

impl Quorum {
    /// Sends a vote request to each server, while holding the mutex that any later request of the
    /// claim takes before it is sent. Returns `None` if there already was a later request: a claim
    /// sent after its own release would hold the lock without an owner.
    pub(super) fn vote(&self, request: &Request, spare: u32) -> Option<Votes> {
        let keys = QuorumKeys::new(&self.space, &request.resource);
        let mut claims = self.claims();
        let open = claims.get_mut(&request.claim).filter(|open| open.last == request.number)?;
        let now = self.world.now();
        // Read the memberships first, since the ballot must be larger than those in their records.
        let voting: Vec<_> =
            self.members.iter().map(|member| member.voting(request.awaited)).collect();
        let ballot = self.ballots.locked().draw(now, 1 + spare);
        (open.ballot, open.may_hold_until) = (Some(ballot), now + request.terms.ttl);
        let answers = self.members.iter().zip(voting).enumerate().map(|(at, (member, voting))| {
            let member = Arc::clone(member);
            let asked = voting.map(|(by, membership)| {
                let request_vote =
                    VoteRequest { claim: request.claim, terms: request.terms, ballot, spare };
                let call = vote(&keys, request_vote, &membership);
                ask(&member, &by, call, request.deadline)
            });
            let answer = async move {
                let reply = asked?.await.and_then(|reply| Ok(VoteReply::read(&reply)?));
                reply.map_err(|error| member.named(error.into_error(&member.locks.space)))
            };
            Box::pin(async move { (at, answer.await) }) as PendingVote
        });
        let (round, answers) = (Round::new(request.claim, self.members.len()), answers.collect());
        Some(Votes { ballot, spare, round, answers, errors: Vec::new(), others: Vec::new() })
    }

    /// Requests one server's vote for a claim that a majority of the others has just renewed. This
    /// is safe: the vote counts only from the next renewal on. It has a new ballot, so the release,
    /// which names the largest ballot, withdraws it even while it is still in flight.
    pub(super) async fn vote_again(&self, request: &Request, at: usize) {
        let member = &self.members[at];
        let Ok((by, membership)) = member.voting(false) else { return };
        let asked = {
            let mut claims = self.claims();
            let ballot = self.ballots.locked().draw(self.world.now(), 1);
            match claims.get_mut(&request.claim) {
                Some(open) if open.last == request.number => open.ballot = Some(ballot),
                // A detached hold is renewed by other clients.
                None if request.claim.client() != member.locks.client => {}
                _ => return,
            }
            let keys = QuorumKeys::new(&self.space, &request.resource);
            let vote_request =
                VoteRequest { claim: request.claim, terms: request.terms, ballot, spare: 0 };
            let call = vote(&keys, vote_request, &membership);
            ask(member, &by, call, self.patience(request))
        };
        let reply = asked.await.and_then(|reply| Ok(VoteReply::read(&reply)?));
        if let Ok(VoteReply::TooLow(largest)) = reply {
            self.ballots.locked().saw(self.world.now(), largest);
        }
    }
}

impl Votes {
    /// Waits for the outcome. If it is `Missing`, [`VoteRound::error`] gives the reason.
    pub(super) async fn outcome(
        &mut self,
        quorum: &Quorum,
        request: &Request,
    ) -> Result<RoundOutcome, Unusable> {
        loop {
            if let Some(outcome) = self.round.outcome() {
                return Ok(outcome);
            }
            let Some((at, reply)) = self.answers.next().await else {
                return Ok(RoundOutcome::Missing);
            };
            let vote = self.count((quorum, request), at, reply)?;
            self.round.add(vote);
        }
    }

    fn count(
        &mut self,
        (quorum, request): (&Quorum, &Request),
        at: usize,
        reply: Result<VoteReply, Error>,
    ) -> Result<Vote, Unusable> {
        let place = &quorum.members[at].place;
        Ok(match reply {
            Ok(VoteReply::Vote(vote)) => {
                if matches!(vote, Vote::Held(_)) {
                    self.others.push(at);
                }
                vote
            }
            Ok(VoteReply::TooLow(largest)) => {
                quorum.ballots.locked().saw(quorum.world.now(), largest);
                Vote::TooLow
            }
            Ok(VoteReply::Stale) => return Err(Unusable::Stale),
            Ok(VoteReply::SingleServer) => return Err(Unusable::Error(in_use(place))),
            Ok(VoteReply::NoMember) => {
                quorum.changed.notify_one();
                self.errors.push(Error::unavailable(format!("{place} has lost its data")));
                Vote::Missing
            }
            Err(error) => {
                quorum.server_failed(request, at);
                self.errors.push(error);
                Vote::Missing
            }
        })
    }

    /// Reads the replies that arrive after the grant. If one reports that a `redis://` client uses
    /// the name, the lock is lost, and the next claim fails.
    pub(super) async fn rest(mut self, quorum: &Quorum, request: &Request) {
        while let Some((at, reply)) = self.answers.next().await {
            if let Err(Unusable::Error(_)) = self.count((quorum, request), at, reply) {
                quorum.misused.locked().insert(request.resource.clone(), at);
                quorum.events.send(Event::Revoked(request.claim));
            }
        }
    }

    /// Explains why too few servers voted. The outcome is unknown, since some may have.
    pub(super) fn error(&self, quorum: &Quorum) -> Error {
        quorum.too_few(&self.errors).maybe_done()
    }

    /// Withdraws this round's votes, including those still in flight.
    pub(super) fn take_back(&self, quorum: &Quorum, request: &Request) {
        if let Some(open) =
            quorum.claims().get_mut(&request.claim).filter(|open| open.ballot == Some(self.ballot))
        {
            open.may_hold_until = quorum.world.now();
        }
        let keys = QuorumKeys::new(&quorum.space, &request.resource);
        let call = quorum_release(
            &keys,
            request.claim,
            Some(self.ballot),
            ReleaseMode::Own { keep: Duration::ZERO },
        );
        let may_vote =
            quorum.members.iter().enumerate().filter(|(at, _)| !self.others.contains(at));
        for (_, member) in may_vote {
            let Ok(by) = member.node.connection(request.awaited) else { continue };
            let asked = ask(member, &by, call.clone(), quorum.patience(request));
            // Poll the reply, since the script may have to be resent with its source.
            quorum.world.spawn(async move { drop(asked.await) });
        }
    }
}

pub(super) fn in_use(place: &str) -> Error {
    Error::config(format!(
        "this name is in use by a client of redis:// on {place}: use each name with either redis:// or redlock://"
    ))
}
