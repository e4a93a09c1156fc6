//! Carries requests between clients and stores, with latency and faults.

use crate::executor::{self, EPOCH, now, sleep, sleep_until, with_random};
use crate::history;
use crate::scene::{Fault, FaultKind, Scene};
use crate::stores::{self, Store};
use crate::writes::Writes;
use leasehold::ClaimId;
use leasehold::simulation::{Boxed, NetworkRequest, NetworkResponse};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::pending;
use std::io;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::sync::oneshot;

/// An HTTP connection is closed after this time without a request.
const IDLE: Duration = Duration::from_secs(5);

const LONGEST_DELAY: Duration = Duration::from_secs(12);

/// How often TCP repeats an attempt to connect.
pub(crate) const SYN_INTERVAL: Duration = Duration::from_secs(1);

struct Network {
    scene: Rc<Scene>,
    store: Box<dyn Store>,
    /// The arrival time of the last request of each connection pool.
    arrivals: BTreeMap<u64, Duration>,
}

thread_local! {
    static NETWORK: RefCell<Option<Network>> = const { RefCell::new(None) };
}

pub(crate) fn start(scene: Rc<Scene>) {
    let store = stores::new(&scene);
    NETWORK.set(Some(Network { scene, store, arrivals: BTreeMap::new() }));
}

/// Shuts the store down, and returns its write counters.
pub(crate) fn finish() -> Writes {
    NETWORK.take().map(|network| network.store.writes()).unwrap_or_default()
}

fn with<T>(act: impl FnOnce(&mut Network) -> T) -> T {
    NETWORK.with_borrow_mut(|network| act(network.as_mut().expect("a scene is running")))
}

/// The path between a host and a store.
#[derive(Clone, Copy)]
pub(crate) struct Route {
    pub(crate) host: usize,
    /// As in [`Fault::server`](crate::Fault::server). `None` if server faults do not apply.
    pub(crate) server: Option<usize>,
}

/// The one-way latency of a route. `delay_fault` is the fault that applies to this direction.
pub(crate) fn latency(route: Route, delay: FaultKind) -> Duration {
    with(|network| network.latency(route, delay))
}

/// True for half of the messages while a fault of this kind is active.
pub(crate) fn strikes(route: Route, kind: FaultKind) -> bool {
    with(|network| network.strikes(route, kind))
}

pub(crate) fn connect_time() -> Duration {
    with(|network| network.scene.round_trip * network.scene.handshake)
}

/// Returns true if the route was partitioned.
pub(crate) async fn reachable(route: Route) -> bool {
    let began = now();
    while let Some(end) = with(|network| network.end_of_cut(route)) {
        sleep_until(end).await;
    }
    now() > began
}

/// When a write that a Redis primary executes now reaches its replicas.
pub(crate) fn replication_arrival(server: usize) -> Duration {
    let is_lag = |fault: &&Fault| fault.kind == FaultKind::ReplicationLag && fault.server == server;
    let resumes = with(|network| network.active_faults().filter(is_lag).map(|it| it.until).max());
    resumes.unwrap_or(now()) + with_random(|random| random.up_to(Duration::from_millis(2)))
}

/// When a claim's lease expires in a database. `None` if the claim holds no lock there.
pub(crate) fn lease_end(name: &str, claim: ClaimId) -> Option<Duration> {
    with(|network| network.store.lease_end(name, claim))
}

/// Sends a request. Once it is in flight, it is executed even if its sender gives up.
pub(crate) fn send(
    host: usize,
    pool: u64,
    request: NetworkRequest,
) -> Boxed<io::Result<NetworkResponse>> {
    let route = Route { host, server: (request.target == stores::FIRST_DATABASE).then_some(0) };
    Box::pin(async move {
        sleep(with(|network| network.handshake(pool))).await;
        history::count_request(host, &request.method);
        let is_first = with(|network| !network.arrivals.contains_key(&pool));
        let arrival = with(|network| network.arrival(route, pool));
        let (reply, response) = oneshot::channel();
        executor::spawn(None, async move {
            sleep_until(arrival).await;
            if with(|network| !network.scene.store.is_http() && network.is_cut(route)) {
                let outlasts = outlasts_partition(route, || reply.is_closed()).await;
                // Only an attempt to connect succeeds then: later requests may have overtaken this one.
                if !(outlasts && is_first) {
                    return drop(reply.send(Err(io::ErrorKind::ConnectionReset.into())));
                }
            }
            let Some(mut response) = with(|network| network.execute(route, &request)) else {
                return;
            };
            let committed = now() + with(|network| network.store.response_delay());
            let arrival = committed + latency(route, FaultKind::DelayReplies);
            response.stream = response.stream.map(|stream| forward(route, stream, arrival));
            sleep_until(arrival).await;
            let _ = reply.send(Ok(response));
        });
        match response.await {
            Ok(response) => response,
            Err(_) if with_random(|random| random.percent(50)) => pending().await,
            Err(_) => Err(io::ErrorKind::ConnectionReset.into()),
        }
    })
}

