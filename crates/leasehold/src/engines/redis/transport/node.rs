//! One Redis server: its two connections, and how they come back.
//!
//! The caller's connection lives on the runtime that connected, so that a task there awaits a reply
//! without a hop to another thread. The driver's connection lives on the driver's thread, which
//! goes on while that runtime is blocked or has ended. Others are opened when they are needed.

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

/// How long each step of a handshake may take, and each request that has no deadline of its own.
pub(crate) const CONNECT: Duration = Duration::from_secs(2);

/// The shortest and the longest pause before another attempt to connect.
const BACK_OFF: (Duration, Duration) = (Duration::from_millis(25), Duration::from_secs(1));

/// How often deadlines are looked at while requests are under way, at least and at most.
const LOOK: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(100));

/// News from a node to its engine.
pub(crate) enum News {
    /// The driver's connection is up, for the first time or again.
    Connected(Arc<Node>, Handshake),
    /// A message came in for this client.
    Message(Vec<u8>),
}

/// Gets the news of a node.
pub(crate) type Listener = Arc<dyn Fn(News) + Send + Sync>;

/// Who gets the messages to a client.
#[derive(Clone)]
pub(crate) struct Subscriber {
    /// The channel that the server publishes them on.
    pub(crate) channel: String,
    pub(crate) listener: Listener,
}

/// The client's side of all its connections.
#[derive(Clone)]
pub(crate) struct ClientEnd {
    pub(crate) world: World,
    pub(crate) subscriber: Subscriber,
    /// The runtime that connected, if there was one.
    pub(crate) home: Option<CallerRuntime>,
    /// True once a server took this client.
    pub(crate) has_worked: Arc<AtomicBool>,
    /// Notified when a server may have been replaced, as after the loss of a connection.
    pub(crate) outdated: Arc<Notify>,
}

/// One Redis server.
pub(crate) struct Node {
    pub(crate) target: Target,
    pub(crate) world: World,
    subscriber: Subscriber,
    /// The runtime that connected, if there was one.
    home: Option<CallerRuntime>,
    has_worked: Arc<AtomicBool>,
    outdated: Arc<Notify>,
    links: Mutex<Links>,
    /// Held while a connection is opened on demand.
    opening: tokio::sync::Mutex<()>,
    closed: CancellationToken,
    pub(crate) confirmations: Arc<Confirmations>,
    /// Notified when the primary is another server.
    moved: Arc<Notify>,
    watch: Arc<DeadlineWatch>,
}

#[derive(Default)]
struct Links {
    /// By [`Side`].
    open: [Option<Link>; 4],
    /// Why there is no connection of the driver's.
    error: Option<Error>,
    /// How long the last handshake on the driver's thread took.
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
    /// The server at the other end, or the primary for which this link was given up.
    server: String,
}

/// Which of the connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    Caller,
    Driver,
    /// Blocked by `WAIT` at times; opened only for durable locks.
    Waits,
    /// For `list` and client tracking: servers limit the replies to a client that gets messages.
    Looks,
}

/// Why an attempt to connect failed.
enum ConnectFailure {
    Error(Error),
    /// The runtime that the connection belongs to has ended.
    RuntimeEnded,
}

impl Node {
    /// A node that is not connected yet.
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

    /// Makes both connections. Later losses are fixed in the background.
    ///
    /// # Errors
    /// The errors of the driver's connection, after one attempt.
    pub(crate) async fn connect(self: &Arc<Node>) -> Result<(), Error> {
        self.watch();
        self.start(Side::Driver, false).await?;
        if self.home.is_some() {
            // Without the caller's connection, all requests use the driver's.
            let _ = self.start(Side::Caller, true).await;
        }
        Ok(())
    }

    /// Does the same, but goes on trying after a failure.
    ///
    /// # Errors
    /// Those of the first attempt on the driver's side.
    pub(crate) async fn keep_connected(self: &Arc<Node>) -> Result<(), Error> {
        self.watch();
        if self.home.is_some() {
            drop(self.start(Side::Caller, true));
        }
        self.start(Side::Driver, true).await
    }

    /// Starts to watch deadlines, and the sentinels if there are any.
    fn watch(self: &Arc<Node>) {
        self.world.spawn(watch_deadlines(Arc::downgrade(self), Arc::clone(&self.watch)));
        if let Address::Primary(sentinels) = &self.target.address {
            let (sentinels, watch) = (Arc::clone(sentinels), Arc::clone(&self.watch));
            self.world.spawn(sentinel::follow(Arc::downgrade(self), sentinels, watch));
        }
    }

    /// Starts to keep a connection up. Returns the future of the first attempt; where that fails,
    /// `stubborn` goes on.
    fn start(
        self: &Arc<Node>,
        side: Side,
        stubborn: bool,
    ) -> impl Future<Output = Result<(), Error>> + Send + use<> {
        let (told, first) = oneshot::channel();
        self.world.spawn(keep(Arc::downgrade(self), side, stubborn, told));
        async {
            first.await.unwrap_or_else(|_| Err(Error::unavailable("the driver's thread is gone")))
        }
    }

    /// The connection for a request: the caller's if a task of its runtime awaits the reply,
    /// otherwise the driver's.
    ///
    /// # Errors
    /// Why there is none.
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

