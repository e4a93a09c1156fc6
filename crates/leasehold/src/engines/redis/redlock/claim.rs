//! Claims: usually one round of votes. Under contention, waiters first queue at the gate.

use super::gate::{Gate, replaced};
use super::votes::{Unusable, Votes};
use super::{Quorum, QuorumClaim};
use crate::engine::{Reply, Request};
use crate::error::Error;
use leasehold_core::quorum::RoundOutcome;
use leasehold_core::{
    Blocker, ClaimOptions, ClaimReply, Grant, LeaseSpan, ReleaseMode, ReqNo, RequestError, Token,
};
use leasehold_wire::HoldState;
use std::sync::Arc;
use std::time::Duration;

/// How many times a claim repeats a contested round before it withdraws.
const MOST_ROUNDS: u32 = 8;

impl Quorum {
    pub(super) fn claim(self: &Arc<Quorum>, request: Request, ask: ClaimOptions) {
        let now = self.world.now();
        let open = QuorumClaim {
            last: request.number,
            ballot: None,
            may_hold_until: now,
            gate: Gate::default(),
        };
        let may_hold = {
            let mut claims = self.claims();
            let open = claims.entry(request.claim).or_insert(open);
            open.last = request.number;
            now < open.may_hold_until
        };
        let contended = self.members[0].locks.claims().is_contended(&request.resource, now);
        // A claim whose last reply was lost may hold the lock, and must not wait behind itself.
        if ask.wait && !may_hold && (!ask.first || contended) {
            let quorum = Arc::clone(self);
            return self.world.spawn(async move {
                quorum.claim_by_gate((request, ask), Blocker::default()).await
            });
        }
        let Some(mut votes) = self.vote(&request, ask.spare) else { return };
        let quorum = Arc::clone(self);
        self.run(request.awaited, async move {
            let outcome = votes.outcome(&quorum, &request).await;
            if let Ok(RoundOutcome::Granted) = outcome {
                quorum.granted(&request, &votes);
                return votes.rest(&quorum, &request).await;
            }
            // The rest may need a timer, which the caller's runtime may lack.
            let world = quorum.world.clone();
            world.spawn(async move { quorum.go_on((request, ask), votes, outcome).await });
        });
    }

    /// Repeats a first round that may still succeed. Otherwise the claim waits, or reports busy.
    async fn go_on(
        self: &Arc<Quorum>,
        (request, ask): (Request, ClaimOptions),
        votes: Votes,
        outcome: Result<RoundOutcome, Unusable>,
    ) {
        let Some(by) = self.rounds((&request, ask), votes, outcome).await else { return };
        self.met_others(&request.resource);
        if ask.wait {
            return self.claim_by_gate((request, ask), by).await;
        }
        self.answer(&request, Reply::Claim(Ok(ClaimReply::Busy(by))));
    }

    /// Claims in the gate's order. `holder` had the lock when the claim was last rejected.
    async fn claim_by_gate(
        self: &Arc<Quorum>,
        (request, ask): (Request, ClaimOptions),
        by: Blocker,
    ) {
        let by = match self.pass_gate(&request, ask).await {
            Err(error) => return self.failed(&request, error),
            // Only the claim that holds the gate needs to know when the lock becomes free.
            Ok(false) => Blocker { lease_left: None, ..by },
            Ok(true) => {
                let Some(mut votes) = self.vote(&request, ask.spare) else {
                    return self.failed(&request, replaced());
                };
                let outcome = votes.outcome(self, &request).await;
                let Some(by) = self.rounds((&request, ask), votes, outcome).await else { return };
                by
            }
        };
        self.list_as(&request, HoldState::Waiting, None);
        self.answer(&request, Reply::Claim(Ok(ClaimReply::Queued(by))));
    }

    /// Repeats rounds while one may succeed right away. Either replies to the request and returns
    /// `None`, or returns the claim that holds the lock.
    async fn rounds(
        &self,
        (request, ask): (&Request, ClaimOptions),
        mut votes: Votes,
        mut outcome: Result<RoundOutcome, Unusable>,
    ) -> Option<Blocker> {
        for round in 0.. {
            let by = match outcome {
                Ok(RoundOutcome::Granted) => {
                    self.granted(request, &votes);
                    return None;
                }
                Ok(RoundOutcome::Missing) => {
                    self.failed(request, votes.error(self));
                    return None;
                }
                Err(Unusable::Stale) => {
                    self.answer(request, Reply::Claim(Ok(ClaimReply::Stale)));
                    return None;
                }
                Err(Unusable::Error(error)) => {
                    votes.take_back(self, request);
                    self.failed(request, error);
                    return None;
                }
                Ok(RoundOutcome::TooLow) => None,
                Ok(RoundOutcome::Split { insists: true, rival }) => Some((rival, true)),
                Ok(RoundOutcome::Held(by) | RoundOutcome::Split { rival: by, .. }) => {
                    Some((by, self.was_freed(request.claim)))
                }
            };
            if let Some((by, soon_free)) = by {
                if !soon_free || round >= MOST_ROUNDS {
                    votes.take_back(self, request);
                    return Some(by);
                }
                self.world.sleep(Duration::from_millis(1 << round.min(4))).await;
            }
            if self.world.now() >= request.deadline {
                self.failed(request, RequestError::unanswered());
                return None;
            }
            let Some(next) = self.vote(request, ask.spare) else {
                self.failed(request, replaced());
                return None;
            };
            votes = next;
            outcome = votes.outcome(self, request).await;
        }
        None
    }

    fn granted(&self, request: &Request, votes: &Votes) {
        let Some(token) = Token::new(0, votes.ballot) else {
            return self.failed(
                request,
                Error::unavailable("the servers' clocks exceed the largest token").maybe_done(),
            );
        };
        // Let the next waiter try.
        if let Some(left) = self.leave_gate(request, ReleaseMode::Own { keep: Duration::ZERO }) {
            self.world.spawn(async move {
                left.await;
            });
            if request.number == ReqNo(1) {
                let now = self.world.now();
                self.members[0].locks.claims().met(&request.resource, false, now);
            }
        }
        self.list_as(request, HoldState::Held, Some(token));
        let bound = LeaseSpan::FromSend(request.terms.ttl);
        let grant = Grant { claim: request.claim, token, spare: votes.spare, bound };
        self.answer(request, Reply::Claim(Ok(ClaimReply::Granted(grant))));
    }

    fn failed(&self, request: &Request, error: Error) {
        self.answer(request, request.refuse(error));
    }
}
