//! One Redis server: its two main connections, and how they reconnect.
//!
//! The caller's connection lives on the runtime that connected, so a task there awaits a reply
//! without a hop to another thread. The driver's connection lives on the driver thread, which keeps
//! running while that runtime is blocked or has shut down. Others are opened on demand.

use super::config::{Address, Target};
use super::confirmations::Confirmations;
use super::connection::{Connection, DeadlineWatch};
use super::handshake::{self, Handshake};
use super::sentinel;
use crate::error::{Error, ErrorKind};
use crate::net::dial;
use crate::world::{CallerRuntime, Unpoisoned, World};
use futures_util::future::{Either, abortable, select};
use leasehold_core::Instant;
use redis::cmd;
use std::fmt;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tokio_util::sync::CancellationToken;

/// The timeout of each handshake step, and of each request without a deadline of its own.
pub(crate) const CONNECT: Duration = Duration::from_secs(2);

const MIN_BACKOFF: Duration = Duration::from_millis(25);
const MAX_BACKOFF: Duration = Duration::from_secs(1);

/// The bounds of the interval between deadline checks while requests are in flight.
const MIN_CHECK_INTERVAL: Duration = Duration::from_millis(10);
const MAX_CHECK_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) enum News {
    /// The driver's connection is up, for the first time or after a reconnect.
    Connected(Arc<Node>, Handshake),
    Message(Vec<u8>),
}

pub(crate) type Listener = Arc<dyn Fn(News) + Send + Sync>;

#[derive(Clone)]
pub(crate) struct Subscriber {
    pub(crate) channel: String,
    pub(crate) listener: Listener,
}

/// The client state that all its nodes share.
#[derive(Clone)]
pub(crate) struct ClientEnd {
    pub(crate) world: World,
    pub(crate) subscriber: Subscriber,
    /// The runtime that connected, if there was one.
    pub(crate) home: Option<CallerRuntime>,
    /// True once any server has accepted this client.
    pub(crate) has_worked: Arc<AtomicBool>,
    /// Notified when a server may have been replaced, for example after a disconnect.
    pub(crate) outdated: Arc<Notify>,
}

pub(crate) struct Node {
    pub(crate) target: Target,
    pub(crate) world: World,
    subscriber: Subscriber,
    home: Option<CallerRuntime>,
    has_worked: Arc<AtomicBool>,
    outdated: Arc<Notify>,
    links: Mutex<Links>,
    /// Held while a connection is opened on demand.
    opening: tokio::sync::Mutex<()>,
    closed: CancellationToken,
    pub(crate) confirmations: Arc<Confirmations>,
    moved: Arc<Notify>,
    watch: Arc<DeadlineWatch>,
}

#[derive(Default)]
struct Links {
    /// Indexed by [`ConnKind`].
    open: [Option<Link>; 4],
    /// Why the driver's connection is down.
    error: Option<Error>,
    /// How long the last handshake on the driver thread took.
    handshake_duration: Duration,
}

impl Links {
    fn of(&self, side: Side) -> Option<&Link> {
        self.open[side as usize].as_ref()
    }

    fn connections(&self) -> Vec<Arc<Connection>> {
        self.open.iter().flatten().map(|link| Arc::clone(&link.connection)).collect()
    }
}

struct Link {
    connection: Arc<Connection>,
    /// The peer's address, or the new primary for which this link was closed.
    server: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    Caller,
    Driver,
    /// For `WAIT`, which blocks the connection. Opened only for durable locks.
    Waits,
    /// For `list` and client tracking, since servers limit a subscriber's output buffer.
    Looks,
}

enum ConnectFailure {
    Error(Error),
    /// The connection's runtime has shut down.
    RuntimeEnded,
}

impl Node {
    pub(crate) fn new(target: Target, client: ClientEnd) -> Arc<Node> {
        let ClientEnd { world, subscriber, home, has_worked, outdated } = client;
        Arc::new(Node {
            target,
            watch: DeadlineWatch::new(world.clone()),
            world,
            subscriber,
            home,
            has_worked,
            outdated,
            links: Mutex::default(),
            opening: tokio::sync::Mutex::default(),
            closed: CancellationToken::new(),
            confirmations: Arc::default(),
            moved: Arc::default(),
        })
    }

