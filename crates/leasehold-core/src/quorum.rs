//! A lock on several independent stores, called nodes, of which a majority decides.
//!
//! In a **round**, a claim sends one vote request to all nodes at once. The round's number is the
//! **ballot**, which is larger than all earlier ones and becomes the fencing token. A node votes
//! for one claim at a time, and rejects a ballot unless it exceeds all that the node has accepted.
//! Any two majorities share a node, so no two claims hold at once, and tokens increase.

use crate::claim::ClaimId;
use crate::request::Blocker;
use crate::time::Instant;
use alloc::vec::Vec;
use core::time::Duration;

/// The size of a majority of `nodes`.
pub const fn majority(nodes: usize) -> usize {
    nodes / 2 + 1
}

/// Generates a client's ballots, which never repeat. A ballot is the client's estimate of the
/// fastest node's clock, in microseconds since 1970. The *fastest* clock is the one that is
/// furthest ahead.
#[derive(Debug, Default)]
pub struct Ballots {
    /// The time on the fastest node's clock at the origin of the client's clock.
    origin_us: u64,
    last: u64,
}

impl Ballots {
    /// Returns a new ballot, and reserves `tokens` tokens that start with the ballot itself.
    pub fn draw(&mut self, now: Instant, tokens: u32) -> u64 {
        let first = (self.origin_us + micros(now)).max(self.last + 1);
        self.last = first + u64::from(tokens.max(1)) - 1;
        first
    }

    /// Makes all later ballots exceed `ballot`: a node's clock, or a token that a node accepted.
    pub fn observe(&mut self, now: Instant, ballot: u64) {
        self.last = self.last.max(ballot);
        self.origin_us = self.origin_us.max(ballot.saturating_sub(micros(now)));
    }
}

fn micros(now: Instant) -> u64 {
    now.as_nanos() / 1_000
}

/// A node's reply to a vote request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Vote {
    /// The node votes for the claim.
    Yes,
    /// The node has accepted a larger ballot, and did nothing.
    TooLow,
    /// The node has voted for another claim.
    Held(Blocker),
    /// The node did not reply, or may not vote at present.
    Missing,
}

/// The result of a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoundOutcome {
    /// A majority voted for the claim, so it holds the lock.
    Granted,
    /// Another round with a larger ballot may be granted.
    TooLow,
    /// Another claim has a majority.
    Held(Blocker),
    /// No claim is known to have a majority. Of the claims that see the same split, one insists: it
    /// repeats the round, while the others withdraw their votes.
    Split {
        /// True if this claim insists.
        insists: bool,
        /// The competing claim with the most votes.
        rival: Blocker,
    },
    /// Too few nodes replied.
    Missing,
}

/// Counts the votes of one round.
#[derive(Debug)]
pub struct Round {
    claim: ClaimId,
    nodes: usize,
    votes: Vec<Vote>,
}

impl Round {
    /// Starts a round for `claim` on `nodes` nodes.
    pub fn new(claim: ClaimId, nodes: usize) -> Round {
        Round {
            claim,
            nodes,
            votes: Vec::with_capacity(nodes),
        }
    }

    /// Counts one more vote.
    pub fn add(&mut self, vote: Vote) {
        self.votes.push(vote);
    }

    /// The outcome, as soon as the pending votes cannot change it.
    pub fn outcome(&self) -> Option<RoundOutcome> {
        let majority = majority(self.nodes);
        let pending = self.nodes - self.votes.len();
        let count = |wanted| self.votes.iter().filter(|vote| **vote == wanted).count();

        let yes = count(Vote::Yes);
        if yes >= majority {
            return Some(RoundOutcome::Granted);
        }
        if yes + pending >= majority {
            return None;
        }

        // This claim can no longer win the round. What remains is to find the reason.
        let (contender, their_votes) = self.top_contender();
        if their_votes >= majority {
            return Some(RoundOutcome::Held(contender));
        }
        if pending > 0 {
            return None;
        }

        // All votes are in, and no claim has a majority. Find out what prevented it.
        if count(Vote::Missing) > self.nodes - majority {
            return Some(RoundOutcome::Missing);
        }
        if yes + count(Vote::TooLow) >= majority {
            return Some(RoundOutcome::TooLow);
        }

        // The claim ID breaks a tie, so claims that see the same votes agree on which one insists.
        Some(RoundOutcome::Split {
            insists: (yes, Some(self.claim)) > (their_votes, contender.by),
            rival: contender,
        })
    }

    /// The competing claim with the most votes, and their number. Its `lease_left` is the time
    /// until enough nodes are free for a majority.
    fn top_contender(&self) -> (Blocker, usize) {
        let holders = self.votes.iter().filter_map(|vote| {
            if let Vote::Held(blocker) = vote {
                Some(blocker.by)
            } else {
                None
            }
        });
        let count = |wanted| holders.clone().filter(|holder| *holder == wanted).count();
        let strongest = holders.clone().map(|holder| (count(holder), holder)).max();
        let Some((their_votes, by)) = strongest else {
            return (Blocker::default(), 0);
        };

        let mut delays: Vec<Option<Duration>> = self.votes.iter().map(time_until_free).collect();
        // A node that has not replied yet may be free.
        delays.resize(self.nodes, Some(Duration::ZERO));
        // A lease that never expires sorts last.
        delays.sort_by_key(|left| left.unwrap_or(Duration::MAX));
        // A majority is free once the last of its earliest nodes is.
        let lease_left = delays.get(majority(self.nodes) - 1).copied().flatten();

        (Blocker::mutex(by, lease_left), their_votes)
    }
}

