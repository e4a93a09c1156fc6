//! Redis Cluster: which node owns which slot, and how to follow a redirect.
//!
//! A Cluster divides its keys into *slots*, and each slot belongs to one node. A node rejects a
//! request for another node's slot with `MOVED`. While a slot migrates, its old node replies `ASK`
//! if the keys have already left, and `TRYAGAIN` if only some have.
//!
//! Each node has its own connections, so an unhealthy node does not delay locks on the others. A
//! background task rereads the slots periodically, and whenever `topology_stale` is notified.

use super::config::{Target, read_settings};
use super::connection::{Connection, DeadlineWatch};
use super::errors::CommandError;
use super::handshake;
use super::node::{ClientContext, IO_TIMEOUT, Node};
use super::script::to_replies;
use super::slots::SlotOwners;
use crate::error::{Error, ErrorCause, ErrorKind};
use crate::net::dial;
use crate::net::hosts::{HostAttempts, RETRY_DELAYS};
use crate::runtime::{Runtime, Unpoisoned};
use crate::url::{CredentialSource, Url};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use leasehold_core::Instant;
use leasehold_wire::{Reply, SlotRange, slot};
use redis::cmd;
use rustc_hash::FxHashMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

/// How often the slots are reread while a node is unreachable, or a slot has no owner.
const DEGRADED_REFRESH_INTERVAL: Duration = Duration::from_millis(250);
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);

const MIN_REFRESH_INTERVAL: Duration = Duration::from_millis(100);

/// How many `MOVED` redirects a request follows without a delay.
const MAX_FAST_REDIRECTS: u32 = 5;

/// The first delay while a slot migrates. It doubles with each retry.
const RETRY_DELAY: Duration = Duration::from_millis(5);

pub(crate) struct Cluster {
    /// The nodes that the URL names.
    pub(super) seeds: Vec<Target>,
    client: ClientContext,
    /// The slot of the keys that belong to no single lock: the clients' registries, which `list`
    /// reads.
    main_slot: u16,
    map: Mutex<SlotMap>,
    closed: AtomicBool,
}

struct SlotMap {
    /// By host and port.
    nodes: FxHashMap<String, Arc<Node>>,
    owners: SlotOwners<Arc<Node>>,
    /// As of the last full reading, so it lacks the redirects since then.
    slots_by_node: Vec<OwnedSlots>,
}

/// A primary, and the first and the last slot of each of its ranges.
pub(crate) type OwnedSlots = (Arc<Node>, Vec<(u16, u16)>);

/// A node's rejection of a request that another node could execute. It has executed nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Redirect {
    /// The slot has moved to this address, which is empty if the old node does not report it.
    Moved(u16, String),
    /// The slot is migrating to this address. Its keys may be on either node.
    Migrating(String),
}

/// A request that a node has redirected.
pub(crate) struct Redirected<'a> {
    pub(crate) conn: &'a Arc<Connection>,
    /// How many times it was redirected before.
    pub(crate) redirects: u32,
    /// True for a renewal, the only request that is sent to the new node of a migrating slot. Any
    /// other request could create keys on that node which still exist on the old one: a second
    /// queue, or a second token counter.
    pub(crate) follows_ask: bool,
    pub(crate) deadline: Instant,
}

pub(crate) struct NextHop {
    pub(crate) conn: Arc<Connection>,
    /// True if the request needs `ASKING`, because the node does not own the slot yet.
    pub(crate) asking: bool,
}

impl Redirect {
    pub(crate) fn from_error(error: &CommandError) -> Option<Redirect> {
        let CommandError::Rejected { code, detail, .. } = error else {
            return None;
        };

        // A Cluster that prefers host names reports a node without one as `?`.
        let addr = || {
            let (_, addr) = detail.split_once(' ')?;
            Some(if addr.starts_with("?:") {
                String::new()
            } else {
                addr.trim().to_owned()
            })
        };

        match code.as_str() {
            "MOVED" => Some(Redirect::Moved(
                detail.split(' ').next()?.parse().ok()?,
                addr()?,
            )),
            "ASK" => Some(Redirect::Migrating(addr()?)),
            "TRYAGAIN" => Some(Redirect::Migrating(String::new())),
            _ => None,
        }
    }
}