/// A partition rejects half of the segments. TCP retries the others until it is over, unless their
/// sender gives up.
async fn outlasts_partition(route: Route, is_abandoned: impl Fn() -> bool) -> bool {
    if with_random(|random| random.percent(50)) {
        return false;
    }
    while with(|network| network.is_cut(route)) && !is_abandoned() {
        sleep(SYN_INTERVAL).await;
    }
    !is_abandoned()
}

/// Delivers the messages of a subscription in order, none of them before `arrival`.
fn forward(
    route: Route,
    mut messages: UnboundedReceiver<Vec<u8>>,
    mut arrival: Duration,
) -> UnboundedReceiver<Vec<u8>> {
    let (sender, receiver) = unbounded_channel();
    executor::spawn(None, async move {
        while let Some(message) = messages.recv().await.filter(|_| !sender.is_closed()) {
            let copies = with(|network| network.copies(route));
            // Half of the losses break the connection, and the others go unnoticed.
            if copies == 0 && with_random(|random| random.percent(50)) {
                return;
            }
            for _ in 0..copies {
                let latency = with(|network| network.latency(route, FaultKind::DelayReplies));
                arrival = (now() + latency).max(arrival + Duration::from_nanos(1));
                let (sender, message) = (sender.clone(), message.clone());
                executor::spawn(None, async move {
                    sleep_until(arrival).await;
                    let _ = sender.send(message);
                });
            }
        }
    });
    receiver
}

impl Network {
    fn active_faults(&self) -> impl Iterator<Item = &Fault> {
        self.scene.faults.iter().filter(|fault| (fault.from..fault.until).contains(&now()))
    }

    fn strikes(&self, route: Route, kind: FaultKind) -> bool {
        let applies = |fault: &Fault| fault.kind == kind && fault.affects(route.host);
        self.active_faults().any(applies) && with_random(|random| random.percent(50))
    }

    fn is_cut(&self, route: Route) -> bool {
        self.end_of_cut(route).is_some()
    }

    fn end_of_cut(&self, route: Route) -> Option<Duration> {
        let cuts = self.active_faults().filter(|fault| match fault.kind {
            FaultKind::Partition => true,
            FaultKind::Unreachable => route.server == Some(fault.server),
            _ => false,
        });
        cuts.filter(|fault| fault.affects(route.host)).map(|fault| fault.until).max()
    }

    fn handshake(&self, pool: u64) -> Duration {
        let is_open = |last: &Duration| !self.scene.store.is_http() || now() < *last + IDLE;
        if self.arrivals.get(&pool).is_some_and(is_open) {
            return Duration::ZERO;
        }
        self.scene.round_trip * self.scene.handshake
    }

    /// 40 to 60 % of the round trip, or longer if the fault hits the message.
    fn latency(&self, route: Route, delay: FaultKind) -> Duration {
        let round_trip = self.scene.round_trip;
        let extra = if self.strikes(route, delay) { LONGEST_DELAY } else { round_trip / 5 };
        round_trip * 2 / 5 + with_random(|random| random.up_to(extra))
    }

    fn arrival(&mut self, route: Route, pool: u64) -> Duration {
        let mut arrival = now() + self.latency(route, FaultKind::DelayRequests);
        let last = self.arrivals.entry(pool).or_default();
        if self.store.keeps_order() {
            arrival = arrival.max(*last + Duration::from_nanos(1));
        }
        *last = arrival;
        arrival
    }

    fn copies(&self, route: Route) -> usize {
        if self.is_cut(route) || self.strikes(route, FaultKind::LoseReplies) {
            return 0;
        }
        1 + usize::from(self.strikes(route, FaultKind::Duplicate))
    }

    /// `None` if the request or its response is lost.
    fn execute(&mut self, route: Route, request: &NetworkRequest) -> Option<NetworkResponse> {
        if self.is_cut(route) {
            return None;
        }
        let mut response = if self.strikes(route, FaultKind::Throttle) {
            NetworkResponse { headers: vec![("retry-after", "1".into())], ..stores::status(429) }
        } else if self.strikes(route, FaultKind::Unavailable) {
            if with_random(|random| random.percent(50)) {
                self.store.execute(request);
            }
            stores::status(503)
        } else {
            if self.scene.store.is_http() && self.strikes(route, FaultKind::Duplicate) {
                self.store.execute(request);
            }
            self.store.execute(request)
        };
        if self.scene.store.is_http() {
            let offset = self.scene.hosts[route.host].gateway_offset_s;
            let date = stores::date((EPOCH + now()).as_secs().saturating_add_signed(offset));
            response.headers.push(("date", date.to_rfc2822()));
        }
        history::trace(route.host, || {
            let target = request.target.rsplit('/').next().unwrap_or_default();
            let (method, body) = (&request.method, String::from_utf8_lossy(&request.body));
            format!("{method} {target} -> {} {body:?}", response.status)
        });
        (!self.strikes(route, FaultKind::LoseReplies)).then_some(response)
    }
}