/// How soon the node could vote for the claim, according to its vote; `None` means never.
fn time_until_free(vote: &Vote) -> Option<Duration> {
    match vote {
        Vote::Yes | Vote::TooLow => Some(Duration::ZERO),
        Vote::Held(blocker) => blocker.lease_left,
        Vote::Missing => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN_CLAIM: ClaimId = ClaimId::new(5, 5);

    fn held(owner: u64, left_ms: u64) -> Vote {
        Vote::Held(Blocker::mutex(
            Some(ClaimId::new(owner, owner)),
            Some(Duration::from_millis(left_ms)),
        ))
    }

    fn outcome(nodes: usize, votes: &[Vote]) -> Option<RoundOutcome> {
        let mut round = Round::new(OWN_CLAIM, nodes);
        votes.iter().for_each(|vote| round.add(*vote));
        round.outcome()
    }

    #[test]
    fn majority_grants_but_half_does_not() {
        assert_eq!(
            outcome(3, &[Vote::Yes, Vote::Yes]),
            Some(RoundOutcome::Granted)
        );
        assert_eq!(
            outcome(
                5,
                &[
                    Vote::Yes,
                    Vote::Missing,
                    Vote::Yes,
                    Vote::Missing,
                    Vote::Yes
                ]
            ),
            Some(RoundOutcome::Granted)
        );
        assert_eq!(outcome(4, &[Vote::Yes, Vote::Yes]), None);
        assert_ne!(
            outcome(4, &[Vote::Yes, Vote::Yes, held(1, 1), held(1, 1)]),
            Some(RoundOutcome::Granted)
        );
    }

    #[test]
    fn round_ends_once_another_claim_has_majority() {
        let Some(RoundOutcome::Held(blocker)) = outcome(3, &[held(1, 70), held(1, 50)]) else {
            panic!("the third vote changes nothing")
        };
        assert_eq!(
            (blocker.by, blocker.lease_left),
            (Some(ClaimId::new(1, 1)), Some(Duration::from_millis(50))),
            "the third node may be free"
        );

        let Some(RoundOutcome::Held(blocker)) = outcome(3, &[Vote::Yes, held(1, 70), held(1, 50)])
        else {
            panic!()
        };
        assert_eq!(
            blocker.lease_left,
            Some(Duration::from_millis(50)),
            "one more node suffices"
        );
    }

    #[test]
    fn exactly_one_claim_insists_after_split_vote() {
        let insists = |claim: u64, votes: &[Vote]| {
            let mut round = Round::new(ClaimId::new(claim, claim), 3);
            votes.iter().for_each(|vote| round.add(*vote));
            matches!(
                round.outcome(),
                Some(RoundOutcome::Split { insists: true, .. })
            )
        };
        let three = [1, 2, 3].map(|claim| {
            let votes = [1, 2, 3].map(|node| {
                if node == claim {
                    Vote::Yes
                } else {
                    held(node, 9)
                }
            });
            insists(claim, &votes)
        });

        assert_eq!(three, [false, false, true]);
        assert!(!insists(1, &[Vote::Yes, held(2, 9), Vote::Missing]));
        assert!(insists(2, &[held(1, 9), Vote::Yes, Vote::Missing]));
    }

    #[test]
    fn low_ballot_is_distinguished_from_missing_nodes() {
        assert_eq!(
            outcome(3, &[Vote::Yes, Vote::TooLow, Vote::TooLow]),
            Some(RoundOutcome::TooLow)
        );
        assert_eq!(
            outcome(3, &[Vote::TooLow, Vote::TooLow, Vote::Missing]),
            Some(RoundOutcome::TooLow)
        );
        assert_eq!(
            outcome(3, &[Vote::Yes, Vote::Missing, Vote::Missing]),
            Some(RoundOutcome::Missing)
        );
        assert_eq!(
            outcome(3, &[Vote::Yes, Vote::Missing]),
            None,
            "the third node may vote yes"
        );
    }

    #[test]
    fn ballots_increase_and_follow_fastest_clock() {
        let mut ballots = Ballots::default();
        let second = Instant::from_nanos(1_000_000_000);
        ballots.observe(second, 50_000_000);
        let first = ballots.draw(second, 1);
        assert!(first > 50_000_000);
        assert_eq!(ballots.draw(second, 16), first + 1);
        assert_eq!(
            ballots.draw(second, 1),
            first + 17,
            "a ballot reserves all its tokens"
        );
        assert_eq!(ballots.draw(second + Duration::from_secs(2), 1), 52_000_000);
        ballots.observe(second, 7);
        assert!(ballots.draw(second, 1) > 52_000_000);
    }
}