    /// Opens both connections, and reconnects in the background after later disconnects. Fails if
    /// the first attempt to open the driver's connection fails.
    pub(crate) async fn connect(self: &Arc<Node>) -> Result<(), Error> {
        self.watch();
        self.start(Side::Driver, false).await?;
        if self.home.is_some() {
            // Without the caller's connection, all requests use the driver's.
            let _ = self.start(Side::Caller, true).await;
        }
        Ok(())
    }

    /// Like [`Node::connect`], but keeps retrying after it has returned an error.
    pub(crate) async fn keep_connected(self: &Arc<Node>) -> Result<(), Error> {
        self.watch();
        if self.home.is_some() {
            drop(self.start(Side::Caller, true));
        }
        self.start(Side::Driver, true).await
    }

    fn watch(self: &Arc<Node>) {
        self.world.spawn(watch_deadlines(Arc::downgrade(self), Arc::clone(&self.watch)));
        if let Address::Primary(sentinels) = &self.target.address {
            let (sentinels, watch) = (Arc::clone(sentinels), Arc::clone(&self.watch));
            self.world.spawn(sentinel::follow(Arc::downgrade(self), sentinels, watch));
        }
    }

    /// Spawns the task that keeps a connection up, and returns the result of its first attempt. If
    /// that fails, the task continues only with `retry_forever`.
    fn start(
        self: &Arc<Node>,
        side: Side,
        stubborn: bool,
    ) -> impl Future<Output = Result<(), Error>> + Send + use<> {
        let (told, first) = oneshot::channel();
        self.world.spawn(keep(Arc::downgrade(self), side, stubborn, told));
        async {
            first.await.unwrap_or_else(|_| Err(Error::unavailable("the driver thread has exited")))
        }
    }

    /// Returns the caller's connection if a task there awaits the reply, otherwise the driver's.
    pub(crate) fn connection(&self, awaited: bool) -> Result<Arc<Connection>, Error> {
        if awaited && self.is_home() {
            let links = self.links.locked();
            let caller = links.of(Side::Caller).filter(|link| !link.connection.is_closed());
            if let Some(caller) = caller.filter(|_| !self.is_closed()) {
                return Ok(Arc::clone(&caller.connection));
            }
        }
        self.driver()
    }

    pub(crate) fn driver(&self) -> Result<Arc<Connection>, Error> {
        if self.is_closed() {
            return Err(Error::unavailable("the engine is closed"));
        }
        let links = self.links.locked();
        match links.of(Side::Driver) {
            Some(link) if !link.connection.is_closed() => Ok(Arc::clone(&link.connection)),
            link => Err(links.error.clone().unwrap_or_else(|| {
                let why = link.and_then(|link| link.connection.why_closed());
                Error::unavailable(why.unwrap_or("there is currently no connection"))
            })),
        }
    }

    /// Returns the connection for bulk reads. Fails immediately if the server is known to be down.
    pub(crate) async fn for_looks(self: &Arc<Node>) -> Result<Arc<Connection>, Error> {
        self.driver()?;
        self.on_demand(Side::Looks).await
    }

    /// Returns a connection that is opened on first use. The handshake continues if the caller
    /// times out, so that the next request to a distant server finds it complete.
    pub(crate) async fn on_demand(self: &Arc<Node>, side: Side) -> Result<Arc<Connection>, Error> {
        let node = Arc::clone(self);
        let opened =
            self.world.spawn_with_output(async move { node.open_if_closed(side).await }).await;
        opened.unwrap_or_else(|| Err(Error::unavailable("the driver thread has exited")))
    }

    async fn open_if_closed(&self, side: Side) -> Result<Arc<Connection>, Error> {
        // Many tasks may need it at the same time.
        let _turn = self.opening.lock().await;
        let existing = self.links.locked().of(side).map(|link| Arc::clone(&link.connection));
        if let Some(existing) = existing.filter(|connection| !connection.is_closed()) {
            return Ok(existing);
        }
        match self.open(side).await {
            Ok((link, _)) => {
                let connection = Arc::clone(&link.connection);
                self.install(side, link);
                Ok(connection)
            }
            Err(ConnectFailure::Error(error)) => Err(error),
            Err(ConnectFailure::RuntimeEnded) => {
                Err(Error::unavailable("the driver thread has exited"))
            }
        }
    }

    fn is_home(&self) -> bool {
        self.home.as_ref().is_some_and(CallerRuntime::is_current)
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.is_cancelled()
    }

