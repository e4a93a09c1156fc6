//! The scripts of one node of a quorum, on a real server.

use crate::support::{Connection, Server};
use leasehold_core::quorum::Vote;
use leasehold_core::{ClaimId, LeaseTerms, ReleaseMode, ResourceName};
use leasehold_wire::quorum::{
    MemberState, Membership, QuorumKeys, VoteReply, VoteRequest, ballots_key, join, quorum_release,
    quorum_renew, reserve, vote,
};
use leasehold_wire::{Reply, Space};
use std::assert_matches;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

const PLAIN_RELEASE: ReleaseMode = ReleaseMode::Own {
    keep: Duration::ZERO,
};
const YES: VoteReply = VoteReply::Vote(Vote::Yes);

/// A node that votes.
struct Node {
    _server: Server,
    connection: Connection,
    keys: QuorumKeys,
    membership: Membership,
}

impl Node {
    fn new() -> Node {
        let server = Server::start();
        let mut connection = server.connect();
        let space = Space::new("p:").unwrap();
        let state = MemberState::Votes(0);
        let membership = Membership {
            quorum: "q".into(),
            nodes: 3,
            max_ttl: Duration::from_mins(1),
            run: "r".into(),
            state,
        };
        connection.call(&join(&space, None, &membership));
        Node {
            connection,
            keys: QuorumKeys::new(&space, &ResourceName::new("a").unwrap()),
            membership,
            _server: server,
        }
    }

    fn vote(&mut self, claim: u64, ballot: u64) -> VoteReply {
        let request = VoteRequest {
            claim: ClaimId::new(claim, claim),
            terms: terms(),
            ballot,
            spare: 0,
        };
        VoteReply::read(
            &self
                .connection
                .call(&vote(&self.keys, request, &self.membership)),
        )
        .unwrap()
    }

    fn reserve(&mut self, token: u64) -> VoteReply {
        let call = reserve(&self.keys, token, &self.membership);
        VoteReply::read(&self.connection.call(&call)).unwrap()
    }

    fn release(&mut self, claim: u64, ballot: u64) -> Reply {
        self.connection.call(&quorum_release(
            &self.keys,
            ClaimId::new(claim, claim),
            Some(ballot),
            PLAIN_RELEASE,
        ))
    }

    fn renew(&mut self, claim: u64) -> Reply {
        self.renew_ballot(claim, None)
    }

    fn renew_ballot(&mut self, claim: u64, ballot: Option<u64>) -> Reply {
        self.connection.call(&quorum_renew(
            &self.keys,
            ClaimId::new(claim, claim),
            ballot,
            terms(),
        ))
    }
}

fn terms() -> LeaseTerms {
    let second = Duration::from_secs(1);
    LeaseTerms {
        ttl: second * 30,
        lock_delay: Duration::ZERO,
        entry_ttl: second * 6,
        heartbeat_interval: second * 2,
    }
}

#[test]
fn node_votes_for_one_claim_and_each_ballot_once() {
    let mut node = Node::new();

    assert_eq!(node.vote(1, 10), YES);
    assert_matches!(
        node.vote(2, 20),
        VoteReply::Vote(Vote::Held(blocker)) if blocker.by == Some(ClaimId::new(1, 1))
    );
    assert_eq!(
        node.vote(1, 10),
        VoteReply::TooLow(10),
        "also not for the claim that it voted for"
    );
    assert_eq!(node.vote(1, 11), YES);
    assert_eq!(node.release(1, 11), Reply::Int(1));
    assert_eq!(node.vote(2, 11), VoteReply::TooLow(11));
    assert_eq!(node.vote(2, 12), YES);
    assert_eq!(
        (node.renew(1), node.renew(2)),
        (Reply::Int(0), Reply::Int(1))
    );
}

#[test]
fn reserved_token_lies_between_ballots_and_is_no_vote() {
    let mut node = Node::new();
    let ballots = ballots_key(&Space::new("p:").unwrap());
    let largest = |node: &mut Node| node.connection.text(&["HGET", &ballots, "largest"]);

    assert_eq!(node.reserve(5), YES);
    assert_eq!(largest(&mut node), "5");
    assert_eq!(node.vote(1, 5), VoteReply::TooLow(5));
    assert_eq!(node.vote(1, 10), YES);
    assert_eq!(node.reserve(10), VoteReply::TooLow(10));
    assert_eq!(node.reserve(11), YES);
    assert_eq!(largest(&mut node), "11");
    assert_eq!(node.release(1, 10), Reply::Int(1));

    node.connection.send(&["HSET", &ballots, "largest", "99"]);
    assert_eq!(node.reserve(12), YES);
    assert_eq!(largest(&mut node), "99");

    node.membership.run = "other".into();
    assert_eq!(node.reserve(13), VoteReply::NoMember);
}

#[test]
fn release_of_earlier_round_keeps_later_vote() {
    let mut node = Node::new();
    node.vote(1, 10);
    node.vote(1, 20);
    assert_matches!(node.release(1, 10), Reply::List(_));
    assert_eq!(node.renew(1), Reply::Int(1));
}

/// The node may have missed the vote request of the round that was granted. Its old vote counts
/// once it is renewed.
#[test]
fn release_of_earlier_round_keeps_renewed_vote() {
    let mut node = Node::new();
    node.vote(1, 10);
    assert_eq!(node.renew_ballot(1, Some(20)), Reply::Int(1));
    assert_matches!(node.release(1, 10), Reply::List(_));
    assert_eq!(node.renew_ballot(1, Some(20)), Reply::Int(1));
    assert_eq!(node.release(1, 20), Reply::Int(1));
}

/// The request and the release may use different connections.
#[test]
fn vote_request_after_its_release_is_rejected() {
    let mut node = Node::new();
    assert_eq!(node.release(1, 10), Reply::Int(2));
    assert_eq!(node.vote(1, 10), VoteReply::TooLow(10));
    node.vote(2, 15);
    assert_matches!(node.release(1, 20), Reply::List(_));
    assert_eq!(node.release(2, 15), Reply::Int(1));
    assert_eq!(node.vote(1, 20), VoteReply::TooLow(20));
}

#[test]
fn release_of_earlier_vote_also_rejects_later_request() {
    let mut node = Node::new();
    node.vote(1, 10);

    assert_eq!(node.release(1, 20), Reply::Int(1));

    assert_eq!(node.vote(1, 20), VoteReply::TooLow(20));
}

#[test]
fn node_with_changed_membership_does_not_vote() {
    let mut node = Node::new();
    node.connection.send(&["FLUSHALL"]);
    assert_eq!(node.vote(1, 10), VoteReply::NoMember);
    assert_eq!(node.renew(1), Reply::Int(0));
}

/// Out of memory, Redis rejects only a script's first write, and never one that frees memory.
#[test]
fn out_of_memory_rejects_only_votes() {
    let mut node = Node::new();
    node.vote(1, 10);
    node.connection.send(&["CONFIG", "SET", "maxmemory", "1"]);
    assert!(
        catch_unwind(AssertUnwindSafe(|| node.vote(1, 20))).is_err(),
        "the server rejects it"
    );
    assert_eq!(
        (node.renew(1), node.release(1, 20)),
        (Reply::Int(1), Reply::Int(1))
    );
    assert_eq!(node.release(1, 30), Reply::Int(2));
}
