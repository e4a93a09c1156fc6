//! Carries requests between clients and stores, with latency and faults.
//!
//! `send` serves every store but Redis, whose connections are in `redis/connection` and use the
//! latencies and partitions of this file. A *pool* is the number by which a client identifies its
//! connection to a store. Faults are looked up in the history as each message passes.
//!
//! A *host* is one simulated client, and the scenario describes the run. A *dead* connection drops
//! everything without being closed. The *HTTP stores* are object storage and Kubernetes.

use crate::executor::{self, START_TIME, now, sleep, sleep_until, with_random};
use crate::fault::{Fault, FaultKind};
use crate::history;
use crate::scenario::{Scenario, StoreKind};
use crate::stores::failover::Step;
use crate::stores::{self, Store};
use crate::writes::Writes;
use leasehold::ClaimId;
use leasehold::simulation::{Boxed, NetworkRequest, NetworkResponse};
use leasehold_core::access::AccessRecord;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::io;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::sync::oneshot;

/// An HTTP connection is closed after this time without a request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// The most that a fault delays one message.
pub(crate) const MAX_DELAY: Duration = Duration::from_secs(12);

/// How often TCP repeats an attempt to connect.
pub(crate) const SYN_INTERVAL: Duration = Duration::from_secs(1);

/// After this time, TCP keepalive reports a connection whose other end has vanished.
pub(crate) const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);

struct Network {
    scenario: Rc<Scenario>,
    store: Box<dyn Store>,
    /// The arrival time of the last request of each connection pool.
    last_arrivals: BTreeMap<u64, Duration>,
    /// The host of each connection pool.
    pool_hosts: BTreeMap<u64, usize>,
    /// When keepalive replaces each dead connection.
    dead_pools: BTreeMap<u64, Duration>,
    /// The dead connections that have swallowed a request or a response.
    noticed_pools: BTreeSet<u64>,
    /// When each server has worked through the requests that it has received.
    busy_until: BTreeMap<Option<usize>, Duration>,
}

thread_local! {
    static NETWORK: RefCell<Option<Network>> = const { RefCell::new(None) };
}

pub(crate) fn start(scenario: Rc<Scenario>) {
    let store = stores::new(&scenario);
    NETWORK.set(Some(Network {
        scenario,
        store,
        last_arrivals: BTreeMap::new(),
        pool_hosts: BTreeMap::new(),
        dead_pools: BTreeMap::new(),
        noticed_pools: BTreeSet::new(),
        busy_until: BTreeMap::new(),
    }));
}

/// Shuts the store down, and returns its write counters.
pub(crate) fn finish() -> Writes {
    NETWORK
        .take()
        .map(|network| network.store.writes())
        .unwrap_or_default()
}

fn with<T>(f: impl FnOnce(&mut Network) -> T) -> T {
    NETWORK.with_borrow_mut(|network| f(network.as_mut().expect("a scenario is running")))
}

/// The path between a host and a store.
#[derive(Clone, Copy)]
pub(crate) struct Route {
    pub(crate) host: usize,
    /// As in [`Fault::server`](crate::Fault::server). `None` if server faults do not apply.
    pub(crate) server: Option<usize>,
}

/// The one-way latency of a route. `delay_fault` is the fault that applies to this direction.
pub(crate) fn latency(route: Route, delay_fault: FaultKind) -> Duration {
    with(|network| network.latency(route, delay_fault))
}

/// True if an active fault of this kind affects a message.
pub(crate) fn is_hit_by(route: Route, kind: FaultKind) -> bool {
    let faults = active_faults(|fault| fault.kind == kind && fault.affects(route.host));

    faults.iter().any(|fault| fault.is_certain)
        || !faults.is_empty() && with_random(|random| random.percent(50))
}

pub(crate) fn active_faults(is_wanted: impl Fn(&Fault) -> bool) -> Vec<Fault> {
    let is_active = |fault: &Fault| is_wanted(fault) && (fault.from..fault.until).contains(&now());
    history::with(|history| history.faults.iter().copied().filter(is_active).collect())
}

fn is_partitioned(route: Route) -> bool {
    end_of_partition(route).is_some()
}