    /// The driver's connection.
    ///
    /// # Errors
    /// Why there is none.
    pub(crate) fn driver(&self) -> Result<Arc<Connection>, Error> {
        if self.is_closed() {
            return Err(Error::unavailable("the engine is closed"));
        }
        let links = self.links.locked();
        match links.of(Side::Driver) {
            Some(link) if !link.connection.is_closed() => Ok(Arc::clone(&link.connection)),
            link => Err(links.error.clone().unwrap_or_else(|| {
                let why = link.and_then(|link| link.connection.why_closed());
                Error::unavailable(why.unwrap_or("there is no connection at present"))
            })),
        }
    }

    /// The connection for `list`.
    ///
    /// # Errors
    /// Why there is none, at once if the server is known to be away.
    pub(crate) async fn for_looks(self: &Arc<Node>) -> Result<Arc<Connection>, Error> {
        self.driver()?;
        self.on_demand(Side::Looks).await
    }

    /// A connection that is opened when it is first needed. The handshake goes on if the caller times
    /// out, so that the next request to a distant server finds it done.
    ///
    /// # Errors
    /// Why there is none.
    pub(crate) async fn on_demand(self: &Arc<Node>, side: Side) -> Result<Arc<Connection>, Error> {
        let node = Arc::clone(self);
        let opened = self.world.run(async move { node.open_if_closed(side).await }).await;
        opened.unwrap_or_else(|| Err(Error::unavailable("the driver's thread is gone")))
    }

    async fn open_if_closed(&self, side: Side) -> Result<Arc<Connection>, Error> {
        // Many may need it at once.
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
                Err(Error::unavailable("the driver's thread is gone"))
            }
        }
    }

    fn is_home(&self) -> bool {
        self.home.as_ref().is_some_and(CallerRuntime::is_current)
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.is_cancelled()
    }

    /// Ends both connections and all background work.
    pub(crate) fn close(&self) {
        self.closed.cancel();
        let links = std::mem::take(&mut *self.links.locked());
        links.connections().iter().for_each(|connection| connection.close());
        self.watch.wake.notify_one();
        self.confirmations.close();
    }

    /// Closes each connection to another server than the primary, and connects to that at once.
    pub(crate) fn leave_all_but(&self, primary: &Address) {
        let primary = format!("{primary:?}");
        let (mut links, mut old) = (self.links.locked(), Vec::new());
        for link in links.open.iter_mut().flatten().filter(|link| link.server != primary) {
            // The link stays until its successor is open. The next poll must not restart that attempt.
            link.server.clone_from(&primary);
            old.push(Arc::clone(&link.connection));
        }
        drop(links);
        if !old.is_empty() {
            old.iter().for_each(|connection| connection.abandon());
            self.moved.notify_waiters();
        }
    }

    /// Closes all connections once a request is overdue on one of them and nothing has arrived
    /// since, except for those that are alive for certain: what silenced one has most likely silenced
    /// the others, and the next request would find out after its own deadline. Returns when to look
    /// again.
    fn close_silent(&self, now: Instant) -> Option<Instant> {
        // Before the look: a request that is sent after it starts the next one.
        self.watch.looks.store(false, Ordering::Release);
        let connections = self.links.locked().connections();
        let silent: Vec<bool> =
            connections.iter().map(|connection| connection.is_silent(now)).collect();
        if silent.contains(&true) {
            let suspects = connections.iter().zip(silent);
            suspects
                .filter(|(connection, silent)| *silent || connection.is_quiet(now, LOOK.1))
                .for_each(|(connection, _)| connection.abandon());
        }
        let next = connections.iter().filter_map(|connection| connection.next_deadline()).min()?;
        self.watch.looks.store(true, Ordering::Release);
        Some(next.clamp(now + LOOK.0, now + LOOK.1))
    }

    /// Where the server is now.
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
            // The URL was right before, so that only a refusal of the user is final.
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
            let opened = dial::unless_stalled(&self.world, CONNECT, opening).await;
            let opened = opened.unwrap_or(Err(late)).map_err(ConnectFailure::Error)?;
            self.links.locked().handshake_duration = self.world.now().since(started);
            return Ok(opened);
        };
        // The caller's runtime may have no timers, or be blocked: the timeout is kept here.
        let deadline = started + CONNECT + self.links.locked().handshake_duration;
        let (opening, handle) = abortable(opening);
        let mut task = home.run(opening);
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

    /// Publishes an empty message to this client. If the server still has connections that this client
    /// closed during a partition, it writes to them, gets a reset, and drops them.
    fn evict_abandoned(&self, connection: &Connection) {
        let publish = cmd("PUBLISH").arg(&self.subscriber.channel).arg("").clone();
        drop(connection.request(&[publish], self.world.now() + CONNECT));
    }

    /// How long to wait after so many failures in a row: doubled each time, and spread, so that
    /// clients do not come in step.
    fn back_off(&self, failures: u32) -> Duration {
        let whole = (BACK_OFF.0 * 2u32.saturating_pow(failures.min(10))).min(BACK_OFF.1);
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

/// Keeps one connection up until the node is closed; tells how the first attempt ended.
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

/// Closes connections that fell silent. On the driver's thread, since the caller's runtime may be
/// blocked.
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

/// The error for a server that did not answer while a client connected.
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
