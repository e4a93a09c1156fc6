//! Redis Cluster: which node owns which slot, and how to follow a redirect.
//!
//! Each node has its own connections, so an unhealthy node does not delay locks on the others.

use super::config::{Address, Hosts, RedisOptions, Target};
use super::connection::{Connection, DeadlineWatch};
use super::errors::CommandError;
use super::handshake;
use super::node::{CONNECT, ClientEnd, Node};
use super::script::replies;
use super::slots::SlotOwners;
use crate::error::{Error, ErrorKind};
use crate::net::dial;
use crate::world::{Unpoisoned, World};
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use leasehold_core::Instant;
use leasehold_wire::{Reply, SlotRange, slot};
use redis::cmd;
use rustc_hash::FxHashMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

/// How often the slots are reread while the Cluster is degraded.
const DEGRADED_REFRESH_INTERVAL: Duration = Duration::from_millis(250);
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);

const LEAST_PAUSE: Duration = Duration::from_millis(100);

/// How many `MOVED` redirects a request follows without a delay.
const MOST_MOVES: u32 = 5;

/// The first delay while a slot migrates. It doubles with each retry.
const PAUSE: Duration = Duration::from_millis(5);

pub(crate) struct Cluster {
    /// The nodes that the URL names.
    seeds: Vec<Target>,
    client: ClientEnd,
    /// The slot of the keys that all locks share.
    shared: u16,
    map: Mutex<Map>,
    closed: AtomicBool,
}

struct Map {
    /// By host and port.
    nodes: FxHashMap<String, Arc<Node>>,
    owners: SlotOwners<Arc<Node>>,
}

/// A node's rejection of a request that another node could execute. It has executed nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Redirect {
    /// The slot has moved to this address, which is empty if the old node does not report it.
    Moved(u16, String),
    /// The slot is migrating to this address. Its keys may be on either node.
    Moving(String),
}

pub(crate) struct Refused<'a> {
    pub(crate) by: &'a Arc<Connection>,
    /// How many times it was redirected before.
    pub(crate) before: u32,
    /// True for a renewal, the only request that follows a migrating slot. Any other could create
    /// keys there that still exist on the old node: a second queue, and a second token counter.
    pub(crate) may_ask: bool,
    pub(crate) deadline: Instant,
}

pub(crate) struct Next {
    pub(crate) by: Arc<Connection>,
    /// True if the request needs `ASKING`, because the node does not own the slot yet.
    pub(crate) asking: bool,
}

impl Redirect {
    pub(crate) fn of(error: &CommandError) -> Option<Redirect> {
        let CommandError::Refused { code, detail, .. } = error else { return None };
        // A Cluster that prefers host names reports a node without one as `?`.
        let place = || {
            let (_, place) = detail.split_once(' ')?;
            Some(if place.starts_with("?:") { String::new() } else { place.trim().to_owned() })
        };
        match code.as_str() {
            "MOVED" => Some(Redirect::Moved(detail.split(' ').next()?.parse().ok()?, place()?)),
            "ASK" => Some(Redirect::Moving(place()?)),
            "TRYAGAIN" => Some(Redirect::Moving(String::new())),
            _ => None,
        }
    }
}

impl Cluster {
    /// Parses `redis+cluster://[user:password@]host[:port],host[:port],…[?prefix=…]`, or
    /// `rediss+cluster://` for TLS. Errors never contain a password.
    pub(crate) fn read(url: &str, options: &RedisOptions) -> Result<Vec<Target>, Error> {
        let hosts = Hosts::read(url, "rediss+cluster")?;
        if !matches!(hosts.path, "" | "/" | "/0") {
            return Err(Error::config(
                "a cluster has no databases: remove the path after the hosts",
            ));
        }
        if hosts.names.contains(&"") {
            return Err(Error::config("the URL has an empty host between its commas"));
        }
        let target = |host: &&str| {
            let target = Target::read(&hosts.url_of(host, ""), options)?;
            if matches!(target.address, Address::Given(_)) {
                return Err(Error::config(
                    "existing connections only work with a single server, not with a cluster",
                ));
            }
            Ok(Target { space: target.space.on_cluster(), in_cluster: true, ..target })
        };
        hosts.names.iter().map(target).collect()
    }