fn end_of_partition(route: Route) -> Option<Duration> {
    let partitions = active_faults(|fault| match fault.kind {
        FaultKind::Partition => true,
        FaultKind::Unreachable => route.server == Some(fault.server),
        _ => false,
    });
    partitions
        .iter()
        .filter(|fault| fault.affects(route.host))
        .map(|fault| fault.until)
        .max()
}

/// Makes the open connections of the affected hosts drop everything.
pub(crate) fn kill_connections(fault: Fault) {
    with(|network| {
        let affected = network
            .pool_hosts
            .iter()
            .filter(|(_, host)| fault.affects(**host));
        network
            .dead_pools
            .extend(affected.map(|(pool, _)| (*pool, now() + KEEPALIVE_TIMEOUT)));
    });
}

fn is_dead(pool: u64) -> bool {
    with(|network| {
        network
            .dead_pools
            .get(&pool)
            .is_some_and(|end| now() < *end)
    })
}

/// Never returns if the connection is dead, so that its message is lost.
async fn hang_if_dead(host: usize, pool: u64) {
    if !is_dead(pool) {
        return;
    }

    // A client cannot know of a dead connection before it uses it. So record another fault at the
    // first use, from which the checkers count the client's recovery.
    if with(|network| network.noticed_pools.insert(pool)) {
        let fault = Fault::new(FaultKind::DeadConnections, now(), Duration::ZERO);
        history::with(|history| {
            history.faults.push(Fault {
                host: Some(host),
                ..fault
            })
        });
    }
    pending().await
}

pub(crate) fn delete_record(name: &str) {
    with(|network| network.store.delete_record(name));
}

pub(crate) fn store_kind() -> StoreKind {
    with(|network| network.scenario.store)
}

/// Injects a fault of a database's servers, unless its primary is already down.
pub(crate) async fn inject_into_database(fault: Fault) {
    let (first, last) = match fault.kind {
        FaultKind::ReplicationLag => (Step::StartLag, Step::EndLag),
        FaultKind::PrimaryKilled | FaultKind::PrimaryVanishes => (Step::Die(fault), Step::Promote),
        _ => return,
    };

    if with(|network| network.store.change_servers(first)) {
        sleep_until(fault.until).await;
        with(|network| network.store.change_servers(last));
    }
}

pub(crate) fn connect_time() -> Duration {
    with(|network| network.round_trip() * network.scenario.handshake_rtts)
}

/// Queues a request at its server, and returns when it has been served. `None` if that takes no time.
pub(crate) fn reserve_service(route: Route) -> Option<Duration> {
    reserve_service_for(route, |_| 1)
}

fn reserve_service_for(route: Route, cost: impl FnOnce(&dyn Store) -> u32) -> Option<Duration> {
    with(|network| {
        if network.scenario.service_time.is_zero() {
            return None;
        }

        let units = if network.scenario.serves_statements_singly {
            cost(&*network.store)
        } else {
            1
        };
        let busy_until = network.busy_until.entry(route.server).or_default();
        *busy_until = now().max(*busy_until) + network.scenario.service_time * units;
        Some(*busy_until)
    })
}

/// Returns true if the route was partitioned.
pub(crate) async fn wait_until_reachable(route: Route) -> bool {
    let started = now();
    while let Some(end) = end_of_partition(route) {
        sleep_until(end).await;
    }
    now() > started
}

/// When a write that a Redis primary executes now reaches its replicas.
pub(crate) fn replication_arrival(server: usize) -> Duration {
    let is_lag = |fault: &Fault| fault.kind == FaultKind::ReplicationLag && fault.server == server;
    let lag_end = active_faults(is_lag).iter().map(|fault| fault.until).max();
    lag_end.unwrap_or(now()) + with_random(|random| random.up_to(Duration::from_millis(2)))
}

/// When a claim's lease expires in a database. `None` if the claim holds no lock there.
pub(crate) fn lease_end(name: &str, claim: ClaimId) -> Option<Duration> {
    with(|network| network.store.lease_end(name, claim))
}

