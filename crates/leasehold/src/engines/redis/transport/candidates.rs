//! Asks the sentinels or the Cluster whether a failover could promote a replica of a primary.
//!
//! The primary's own list is not enough. It includes tools and replicas that are never promoted, and
//! keeps a dead one for a minute. And it lacks a replica that a partition has just cut off, which is
//! the one that takes over.

use super::config::{Address, Target};
use super::handshake::hello_field;
use super::online_replicas::Replicas;
use super::replica_survey::Surveyor;
use super::sentinel::Sentinels;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use leasehold_wire::Reply;
use redis::cmd;
use std::sync::Arc;

/// With fewer sentinels in the URL, their majority may well be cut off together with the primary.
const MIN_TRUSTED_SENTINELS: usize = 3;

/// A sentinel pings each server once a second, so it finds all that it has lost within this time.
const MAX_DETECTION_SPREAD_MS: i64 = 1500;

/// Sentinel promotes no replica whose link has been down for this many `down-after-milliseconds`.
const MAX_LINK_DOWN_PERIODS: i64 = 10;

/// Who knows the candidates of a primary.
pub(super) enum CandidateSource {
    /// A single address has no other source than `INFO`.
    Primary,
    /// The sentinels, and the server to which the client is connected.
    Sentinels(Arc<Sentinels>, Address),
    /// The primary reports a node as failed only if most primaries agree, so it can be asked itself.
    Cluster,
}

impl CandidateSource {
    /// `server` is where the connection to `target` has led.
    pub(super) fn new(target: &Target, server: &Address) -> CandidateSource {
        match &target.address {
            Address::Sentinel(sentinels) => {
                CandidateSource::Sentinels(Arc::clone(sentinels), server.clone())
            }
            _ if target.in_cluster => CandidateSource::Cluster,
            _ => CandidateSource::Primary,
        }
    }

    /// False only if it is certain that there is none.
    pub(super) async fn has_candidate(&self, surveyor: &Surveyor, replicas: &Replicas) -> bool {
        match self {
            CandidateSource::Primary => includes_candidate(replicas, None),
            CandidateSource::Sentinels(sentinels, primary) => {
                ask_sentinels(surveyor, sentinels, primary, replicas).await
            }
            CandidateSource::Cluster => ask_cluster(surveyor, replicas).await.unwrap_or(true),
        }
    }
}

/// `listed` is the number of candidates, or `None` if this user may not ask.
///
/// The two lists may spell an address differently, so only their lengths are compared.
fn includes_candidate(replicas: &Replicas, listed: Option<usize>) -> bool {
    match listed {
        None => !replicas.online.is_empty(),
        Some(count) if replicas.online.is_empty() => count > replicas.syncing,
        Some(count) => count > 0,
    }
}

async fn ask_sentinels(
    surveyor: &Surveyor,
    sentinels: &Sentinels,
    primary: &Address,
    replicas: &Replicas,
) -> bool {
    let total = sentinels.count();
    let needs_quorum = total < MIN_TRUSTED_SENTINELS;
    let mut subcommands = vec!["REPLICAS", "GET-MASTER-ADDR-BY-NAME"];
    subcommands.extend(needs_quorum.then_some("CKQUORUM"));

    let is_denial = async |index| {
        let replies = sentinels
            .ask(index, &subcommands, &surveyor.runtime)
            .await?;

        // After a failover, the list describes the new primary.
        if !names_server(&replies[1], primary) {
            return None;
        }
        let min_down_ms = match replies.get(2) {
            None => 0,
            Some(Reply::Error(code, _)) if code == "NOQUORUM" => i64::MAX,
            Some(_) => MAX_DETECTION_SPREAD_MS,
        };

        let listed = match &replies[0] {
            Reply::List(list) => {
                let candidates = list.iter().filter(|one| is_promotable(one, min_down_ms));
                Some(candidates.count())
            }
            _ => None,
        };
        Some(!includes_candidate(replicas, listed))
    };

    let mut votes: FuturesUnordered<_> = (0..total).map(is_denial).collect();
    let mut denials = 0;
    while let Some(vote) = votes.next().await {
        denials += usize::from(vote == Some(true));
        if denials > total / 2 {
            return false;
        }
        if denials + votes.len() <= total / 2 {
            break;
        }
    }
    true
}

fn names_server(reply: &Reply, server: &Address) -> bool {
    let Reply::List(fields) = reply else {
        return false;
    };
    let [Reply::Bytes(host), Reply::Bytes(port)] = &fields[..] else {
        return false;
    };

    let host = String::from_utf8_lossy(host).into_owned();
    let port = String::from_utf8_lossy(port).parse();
    port.is_ok_and(|port| server.is_same_server(&Address::Tcp(host, port)))
}

/// Reads an entry of `SENTINEL REPLICAS`. A replica counts until it was down for `min_down_ms`.
///
/// The flag `disconnected` and the role prove nothing: a promotion causes both, before most
/// sentinels name the new primary.
fn is_promotable(replica: &Reply, min_down_ms: i64) -> bool {
    let number = |name| hello_field(replica, name)?.parse::<i64>().ok();

    let is_down = number("s-down-time").is_some_and(|time| time >= min_down_ms);
    let is_excluded = number("slave-priority") == Some(0);
    // This is the old primary after a failover, until it is told to replicate.
    let has_no_primary = number("master-port") == Some(0);
    // The time is negative if the link was never up.
    let max_link_down = number("down-after-milliseconds").unwrap_or(0) * MAX_LINK_DOWN_PERIODS;
    let is_outdated =
        number("master-link-down-time").is_some_and(|time| !(0..=max_link_down).contains(&time));

    !(is_down || is_excluded || has_no_primary || is_outdated)
}