impl Cluster {
    /// Parses `redis+cluster://[user:password@]host[:port],host[:port],…[?prefix=…]`, or
    /// `rediss+cluster://` for TLS. Errors never contain a password.
    pub(crate) fn parse_url(
        url: &Url,
        credentials: &CredentialSource,
    ) -> Result<Vec<Target>, Error> {
        let settings = read_settings(url)?;
        if !matches!(&*url.path, "" | "/" | "/0") {
            return Err(Error::config(
                "a cluster has no databases: remove the path after the hosts",
            ));
        }

        let seeds = Target::for_each_host(&settings, None, "", credentials)?;
        let in_cluster = |seed: Target| Target {
            space: seed.space.on_cluster(),
            in_cluster: true,
            ..seed
        };
        Ok(seeds.into_iter().map(in_cluster).collect())
    }

    pub(crate) fn new(seeds: Vec<Target>, client: ClientContext) -> Arc<Cluster> {
        let main_slot = slot(&seeds[0].space.clients());
        let map = Mutex::new(SlotMap {
            nodes: FxHashMap::default(),
            owners: SlotOwners::new(),
            slots_by_node: Vec::new(),
        });

        Arc::new(Cluster {
            seeds,
            client,
            main_slot,
            map,
            closed: AtomicBool::new(false),
        })
    }

    /// Discovers the nodes, connects to them, and follows later changes in the background. Fails if
    /// no seed reports the slots, or if none of their owners can be connected.
    pub(crate) async fn connect(self: &Arc<Cluster>) -> Result<(), Error> {
        let cluster = Arc::clone(self);
        let runtime = self.client.runtime.clone();
        let (sender, connected) = tokio::sync::oneshot::channel();

        runtime.spawn(async move {
            // The caller may have dropped its future.
            let _ = sender.send(cluster.discover_nodes().await);

            let weak = Arc::downgrade(&cluster);
            drop(cluster);
            refresh_slots(weak).await;
        });

        connected
            .await
            .unwrap_or_else(|_| Err(Error::unavailable("the driver thread has exited")))
    }

    async fn discover_nodes(&self) -> Result<(), Error> {
        let connecting = self.apply_slots(self.read_slots().await?);
        let mut attempts: FuturesUnordered<_> =
            connecting.iter().map(Node::keep_connected).collect();

        // A dead node affects only its own locks.
        let mut first_error = None;
        loop {
            match (attempts.next().await, first_error) {
                (Some(Ok(())), _) | (None, None) => break,
                (Some(Err(error)), earlier) => first_error = earlier.or(Some(error)),
                (None, Some(error)) => return Err(self.unreachable_error(error, &connecting)),
            }
        }

        // The other nodes are worth waiting for, but not a name that is much slower than the first.
        let lookups = self.client.runtime.lookups();
        let is_in_handshake = |node: &Arc<Node>| {
            let host = node.target.address.host().unwrap_or_default();
            node.is_connecting() && !lookups.is_pending(host)
        };
        let mut rest = attempts.count();
        while Runtime::timeout(IO_TIMEOUT, &mut rest).await.is_none() {
            if !connecting.iter().any(is_in_handshake) {
                break;
            }
        }
        Ok(())
    }

    /// Returns the error for when a seed has named the slot owners, but none of them is reachable.
    fn unreachable_error(&self, error: Error, nodes: &[Arc<Node>]) -> Error {
        let addr_of = |target: &Target| format!("{:?}", target.address);
        let is_in_url = |node: &Arc<Node>| {
            self.seeds
                .iter()
                .any(|seed| addr_of(seed) == addr_of(&node.target))
        };

        if error.kind() != ErrorKind::Unavailable || nodes.iter().any(is_in_url) {
            return error;
        }

        Error::unavailable(format!(
            "{error}; the cluster announces this address, which is not in the URL: set cluster-announce-ip on each node to an address that clients can reach"
        )).with_causes_of([&error])
    }

    /// Returns the node that owns a slot. `None` selects the slot of the keys that all locks share.
    pub(crate) fn owner(&self, slot: Option<u16>) -> Result<Arc<Node>, Error> {
        let slot = slot.unwrap_or(self.main_slot);
        self.map.locked().owners.get(slot).cloned().ok_or_else(|| {
            Error::unavailable(format!(
                "no node of the cluster has slot {slot}: redis-cli --cluster check shows its state"
            ))
        })
    }

