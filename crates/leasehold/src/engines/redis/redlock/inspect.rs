//! Inspects one lock, or lists all, by merging the views of a majority of the servers.
//!
//! A claim holds the lock if a majority of the servers have its *vote* in the lock's key. The
//! waiters are those of the *gate*, an ordinary lock on one server: see `gate.rs`. The clients'
//! registries add who made each claim.

use super::Quorum;
use super::member::Member;
use crate::engine::{ClaimInfo, ClaimState, Inspection};
use crate::engines::redis::lock::inspect::{
    MAX_CONCURRENCY, Registries, claim_info, holder_info, read_all_registries, read_lock,
    read_registries,
};
use crate::engines::redis::transport::connection::Connection;
use crate::error::Error;
use futures_util::stream::{self, FuturesUnordered};
use futures_util::{StreamExt, TryStreamExt};
use leasehold_core::{ClaimId, Instant, ResourceName, Token};
use leasehold_wire::quorum::{QuorumKeys, VoteState, VotedFor};
use leasehold_wire::{HoldState, LockState, LockView, Record};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// How long to wait for the remaining servers once a majority has replied.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(100);

/// How long to wait for them if only their votes can show which claim holds the lock.
const SPLIT_VOTE_TIMEOUT: Duration = Duration::from_secs(2);

const CONNECT_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A lock and its gate, as one server has them.
struct View {
    lock: LockView,
    gate: LockView,
    has_more_waiters: bool,
}

impl View {
    fn claims(&self) -> impl Iterator<Item = ClaimId> {
        parse_vote(&self.lock.holder)
            .map(|vote| vote.claim)
            .into_iter()
            .chain(self.waiters().map(|(claim, _)| claim))
    }

    /// The claim that holds the gate, then those that wait for it.
    fn waiters(&self) -> impl Iterator<Item = (ClaimId, Option<Duration>)> {
        let first = self
            .gate
            .holder
            .record
            .claim()
            .map(|claim| (claim, self.gate.holder.left));
        first.into_iter().chain(
            self.gate
                .waiters
                .iter()
                .map(|waiter| (waiter.claim, Some(waiter.left))),
        )
    }
}

/// Reads a server's vote. The parser for a single server does not know that format, and reports it
/// as `Foreign`.
fn parse_vote(state: &LockState) -> Option<VotedFor> {
    if let Record::Foreign(value) = &state.record {
        VotedFor::read(value)
    } else {
        None
    }
}

pub(super) async fn inspect_lock(
    quorum: &Arc<Quorum>,
    resource: ResourceName,
    deadline: Instant,
) -> Result<Inspection, Error> {
    let name = &resource;
    let is_split =
        |reads: &[(View, Registries)]| is_split(quorum, reads.iter().map(|read| &read.0));
    let reads = gather(quorum, deadline, is_split, async |member| {
        // A new client is ready with a majority, but a slower server may have the deciding vote.
        while member.node.is_connecting() {
            quorum.runtime.sleep(CONNECT_POLL_INTERVAL).await;
        }

        let conn = member.node.driver_conn()?;
        let view = read_view(&member, &conn, name, deadline).await?;
        let registries = read_registries(&member.locks, &conn, view.claims(), deadline).await;
        Ok((
            view,
            registries.map_err(|error| error.into_error(&quorum.space))?,
        ))
    });

    let (views, registries): (Vec<View>, Vec<Registries>) = reads.await?.into_iter().unzip();
    Ok(merge_views(
        quorum,
        resource,
        &views,
        &merge_registries(registries),
    ))
}

