//! Asks the sentinels or the Cluster whether a failover could promote a replica of a primary.
//!
//! The primary's own list is not enough. It includes tools and replicas that are never promoted, and
//! keeps a dead one for a minute. And it lacks a replica that a partition has just cut off, which is
//! the one that takes over.

use super::config::{Address, Target};
use super::handshake::hello_field;
use super::node::IO_TIMEOUT;
use super::online_replicas::Replicas;
use super::replica_survey::Surveyor;
use super::sentinel::Sentinels;
use crate::runtime::Unpoisoned;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use leasehold_wire::Reply;
use redis::cmd;
use std::sync::{Arc, Mutex};

/// A sentinel pings each server once a second, so it finds all that it has lost within this time.
const MAX_DETECTION_SPREAD_MS: i64 = 1500;

/// Sentinel promotes no replica whose link has been down for this many `down-after-milliseconds`.
const MAX_LINK_DOWN_PERIODS: i64 = 10;

/// After a longer gap between two surveys, a replica may have come back and vanished again.
const MAX_SURVEY_GAP_MS: u64 = 3000;

/// A node also learns of a pong by gossip, with the time of another node's clock.
const MAX_CLOCK_SKEW_MS: u64 = 1000;

/// Who knows the candidates of a primary.
pub(super) enum CandidateSource {
    /// A single address has no other source than `INFO`.
    Primary,
    /// The sentinels, and the server to which the client is connected.
    Sentinels(Arc<Sentinels>, Address),
    /// The primary reports a node as failed only if most primaries agree, so it can be asked itself.
    Cluster(Mutex<Absence>),
}

/// The latest series of surveys that found no replica online, in milliseconds of the primary's clock.
#[derive(Default)]
pub(super) struct Absence {
    first_ms: u64,
    last_ms: u64,
}

impl Absence {
    /// Adds a survey, and returns the time of the first one in its series.
    fn extend(&mut self, now_ms: u64) -> u64 {
        if now_ms.abs_diff(self.last_ms) > MAX_SURVEY_GAP_MS {
            self.first_ms = now_ms;
        }
        self.last_ms = now_ms;
        self.first_ms
    }
}

impl CandidateSource {
    /// `server` is where the connection to `target` has led.
    pub(super) fn new(target: &Target, server: &Address) -> CandidateSource {
        match &target.address {
            Address::Sentinel(sentinels) => {
                CandidateSource::Sentinels(Arc::clone(sentinels), server.clone())
            }
            _ if target.in_cluster => CandidateSource::Cluster(Mutex::default()),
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
            CandidateSource::Cluster(absence) => {
                let answer = ask_cluster(surveyor, replicas, absence).await;
                answer.unwrap_or(true)
            }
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
    // The URL may name only some sentinels, whose majority can be cut off together with the primary.
    let subcommands = ["REPLICAS", "GET-MASTER-ADDR-BY-NAME", "CKQUORUM"];

    let is_denial = async |index| {
        let replies = sentinels
            .ask(index, &subcommands, &surveyor.runtime)
            .await?;

        // After a failover, the list describes the new primary.
        if !names_server(&replies[1], primary) {
            return None;
        }
        let min_down_ms = match &replies[2] {
            Reply::Error(code, _) if code == "NOQUORUM" => i64::MAX,
            _ => MAX_DETECTION_SPREAD_MS,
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
async fn ask_cluster(
    surveyor: &Surveyor,
    replicas: &Replicas,
    absence: &Mutex<Absence>,
) -> Option<bool> {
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
        candidates.retain(|node| contains_text(&slots, node.id));
    }

    // A replica that has answered on the Cluster bus since it went offline is not cut off. It cannot
    // replicate, as after a change of the password, and the Cluster would never report it as failed.
    if !candidates.is_empty()
        && replicas.online.is_empty()
        && let Some(now_ms) = read_clock_ms(surveyor).await
    {
        let vanished_ms = absence.locked().extend(now_ms) + MAX_CLOCK_SKEW_MS;
        if candidates.iter().all(|node| node.pong_ms > vanished_ms) {
            return Some(false);
        }
    }
    Some(includes_candidate(replicas, Some(candidates.len())))
}

async fn read_clock_ms(surveyor: &Surveyor) -> Option<u64> {
    let deadline = surveyor.runtime.now() + IO_TIMEOUT;
    let time = surveyor
        .conn
        .request(&[cmd("TIME")], deadline)
        .await
        .ok()?
        .pop()?;
    let (seconds, micros): (u64, u64) = redis::from_redis_value(time).ok()?;
    Some(seconds * 1000 + micros / 1000)
}

/// Returns the promotable replicas of the node that has replied to `CLUSTER NODES`.
fn cluster_candidates(reply: &str) -> Option<Vec<ClusterNode<'_>>> {
    let nodes: Vec<ClusterNode<'_>> = reply.lines().filter_map(ClusterNode::read).collect();
    let primary = nodes.iter().find(|node| node.has_flag("myself"))?;

    // A lone primary gets no second opinion on a failure, and its replicas win no election.
    let is_alone = nodes.iter().filter(|node| node.has_slots).count() == 1;
    let is_down =
        |node: &ClusterNode<'_>| node.has_flag("fail") || is_alone && node.has_flag("fail?");

    let own = nodes.iter().filter(|node| node.primary_id == primary.id);
    let is_excluded =
        |node: &ClusterNode<'_>| node.has_flag("nofailover") || node.has_flag("noaddr");
    let promotable = own.filter(|node| !is_down(node) && !is_excluded(node));
    Some(promotable.copied().collect())
}

/// A line of `CLUSTER NODES`.
#[derive(Clone, Copy)]
struct ClusterNode<'a> {
    id: &'a str,
    flags: &'a str,
    primary_id: &'a str,
    /// When the node has last answered a ping.
    pong_ms: u64,
    has_slots: bool,
}

impl<'a> ClusterNode<'a> {
    /// The index of the first field with slots.
    const SLOTS_FIELD: usize = 8;

    fn read(line: &'a str) -> Option<ClusterNode<'a>> {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [id, _, flags, primary_id, _, pong_ms, ..] = fields[..] else {
            return None;
        };

        Some(ClusterNode {
            id,
            flags,
            primary_id,
            pong_ms: pong_ms.parse().ok()?,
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
            replaced :0@0 slave,noaddr p 0 0 1 disconnected\n\
            empty a master - 0 0 0 connected\n";
        let other_shard = "q a master - 0 0 2 connected 100-16383\nr a slave q 0 0 2 connected\n";
        let both = format!("{shard}{other_shard}");

        let ids = |reply| {
            Vec::from_iter(
                cluster_candidates(reply)
                    .unwrap()
                    .iter()
                    .map(|node| node.id),
            )
        };

        assert_eq!(ids(shard), ["up"]);
        assert_eq!(ids(&both), ["up", "suspected"]);
    }

    #[test]
    fn absence_starts_anew_after_a_gap() {
        let mut absence = Absence::default();

        let starts = [10_000, 12_000, 14_000, 18_000].map(|now_ms| absence.extend(now_ms));

        assert_eq!(starts, [10_000, 10_000, 10_000, 18_000]);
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
