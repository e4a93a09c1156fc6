//! The checks of a quorum: of each server by itself, and whether it votes.

use super::config::Config;
use super::{NAME, Quorum, membership};
use crate::engine::{ClientInfo, Context, EventSender};
use crate::engines::redis::diagnose as single;
use crate::error::{Error, ErrorKind};
use crate::finding::Finding;
use crate::world::World;
use futures_util::future::join_all;

/// Checks of a single server that do not apply here. A server that lost its data, or was replaced
/// by a replica, does not vote until all old leases have ended. The locks of the quorum look like
/// those of a foreign client.
const NOT_HERE: [&str; 7] = [
    "redis.persistence",
    "redis.fsync",
    "redis.disk",
    "redis.names",
    "redis.counter",
    "redis.replicas",
    "redis.min_replicas",
];

/// Checks the servers that `url` names. Runs on the thread of `world`.
///
/// # Errors
/// Errors of the URL.
pub(crate) async fn diagnose(url: &str, world: &World) -> Result<Vec<Finding>, Error> {
    let config = Config::read(url).map_err(|error| error.on(NAME))?;
    let urls = config.urls.clone();
    let (client, about) = (World::unique(), ClientInfo::this_process(None));
    let context = Context { world: world.clone(), client, about, events: EventSender::new(|_| {}) };
    let quorum = Quorum::new(config, &context);
    // The vote of a server shows whether this succeeded.
    join_all(quorum.members.iter().map(|member| member.node.keep_connected())).await;
    membership::refresh(&quorum, membership::PATIENCE).await;
    let refusals: Vec<Option<Error>> =
        quorum.members.iter().map(|member| member.voting(false).err()).collect();
    quorum.close();
    let lost = refusals.iter().flatten().count();
    let has_majority = lost <= (urls.len() - 1) / 2;
    let votes = quorum.members.iter().zip(&refusals);
    let mut findings: Vec<Finding> = votes
        .map(|(member, refusal)| vote(&member.place, refusal.as_ref(), has_majority))
        .collect();
    findings.extend((urls.len() % 2 == 0).then(|| even(urls.len())));
    for (member, url) in quorum.members.iter().zip(&urls) {
        // A server that cannot be reached has its own finding already.
        let found = single::diagnose(url, world).await.unwrap_or_default();
        let found = found
            .into_iter()
            .filter(|finding| !NOT_HERE.iter().any(|id| finding.id.starts_with(id)));
        findings.extend(found.map(|finding| Finding {
            title: format!("{}: {}", member.place, finding.title),
            ..finding
        }));
    }
    Ok(findings)
}

fn vote(place: &str, refusal: Option<&Error>, has_majority: bool) -> Finding {
    let id = "redlock.vote";
    let Some(refusal) = refusal else {
        return Finding::ok(id, "the server votes", format!("{place} votes"));
    };
    let check = if has_majority && refusal.kind() == ErrorKind::Unavailable {
        Finding::warning(id, format!("{place} does not vote"), refusal.to_string())
    } else {
        Finding::danger(id, format!("{place} does not vote"), refusal.to_string())
    };
    check.means(if has_majority {
        "the other servers are a majority, and locks work; with each further server that is lost there is less to spare"
    } else {
        "no majority votes, so no lock is granted or renewed"
    })
}

fn even(servers: usize) -> Finding {
    Finding::note(
        "redlock.even",
        format!("{servers} servers tolerate no more failures than {}", servers - 1),
        "an even number",
    )
}