pub(super) async fn list_locks(
    quorum: &Arc<Quorum>,
    deadline: Instant,
) -> Result<Vec<Inspection>, Error> {
    let timeout = deadline.since(quorum.runtime.now());

    // No deadline: a registry can be large. If a server stalls while sending one, its read fails.
    let never_split = |_: &[Registries]| false;
    let registries = gather(quorum, Instant::FAR, never_split, async |member| {
        let conn = member.node.read_connection().await?;
        read_all_registries(&member.locks, &conn, timeout)
            .await
            .map_err(|error| error.into_error(&quorum.space))
    });
    let registries = &merge_registries(registries.await?);

    let claims = registries
        .values()
        .flat_map(|registry| registry.claims.values());
    let resources: BTreeSet<ResourceName> = claims.map(|entry| entry.resource.clone()).collect();

    let inspections = resources.into_iter().map(|resource| async {
        let name = &resource;
        let deadline = quorum.runtime.now() + timeout;
        let is_split = |views: &[View]| is_split(quorum, views.iter());
        let views = gather(quorum, deadline, is_split, async |member| {
            let conn = member.node.read_connection().await?;
            read_view(&member, &conn, name, deadline).await
        });
        let views = views.await?;
        Ok::<_, Error>(merge_views(quorum, resource, &views, registries))
    });

    let locks: Vec<Inspection> = stream::iter(inspections)
        .buffered(MAX_CONCURRENCY)
        .try_collect()
        .await?;
    let is_used = |lock: &Inspection| !lock.holders.is_empty() || !lock.waiters.is_empty();
    Ok(locks.into_iter().filter(is_used).collect())
}

async fn read_view(
    member: &Member,
    conn: &Arc<Connection>,
    resource: &ResourceName,
    deadline: Instant,
) -> Result<View, Error> {
    let space = &member.locks.space;
    let keys = QuorumKeys::new(space, resource);

    let lock = read_lock(&member.locks, conn, space.keys(resource), deadline);
    let gate = read_lock(&member.locks, conn, keys.gate, deadline);
    let (lock, gate) = futures_util::future::join(lock, gate).await;
    let lock = lock.map_err(|error| error.into_error(space))?;
    let gate = gate.map_err(|error| error.into_error(space))?;

    Ok(View {
        lock: lock.view,
        gate: gate.view,
        has_more_waiters: gate.has_more_waiters,
    })
}

/// Calls `read` for each server. Fails unless at least a majority succeeds.
async fn gather<T, F>(
    quorum: &Arc<Quorum>,
    mut deadline: Instant,
    is_split: impl Fn(&[T]) -> bool,
    read: impl Fn(Arc<Member>) -> F,
) -> Result<Vec<T>, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    let mut pending: FuturesUnordered<F> = quorum
        .members
        .iter()
        .map(|member| read(Arc::clone(member)))
        .collect();

    let mut results = Vec::new();
    let mut errors = Vec::new();
    while let Some(Some(reply)) = quorum.runtime.timeout_at(deadline, pending.next()).await {
        match reply {
            Ok(reply) => results.push(reply),
            Err(error) => errors.push(error),
        }

        if results.len() >= quorum.majority() {
            let timeout = if is_split(&results) {
                SPLIT_VOTE_TIMEOUT
            } else {
                STRAGGLER_TIMEOUT
            };
            deadline = deadline.min(quorum.runtime.now() + timeout);
        }
    }

    if results.len() < quorum.majority() {
        Err(quorum.no_majority(&errors))
    } else {
        Ok(results)
    }
}

/// Merges the registries of all servers. Detaching a claim may have reached only a majority of
/// them, so a claim counts as detached if any server says so.
fn merge_registries(registries: Vec<Registries>) -> Registries {
    let mut merged = Registries::new();
    for (client, registry) in registries.into_iter().flatten() {
        let target = merged.entry(client).or_default();
        target.info = target.info.take().or(registry.info);

        for (claim, entry) in registry.claims {
            let existing = target.claims.entry(claim).or_insert_with(|| entry.clone());

            // A server that has missed the grant still has the start of the wait.
            let is_waiting = entry.state == HoldState::Waiting;
            if is_waiting == (existing.state == HoldState::Waiting) {
                existing.since_ms = existing.since_ms.min(entry.since_ms);
            } else if !is_waiting {
                existing.since_ms = entry.since_ms;
                existing.state = entry.state;
            }

            existing.token = existing.token.max(entry.token);
            if entry.state == HoldState::Detached {
                existing.state = HoldState::Detached;
            }
        }
    }

    merged
}

