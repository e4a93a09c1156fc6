//! Reads and writes the membership records, so that no server votes if it may have forgotten a vote.
//!
//! A server that returns without its data, or with old data, has forgotten which claims it voted
//! for. It is therefore quarantined: it does not vote until every lease from that time has expired.
//! Each server stores a membership record with its quorum and the run id for which it was written.
//! A vote request carries that record, and a server whose record differs rejects the request. The
//! *run id* is the random ID that a Redis process gets at each start. Each server also stores the
//! *names* (addresses) of all members. `membership_plan.rs` decides what to write.

use super::Quorum;
use super::member::{Member, eval_on};
use super::membership_plan::{Action, Status, plan_all};
use crate::engine::Event;
use crate::engines::redis::transport::script::to_replies;
use crate::error::{Error, ErrorCause, ErrorKind};
use crate::runtime::Unpoisoned;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use leasehold_core::Instant;
use leasehold_wire::quorum::{
    MemberState, Membership, ballots_key, join, membership_key, names_key,
};
use leasehold_wire::{Reply, counter};
use redis::cmd;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// The longest that a new client waits for the remaining servers once a majority has replied. Later
/// refreshes give a distant server the full `REPLY_TIMEOUT`.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(100);

const REFRESH_INTERVAL: Duration = Duration::from_secs(30);

/// The refresh interval while a server is misconfigured, or its state is unknown.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Refreshes the membership records until the engine is closed.
pub(super) async fn maintain(quorum: Weak<Quorum>) {
    while let Some(strong) = quorum.upgrade().filter(|quorum| !quorum.is_closed()) {
        let next = refresh(&strong, REPLY_TIMEOUT).await;

        // The wait must not keep the quorum alive.
        let runtime = strong.runtime.clone();
        let changed = Arc::clone(&strong.members_changed);
        drop(strong);
        runtime
            .timeout_at(runtime.now() + next, changed.notified())
            .await;
    }
}

/// Connects, and waits until it is known whether enough servers vote. Fails if any server is
/// misconfigured, or as unavailable if no majority votes.
pub(super) fn connect_all(
    quorum: &Arc<Quorum>,
) -> impl Future<Output = Result<(), Error>> + Send + use<> {
    let connecting = quorum
        .members
        .iter()
        .map(Arc::clone)
        .map(|member| async move {
            let connected = member.node.keep_connected().await;
            connected.map_err(|error| {
                // The replica error advises naming the primary, which is wrong for Redlock, so it
                // is replaced.
                if error.has_cause(ErrorCause::Replica) {
                    replica_error(&member.addr)
                } else {
                    member.with_addr(error)
                }
            })
        });
    let connecting: FuturesUnordered<_> = connecting.collect();

    let runtime = quorum.runtime.clone();
    let quorum = Arc::clone(quorum);
    let is_ready =
        runtime.spawn_with_output(async move { wait_until_ready(&quorum, connecting).await });

    async {
        is_ready
            .await
            .unwrap_or_else(|| Err(Error::unavailable("the driver thread has exited")))
    }
}

/// Checks the servers again each time that a connection attempt ends. Succeeds once all vote, or
/// once a majority votes and the others have failed or had some extra time.
async fn wait_until_ready<F>(
    quorum: &Arc<Quorum>,
    mut connecting: FuturesUnordered<F>,
) -> Result<(), Error>
where
    F: Future<Output = Result<(), Error>>,
{
    let mut deadline = Instant::FAR;
    let start = quorum.runtime.now();

    loop {
        let connected = quorum.runtime.timeout_at(deadline, connecting.next()).await;
        if let Some(Some(Err(fatal))) = &connected
            && fatal.kind() != ErrorKind::Unavailable
        {
            return Err(fatal.clone());
        }

        let members = quorum.members.iter();
        // A read-only client needs replies, not votes.
        let errors: Vec<Error> = if quorum.events.is_read_only() {
            members
                .filter_map(|member| Some(member.with_addr(member.node.driver_conn().err()?)))
                .collect()
        } else {
            refresh(quorum, STRAGGLER_TIMEOUT).await;
            members
                .filter_map(|member| member.voter(false).err())
                .collect()
        };

        // True if the extra time has run out, or all connection attempts have ended.
        let is_last = connected.is_none() || connecting.is_empty();
        // Which server is misconfigured only shows once all have been compared.
        if is_last
            && let Some(fatal) = errors
                .iter()
                .find(|error| error.kind() != ErrorKind::Unavailable)
        {
            return Err(fatal.clone());
        }

        let has_majority = quorum.members.len() - errors.len() >= quorum.majority();
        if errors.is_empty() || has_majority && is_last {
            return Ok(());
        }
        if connecting.is_empty() {
            return Err(quorum.no_majority(&errors));
        }

        if has_majority {
            // If all servers are known members, a silent one may be frozen. So it gets only as much
            // more time as the majority took. Otherwise the URL may name a wrong server, which is
            // worth the full wait to detect.
            let elapsed = quorum.runtime.now().since(start);
            let is_known = quorum.all_known.load(Ordering::Relaxed);
            let grace = if is_known {
                elapsed.min(STRAGGLER_TIMEOUT)
            } else {
                STRAGGLER_TIMEOUT
            };
            deadline = deadline.min(quorum.runtime.now() + grace);
        }
    }
}