    pub(crate) fn new(seeds: Vec<Target>, client: ClientEnd) -> Arc<Cluster> {
        let shared = slot(&seeds[0].space.clients());
        let map = Mutex::new(Map { nodes: FxHashMap::default(), owners: SlotOwners::new() });
        Arc::new(Cluster { seeds, client, shared, map, closed: AtomicBool::new(false) })
    }

    /// Discovers the nodes, connects to them, and follows later changes in the background. Fails if
    /// no seed reports the slots, or if none of their owners can be connected.
    pub(crate) async fn connect(self: &Arc<Cluster>) -> Result<(), Error> {
        let (cluster, world) = (Arc::clone(self), self.client.world.clone());
        let (told, connected) = tokio::sync::oneshot::channel();
        world.spawn(async move {
            // The caller may have dropped its future.
            let _ = told.send(cluster.find_nodes().await);
            let weak = Arc::downgrade(&cluster);
            drop(cluster);
            keep(weak).await;
        });
        connected.await.unwrap_or_else(|_| Err(Error::unavailable("the driver thread has exited")))
    }

    async fn find_nodes(&self) -> Result<(), Error> {
        let connecting = self.apply(self.read_slots().await?);
        let connected = join_all(connecting.iter().map(Node::keep_connected)).await;
        // A dead node affects only its own locks.
        let failed = connected.iter().filter(|connected| connected.is_err()).count();
        match connected.into_iter().find(Result::is_err) {
            Some(Err(error)) if failed == connecting.len() => {
                Err(self.unreached(error, &connecting))
            }
            _ => Ok(()),
        }
    }

    /// Returns the error for when a seed has named the slot owners, but none of them is reachable.
    fn unreached(&self, error: Error, nodes: &[Arc<Node>]) -> Error {
        let place = |target: &Target| format!("{:?}", target.address);
        let is_in_url =
            |node: &Arc<Node>| self.seeds.iter().any(|seed| place(seed) == place(&node.target));
        if error.kind() != ErrorKind::Unavailable || nodes.iter().any(is_in_url) {
            return error;
        }
        Error::unavailable(format!(
            "{error}; the cluster announces this address, which is not in the URL: set cluster-announce-ip on each node to an address that clients can reach"
        ))
    }

    /// Returns the node that owns a slot. `None` selects the slot of the keys that all locks share.
    pub(crate) fn owner(&self, slot: Option<u16>) -> Result<Arc<Node>, Error> {
        let slot = slot.unwrap_or(self.shared);
        self.map.locked().owners.get(slot).cloned().ok_or_else(|| {
            Error::unavailable(format!(
                "no node of the cluster has slot {slot}: redis-cli --cluster check shows its state"
            ))
        })
    }

    pub(crate) fn primaries(&self) -> Vec<Arc<Node>> {
        let mut primaries: Vec<Arc<Node>> = Vec::new();
        for owner in self.map.locked().owners.iter() {
            if !primaries.iter().any(|known| Arc::ptr_eq(known, owner)) {
                primaries.push(Arc::clone(owner));
            }
        }
        primaries
    }

