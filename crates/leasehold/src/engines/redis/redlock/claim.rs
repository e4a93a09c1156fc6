//! Claims: usually one round of votes. Under contention, waiters first queue at the gate.
//!
//! In a *round*, a claim asks every server for its vote, and holds the lock if a majority votes for
//! it. The round's number, the *ballot*, becomes the fencing token. The *gate* is an ordinary lock
//! on one server: only the waiter that holds it starts rounds, so waiters do not split the votes.

use super::gate::{Gate, superseded};
use super::votes::{RoundError, VoteRound};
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
const MAX_ROUNDS: u32 = 8;

impl Quorum {
    pub(super) fn claim(self: &Arc<Quorum>, request: Request, options: ClaimOptions) {
        let now = self.runtime.now();
        let open = QuorumClaim {
            latest: request.number,
            ballot: None,
            may_hold_until: now,
            gate: Gate::default(),
        };

        // True if servers may still have votes from an earlier request of this claim.
        let may_hold = {
            let mut claims = self.claims();
            let open = claims.entry(request.claim).or_insert(open);
            open.latest = request.number;
            now < open.may_hold_until
        };

        // The first member's claim table records contention for the whole quorum.
        let contended = self.members[0]
            .locks
            .claims()
            .is_contended(&request.resource, now);
        // A waiting claim goes through the gate, unless this is its first try at an uncontended
        // lock. A claim whose last reply was lost also skips it: that claim may hold the lock, and
        // would otherwise queue behind the claims that wait for it.
        if options.wait && !may_hold && (!options.first || contended) {
            let quorum = Arc::clone(self);
            return self.runtime.spawn(async move {
                quorum
                    .claim_by_gate(request, options, Blocker::default())
                    .await
            });
        }

        let Some(mut votes) = self.request_votes(&request, options.spare) else {
            return;
        };

        let quorum = Arc::clone(self);
        // The common case, a grant in the first round, is handled on the caller's runtime if a task
        // there awaits it. That saves a thread switch.
        self.spawn_handler(request.awaited, async move {
            let outcome = votes.outcome(&quorum, &request).await;
            if let Ok(RoundOutcome::Granted) = outcome {
                quorum.on_granted(&request, &votes);
                return votes.drain(&quorum, &request).await;
            }

            // The rest may need a timer, which the caller's runtime may lack.
            let runtime = quorum.runtime.clone();
            runtime.spawn(async move {
                quorum
                    .continue_claim(request, options, votes, outcome)
                    .await
            });
        });
    }

    /// Repeats a first round that may still succeed. Otherwise the claim waits, or reports busy.
    async fn continue_claim(
        self: &Arc<Quorum>,
        request: Request,
        options: ClaimOptions,
        votes: VoteRound,
        outcome: Result<RoundOutcome, RoundError>,
    ) {
        let Some(holder) = self.run_rounds(&request, options, votes, outcome).await else {
            return;
        };

        self.mark_contended(&request.resource);
        if options.wait {
            return self.claim_by_gate(request, options, holder).await;
        }

        self.reply(&request, Reply::Claim(Ok(ClaimReply::Busy(holder))));
    }

    /// Claims in the gate's order. `holder` had the lock when the claim was last rejected.
    async fn claim_by_gate(
        self: &Arc<Quorum>,
        request: Request,
        options: ClaimOptions,
        holder: Blocker,
    ) {
        let holder = match self.acquire_gate(&request, options).await {
            Err(error) => return self.fail_claim(&request, error),
            // The claim waits for the gate. It need not retry when the holder's lease expires,
            // since only the gate's holder requests votes, so that time is left out.
            Ok(false) => Blocker {
                lease_left: None,
                ..holder
            },
            Ok(true) => {
                let Some(mut votes) = self.request_votes(&request, options.spare) else {
                    return self.fail_claim(&request, superseded());
                };
                let outcome = votes.outcome(self, &request).await;
                let Some(holder) = self.run_rounds(&request, options, votes, outcome).await else {
                    return;
                };
                holder
            }
        };

        self.register(&request, HoldState::Waiting, None);
        self.reply(&request, Reply::Claim(Ok(ClaimReply::Queued(holder))));
    }

