//! Locks on a quorum of independent servers (nodes): key names, calls, replies and membership.
//!
//! This is the wire format of Redlock. A claim holds a lock if a majority of the nodes *votes* for
//! it in one round. The round's number, its *ballot*, becomes the fencing token, and a node rejects
//! a ballot that is not larger than those it has accepted for the lock.
//!
//! Two more things are stored on the nodes. The *gate* is an ordinary lock on one node, at which
//! waiters queue so that one of them at a time requests votes. The *membership* is each node's
//! record of its quorum, which keeps a node from voting while it may have forgotten earlier votes.

use crate::call::{Call, LockCall, ceil_millis};
use crate::keys::{Keys, Space, slot};
use crate::reply::{Malformed, Reply, malformed};
use crate::scripts::{QUORUM_JOIN, QUORUM_RELEASE, QUORUM_RENEW, QUORUM_RESERVE, QUORUM_VOTE};
use leasehold_core::quorum::Vote;
use leasehold_core::{Blocker, ClaimId, ClaimOptions, LeaseTerms, ReleaseMode, ResourceName};
use std::fmt;
use std::time::Duration;

/// The keys of one resource on each node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuorumKeys {
    /// The lock: a string that names the claim that the node votes for.
    pub lock: String,
    ballots: String,
    membership: String,
    /// The gate: an ordinary lock on one node. Its holder is the next claim to request votes.
    pub gate: Keys,
}

impl QuorumKeys {
    /// Returns the keys of the lock `name`.
    pub fn new(space: &Space, name: &ResourceName) -> QuorumKeys {
        let prefix = space.prefix();
        let name = name.as_str();
        let gate = Keys {
            lock: [prefix, "\u{1}gate:", name].concat(),
            queue: [prefix, "\u{1}gatequeue:", name].concat(),
            places: [prefix, "\u{1}gateplaces:", name].concat(),
            counter: space.counter().to_owned(),
            channels: space.channels(),
        };

        let lock = [prefix, name].concat();
        let ballots = ballots_key(space);
        QuorumKeys {
            lock,
            ballots,
            membership: membership_key(space),
            gate,
        }
    }

    /// The lock's field in the hash of ballots. The Cluster slot only serves as a hash function
    /// here: locks with the same slot share a field, which bounds the size of the hash.
    fn slot(&self) -> String {
        slot(&self.lock).to_string()
    }
}

/// The key of a node's membership.
pub fn membership_key(space: &Space) -> String {
    [space.prefix(), "\u{1}member"].concat()
}

/// The key that stores the quorum's id, followed by the names under which clients know the nodes.
/// No other node may join the quorum, since two different node lists could each have a majority.
pub fn names_key(space: &Space) -> String {
    [space.prefix(), "\u{1}members"].concat()
}

/// The key of the ballots that a node has accepted. Its field `largest` has the largest one.
pub fn ballots_key(space: &Space) -> String {
    [space.prefix(), "\u{1}ballots"].concat()
}

/// What a claim requests of all nodes in one round.
#[derive(Clone, Copy, Debug)]
pub struct VoteRequest {
    /// The claim's id.
    pub claim: ClaimId,
    /// The terms of the lease.
    pub terms: LeaseTerms,
    /// The number of the round: the claim's token, if it is granted.
    pub ballot: u64,
    /// The number of spare tokens to reserve after the ballot.
    pub spare: u32,
}

/// A request for a node's vote. `membership` is the record as the client read it.
pub fn vote(keys: &QuorumKeys, request: VoteRequest, membership: &Membership) -> Call {
    let VoteRequest {
        claim,
        terms,
        ballot,
        spare,
    } = request;

    let args = vec![
        claim.to_string(),
        ballot.to_string(),
        (ballot + u64::from(spare)).to_string(),
        ceil_millis(terms.ttl).to_string(),
        ceil_millis(terms.lock_delay).to_string(),
        keys.slot(),
        membership.to_string(),
    ];

    Call {
        script: &QUORUM_VOTE,
        keys: vec![
            keys.lock.clone(),
            keys.ballots.clone(),
            keys.membership.clone(),
        ],
        args,
    }
}

