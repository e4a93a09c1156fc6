//! The `doctor` checks of a quorum: each server on its own, and whether it votes.

use super::config::Config;
use super::member::place_of;
use super::{NAME, Quorum, membership};
use crate::engine::{ClientInfo, Context, EventSender};
use crate::engines::redis::diagnose as single;
use crate::error::{Error, ErrorKind};
use crate::finding::Finding;
use crate::world::World;
use futures_util::future::join_all;

/// Single-server checks that do not apply to a quorum. A server that lost its data, or was replaced
/// by a replica, does not vote until all old leases have expired. The quorum's locks look like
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

/// Checks the servers that `url` names. Runs on the driver thread. Fails if the URL is invalid.
pub(crate) async fn diagnose(
    url: &str,
    world: &World,
    read_only: bool,
) -> Result<Vec<Finding>, Error> {
    let config = Config::read(url).map_err(|error| error.on(NAME))?;
    let urls = config.urls.clone();
    let places: Vec<String> = config.targets.iter().map(place_of).collect();
    // Checking the votes creates the quorum if it is new, which is a write.
    let mut findings = if read_only { Vec::new() } else { votes(config, world).await };
    findings.extend((urls.len() % 2 == 0).then(|| even(urls.len())));
    for (place, url) in places.iter().zip(&urls) {
        // An unreachable server already has a finding.
        let found = single::diagnose(url, world, read_only).await.unwrap_or_default();
        let found = found
            .into_iter()
            .filter(|finding| !NOT_HERE.iter().any(|id| finding.id.starts_with(id)));
        findings.extend(
            found
                .map(|finding| Finding { title: format!("{place}: {}", finding.title), ..finding }),
        );
    }
    Ok(findings)
}

async fn votes(config: Config, world: &World) -> Vec<Finding> {
    let (client, about) = (World::unique(), ClientInfo::this_process(None));
    let context = Context { world: world.clone(), client, about, events: EventSender::new(|_| {}) };
    let quorum = Quorum::new(config, &context);
    // A failure to connect shows in the server's vote.
    join_all(quorum.members.iter().map(|member| member.node.keep_connected())).await;
    membership::refresh(&quorum, membership::PATIENCE).await;
    let refusals: Vec<Option<Error>> =
        quorum.members.iter().map(|member| member.voting(false).err()).collect();
    quorum.close();
    let has_majority = refusals.iter().flatten().count() <= (refusals.len() - 1) / 2;
    let votes = quorum.members.iter().zip(&refusals);
    votes.map(|(member, refusal)| vote(&member.place, refusal.as_ref(), has_majority)).collect()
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
        "the other servers are a majority, so locks work, but fewer further failures can be tolerated"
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