/// True if a lock's record names a claim, as a holder or as a waiter.
pub(crate) fn has_claim(name: &str, claim: ClaimId) -> bool {
    with(|network| network.store.record_text(name)).contains(&claim.to_string())
}

pub(crate) fn access_record() -> AccessRecord {
    with(|network| network.store.access_record()).unwrap_or_default()
}

/// Sends a request. Once it is in flight, it is executed even if its sender gives up.
pub(crate) fn send(
    host: usize,
    pool: u64,
    request: NetworkRequest,
) -> Boxed<io::Result<NetworkResponse>> {
    let databases = [stores::FIRST_DATABASE_URL, stores::DATABASE_URL];
    let route = Route {
        host,
        server: databases.iter().position(|url| *url == request.target),
    };
    Box::pin(async move {
        sleep(with(|network| network.handshake_time(pool))).await;
        history::count_request(host, (&request.method, &request.target, &request.body));
        let is_first = with(|network| !network.last_arrivals.contains_key(&pool));
        let arrival = with(|network| network.schedule_request(route, pool));
        let (sender, response) = oneshot::channel();
        executor::spawn(None, async move {
            sleep_until(arrival).await;
            hang_if_dead(host, pool).await;
            // A database or etcd has one lasting TCP connection, whose data may be retransmitted.
            if with(|network| !network.scenario.store.is_http()) && is_partitioned(route) {
                let outlasts = outlasts_partition(route, || sender.is_closed()).await;
                // Only a connection's first request, its attempt to connect, survives the
                // partition. Any other one may have been overtaken by later requests meanwhile.
                if !(outlasts && is_first) {
                    return drop(sender.send(Err(io::ErrorKind::ConnectionReset.into())));
                }
            }
            if !is_partitioned(route)
                && let Some(served_at) = reserve_service_for(route, |store| store.cost(&request))
            {
                sleep_until(served_at).await;
            }
            match with(|network| network.store.death_of(pool)) {
                Some(FaultKind::PrimaryVanishes) => return pending().await,
                Some(_) => return drop(sender.send(Err(io::ErrorKind::ConnectionAborted.into()))),
                None => {}
            }
            let Some(mut response) = with(|network| network.execute(route, &request)) else {
                return;
            };
            let committed = now() + with(|network| network.commit_time());
            let arrival = committed + latency(route, FaultKind::DelayReplies);
            response.stream = response
                .stream
                .map(|stream| forward(route, pool, stream, arrival));
            sleep_until(arrival).await;
            hang_if_dead(host, pool).await;
            let _ = sender.send(Ok(response));
        });
        // A dropped sender means that the request or its response was lost. The client then gets a
        // reset at once, a reset after the partition, or no response at all.
        match response.await {
            Ok(response) => response,
            Err(_) if with_random(|random| random.percent(50)) => {
                if !is_partitioned(route) {
                    return pending().await;
                }
                // As for a database, TCP's first retransmission after the partition gets a response.
                while is_partitioned(route) {
                    sleep(SYN_INTERVAL).await;
                }
                Err(io::ErrorKind::ConnectionReset.into())
            }
            Err(_) => Err(io::ErrorKind::ConnectionReset.into()),
        }
    })
}

/// Returns true if a request is still on its way when the partition ends. Half of the requests are
/// rejected at once. TCP retries the others, unless their sender gives up.
async fn outlasts_partition(route: Route, is_abandoned: impl Fn() -> bool) -> bool {
    if with_random(|random| random.percent(50)) {
        return false;
    }
    while is_partitioned(route) && !is_abandoned() {
        sleep(SYN_INTERVAL).await;
    }
    !is_abandoned()
}