    pub(crate) fn close(&self) {
        self.closed.cancel();
        let links = std::mem::take(&mut *self.links.locked());
        links.connections().iter().for_each(|connection| connection.close());
        self.watch.wake.notify_one();
        self.confirmations.close();
    }

    /// Aborts each connection to a server other than `primary`, and reconnects immediately.
    pub(crate) fn leave_all_but(&self, primary: &Address) {
        let primary = format!("{primary:?}");
        let (mut links, mut old) = (self.links.locked(), Vec::new());
        for link in links.open.iter_mut().flatten().filter(|link| link.server != primary) {
            // The link stays until it is replaced. The next poll must not restart that attempt.
            link.server.clone_from(&primary);
            old.push(Arc::clone(&link.connection));
        }
        drop(links);
        if !old.is_empty() {
            old.iter().for_each(|connection| connection.abandon());
            self.moved.notify_waiters();
        }
    }

    /// Aborts all connections once one has stalled, except those that are certainly alive. Whatever
    /// stalled one has most likely stalled the others, and the next request would only find out
    /// after its own deadline. Returns when to check again.
    fn close_silent(&self, now: Instant) -> Option<Instant> {
        // Clear the flag before checking, so that a request sent afterwards starts the next check.
        self.watch.looks.store(false, Ordering::Release);
        let connections = self.links.locked().connections();
        let silent: Vec<bool> =
            connections.iter().map(|connection| connection.is_silent(now)).collect();
        if silent.contains(&true) {
            let suspects = connections.iter().zip(silent);
            suspects
                .filter(|(connection, silent)| {
                    *silent || connection.is_quiet(now, MAX_CHECK_INTERVAL)
                })
                .for_each(|(connection, _)| connection.abandon());
        }
        let next = connections.iter().filter_map(|connection| connection.next_deadline()).min()?;
        self.watch.looks.store(true, Ordering::Release);
        Some(next.clamp(now + MIN_CHECK_INTERVAL, now + MAX_CHECK_INTERVAL))
    }

    /// Resolves the server's current address, through the sentinels if there are any.
    async fn locate(&self) -> Result<Target, ConnectFailure> {
        let Address::Primary(sentinels) = &self.target.address else {
            return Ok(self.target.clone());
        };
        let located = sentinels.locate(&self.watch).await;
        let address = located.map_err(ConnectFailure::Error)?;
        Ok(Target { address, ..self.target.clone() })
    }

    async fn open(&self, side: Side) -> Result<(Link, Handshake), ConnectFailure> {
        let opened = async {
            let target = self.locate().await?;
            let server = format!("{:?}", target.address);
            let (connection, handshake) = self.shake_hands(side, target).await?;
            Ok((Link { connection, server }, handshake))
        };
        opened.await.map_err(|failure| match failure {
            // The URL has worked before, so only a permission error is permanent.
            ConnectFailure::Error(error)
                if self.has_worked.load(Ordering::Relaxed)
                    && matches!(error.kind(), ErrorKind::Config | ErrorKind::Unsupported) =>
            {
                ConnectFailure::Error(Error::unavailable(error.to_string()))
            }
            failure => failure,
        })
    }

    async fn shake_hands(
        &self,
        side: Side,
        target: Target,
    ) -> Result<(Arc<Connection>, Handshake), ConnectFailure> {
        let started = self.world.now();
        let deadline = started + dial::MAX_CONNECT_DURATION;
        let (late, watch) = (late_error(&target), Arc::clone(&self.watch));
        let subscriber =
            matches!(side, Side::Caller | Side::Driver).then(|| self.subscriber.clone());
        let opening =
            async move { handshake::open(&target, &watch, subscriber.as_ref(), deadline).await };
        let Some(home) = self.home.as_ref().filter(|_| side == Side::Caller) else {
            let opened = dial::with_stall_timeout(&self.world, CONNECT, opening).await;
            let opened = opened.unwrap_or(Err(late)).map_err(ConnectFailure::Error)?;
            self.links.locked().handshake_duration = self.world.now().since(started);
            return Ok(opened);
        };
        // The caller's runtime may be blocked or have no timers, so the timeout runs here.
        let deadline = started + CONNECT + self.links.locked().handshake_duration;
        let (opening, handle) = abortable(opening);
        let mut task = home.spawn_with_output(opening);
        match self.world.until(deadline, &mut task).await {
            Some(Ok(Ok(opened))) => opened.map_err(ConnectFailure::Error),
            Some(_) => Err(ConnectFailure::RuntimeEnded),
            None => {
                handle.abort();
                // If nothing polls that runtime, another attempt would only wait there too.
                select(task, pin!(self.closed.cancelled())).await;
                Err(ConnectFailure::Error(late))
            }
        }
    }