    /// Waits while the slot's owner is in its first attempt to connect, which may outlast
    /// [`Cluster::connect`] if its name is slow. `None` if that attempt is over.
    pub(crate) fn first_attempt(
        self: &Arc<Cluster>,
        slot: Option<u16>,
    ) -> Option<impl Future<Output = Result<(), Error>> + use<>> {
        if !self.owner(slot).ok()?.is_connecting() {
            return None;
        }

        // The node may be dead, so that the slot gets another owner meanwhile.
        let cluster = Arc::clone(self);
        Some(async move {
            while cluster.owner(slot)?.is_connecting() {
                cluster.client.runtime.sleep_anywhere(RETRY_DELAY).await;
            }
            cluster.owner(slot)?.driver_conn().map(drop)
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

    pub(crate) fn slots_by_node(&self) -> Vec<OwnedSlots> {
        self.map.locked().slots_by_node.clone()
    }

    pub(crate) fn missing_slots(&self) -> usize {
        self.map.locked().owners.count_unowned()
    }

    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::Release);
        // Closing runs callbacks, which may lock the map.
        let nodes: Vec<Arc<Node>> = self.map.locked().nodes.values().cloned().collect();
        nodes.iter().for_each(|node| node.close());
        self.client.topology_stale.notify_one();
    }

    /// Waits until a redirected request can be resent, and returns where. Returns `None` if that is
    /// not possible before its deadline.
    pub(crate) async fn follow(
        &self,
        redirect: &Redirect,
        request: Redirected<'_>,
    ) -> Option<NextHop> {
        let Redirected {
            conn,
            redirects,
            follows_ask,
            deadline,
        } = request;
        let runtime = &self.client.runtime;

        let (addr, asking) = match redirect {
            Redirect::Moved(slot, addr) => {
                // So many redirects suggest that the nodes disagree about the slot's owner.
                if redirects >= MAX_FAST_REDIRECTS {
                    runtime.sleep(RETRY_DELAY * 4).await;
                }
                self.on_moved(*slot, addr);
                (addr, false)
            }
            Redirect::Migrating(addr) if follows_ask && !addr.is_empty() => (addr, true),

            // Any other request waits for the migration to finish, and retries on the same node.
            _ => {
                runtime
                    .sleep(RETRY_DELAY * 2u32.pow(redirects.min(6)))
                    .await;
                if runtime.now() >= deadline {
                    return None;
                }
                return Some(NextHop {
                    conn: Arc::clone(conn),
                    asking: false,
                });
            }
        };

        // A newly discovered node is not connected yet.
        while runtime.now() < deadline {
            let node = match redirect {
                // The redirect has no address, so use the slot map, which is being reread.
                Redirect::Moved(slot, _) if addr.is_empty() => self.owner(Some(*slot)).ok()?,
                _ => self.node(addr)?,
            };
            if let Ok(conn) = node.driver_conn() {
                return Some(NextHop { conn, asking });
            }
            runtime.sleep(RETRY_DELAY).await;
        }

        None
    }

    /// Records a slot's new owner, and has the other slots reread in the background.
    fn on_moved(&self, slot: u16, addr: &str) {
        if let Some(node) = self.node(addr) {
            self.map.locked().owners.assign((slot, slot), node);
        }
        self.client.topology_stale.notify_one();
    }

    /// Returns the node at `host:port`, and starts to connect if it is new.
    fn node(&self, addr: &str) -> Option<Arc<Node>> {
        let (host, port) = addr.rsplit_once(':')?;
        let host = if host.is_empty() {
            self.seeds[0].address.host()?
        } else {
            host
        };

        let (node, is_new) =
            self.add_node(&mut self.map.locked(), host.to_owned(), port.parse().ok()?);
        if is_new {
            let connecting = Arc::clone(&node);
            self.client.runtime.spawn(async move {
                // It keeps retrying after an error.
                let _ = connecting.keep_connected().await;
            });
        }

        Some(node)
    }

    /// Adds the node unless it is known. Also returns whether it is new.
    fn add_node(&self, map: &mut SlotMap, host: String, port: u16) -> (Arc<Node>, bool) {
        let addr = format!("{host}:{port}");
        if let Some(node) = map.nodes.get(&addr) {
            return (Arc::clone(node), false);
        }

        let seed = &self.seeds[0];
        let target = Target {
            address: seed.address.with_host(host, port),
            ..seed.clone()
        };
        let node = Node::new(target, self.client.clone());
        map.nodes.insert(addr, Arc::clone(&node));
        (node, true)
    }

    /// Replaces the slot map with one that a node reported. Returns the new nodes.
    fn apply_slots(&self, ranges: Vec<SlotRange>) -> Vec<Arc<Node>> {
        let mut added = Vec::new();
        let mut map = self.map.locked();
        let mut owners = SlotOwners::new();

        let mut node_slots: Vec<OwnedSlots> = Vec::new();

        for SlotRange { slots, host, port } in ranges {
            let (node, is_new) = self.add_node(&mut map, host.unwrap_or_default(), port);
            match node_slots
                .iter_mut()
                .find(|(other, _)| Arc::ptr_eq(other, &node))
            {
                Some((_, ranges)) => ranges.push(slots),
                None => node_slots.push((Arc::clone(&node), vec![slots])),
            }

            owners.assign(slots, Arc::clone(&node));
            added.extend(is_new.then_some(node));
        }

        for (node, ranges) in &node_slots {
            if let Some(tracker) = &node.recovery
                && let Some(keys) = node.target.space.node_recovery(ranges)
            {
                tracker.set_keys(keys);
            }
        }

        let owns_slots = |node: &Arc<Node>| owners.iter().any(|owner| Arc::ptr_eq(owner, node));
        let removed: Vec<Arc<Node>> = map
            .nodes
            .extract_if(|_, node| !owns_slots(node))
            .map(|(_, node)| node)
            .collect();
        map.owners = owners;
        map.slots_by_node = node_slots;
        drop(map);

        // Closing fails their pending requests, whose callbacks lock the map.
        removed.iter().for_each(|node| node.close());
        added
    }

    /// Queries all known nodes concurrently, and uses the first reply from a node that considers
    /// the Cluster up. A node that considers it down may be cut off, and have an outdated map.
    async fn read_slots(&self) -> Result<Vec<SlotRange>, Error> {
        let nodes: Vec<Arc<Node>> = self.map.locked().nodes.values().cloned().collect();
        let known = nodes
            .iter()
            .filter_map(|node| Some((node.driver_conn().ok()?, &node.target)));
        let queries = known.map(|(conn, target)| async move {
            query_node(&self.client.runtime, &conn, target).await
        });
        let mut queries: FuturesUnordered<_> = queries.collect();

        let mut fallback = None;
        while let Some(report) = queries.next().await {
            match report {
                Ok(report) if report.is_up => return Ok(report.ranges),
                Ok(report) => fallback = Some(report.ranges),
                Err(_) => {}
            }
        }

        match fallback {
            Some(ranges) => Ok(ranges),
            // No known node has replied, or none is known yet.
            None => self.read_slots_from_seeds().await,
        }
    }

    /// Returns the first report from a seed that considers the Cluster up, or else any report.
    async fn read_slots_from_seeds(&self) -> Result<Vec<SlotRange>, Error> {
        let addresses = self.seeds.iter().map(|seed| &seed.address);
        let mut queries = HostAttempts::start(
            &self.client.runtime,
            addresses.map(|address| address.host().unwrap_or_default()),
            RETRY_DELAYS[1],
            |index| self.query_seed(&self.seeds[index]).boxed(),
        );

        let mut errors: Vec<(usize, Error)> = Vec::new();
        let mut fallback = None;
        while let Some(outcome) = queries.next().await {
            errors.retain(|(index, _)| *index != outcome.host_index);
            match outcome.result {
                Ok(report) if report.is_up => return Ok(report.ranges),
                Ok(report) => fallback = Some(report.ranges),
                Err(error) => errors.push((outcome.host_index, error)),
            }
        }

        let texts: Vec<String> = errors.iter().map(|(_, error)| error.to_string()).collect();
        let first_error = errors.first().map(|(_, error)| error);
        let kind = first_error.map_or(ErrorKind::Unavailable, Error::kind);
        let quoted = errors.iter().map(|(_, error)| error);
        fallback.ok_or_else(|| Error::new(kind, texts.join("; ")).with_causes_of(quoted))
    }

    async fn query_seed(&self, seed: &Target) -> Result<SlotReport, Error> {
        let runtime = &self.client.runtime;
        // This bounds the whole attempt. It fails sooner if any step stalls for `IO_TIMEOUT`.
        let deadline = runtime.now() + dial::MAX_CONNECT_DURATION;

        let query = async {
            let watch = DeadlineWatch::new(runtime.clone());
            let (conn, _) = handshake::open(seed, &watch, None, None, deadline).await?;
            query_node(runtime, &conn, seed).await
        };

        let timed_out = || {
            Err(
                Error::unavailable(format!("{:?} did not answer in time", seed.address))
                    .with_cause(ErrorCause::ServerTimeout),
            )
        };
        dial::with_stall_timeout(runtime, IO_TIMEOUT, query)
            .await
            .unwrap_or_else(timed_out)
    }

    pub(crate) fn request_refresh(&self) {
        self.client.topology_stale.notify_one();
    }

    /// True if a node is unreachable, so that a replica may take over, or a slot has no owner.
    fn is_degraded(&self) -> bool {
        let map = self.map.locked();
        map.nodes.values().any(|node| node.driver_conn().is_err()) || map.owners.count_unowned() > 0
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
        f.debug_struct("Cluster")
            .field("nodes", &nodes)
            .finish_non_exhaustive()
    }
}

struct SlotReport {
    ranges: Vec<SlotRange>,
    /// False if the node believes that the Cluster is down. It may be cut off from the others.
    is_up: bool,
}

async fn query_node(
    runtime: &Runtime,
    conn: &Connection,
    target: &Target,
) -> Result<SlotReport, Error> {
    let cluster = |name: &str| cmd("CLUSTER").arg(name).clone();
    let deadline = runtime.now() + IO_TIMEOUT;

    let result = runtime
        .timeout_at(
            deadline,
            conn.request(&[cluster("INFO"), cluster("SLOTS")], deadline),
        )
        .await;

    let timed_out = || {
        Error::unavailable(format!("{:?} did not answer in time", target.address))
            .with_cause(ErrorCause::ServerTimeout)
    };
    let mut results = to_replies(result.ok_or_else(timed_out)?)
        .map_err(|error| error.while_connecting(target))?;

    let mut ranges: Vec<SlotRange> = match results.pop() {
        Some(rejection @ Reply::Error(..)) => {
            return Err(CommandError::rejected(rejection, "CLUSTER").while_connecting(target));
        }
        Some(Reply::List(ranges)) => ranges.iter().filter_map(SlotRange::read).collect(),
        _ => Vec::new(),
    };

    if ranges.is_empty() {
        let address = &target.address;
        return Err(Error::unavailable(format!(
            "{address:?} reports no node that has slots"
        )));
    }

    // A range without a host belongs to the host that was queried.
    for range in &mut ranges {
        range.host = range
            .host
            .take()
            .or_else(|| target.address.host().map(str::to_owned));
    }

    let is_down = |info: &Reply| matches!(info, Reply::Bytes(text) if String::from_utf8_lossy(text).contains("cluster_state:fail"));
    Ok(SlotReport {
        ranges,
        is_up: !results.iter().any(is_down),
    })
}

/// Keeps the slot map up to date until the client closes.
async fn refresh_slots(weak: Weak<Cluster>) {
    let mut interval = DEGRADED_REFRESH_INTERVAL;
    loop {
        let Some(cluster) = weak
            .upgrade()
            .filter(|cluster| !cluster.closed.load(Ordering::Acquire))
        else {
            return;
        };

        let runtime = cluster.client.runtime.clone();
        // This wait keeps the cluster alive, but dropping the engine calls `close`, which ends it.
        runtime
            .timeout_at(
                runtime.now() + interval,
                cluster.client.topology_stale.notified(),
            )
            .await;

        if let Ok(ranges) = cluster.read_slots().await
            && !cluster.closed.load(Ordering::Acquire)
        {
            for node in cluster.apply_slots(ranges) {
                runtime.spawn(async move {
                    // It keeps retrying after an error.
                    let _ = node.keep_connected().await;
                });
            }
        }

        // Each `MOVED` requests a refresh, so their rate must be limited.
        runtime.sleep(MIN_REFRESH_INTERVAL).await;

        interval = if cluster.is_degraded() {
            DEGRADED_REFRESH_INTERVAL
        } else {
            REFRESH_INTERVAL
        };
    }
}