fn merge_views(
    quorum: &Quorum,
    resource: ResourceName,
    views: &[View],
    registries: &Registries,
) -> Inspection {
    let now_us = views.first().map_or(0, |view| view.lock.now_us);

    let holder = find_holder(quorum, views).map(|(record, left)| {
        match parse_vote(&LockState {
            record: record.clone(),
            left,
        }) {
            Some(vote) => {
                let info = holder_info(registries, &resource, vote.claim, now_us);
                // The key outlives the lease by the lock delay, during which the lock is in
                // cooldown.
                let expired = left.is_some_and(|left| left <= vote.lock_delay);
                let state = match vote.state {
                    VoteState::Revoked => ClaimState::Revoked,
                    VoteState::Kept => ClaimState::Cooldown,
                    VoteState::Live if expired => ClaimState::Cooldown,
                    VoteState::Live => info.state,
                };

                // A vote has the *ballot*, the number of its voting round, which becomes the token.
                // But when a server returns and votes again, the votes get a new ballot while the
                // token stays. So show the ballot only if the registry has no other token.
                let ballot = Token::new(0, vote.ballot);
                let token = ballot.filter(|ballot| info.token.is_none_or(|known| known == *ballot));
                ClaimInfo {
                    state,
                    token,
                    lease_left: left,
                    ..info
                }
            }
            None => {
                let foreign = if let Record::Foreign(value) = record {
                    String::from_utf8_lossy(value).into_owned()
                } else {
                    String::new()
                };
                ClaimInfo {
                    foreign: Some(foreign),
                    lease_left: left,
                    ..ClaimInfo::default()
                }
            }
        }
    });

    // The holder may not have left the gate yet, and a gate that has moved exists on two servers.
    let mut waiters: Vec<ClaimInfo> = Vec::new();
    for (claim, left) in views.iter().flat_map(View::waiters) {
        let is_listed = holder
            .iter()
            .chain(&waiters)
            .any(|info| info.claim == Some(claim));
        if !is_listed {
            waiters.push(ClaimInfo {
                token: None,
                lease_left: left,
                ..claim_info(registries, &resource, claim, now_us)
            });
        }
    }

    let holders = holder.into_iter().collect();
    Inspection {
        holders,
        waiters,
        has_more_waiters: views.iter().any(|view| view.has_more_waiters),
        ..Inspection::free(resource)
    }
}

/// Returns the value that a majority of the servers may have, and its remaining lease there.
fn find_holder<'a>(quorum: &Quorum, views: &'a [View]) -> Option<(&'a Record, Option<Duration>)> {
    let mut states = candidates(quorum, views.iter())
        .into_iter()
        .max_by_key(Vec::len)?;

    // Longest first. A lease that never expires is the longest.
    states.sort_by_key(|state| std::cmp::Reverse(state.left.unwrap_or(Duration::MAX)));

    // The lease lasts until fewer than a majority of the servers have it.
    let last = states[(quorum.majority() - 1).min(states.len() - 1)];

    // Prefer a vote that is revoked or in cooldown, since that change may not have reached all
    // servers yet. Then prefer the most common one, since a server that votes late gets a ballot of
    // its own, and then the largest ballot, which is the latest round's.
    let record = states.iter().max_by_key(|state| {
        let vote = parse_vote(state)?;
        let copies = states.iter().filter(|other| other.record == state.record);
        Some((vote.state != VoteState::Live, copies.count(), vote.ballot))
    })?;
    Some((&record.record, last.left))
}

fn is_split<'a>(quorum: &Quorum, views: impl ExactSizeIterator<Item = &'a View>) -> bool {
    candidates(quorum, views).len() > 1
}

/// Returns the votes for each claim that may have a majority.
fn candidates<'a>(
    quorum: &Quorum,
    views: impl ExactSizeIterator<Item = &'a View>,
) -> Vec<Vec<&'a LockState>> {
    let missing = quorum.members.len() - views.len();

    let mut votes: BTreeMap<Option<ClaimId>, Vec<&LockState>> = BTreeMap::new();
    for state in views.map(|view| &view.lock.holder) {
        if state.record != Record::Free {
            let claim = parse_vote(state).map(|vote| vote.claim);
            votes.entry(claim).or_default().push(state);
        }
    }

    // A server that did not reply may have the same value, so it counts in its favour.
    votes
        .into_values()
        .filter(|states| states.len() + missing >= quorum.majority())
        .collect()
}