/// Returns `None` if the node's replies prove nothing.
async fn ask_cluster(surveyor: &Surveyor, replicas: &Replicas) -> Option<bool> {
    let ask = async |subcommand| {
        let command = cmd("CLUSTER").arg(subcommand).clone();
        surveyor.request(&[command]).await?.pop()
    };

    let nodes = match ask("NODES").await? {
        Reply::Bytes(text) => String::from_utf8_lossy(&text).into_owned(),
        Reply::Error(code, _) if code != "NOPERM" && code != "ERR" => return None,
        _ => return Some(includes_candidate(replicas, None)),
    };
    let Some(mut candidates) = cluster_candidates(&nodes) else {
        return Some(includes_candidate(replicas, None));
    };

    // Only `CLUSTER SLOTS` omits a replica that has never been in sync, as with a wrong password.
    if !candidates.is_empty()
        && !replicas.has_acknowledged
        && let slots @ Reply::List(_) = ask("SLOTS").await?
    {
        candidates.retain(|id| contains_text(&slots, id));
    }
    Some(includes_candidate(replicas, Some(candidates.len())))
}

/// Returns the IDs of the promotable replicas of the node that has replied to `CLUSTER NODES`.
fn cluster_candidates(reply: &str) -> Option<Vec<&str>> {
    let nodes: Vec<ClusterNode<'_>> = reply.lines().filter_map(ClusterNode::read).collect();
    let primary = nodes.iter().find(|node| node.has_flag("myself"))?;

    // A lone primary gets no second opinion on a failure, and its replicas win no election.
    let is_alone = nodes.iter().filter(|node| node.has_slots).count() == 1;
    let is_down =
        |node: &ClusterNode<'_>| node.has_flag("fail") || is_alone && node.has_flag("fail?");

    let own = nodes.iter().filter(|node| node.primary_id == primary.id);
    let promotable = own.filter(|node| !is_down(node) && !node.has_flag("nofailover"));
    Some(promotable.map(|node| node.id).collect())
}

/// A line of `CLUSTER NODES`.
struct ClusterNode<'a> {
    id: &'a str,
    flags: &'a str,
    primary_id: &'a str,
    has_slots: bool,
}

impl<'a> ClusterNode<'a> {
    /// The index of the first field with slots.
    const SLOTS_FIELD: usize = 8;

    fn read(line: &'a str) -> Option<ClusterNode<'a>> {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [id, _, flags, primary_id, ..] = fields[..] else {
            return None;
        };

        Some(ClusterNode {
            id,
            flags,
            primary_id,
            has_slots: fields.len() > Self::SLOTS_FIELD,
        })
    }

    fn has_flag(&self, wanted: &str) -> bool {
        self.flags.split(',').any(|flag| flag == wanted)
    }
}

fn contains_text(reply: &Reply, text: &str) -> bool {
    match reply {
        Reply::List(items) => items.iter().any(|item| contains_text(item, text)),
        Reply::Bytes(bytes) => bytes == text.as_bytes(),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sentinel_entry(changes: &str) -> Reply {
        let usual = "slave-priority 100 master-port 6379 master-link-down-time 0 down-after-milliseconds 5000";
        let words = changes.split_whitespace().chain(usual.split(' '));
        Reply::List(words.map(|word| Reply::Bytes(word.into())).collect())
    }

    #[test]
    fn sentinel_entry_shows_whether_it_can_be_promoted() {
        for (changes, expected) in [
            ("", true),
            ("flags slave,disconnected role-reported master", true),
            ("master-link-down-time 50000", true),
            ("master-link-down-time 51000", false),
            ("master-link-down-time -1000", false),
            ("s-down-time 0", false),
            ("slave-priority 0", false),
            ("master-port 0", false),
        ] {
            let entry = sentinel_entry(changes);

            assert_eq!(is_promotable(&entry, 0), expected, "{changes}");
        }
    }

    #[test]
    fn only_lone_primary_trusts_its_own_suspicion() {
        let shard = "p a myself,master - 0 0 1 connected 0-99\n\
            up a slave p 0 0 1 connected\n\
            suspected a slave,fail? p 0 0 1 disconnected\n\
            failed a slave,fail p 0 0 1 disconnected\n\
            excluded a slave,nofailover p 0 0 1 connected\n\
            empty a master - 0 0 0 connected\n";
        let other_shard = "q a master - 0 0 2 connected 100-16383\nr a slave q 0 0 2 connected\n";
        let both = format!("{shard}{other_shard}");

        assert_eq!(cluster_candidates(shard).unwrap(), ["up"]);
        assert_eq!(cluster_candidates(&both).unwrap(), ["up", "suspected"]);
    }

    #[test]
    fn vanished_candidate_counts_and_a_syncing_one_does_not() {
        let with = |online: usize, syncing| Replicas {
            online: vec![String::new(); online],
            syncing,
            ..Replicas::default()
        };

        for (replicas, listed, expected) in [
            (with(0, 0), Some(1), true),
            (with(0, 1), Some(1), false),
            (with(0, 1), Some(2), true),
            (with(1, 1), Some(1), true),
            (with(1, 0), Some(0), false),
            (with(1, 0), None, true),
            (with(0, 0), None, false),
        ] {
            let found = includes_candidate(&replicas, listed);

            assert_eq!(found, expected, "{replicas:?} {listed:?}");
        }
    }
}