/// Asks a node to reject all later ballots up to `token`. Its reply is a [`VoteReply`].
pub fn reserve(keys: &QuorumKeys, token: u64, membership: &Membership) -> Call {
    Call {
        script: &QUORUM_RESERVE,
        keys: vec![keys.ballots.clone(), keys.membership.clone()],
        args: vec![token.to_string(), keys.slot(), membership.to_string()],
    }
}

/// Withdraws a claim's votes for `ballot` or an earlier one, or all its votes if that is `None`.
pub fn quorum_release(
    keys: &QuorumKeys,
    claim: ClaimId,
    ballot: Option<u64>,
    mode: ReleaseMode,
) -> Call {
    let ballot = ballot.map(|ballot| ballot.to_string()).unwrap_or_default();
    let mut args = vec![
        claim.to_string(),
        ballot,
        keys.slot(),
        keys.gate.channels.clone(),
    ];
    match mode {
        ReleaseMode::Own { keep } if keep.is_zero() => {}
        ReleaseMode::Own { keep } => {
            args.extend(["keep".to_owned(), ceil_millis(keep).to_string()])
        }
        ReleaseMode::Revoke => args.push("revoke".to_owned()),
        ReleaseMode::RevokeNow => args.push("now".to_owned()),
    }

    Call {
        script: &QUORUM_RELEASE,
        keys: vec![
            keys.lock.clone(),
            keys.ballots.clone(),
            keys.gate.lock.clone(),
        ],
        args,
    }
}

/// Like [`quorum_release`], but notifies no waiter. For a claim that has found the lock held: the
/// first waiter cannot get a majority either until the holder releases.
pub fn quorum_withdraw(keys: &QuorumKeys, claim: ClaimId, ballot: u64) -> Call {
    let mode = ReleaseMode::Own {
        keep: Duration::ZERO,
    };
    let mut call = quorum_release(keys, claim, Some(ballot), mode);
    call.args.push("quiet".to_owned());
    call
}

/// Extends a claim's votes. `ballot` is the largest that it used, if known.
pub fn quorum_renew(
    keys: &QuorumKeys,
    claim: ClaimId,
    ballot: Option<u64>,
    terms: LeaseTerms,
) -> Call {
    let args = vec![
        claim.to_string(),
        ceil_millis(terms.ttl).to_string(),
        ballot.unwrap_or(0).to_string(),
    ];

    Call {
        script: &QUORUM_RENEW,
        keys: vec![keys.lock.clone(), keys.gate.lock.clone()],
        args,
    }
}

/// Requests the gate. Its TTL is the lifetime of a queue entry (`entry_ttl`), since its holder is
/// still a waiter, and keeps it with heartbeats.
pub fn gate_claim(
    keys: &QuorumKeys,
    claim: ClaimId,
    terms: LeaseTerms,
    options: ClaimOptions,
) -> LockCall {
    let terms = LeaseTerms {
        ttl: terms.entry_ttl,
        lock_delay: Duration::ZERO,
        ..terms
    };

    crate::call::claim(
        keys.gate.clone(),
        claim,
        terms,
        ClaimOptions {
            spare: 0,
            ..options
        },
    )
}

/// Replaces a node's membership by compare-and-swap.
pub fn join(space: &Space, expected: Option<&Membership>, new: &Membership) -> Call {
    let args = vec![
        expected.map(Membership::to_string).unwrap_or_default(),
        new.to_string(),
    ];

    Call {
        script: &QUORUM_JOIN,
        keys: vec![membership_key(space)],
        args,
    }
}

