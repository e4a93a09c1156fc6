//! The `doctor` checks of a quorum: each server on its own, and whether it votes.

use super::config::Config;
use super::member::addr_of;
use super::{NAME, Quorum, membership};
use crate::engine::{ClientInfo, Context, EventSender};
use crate::engines::redis::diagnose as single;
use crate::error::{Error, ErrorKind};
use crate::finding::Finding;
use crate::runtime::Runtime;
use crate::url::{CredentialSource, Url};
use futures_util::future::join_all;
use leasehold_wire::quorum::{MemberState, Membership};
use std::time::Duration;

/// Single-server checks that do not apply to a quorum. Persistence and replication do not matter,
/// since a server that lost its data, or was replaced by a replica, does not vote until all old
/// leases have expired. And the scan of lock names would take the quorum's locks for those of a
/// foreign client.
const SKIPPED_CHECKS: [&str; 7] = [
    "redis.persistence",
    "redis.fsync",
    "redis.disk",
    "redis.names",
    "redis.counter",
    "redis.replicas",
    "redis.min_replicas",
];

/// Returns the longest lease that `url` allows; `None` if the URL is invalid.
pub(crate) fn max_ttl(url: &Url) -> Option<Duration> {
    Config::parse(url, &CredentialSource::default())
        .ok()
        .map(|config| config.max_ttl)
}

/// Checks the servers that `url` names. Runs on the driver thread. Fails if the URL is invalid.
pub(crate) async fn diagnose(
    url: &Url,
    runtime: &Runtime,
    read_only: bool,
) -> Result<Vec<Finding>, Error> {
    let config = Config::parse(url, &CredentialSource::default())
        .map_err(|error| error.with_engine(NAME))?;
    let urls = super::servers(url)?;
    let addrs: Vec<String> = config.targets.iter().map(addr_of).collect();

    // Checking the votes creates the quorum if it is new, which is a write.
    let mut findings = if read_only {
        Vec::new()
    } else {
        check_votes(config, runtime).await
    };
    findings.extend((urls.len() % 2 == 0).then(|| even_count_finding(urls.len())));

    let mut failures = Vec::new();
    for (addr, url) in addrs.iter().zip(&urls) {
        let found = match single::diagnose(url, runtime, read_only).await {
            Ok(found) => found,
            Err(error) => {
                failures.push((addr, error));
                continue;
            }
        };

        let found = found
            .into_iter()
            .filter(|finding| !SKIPPED_CHECKS.iter().any(|id| finding.id.starts_with(id)));
        findings.extend(found.map(|finding| Finding {
            title: format!("{addr}: {}", finding.title),
            ..finding
        }));
    }

    // Report the servers that could not be checked, unless `check_votes` has already done so.
    if read_only {
        let has_majority = failures.len() <= (urls.len() - 1) / 2;
        for (addr, error) in &failures {
            findings.push(to_finding(addr, Some(error), has_majority));
        }
    }

    Ok(findings)
}

async fn check_votes(config: Config, runtime: &Runtime) -> Vec<Finding> {
    let client = Runtime::unique_id();
    let client_info = ClientInfo::this_process(None);
    let context = Context::new(
        runtime.clone(),
        client,
        client_info,
        EventSender::new(|_| {}),
    );
    let quorum = Quorum::new(config, &context);

    // A failure to connect shows in the server's vote.
    join_all(
        quorum
            .members
            .iter()
            .map(|member| member.node.keep_connected()),
    )
    .await;
    membership::refresh(&quorum, membership::REPLY_TIMEOUT).await;

    let statuses = membership::read_all(&quorum, membership::REPLY_TIMEOUT).await;
    let clocks = statuses
        .iter()
        .flatten()
        .flatten()
        .map(|status| status.time_us);
    let now = Duration::from_micros(clocks.max().unwrap_or(0));

    let votes: Vec<_> = quorum
        .members
        .iter()
        .map(|member| member.voter(false))
        .collect();
    quorum.close();

    let has_majority = votes.iter().flatten().count() >= quorum.majority();
    let mut findings = Vec::new();
    for (member, vote) in quorum.members.iter().zip(&votes) {
        if let Ok((_, record)) = vote
            && let Some(left) = catch_up_left(record, now)
        {
            findings.push(catching_up_finding(&member.addr, left));
        } else {
            findings.push(to_finding(&member.addr, vote.as_ref().err(), has_majority));
        }
    }
    findings
}

/// Returns how much longer a server that has left its quarantine may lack some held locks. A hold
/// regains its vote only with a renewal, and each lease is renewed or expires within `max_ttl`.
fn catch_up_left(record: &Membership, now: Duration) -> Option<Duration> {
    // The floor is the fastest clock at the end of the quarantine, or 0 if there was none.
    let MemberState::Votes(floor @ 1..) = record.state else {
        return None;
    };
    let rejoined_at = Duration::from_micros(floor);

    // After a clock was set back, the floor may be years ahead, and tells nothing.
    if rejoined_at > now + record.max_ttl {
        return None;
    }
    (rejoined_at + record.max_ttl).checked_sub(now)
}

fn catching_up_finding(addr: &str, left: Duration) -> Finding {
    let observed = format!(
        "it may lack some held locks for another {}s, until they are renewed",
        left.as_secs() + 1
    );
    Finding::warning(
        "redlock.vote",
        format!("{addr} is still catching up"),
        observed,
    )
    .means("locks work, but restarting another server now may lose them")
}

fn to_finding(addr: &str, error: Option<&Error>, has_majority: bool) -> Finding {
    let id = "redlock.vote";
    let Some(error) = error else {
        return Finding::ok(id, "the server votes", format!("{addr} votes"));
    };

    let finding = if has_majority && error.kind() == ErrorKind::Unavailable {
        Finding::warning(id, format!("{addr} does not vote"), error.to_string())
    } else {
        Finding::danger(id, format!("{addr} does not vote"), error.to_string())
    };
    finding.means(if has_majority {
        "the other servers are a majority, so locks work, but fewer further failures can be tolerated"
    } else {
        "no majority votes, so no lock is granted or renewed"
    })
}

fn even_count_finding(servers: usize) -> Finding {
    Finding::note(
        "redlock.even",
        format!(
            "{servers} servers tolerate no more failures than {}",
            servers - 1
        ),
        "an even number",
    )
}