/// Reads all membership records, and writes those that must change. Once a majority has replied,
/// the other servers have `grace` left. Returns the delay until the next refresh.
pub(super) async fn refresh(quorum: &Arc<Quorum>, grace: Duration) -> Duration {
    // Each pass writes at most one record per server, and the passes repeat until nothing is left
    // to write. Creating a quorum takes two such passes; the limit only keeps the loop finite.
    for _ in 0..8 {
        let statuses = read_all(quorum, grace).await;
        let actions = plan(quorum, &statuses);

        let mut written = false;
        for ((member, action), status) in quorum.members.iter().zip(&actions).zip(&statuses) {
            if let (Action::Write(new), Some(Ok(status))) = (action, status) {
                // A server that loses its data can only rejoin by its name, so the names must be
                // stored before all servers vote. Only a new quorum, or one that no server
                // remembers, may take them from the URL.
                let mut names = stored_names(&statuses, &new.quorum);
                if new.state == MemberState::New || names.is_empty() {
                    names = member_addrs(quorum);
                }
                write_names(member, status, &new.quorum, names).await;

                let deadline = quorum.runtime.now() + REPLY_TIMEOUT;
                written |= write(member, status.record.as_ref(), new, deadline).await;
            }
        }

        if !written {
            quorum
                .all_known
                .store(all_known(quorum, &actions, &statuses), Ordering::Relaxed);
            record_names(quorum, &actions, &statuses).await;
            return update_members(quorum, actions, statuses);
        }
    }

    RETRY_INTERVAL
}

/// Tells each member whether it votes, or why not. Returns the delay until the next refresh.
fn update_members(
    quorum: &Quorum,
    actions: Vec<Action>,
    statuses: Vec<Option<Result<Status, Error>>>,
) -> Duration {
    let has_majority = || {
        let voters = quorum
            .members
            .iter()
            .filter(|member| member.voter(false).is_ok());
        voters.count() >= quorum.majority()
    };
    let had_majority = has_majority();

    let mut next = REFRESH_INTERVAL;
    for ((member, action), status) in quorum.members.iter().zip(actions).zip(statuses) {
        let addr = &member.addr;
        let membership = match action {
            Action::Votes(record) => {
                // The server may have forgotten *ballots* (round numbers, which become tokens) up
                // to `floor`. So this client's ballots must exceed it before the server counts.
                if let MemberState::Votes(floor) = record.state {
                    quorum.ballots.locked().observe(quorum.runtime.now(), floor);
                }
                Ok(Arc::new(record))
            }
            Action::Reject(reason) => {
                next = next.min(RETRY_INTERVAL);
                Err(Error::config(reason))
            }
            // Refresh just after the quarantine ends.
            Action::Wait(left) => {
                next = next.min(left + Duration::from_millis(10));
                let left = Duration::from_secs(left.as_secs() + 1);
                Err(Error::unavailable(format!(
                    "{addr} has restarted or lost its data, and does not vote for another {left:?}, until all leases that it may \
                     have forgotten have expired"
                )))
            }
            Action::Write(_) | Action::Unknown => {
                next = next.min(RETRY_INTERVAL);
                Err(match status {
                    Some(Err(error)) => member.with_addr(error),
                    Some(Ok(_)) => Error::unavailable(format!(
                        "{addr} is new, and all servers must be reachable once before they are first used"
                    )),
                    None => Error::unavailable(format!("{addr} did not answer in time"))
                        .with_cause(ErrorCause::ServerTimeout),
                })
            }
        };

        member.set_membership(membership);
    }

    // The retries after the reconnects came too early. Left to their own timers, the renewals would
    // not start with the leases that expire first.
    if !had_majority && has_majority() {
        let claims: Vec<_> = quorum.claims().keys().copied().collect();
        for claim in claims {
            quorum.events.send(Event::AskAgain(claim));
        }
    }

    next
}

