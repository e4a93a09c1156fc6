//! Lets a monitor detect that a server has lost data, and follow its recovery.

use super::locks::{Locks, key_cmd};
use crate::engine::generation::{Flushes, Generation, RecoveryPhase, ServerGeneration, Shard};
use crate::engines::redis::transport::cluster::OwnedSlots;
use crate::engines::redis::transport::errors::CommandError;
use crate::engines::redis::transport::info::{Info, subfield};
use crate::engines::redis::transport::node::Node;
use crate::engines::redis::transport::script::to_replies;
use crate::engines::redis::transport::servers::Servers;
use crate::error::Error;
use futures_util::future::join_all;
use leasehold_core::{Instant, ResourceName};
use leasehold_wire::recovery::{MIN_COUNTER, read_counter};
use leasehold_wire::{RecoveryKeys, Reply, Space};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// See [`Engine::generation`](crate::engine::Engine::generation).
pub(crate) async fn read(locks: &Locks, deadline: Instant) -> Result<Generation, Error> {
    let cluster = match &locks.servers {
        Servers::Cluster(cluster) => cluster,
        Servers::One(node) => {
            let keys = locks.space.recovery(node.target.db);
            let server = read_server(locks, node, &keys, deadline).await?;
            return Ok(Generation::single(&keys.counter, server));
        }
    };

    // A node that is silent must not hide the others.
    let now = locks.runtime.now();
    let cutoff = now + deadline.since(now) / 2;
    let read_node = async |(node, ranges): OwnedSlots| {
        let keys = locks.space.node_recovery(&ranges)?;
        let reading = read_server(locks, &node, &keys, deadline);
        let mut server = locks.runtime.timeout_at(cutoff, reading).await?.ok()?;

        let space = locks.space.clone();
        server.shard = Some(Arc::new(NodeSlots { space, ranges }));
        Some((keys.counter, server))
    };

    let nodes = join_all(cluster.slots_by_node().into_iter().map(read_node)).await;
    Ok(Generation {
        servers: nodes.into_iter().flatten().collect(),
    })
}

#[derive(Debug)]
struct NodeSlots {
    space: Space,
    ranges: Vec<(u16, u16)>,
}

impl Shard for NodeSlots {
    fn contains(&self, resource: &ResourceName) -> bool {
        self.space.slot_of(resource).is_none_or(|slot| {
            (self.ranges.iter()).any(|&(first, last)| (first..=last).contains(&slot))
        })
    }
}

async fn read_server(
    locks: &Locks,
    node: &Arc<Node>,
    keys: &RecoveryKeys,
    deadline: Instant,
) -> Result<ServerGeneration, Error> {
    // A recovery may open or close between two commands, so its state is read on both sides of the
    // counter.
    let read_state = key_cmd("HMGET", &keys.state)
        .arg(&["run", "found", "id"])
        .clone();
    let mut commands = vec![
        read_state.clone(),
        key_cmd("GET", &keys.counter),
        read_state,
    ];
    if !locks.rejects_info.load(Ordering::Relaxed) {
        commands.extend(["server", "commandstats", "keyspace"].map(Info::query));
    }

    let connection = node.read_connection().await?;
    let replies = to_replies(connection.request(&commands, deadline).await);
    let replies = replies.map_err(|error| error.into_error(&locks.space))?;
    let [state_before, counter, state_after, sections @ ..] = &replies[..] else {
        return Err(Error::unexpected_reply("the server sent too few replies"));
    };

    let is_denial =
        |reply: &Reply| matches!(reply, Reply::Error(code, _) if code == "NOPERM" || code == "ERR");
    if sections.iter().any(is_denial) {
        locks.rejects_info.store(true, Ordering::Relaxed);
    }
    if matches!(counter, Reply::Error(code, _) if code != "WRONGTYPE") && !is_denial(counter) {
        return Err(CommandError::rejected(counter.clone(), "GET").into_error(&locks.space));
    }

    let [server, statistics, keyspace] =
        [0, 1, 2].map(|index| sections.get(index).map(Info::read).unwrap_or_default());
    let run = server.field("run_id");
    let stored_run = field(state_after, 0);
    let found = [state_before, state_after].map(|state| field(state, 1)?.parse::<u64>().ok());

    let (mark, recovery) = match read_counter(counter.clone()).unwrap_or(0) {
        0 => (0, RecoveryPhase::Due),
        1..MIN_COUNTER => (found[0].max(found[1]).unwrap_or(0), RecoveryPhase::Open),
        counter
            if run
                .zip(stored_run)
                .is_some_and(|(run, stored)| run != stored) =>
        {
            (counter, RecoveryPhase::Due)
        }
        counter => (counter, RecoveryPhase::Closed),
    };

    // A server that hides its statistics lists no command, not even those above.
    let flushes = statistics.calls("get").map(|_| Flushes {
        all: statistics.calls("flushall").unwrap_or(0),
        single: statistics.calls("flushdb").unwrap_or(0),
        other_keys: count_other_keys(&keyspace, node.target.db),
        time_us: server.number("server_time_usec").unwrap_or(0),
    });

    Ok(ServerGeneration {
        run: run.map(str::to_owned),
        mark,
        flushes,
        has_recoveries: stored_run.or(field(state_after, 2)).is_some(),
        recovery,
        shard: None,
    })
}

/// Returns one value of a reply to `HMGET`.
fn field(reply: &Reply, index: usize) -> Option<&str> {
    let Reply::List(values) = reply else {
        return None;
    };
    match values.get(index)? {
        Reply::Bytes(value) => str::from_utf8(value).ok(),
        _ => None,
    }
}

fn count_other_keys(keyspace: &Info, own_db: u32) -> u64 {
    let own_name = format!("db{own_db}");
    let others = keyspace.fields().filter(|(name, _)| *name != own_name);
    others
        .filter_map(|(_, counts)| subfield(counts, "keys")?.parse::<u64>().ok())
        .sum()
}