/// The reply of a node to a vote request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VoteReply {
    /// A vote, or the holder that blocks it.
    Vote(Vote),
    /// The ballot must be larger than this one.
    TooLow(u64),
    /// A single-server client (`redis://`) uses this lock name.
    SingleServer,
    /// The claim was released or revoked before.
    Stale,
    /// The node does not vote, or its membership has changed.
    NoMember,
}

impl VoteReply {
    /// Reads the reply of the vote script.
    ///
    /// # Errors
    /// [`Malformed`].
    pub fn read(reply: &Reply) -> Result<VoteReply, Malformed> {
        // The numbers are the reply codes that `lua/quorum_vote.lua` names.
        match reply {
            Reply::Int(1) => return Ok(VoteReply::Vote(Vote::Yes)),
            Reply::Int(4) => return Ok(VoteReply::Stale),
            Reply::Int(6) => return Ok(VoteReply::NoMember),
            Reply::List(items) => match items.as_slice() {
                [Reply::Int(2), Reply::Bytes(largest)] => {
                    let largest = std::str::from_utf8(largest)
                        .ok()
                        .and_then(|largest| largest.parse().ok());
                    return largest
                        .map(VoteReply::TooLow)
                        .ok_or_else(|| malformed(reply));
                }
                [Reply::Int(3), Reply::Int(left_ms), Reply::Bytes(value)] => {
                    let by = VotedFor::read(value).map(|vote| vote.claim);
                    let lease_left = crate::reply::parse_pttl(*left_ms);

                    // A claim without a ballot is in the format of a `redis://` lock.
                    let is_single_server =
                        by.is_none() && crate::Record::read(value).claim().is_some();

                    let vote = VoteReply::Vote(Vote::Held(Blocker::mutex(by, lease_left)));
                    return Ok(if is_single_server {
                        VoteReply::SingleServer
                    } else {
                        vote
                    });
                }
                _ => {}
            },
            _ => {}
        }

        Err(malformed(reply))
    }
}

/// The value of a lock's key on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VotedFor {
    /// The claim that the node votes for.
    pub claim: ClaimId,
    /// The ballot, which is the claim's token if it has a majority.
    pub ballot: u64,
    /// The cooldown after the lease expires.
    pub lock_delay: Duration,
    /// Whether the claim still holds.
    pub state: VoteState,
}

/// The state of a vote on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum VoteState {
    /// The vote counts.
    Live,
    /// The vote was withdrawn, and the lock is in cooldown.
    Kept,
    /// An operator revoked it.
    Revoked,
}

impl VotedFor {
    /// Reads the value of a lock's key; `None` if it is a foreign client's.
    pub fn read(value: &[u8]) -> Option<VotedFor> {
        let text = std::str::from_utf8(value).ok()?;
        let (state, text) = match text.as_bytes().first()? {
            b'~' => (VoteState::Kept, &text[1..]),
            b'!' => (VoteState::Revoked, &text[1..]),
            _ => (VoteState::Live, text),
        };

        let (claim, rest) = text.split_once('+')?;
        let (delay_ms, ballot) = rest.split_once('@')?;
        let lock_delay = Duration::from_millis(delay_ms.parse().ok()?);

        Some(VotedFor {
            claim: claim.parse().ok()?,
            ballot: ballot.parse().ok()?,
            lock_delay,
            state,
        })
    }
}

/// A node's record of its quorum: `<quorum> <nodes> <max_ttl_ms> <run> <state> <time_us>`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Membership {
    /// The quorum's id.
    pub quorum: String,
    /// How many nodes the quorum has.
    pub nodes: usize,
    /// The longest lease that a node may have forgotten.
    pub max_ttl: Duration,
    /// The server's run id when this was written. It changes with each restart.
    pub run: String,
    /// Whether the node votes.
    pub state: MemberState,
}

/// Whether a node votes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberState {
    /// Not yet: the quorum is being created.
    New,
    /// The node may have lost votes, so it does not vote until this time, in µs since 1970
    /// according to most nodes' clocks.
    Quarantined(u64),
    /// The node votes. It may have forgotten ballots up to this one, so clients use larger ones.
    Votes(u64),
}