/// True if the voting servers have stored the names of all servers in the URL.
fn all_known(
    quorum: &Quorum,
    actions: &[Action],
    statuses: &[Option<Result<Status, Error>>],
) -> bool {
    let names =
        actions
            .iter()
            .zip(statuses)
            .filter_map(|(action, status)| match (action, status) {
                (Action::Votes(record), Some(Ok(status))) => Some(status.names_of(&record.quorum)),
                _ => None,
            });

    let names: BTreeSet<&str> = names.flatten().collect();
    quorum
        .members
        .iter()
        .all(|member| names.contains(&*member.addr))
}

/// Stores the names of the quorum's servers on each of its members that lacks some.
async fn record_names(
    quorum: &Quorum,
    actions: &[Action],
    statuses: &[Option<Result<Status, Error>>],
) {
    let all_vote = actions
        .iter()
        .all(|action| matches!(action, Action::Votes(_)));

    for ((member, action), status) in quorum.members.iter().zip(actions).zip(statuses) {
        let Some(Ok(status)) = status else { continue };
        let (Action::Votes(_) | Action::Wait(_), Some(record)) = (action, &status.record) else {
            continue;
        };

        // The URL's names are trusted only if all of its servers vote. Until then, the names are
        // copied from the other members. A server needs that if it was flushed between the writes
        // of its names and its record: were the others to lose their data too, no server would know
        // their names, and they could not rejoin.
        let names = if all_vote {
            member_addrs(quorum)
        } else {
            stored_names(statuses, &record.quorum)
        };
        write_names(member, status, &record.quorum, names).await;
    }
}

/// The names that any server stores for the quorum `id`.
fn stored_names<'a>(statuses: &'a [Option<Result<Status, Error>>], id: &'a str) -> Vec<&'a str> {
    statuses
        .iter()
        .flatten()
        .flatten()
        .flat_map(|status| status.names_of(id))
        .collect()
}

fn member_addrs(quorum: &Quorum) -> Vec<&str> {
    quorum.members.iter().map(|member| &*member.addr).collect()
}

/// Adds to the names that a server stores for the quorum `id`.
async fn write_names(member: &Member, status: &Status, id: &str, names: Vec<&str>) {
    let Ok(conn) = member.node.driver_conn() else {
        return;
    };

    let all: BTreeSet<&str> = status.names_of(id).chain(names).collect();
    if all.len() > status.names_of(id).count() {
        let mut set = cmd("SET");
        let names = all
            .into_iter()
            .fold(id.to_owned(), |names, name| names + " " + name);
        set.arg(names_key(&member.locks.space)).arg(names);

        // If this fails, the next refresh finds the names missing.
        drop(
            conn.request(&[set], member.locks.runtime.now() + REPLY_TIMEOUT)
                .await,
        );
    }
}

async fn write(
    member: &Arc<Member>,
    expected: Option<&Membership>,
    new: &Membership,
    deadline: Instant,
) -> bool {
    let Ok(conn) = member.node.driver_conn() else {
        return false;
    };

    // If another client wrote first, the next read shows its record.
    eval_on(
        member,
        &conn,
        join(&member.locks.space, expected, new),
        deadline,
    )
    .await
    .is_ok()
}