/// Delivers the messages of a subscription in order, none of them before `arrival`.
fn forward(
    route: Route,
    pool: u64,
    mut messages: UnboundedReceiver<Vec<u8>>,
    mut arrival: Duration,
) -> UnboundedReceiver<Vec<u8>> {
    let (sender, receiver) = unbounded_channel();
    executor::spawn(None, async move {
        while let Some(message) = messages.recv().await
            && !sender.is_closed()
        {
            if is_dead(pool) {
                continue;
            }

            let copies = notification_copies(route);
            // Half of the losses break the connection, and the others go unnoticed.
            if copies == 0 && with_random(|random| random.percent(50)) {
                return;
            }
            for _ in 0..copies {
                let latency = with(|network| network.latency(route, FaultKind::DelayReplies));
                arrival = (now() + latency).max(arrival + Duration::from_nanos(1));
                let sender = sender.clone();
                let message = message.clone();
                executor::spawn(None, async move {
                    sleep_until(arrival).await;
                    let _ = sender.send(message);
                });
            }
        }
    });
    receiver
}

/// How often a notification arrives: not at all, once or twice.
fn notification_copies(route: Route) -> usize {
    if is_partitioned(route) || is_hit_by(route, FaultKind::LoseReplies) {
        return 0;
    }
    1 + usize::from(is_hit_by(route, FaultKind::Duplicate))
}

impl Network {
    fn round_trip(&self) -> Duration {
        if let Some(change) = self.scenario.latency_change
            && now() >= change.at
        {
            return change.round_trip;
        }

        let is_fast = history::with(|history| history.fast_since.is_some());
        if is_fast {
            self.scenario.fast_round_trip()
        } else {
            self.scenario.round_trip
        }
    }

    /// A store that was too slow also commits quickly once its network is fast.
    fn commit_time(&self) -> Duration {
        let speedup = self.scenario.round_trip.div_duration_f64(self.round_trip());
        self.store.response_delay().div_f64(speedup)
    }

    fn handshake_time(&self, pool: u64) -> Duration {
        let is_open =
            |last: &Duration| !self.scenario.store.is_http() || now() < *last + IDLE_TIMEOUT;
        if self.last_arrivals.get(&pool).is_some_and(is_open) {
            return Duration::ZERO;
        }
        self.round_trip() * self.scenario.handshake_rtts
    }

    /// 40 to 60 % of the round trip, or longer if the fault hits the message.
    fn latency(&self, route: Route, delay_fault: FaultKind) -> Duration {
        let round_trip = self.round_trip();
        let extra = if is_hit_by(route, delay_fault) {
            MAX_DELAY
        } else {
            round_trip / 5
        };
        round_trip * 2 / 5 + with_random(|random| random.up_to(extra))
    }

    /// Returns when a request that is sent now arrives at the store.
    fn schedule_request(&mut self, route: Route, pool: u64) -> Duration {
        let mut arrival = now() + self.latency(route, FaultKind::DelayRequests);
        let last = self.last_arrivals.entry(pool).or_default();
        if self.store.keeps_order() {
            arrival = arrival.max(*last + Duration::from_nanos(1));
        }
        *last = arrival;
        self.pool_hosts.insert(pool, route.host);
        arrival
    }

    /// `None` if the request or its response is lost.
    fn execute(&mut self, route: Route, request: &NetworkRequest) -> Option<NetworkResponse> {
        if is_partitioned(route) {
            return None;
        }
        let mut response = if is_hit_by(route, FaultKind::Throttle) {
            NetworkResponse {
                headers: vec![("retry-after", "1".into())],
                ..stores::status(429)
            }
        } else if is_hit_by(route, FaultKind::Unavailable) {
            if with_random(|random| random.percent(50)) {
                self.store.execute(request);
            }
            stores::status(503)
        } else {
            if self.scenario.store.is_http() && is_hit_by(route, FaultKind::Duplicate) {
                self.store.execute(request);
            }
            self.store.execute(request)
        };
        if self.scenario.store.is_http() {
            let offset = self.scenario.hosts[route.host].gateway_offset_s;
            let date = stores::date((START_TIME + now()).as_secs().saturating_add_signed(offset));
            response.headers.push(("date", date.to_rfc2822()));
        }
        history::trace(route.host, || {
            let target = request.target.rsplit('/').next().unwrap_or_default();
            let method = &request.method;
            let body = String::from_utf8_lossy(&request.body);
            format!("{method} {target} -> {} {body:?}", response.status)
        });
        (!is_hit_by(route, FaultKind::LoseReplies)).then_some(response)
    }
}