    /// Repeats rounds while one may succeed right away. Either replies to the request and returns
    /// `None`, or withdraws the claim's votes and returns the claim that blocks it.
    async fn run_rounds(
        &self,
        request: &Request,
        options: ClaimOptions,
        mut votes: VoteRound,
        mut outcome: Result<RoundOutcome, RoundError>,
    ) -> Option<Blocker> {
        for round in 0.. {
            // The claim that is in the way, if any, and whether another round is worth trying.
            let blocked = match outcome {
                Ok(RoundOutcome::Granted) => {
                    self.on_granted(request, &votes);
                    return None;
                }
                // Too few servers replied.
                Ok(RoundOutcome::Missing) => {
                    self.fail_claim(request, votes.error(self));
                    return None;
                }
                Err(RoundError::Stale) => {
                    self.reply(request, Reply::Claim(Ok(ClaimReply::Stale)));
                    return None;
                }
                Err(RoundError::NameConflict(error)) => {
                    votes.withdraw(self, request);
                    self.fail_claim(request, error);
                    return None;
                }

                // Servers rejected the ballot as too low. Their replies have raised this client's
                // next ballot, so another round follows without a delay.
                Ok(RoundOutcome::TooLow) => None,

                // Of the claims that split the votes, one retries while the others withdraw theirs.
                // So if several clients call `try_acquire` on a free lock at once, one of them gets
                // it.
                Ok(RoundOutcome::Split {
                    insists: true,
                    rival,
                }) => Some((rival, true)),
                Ok(RoundOutcome::Held(holder) | RoundOutcome::Split { rival: holder, .. }) => {
                    Some((holder, self.was_just_released(request.claim)))
                }
            };

            if let Some((holder, may_retry)) = blocked {
                if !may_retry || round >= MAX_ROUNDS {
                    // Votes without a majority would block these servers for other claims.
                    votes.withdraw(self, request);
                    return Some(holder);
                }

                // Back off for 1 to 16 ms, while the other claim's votes are being removed.
                self.runtime
                    .sleep(Duration::from_millis(1 << round.min(4)))
                    .await;
            }

            if self.runtime.now() >= request.deadline {
                self.fail_claim(request, RequestError::unanswered());
                return None;
            }

            let Some(next) = self.request_votes(request, options.spare) else {
                self.fail_claim(request, superseded());
                return None;
            };
            votes = next;
            outcome = votes.outcome(self, request).await;
        }

        None
    }

    fn on_granted(&self, request: &Request, votes: &VoteRound) {
        let Some(token) = Token::new(0, votes.ballot) else {
            return self.fail_claim(
                request,
                Error::unavailable("the servers' clocks exceed the largest token")
                    .with_unknown_outcome(),
            );
        };

        // Let the next waiter try.
        let mode = ReleaseMode::Own {
            keep: Duration::ZERO,
        };
        let was_at_gate = self.leave_gate(request, mode).is_some();

        // The first request got through the gate without waiting, so the contention is over.
        if was_at_gate && request.number == ReqNo(1) {
            let now = self.runtime.now();
            self.members[0]
                .locks
                .claims()
                .set_contended(&request.resource, false, now);
        }

        self.register(request, HoldState::Held, Some(token));
        let bound = LeaseSpan::FromSend(request.terms.ttl);
        let grant = Grant {
            claim: request.claim,
            token,
            spare: votes.spare,
            bound,
        };
        self.reply(request, Reply::Claim(Ok(ClaimReply::Granted(grant))));
    }

    fn fail_claim(&self, request: &Request, error: Error) {
        self.reply(request, request.refuse(error));
    }
}