/// Reads each server's status; `None` for those that did not reply in time.
pub(super) async fn read_all(
    quorum: &Arc<Quorum>,
    grace: Duration,
) -> Vec<Option<Result<Status, Error>>> {
    let runtime = &quorum.runtime;
    let count = quorum.members.len();
    let mut deadline = runtime.now() + REPLY_TIMEOUT;

    let read_one = |(i, member): (usize, &Arc<Member>)| {
        let member = Arc::clone(member);
        async move { (i, read_status(&member, deadline).await) }
    };
    let mut pending: FuturesUnordered<_> =
        quorum.members.iter().enumerate().map(read_one).collect();

    let mut statuses: Vec<Option<Result<Status, Error>>> = (0..count).map(|_| None).collect();
    while let Some(Some((i, status))) = runtime.timeout_at(deadline, pending.next()).await {
        // Ballots follow the fastest server's clock.
        if let Ok(status) = &status {
            quorum
                .ballots
                .locked()
                .observe(runtime.now(), status.time_us);
        }
        statuses[i] = Some(status);

        let received = || statuses.iter().flatten().flatten();
        // Creating a quorum needs all servers. One that already votes need not wait for the rest.
        let has_started = received().any(|status| {
            status
                .record
                .as_ref()
                .is_some_and(|record| record.state != MemberState::New)
        });
        if has_started && received().count() >= quorum.majority() {
            deadline = deadline.min(runtime.now() + grace);
        }
    }

    statuses
}

async fn read_status(member: &Member, deadline: Instant) -> Result<Status, Error> {
    let Member {
        node, locks, addr, ..
    } = member;
    let conn = node.driver_conn()?;

    let mut get = cmd("GET");
    get.arg(membership_key(&locks.space));
    let mut get_max = cmd("HGET");
    get_max.arg(ballots_key(&locks.space)).arg("largest");
    let mut get_names = cmd("GET");
    get_names.arg(names_key(&locks.space));

    let values = conn.request(
        &[get, cmd("TIME"), cmd("ROLE"), get_max, get_names],
        deadline,
    );
    let results = to_replies(values.await)
        .map_err(|error| member.with_addr(error.into_error(&locks.space)))?;
    let [record, time, role, max_token, names] = results.as_slice() else {
        return Err(Error::unavailable(format!("{addr} did not answer"))
            .with_cause(ErrorCause::ServerTimeout));
    };

    if matches!(role, Reply::List(role) if !matches!(&role[..], [Reply::Bytes(role), ..] if role == b"master"))
    {
        return Err(replica_error(addr));
    }

    // The only warning is about eviction. A server that evicts a lock forgets its vote without a
    // restart, so no quarantine would follow.
    if let Some(warning) = locks.warnings.locked().first() {
        return Err(Error::config(format!("{addr}: {warning}")));
    }
    let Some(run) = conn.run_id() else {
        return Err(Error::permission(format!(
            "{addr} does not report its run_id: the user needs permission for INFO"
        )));
    };

    let record = match record {
        Reply::Nil => None,
        Reply::Bytes(text) => Some(Membership::read(text).ok_or_else(|| format_error(addr))?),
        _ => return Err(format_error(addr)),
    };
    let names = if let Reply::Bytes(names) = names {
        String::from_utf8_lossy(names).into_owned()
    } else {
        String::new()
    };
    let time_us = parse_time(time).unwrap_or(0);
    let max_token = parse_u64(max_token).unwrap_or(0);

    Ok(Status {
        run: run.to_owned(),
        time_us,
        max_token,
        record,
        names,
    })
}

fn replica_error(addr: &str) -> Error {
    Error::config(format!(
        "{addr} is a replica: redlock needs independent primaries"
    ))
}

fn format_error(addr: &str) -> Error {
    Error::config(format!(
        "{addr} has a membership record in an unknown format, possibly from a newer version of leasehold"
    ))
}

fn parse_time(reply: &Reply) -> Option<u64> {
    let Reply::List(parts) = reply else {
        return None;
    };
    Some(parse_u64(parts.first()?)? * 1_000_000 + parse_u64(parts.get(1)?)?)
}

fn parse_u64(reply: &Reply) -> Option<u64> {
    match reply {
        Reply::Bytes(text) => std::str::from_utf8(text).ok()?.parse().ok(),
        other => counter(other.clone()).ok(),
    }
}

fn plan(quorum: &Quorum, statuses: &[Option<Result<Status, Error>>]) -> Vec<Action> {
    let available: Vec<Option<Status>> = statuses
        .iter()
        .map(|status| status.as_ref()?.as_ref().ok().cloned())
        .collect();

    let addrs = member_addrs(quorum);
    let Some(earlier) = &quorum.earlier else {
        return plan_all(&addrs, quorum.max_ttl, &available, None);
    };
    let mut earlier = earlier.locked();
    let mut actions = plan_all(&addrs, quorum.max_ttl, &available, earlier.record.as_ref());
    earlier.update(&mut actions, quorum.runtime.now());
    actions
}