    fn install(&self, side: Side, link: Link) {
        let connection = Arc::clone(&link.connection);
        let mut links = self.links.locked();
        links.open[side as usize] = Some(link);
        if side == Side::Driver {
            links.error = None;
            self.has_worked.store(true, Ordering::Relaxed);
        }
        drop(links);
        // The engine may have been closed during the handshake.
        if self.is_closed() {
            connection.close();
        }
    }

    /// Publishes an empty message to this client. If the server still has connections that this
    /// client closed during a partition, it writes to them, gets a reset, and drops them.
    fn evict_abandoned(&self, connection: &Connection) {
        let publish = cmd("PUBLISH").arg(&self.subscriber.channel).arg("").clone();
        drop(connection.request(&[publish], self.world.now() + CONNECT));
    }

    /// Exponential backoff with jitter, so that clients do not reconnect in lockstep.
    fn back_off(&self, failures: u32) -> Duration {
        let whole = (MIN_BACKOFF * 2u32.saturating_pow(failures.min(10))).min(MAX_BACKOFF);
        let spread = u64::try_from(whole.as_micros() / 2).unwrap_or(1).max(1);
        whole / 2 + Duration::from_micros(self.world.random() % spread)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.close();
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").field("target", &self.target).finish_non_exhaustive()
    }
}

/// Keeps one connection up until the node is closed, and reports the first attempt's result.
async fn keep(
    weak: Weak<Node>,
    side: Side,
    stubborn: bool,
    first: oneshot::Sender<Result<(), Error>>,
) {
    let (mut first, mut failures) = (Some(first), 0);
    while let Some(node) = weak.upgrade().filter(|node| !node.is_closed()) {
        let (world, closed, moved) =
            (node.world.clone(), node.closed.clone(), Arc::clone(&node.moved));
        let opened = match select(pin!(node.open(side)), pin!(moved.notified())).await {
            Either::Left((opened, _)) => opened,
            Either::Right(_) => continue,
        };
        match opened {
            Ok((link, handshake)) => {
                failures = 0;
                let connection = Arc::clone(&link.connection);
                node.install(side, link);
                if side == Side::Driver {
                    if first.is_none() && handshake.subscribed {
                        node.evict_abandoned(&connection);
                    }
                    (node.subscriber.listener)(News::Connected(Arc::clone(&node), handshake));
                }
                first.take().map(|first| first.send(Ok(())));
                let outdated = Arc::clone(&node.outdated);
                drop(node);
                select(pin!(connection.ended()), pin!(closed.cancelled())).await;
                outdated.notify_one();
            }
            Err(ConnectFailure::RuntimeEnded) => return,
            Err(ConnectFailure::Error(error)) => {
                failures += 1;
                if side == Side::Driver {
                    node.links.locked().error = Some(error.clone());
                }
                let is_first = first.take().map(|first| first.send(Err(error))).is_some();
                if is_first && !stubborn {
                    return;
                }
            }
        }
        let pause = weak.upgrade().map(|node| node.back_off(failures)).unwrap_or_default();
        let waits = pin!(world.sleep(pause));
        select(select(waits, pin!(moved.notified())), pin!(closed.cancelled())).await;
    }
}

/// Closes stalled connections. Runs on the driver thread, as the caller's runtime may be blocked.
async fn watch_deadlines(weak: Weak<Node>, watch: Arc<DeadlineWatch>) {
    loop {
        watch.wake.notified().await;
        while let Some(next) = weak.upgrade().and_then(|node| node.close_silent(watch.world.now()))
        {
            watch.world.sleep_until(next).await;
        }
        if weak.upgrade().is_none_or(|node| node.is_closed()) {
            return;
        }
    }
}

pub(crate) fn late_error(target: &Target) -> Error {
    // A server without TLS reads the TLS handshake as the beginning of a long command, and waits
    // for the rest.
    let hint = match target.address {
        #[cfg(feature = "tls")]
        super::config::Address::Tls(..) => "; if it does not use TLS, write redis://",
        _ => "",
    };
    Error::unavailable(format!("{:?} did not answer in time{hint}", target.address))
}