impl fmt::Display for Membership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (state, time_us) = match self.state {
            MemberState::New => ("new", 0),
            MemberState::Quarantined(until_us) => ("until", until_us),
            MemberState::Votes(floor) => ("votes", floor),
        };

        write!(
            f,
            "{} {} {} {} {state} {time_us}",
            self.quorum,
            self.nodes,
            self.max_ttl.as_millis(),
            self.run
        )
    }
}

impl Membership {
    /// Parses a membership record. Returns `None` if it is malformed.
    pub fn read(value: &[u8]) -> Option<Membership> {
        let mut fields = std::str::from_utf8(value).ok()?.split(' ');
        let quorum = fields.next()?.to_owned();
        let nodes = fields.next()?.parse().ok()?;
        let max_ttl_ms = fields.next()?.parse().ok()?;
        let run = fields.next()?.to_owned();
        let state = fields.next()?;
        let time_us = fields.next()?.parse().ok()?;

        let state = match state {
            "new" => MemberState::New,
            "until" => MemberState::Quarantined(time_us),
            "votes" => MemberState::Votes(time_us),
            _ => return None,
        };

        Some(Membership {
            quorum,
            nodes,
            max_ttl: Duration::from_millis(max_ttl_ms),
            run,
            state,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLAIM: &str = "00000000deadbeef0000000000000007";

    fn blocked_by(value: &str) -> VoteReply {
        let reply = Reply::List(vec![
            Reply::Int(3),
            Reply::Int(17),
            Reply::Bytes(value.as_bytes().to_vec()),
        ]);
        VoteReply::read(&reply).unwrap()
    }

    #[test]
    fn rejection_names_blocking_claim() {
        let held = |by| {
            VoteReply::Vote(Vote::Held(Blocker::mutex(
                by,
                Some(Duration::from_millis(17)),
            )))
        };
        assert_eq!(
            blocked_by(&format!("{CLAIM}+0@7")),
            held(CLAIM.parse().ok())
        );
        assert_eq!(
            blocked_by(&format!("~{CLAIM}+50@7")),
            held(CLAIM.parse().ok())
        );
        assert_eq!(blocked_by("a foreign value"), held(None));
    }

    #[test]
    fn single_server_lock_is_not_foreign_value() {
        for value in [
            format!("{CLAIM}+"),
            format!("{CLAIM}+0"),
            format!("~{CLAIM}"),
        ] {
            assert_eq!(blocked_by(&value), VoteReply::SingleServer, "{value}");
        }
    }

    #[test]
    fn membership_round_trips() {
        for state in [
            MemberState::New,
            MemberState::Quarantined(7),
            MemberState::Votes(8),
        ] {
            let max_ttl = Duration::from_mins(5);
            let membership = Membership {
                quorum: "q".to_owned(),
                nodes: 3,
                max_ttl,
                run: "r".to_owned(),
                state,
            };

            assert_eq!(
                Membership::read(membership.to_string().as_bytes()),
                Some(membership)
            );
        }

        assert_eq!(Membership::read(b"something else"), None);
    }

    #[test]
    fn quorum_keys_do_not_collide_with_other_keys() {
        let space = Space::new("p:").unwrap();
        let name = ResourceName::new("a").unwrap();
        let single = space.keys(&name);

        let quorum = QuorumKeys::new(&space, &name);
        assert_eq!(
            single.lock, quorum.lock,
            "textbook clients and ours exclude each other"
        );

        let all = [
            &single.queue,
            &single.places,
            &quorum.ballots,
            &quorum.membership,
            &quorum.gate.lock,
            &quorum.gate.queue,
        ];
        let distinct: std::collections::HashSet<_> = all
            .into_iter()
            .chain([&quorum.gate.places, &single.lock])
            .collect();
        assert_eq!(distinct.len(), 8);
    }
}