    pub(crate) fn missing_slots(&self) -> usize {
        self.map.locked().owners.missing()
    }

    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::Release);
        // Closing runs callbacks, which may lock the map.
        let nodes: Vec<Arc<Node>> = self.map.locked().nodes.values().cloned().collect();
        nodes.iter().for_each(|node| node.close());
        self.client.outdated.notify_one();
    }

    /// Waits until a redirected request can be resent, and returns where. Returns `None` if that is
    /// not possible before its deadline.
    pub(crate) async fn follow(&self, redirect: &Redirect, refused: Refused<'_>) -> Option<Next> {
        let Refused { by, before: tries, may_ask, deadline } = refused;
        let world = &self.client.world;
        let (place, asking) = match redirect {
            Redirect::Moved(slot, place) => {
                if tries >= MOST_MOVES {
                    world.sleep(PAUSE * 4).await;
                }
                self.moved(*slot, place);
                (place, false)
            }
            Redirect::Moving(place) if may_ask && !place.is_empty() => (place, true),
            _ => {
                world.sleep(PAUSE * 2u32.pow(tries.min(6))).await;
                return Some(Next { by: Arc::clone(by), asking: false })
                    .filter(|_| world.now() < deadline);
            }
        };
        // A newly discovered node is not connected yet.
        while world.now() < deadline {
            let node = match redirect {
                // The slots are being read again.
                Redirect::Moved(slot, _) if place.is_empty() => self.owner(Some(*slot)).ok()?,
                _ => self.node(place)?,
            };
            if let Ok(by) = node.driver() {
                return Some(Next { by, asking });
            }
            world.sleep(PAUSE).await;
        }
        None
    }

    /// Records a slot's new owner, and has the other slots reread in the background.
    fn moved(&self, slot: u16, place: &str) {
        if let Some(node) = self.node(place) {
            self.map.locked().owners.assign((slot, slot), node);
        }
        self.client.outdated.notify_one();
    }

    /// Returns the node at `host:port`, and starts to connect if it is new.
    fn node(&self, place: &str) -> Option<Arc<Node>> {
        let (host, port) = place.rsplit_once(':')?;
        let host = if host.is_empty() { self.seeds[0].address.host()? } else { host };
        let (node, is_new) =
            self.node_at(&mut self.map.locked(), host.to_owned(), port.parse().ok()?);
        if is_new {
            let connecting = Arc::clone(&node);
            self.client.world.spawn(async move {
                // It keeps retrying after an error.
                let _ = connecting.keep_connected().await;
            });
        }
        Some(node)
    }

    /// Adds the node unless it is known. Also returns whether it is new.
    fn node_at(&self, map: &mut Map, host: String, port: u16) -> (Arc<Node>, bool) {
        let place = format!("{host}:{port}");
        if let Some(node) = map.nodes.get(&place) {
            return (Arc::clone(node), false);
        }
        let seed = &self.seeds[0];
        let target = Target { address: seed.address.beside(host, port), ..seed.clone() };
        let node = Node::new(target, self.client.clone());
        map.nodes.insert(place, Arc::clone(&node));
        (node, true)
    }

    /// Replaces the slot map with one that a node reported. Returns the new nodes.
    fn apply(&self, ranges: Vec<SlotRange>) -> Vec<Arc<Node>> {
        let (mut new, mut map) = (Vec::new(), self.map.locked());
        let mut owners = SlotOwners::new();
        for SlotRange { slots, host, port } in ranges {
            let (node, is_new) = self.node_at(&mut map, host.unwrap_or_default(), port);
            owners.assign(slots, Arc::clone(&node));
            new.extend(is_new.then_some(node));
        }
        let still = |node: &Arc<Node>| owners.iter().any(|owner| Arc::ptr_eq(owner, node));
        let gone: Vec<Arc<Node>> =
            map.nodes.extract_if(|_, node| !still(node)).map(|(_, node)| node).collect();
        map.owners = owners;
        drop(map);
        // Closing fails their pending requests, whose callbacks lock the map.
        gone.iter().for_each(|node| node.close());
        new
    }

    /// Queries all nodes concurrently. The first that is not cut off from the others wins.
    async fn read_slots(&self) -> Result<Vec<SlotRange>, Error> {
        let nodes: Vec<Arc<Node>> = self.map.locked().nodes.values().cloned().collect();
        let known = nodes.iter().filter_map(|node| Some((node.driver().ok()?, &node.target)));
        let asks = known.map(|(by, target)| async move {
            read_slots_of(&self.client.world, &by, target).await
        });
        match first_good(asks.collect()).await {
            Ok(ranges) => Ok(ranges),
            Err(_) => first_good(self.seeds.iter().map(|seed| self.ask_seed(seed)).collect()).await,
        }
    }

    async fn ask_seed(&self, seed: &Target) -> Result<Slots, Error> {
        let world = &self.client.world;
        let deadline = world.now() + dial::MAX_CONNECT_DURATION;
        let asked = async {
            let watch = DeadlineWatch::new(world.clone());
            let (by, _) = handshake::open(seed, &watch, None, deadline).await?;
            read_slots_of(world, &by, seed).await
        };
        let late = || Err(Error::unavailable(format!("{:?} did not answer in time", seed.address)));
        dial::with_stall_timeout(world, CONNECT, asked).await.unwrap_or_else(late)
    }

    pub(crate) fn may_have_changed(&self) {
        self.client.outdated.notify_one();
    }

    /// True if a node is unreachable, so that a replica may take over, or a slot has no owner.
    fn is_incomplete(&self) -> bool {
        let map = self.map.locked();
        map.nodes.values().any(|node| node.driver().is_err()) || map.owners.missing() > 0
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.close();
    }
}

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nodes: Vec<String> = self.map.locked().nodes.keys().cloned().collect();
        f.debug_struct("Cluster").field("nodes", &nodes).finish_non_exhaustive()
    }
}

struct Slots {
    ranges: Vec<SlotRange>,
    /// False if the node believes that the Cluster is down. It may be cut off from the others.
    is_up: bool,
}

/// Returns the first report from a node that is up, or else any report.
async fn first_good(
    mut asks: FuturesUnordered<impl Future<Output = Result<Slots, Error>>>,
) -> Result<Vec<SlotRange>, Error> {
    let (mut errors, mut doubtful) = (Vec::new(), None);
    while let Some(answer) = asks.next().await {
        match answer {
            Ok(slots) if slots.is_up => return Ok(slots.ranges),
            Ok(slots) => doubtful = Some(slots.ranges),
            Err(error) => errors.push(error),
        }
    }
    let texts: Vec<String> = errors.iter().map(Error::to_string).collect();
    let kind = errors.first().map_or(ErrorKind::Unavailable, Error::kind);
    doubtful.ok_or_else(|| Error::new(kind, texts.join("; ")))
}

async fn read_slots_of(world: &World, by: &Connection, target: &Target) -> Result<Slots, Error> {
    let ask = |what: &str| cmd("CLUSTER").arg(what).clone();
    let deadline = world.now() + CONNECT;
    let answer = world.until(deadline, by.request(&[ask("INFO"), ask("SLOTS")], deadline)).await;
    let late = || Error::unavailable(format!("{:?} did not answer in time", target.address));
    let mut answers =
        replies(answer.ok_or_else(late)?).map_err(|error| error.at_connect(target))?;
    let mut ranges: Vec<SlotRange> = match answers.pop() {
        Some(refusal @ Reply::Error(..)) => {
            return Err(CommandError::refused(refusal, "CLUSTER").at_connect(target));
        }
        Some(Reply::List(ranges)) => ranges.iter().filter_map(SlotRange::read).collect(),
        _ => Vec::new(),
    };
    if ranges.is_empty() {
        let address = &target.address;
        return Err(Error::unavailable(format!("{address:?} reports no node that has slots")));
    }
    for range in &mut ranges {
        range.host = range.host.take().or_else(|| target.address.host().map(str::to_owned));
    }
    let is_down = |info: &Reply| matches!(info, Reply::Bytes(text) if String::from_utf8_lossy(text).contains("cluster_state:fail"));
    Ok(Slots { ranges, is_up: !answers.iter().any(is_down) })
}

/// Keeps the slot map up to date until the client closes.
async fn keep(weak: Weak<Cluster>) {
    let mut pause = DEGRADED_REFRESH_INTERVAL;
    loop {
        let Some(cluster) =
            weak.upgrade().filter(|cluster| !cluster.closed.load(Ordering::Acquire))
        else {
            return;
        };
        let world = cluster.client.world.clone();
        // Dropping the engine closes the cluster, which ends this wait.
        world.until(world.now() + pause, cluster.client.outdated.notified()).await;
        if let Ok(ranges) = cluster.read_slots().await
            && !cluster.closed.load(Ordering::Acquire)
        {
            for node in cluster.apply(ranges) {
                world.spawn(async move {
                    // It keeps retrying after an error.
                    let _ = node.keep_connected().await;
                });
            }
        }
        world.sleep(LEAST_PAUSE).await;
        pause = if cluster.is_incomplete() { DEGRADED_REFRESH_INTERVAL } else { REFRESH_INTERVAL };
    }
}
