//! One Redis server: its two main connections, and how they reconnect.
//!
//! The caller's connection lives on the runtime that connected, so a task there awaits a reply
//! without a hop to another thread. The driver's connection lives on the driver thread, which keeps
//! running while that runtime is blocked or has shut down. Others are opened on demand.

use super::brief_wait::BriefWaits;
use super::candidates::CandidateSource;
use super::config::{Address, Target};
use super::confirmations::Confirmations;
use super::connection::{Connection, DeadlineWatch};
use super::eviction::{self, Eviction};
use super::handshake::{self, Handshake};
use super::recovery::RecoveryTracker;
use super::replica_survey::{ReplicaSurvey, Surveyor};
use super::sentinel;
use crate::error::{Error, ErrorCause, ErrorKind};
use crate::net::dial;
use crate::runtime::{CallerRuntime, Runtime, Unpoisoned};
use futures_util::FutureExt;
use futures_util::future::{Either, OptionFuture, abortable, join, select};
use leasehold_core::{Confirmation, Instant};
use redis::cmd;
use std::fmt;
use std::future::pending;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tokio_util::sync::CancellationToken;

/// The timeout of each handshake step, and of each request without a deadline of its own.
pub(crate) const IO_TIMEOUT: Duration = Duration::from_secs(2);

const MAX_FIRST_SURVEY_DELAY: Duration = Duration::from_millis(500);

const MIN_BACKOFF: Duration = Duration::from_millis(25);
const MAX_BACKOFF: Duration = Duration::from_secs(1);

/// The bounds of the interval between deadline checks while requests are in flight.
const MIN_CHECK_INTERVAL: Duration = Duration::from_millis(10);
const MAX_CHECK_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) enum NodeEvent {
    /// The driver's connection is up, for the first time or after a reconnect.
    Connected(Arc<Node>, Handshake),
    /// A message on this client's channel, such as a grant.
    Message(Vec<u8>),
}

pub(crate) type Listener = Arc<dyn Fn(NodeEvent) + Send + Sync>;

/// The channel on which this client is notified, and the function that receives a node's events.
#[derive(Clone)]
pub(crate) struct Subscriber {
    pub(crate) channel: String,
    pub(crate) listener: Listener,
    /// True for the one connection that also listens for the roll call of a recovery.
    pub(crate) hears_roll_call: bool,
}

/// The client state that all its nodes share.
#[derive(Clone)]
pub(crate) struct ClientContext {
    pub(crate) runtime: Runtime,
    pub(crate) subscriber: Subscriber,
    /// The runtime that connected, if there was one.
    pub(crate) caller_runtime: Option<CallerRuntime>,
    /// True once any server has accepted this client.
    pub(crate) has_connected: Arc<AtomicBool>,
    /// Notified when a server may have been replaced, for example after a disconnect. A Cluster
    /// then rereads its slots.
    pub(crate) topology_stale: Arc<Notify>,
}

pub(crate) struct Node {
    pub(crate) target: Target,
    pub(crate) runtime: Runtime,
    subscriber: Subscriber,
    caller_runtime: Option<CallerRuntime>,
    has_connected: Arc<AtomicBool>,
    topology_stale: Arc<Notify>,
    links: Mutex<Links>,
    /// Held while a connection is opened on demand.
    opening: tokio::sync::Mutex<()>,
    closed: CancellationToken,
    /// The durable locks that wait for the replicas or the disk.
    pub(crate) confirmations: Arc<Confirmations>,
    pub(super) brief_waits: BriefWaits,
    /// Whether there is a replica to wait for.
    pub(crate) replicas: Arc<ReplicaSurvey>,
    /// `None` if this client takes no part in recoveries.
    pub(crate) recovery: Option<Arc<RecoveryTracker>>,
    needs_copies: Arc<AtomicBool>,
    /// Notified when the sentinels name a new primary.
    primary_moved: Arc<Notify>,
    watch: Arc<DeadlineWatch>,
}

#[derive(Default)]
struct Links {
    /// Indexed by [`ConnKind`].
    open: [Option<Link>; 5],
    /// Why the driver's connection is down.
    error: Option<Error>,
    /// How long the last handshake on the driver thread took.
    handshake_duration: Duration,
    /// The primary that the sentinels have named for the latest attempt to connect.
    located: Option<Address>,
}

impl Links {
    fn get(&self, kind: ConnKind) -> Option<&Link> {
        self.open[kind as usize].as_ref()
    }

    fn connections(&self) -> Vec<Arc<Connection>> {
        self.open
            .iter()
            .flatten()
            .map(|link| Arc::clone(&link.connection))
            .collect()
    }
}

struct Link {
    connection: Arc<Connection>,
    /// The peer's address, or the new primary for which this link was closed.
    server: Address,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConnKind {
    Caller,
    Driver,
    /// For `WAIT`, which blocks the connection. Opened only for durable locks.
    Durability,
    /// For the `WAIT` after a detach or a cooldown. Opened only if there is a replica.
    BriefWait,
    /// For `list` and client tracking. The main connections subscribe, and a server disconnects a
    /// subscriber whose replies exceed its output buffer limit.
    Read,
}

enum ConnectFailure {
    Error(Error),
    /// The connection's runtime has shut down.
    RuntimeEnded,
}

impl Node {
    pub(crate) fn new(target: Target, client: ClientContext) -> Arc<Node> {
        let ClientContext {
            runtime,
            subscriber,
            caller_runtime,
            has_connected,
            topology_stale,
        } = client;

        // The keys of a Cluster's node depend on its slots.
        let recovery = target.has_recovery.then(Arc::<RecoveryTracker>::default);
        if let Some(tracker) = recovery.as_ref().filter(|_| !target.in_cluster) {
            tracker.set_keys(target.space.recovery(target.db));
        }

        Arc::new(Node {
            target,
            recovery,
            watch: DeadlineWatch::new(runtime.clone()),
            runtime,
            subscriber,
            caller_runtime,
            has_connected,
            topology_stale,
            links: Mutex::default(),
            opening: tokio::sync::Mutex::default(),
            closed: CancellationToken::new(),
            confirmations: Arc::default(),
            brief_waits: BriefWaits::default(),
            replicas: Arc::default(),
            needs_copies: Arc::default(),
            primary_moved: Arc::default(),
        })
    }

    /// Opens both connections, and reconnects in the background after later disconnects. Fails if
    /// the first attempt to open the driver's connection fails.
    pub(crate) async fn connect(self: &Arc<Node>) -> Result<(), Error> {
        self.spawn_watchers();
        self.spawn_connection(ConnKind::Driver, false).await?;

        if self.caller_runtime.is_some() {
            // Without the caller's connection, all requests use the driver's.
            let opened = self.spawn_connection(ConnKind::Caller, true);

            // It needs a lookup of its own, and waiting for a second slow one is not worth it.
            let was_fast = self.links.locked().handshake_duration < IO_TIMEOUT;
            if was_fast {
                let _ = opened.await;
            }
        }

        if let Address::Sentinel(sentinels) = &self.target.address {
            sentinels.failovers.wait_for_verdict(&self.runtime).await;
        }
        self.wait_for_first_survey().await;
        Ok(())
    }

    /// Like [`Node::connect`], but keeps retrying after it has returned an error.
    pub(crate) async fn keep_connected(self: &Arc<Node>) -> Result<(), Error> {
        self.spawn_watchers();
        if self.caller_runtime.is_some() {
            drop(self.spawn_connection(ConnKind::Caller, true));
        }
        self.spawn_connection(ConnKind::Driver, true).await?;
        self.wait_for_first_survey().await;
        Ok(())
    }

    /// A grant before the verdict would cost a confirmation, even without a replica.
    async fn wait_for_first_survey(&self) {
        if self.target.replicas == Confirmation::OnlineReplica && !self.target.read_only {
            let deadline = self.runtime.now() + MAX_FIRST_SURVEY_DELAY;
            self.replicas
                .wait_for_verdict(&self.runtime, deadline)
                .await;
        }
    }

    /// Returns the future that tracks the server's replicas and its eviction policy, for as long as
    /// the driver's connection lasts.
    fn track_server(&self, link: &Link, eviction: &Eviction) -> impl Future<Output = ()> + use<> {
        let target = &self.target;
        let is_auto = target.replicas == Confirmation::OnlineReplica;
        let surveyor = Surveyor {
            runtime: self.runtime.clone(),
            conn: Arc::clone(&link.connection),
            candidates: CandidateSource::new(target, &link.server),
            is_explicit: is_auto && target.names_replicas,
            is_on_demand: !is_auto || target.read_only,
            is_monitor: target.read_only,
        };
        let should_survey = is_auto || target.has_brief_waits();
        let replicas = Arc::clone(&self.replicas);

        let should_poll = target.may_keep_copies && eviction.is_visible();
        let queries = should_poll.then(|| Eviction::queries(target));
        let needs_copies = Arc::clone(&self.needs_copies);
        needs_copies.store(eviction.needs_copies(), Ordering::Relaxed);

        async move {
            let Surveyor { runtime, conn, .. } = &surveyor;
            let surveys = should_survey.then(|| replicas.run(&surveyor));
            let polls =
                queries.map(|queries| eviction::poll_policy(runtime, conn, queries, &needs_copies));
            join(OptionFuture::from(surveys), OptionFuture::from(polls)).await;
        }
    }

    /// True if the locks on this server have copies, since it may evict keys.
    pub(crate) fn keeps_copies(&self) -> bool {
        // The copies depend on the recovery.
        let is_denied = || self.recovery.as_ref().is_some_and(|one| one.is_denied());
        self.target.may_keep_copies && self.needs_copies.load(Ordering::Relaxed) && !is_denied()
    }

    fn spawn_watchers(self: &Arc<Node>) {
        self.runtime.spawn(watch_deadlines(
            Arc::downgrade(self),
            Arc::clone(&self.watch),
        ));

        if let Address::Sentinel(sentinels) = &self.target.address {
            let sentinels = Arc::clone(sentinels);
            let watch = Arc::clone(&self.watch);
            self.runtime
                .spawn(sentinel::follow(Arc::downgrade(self), sentinels, watch));
        }
    }

    /// Spawns the task that keeps a connection up, and returns the result of its first attempt. If
    /// that fails, the task continues only with `retry_forever`.
    fn spawn_connection(
        self: &Arc<Node>,
        kind: ConnKind,
        retry_forever: bool,
    ) -> impl Future<Output = Result<(), Error>> + Send + use<> {
        let (sender, result) = oneshot::channel();
        self.runtime.spawn(maintain_connection(
            Arc::downgrade(self),
            kind,
            retry_forever,
            sender,
        ));

        async {
            result
                .await
                .unwrap_or_else(|_| Err(Error::unavailable("the driver thread has exited")))
        }
    }

    /// Returns the caller's connection if a task on the caller's runtime awaits the reply
    /// (`awaited`), and otherwise the driver's.
    pub(crate) fn connection(&self, awaited: bool) -> Result<Arc<Connection>, Error> {
        if awaited && self.is_on_caller_runtime() {
            let links = self.links.locked();
            let caller = links
                .get(ConnKind::Caller)
                .filter(|link| !link.connection.is_closed());
            if let Some(caller) = caller
                && !self.is_closed()
            {
                return Ok(Arc::clone(&caller.connection));
            }
        }

        self.driver_conn()
    }

    pub(crate) fn driver_conn(&self) -> Result<Arc<Connection>, Error> {
        if self.is_closed() {
            return Err(Error::unavailable("the engine is closed"));
        }

        let links = self.links.locked();
        match links.get(ConnKind::Driver) {
            Some(link) if !link.connection.is_closed() => Ok(Arc::clone(&link.connection)),
            link => Err(links.error.clone().unwrap_or_else(|| {
                let reason = link.and_then(|link| link.connection.close_reason());
                let error = reason.unwrap_or_else(|| {
                    Error::unavailable("there is currently no connection")
                        .with_cause(ErrorCause::Disconnected)
                });
                match self.runtime.lookups().describe_slow() {
                    Some(lookup) => error.with_hint(&lookup).with_cause(ErrorCause::SlowLookup),
                    None => error,
                }
            })),
        }
    }

    /// True until the first attempt to open the driver's connection has ended.
    pub(crate) fn is_connecting(&self) -> bool {
        let links = self.links.locked();
        !self.is_closed() && links.get(ConnKind::Driver).is_none() && links.error.is_none()
    }

    /// Returns the connection for bulk reads. Fails immediately if the server is known to be down.
    pub(crate) async fn read_connection(self: &Arc<Node>) -> Result<Arc<Connection>, Error> {
        self.driver_conn()?;
        self.lazy_conn(ConnKind::Read).await
    }

    /// Returns a connection that is opened on first use. The handshake continues if the caller
    /// times out, so that the next request to a distant server finds it complete.
    pub(crate) async fn lazy_conn(
        self: &Arc<Node>,
        kind: ConnKind,
    ) -> Result<Arc<Connection>, Error> {
        let node = Arc::clone(self);
        let opened = self
            .runtime
            .spawn_with_output(async move { node.open_if_closed(kind).await })
            .await;
        opened.unwrap_or_else(|| Err(Error::unavailable("the driver thread has exited")))
    }

    async fn open_if_closed(&self, kind: ConnKind) -> Result<Arc<Connection>, Error> {
        // Many tasks may need it at the same time.
        let _guard = self.opening.lock().await;
        let existing = self
            .links
            .locked()
            .get(kind)
            .map(|link| Arc::clone(&link.connection));
        if let Some(existing) = existing.filter(|connection| !connection.is_closed()) {
            return Ok(existing);
        }

        let opened = loop {
            if let Some(opened) = self.open_unless_moved(kind).await {
                break opened;
            }
        };

        match opened {
            Ok((link, _)) => {
                let connection = Arc::clone(&link.connection);
                self.install(kind, link);
                Ok(connection)
            }
            Err(ConnectFailure::Error(error)) => Err(error),
            Err(ConnectFailure::RuntimeEnded) => {
                Err(Error::unavailable("the driver thread has exited"))
            }
        }
    }

    fn is_on_caller_runtime(&self) -> bool {
        self.caller_runtime
            .as_ref()
            .is_some_and(CallerRuntime::is_current)
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.is_cancelled()
    }

    pub(crate) fn close(&self) {
        self.closed.cancel();
        let links = std::mem::take(&mut *self.links.locked());
        links
            .connections()
            .iter()
            .for_each(|connection| connection.close());

        self.watch.wake.notify_one();
        self.confirmations.close();
    }

    /// Aborts each connection to a server other than `primary`, and reconnects immediately.
    pub(crate) fn switch_primary(&self, primary: &Address) {
        let mut links = self.links.locked();
        let mut old = Vec::new();

        for link in links
            .open
            .iter_mut()
            .flatten()
            .filter(|link| !link.server.is_same_server(primary))
        {
            // The closed link stays until a new connection replaces it. Give it the new address, or
            // the next poll of the sentinels would restart that connection's handshake.
            link.server.clone_from(primary);
            old.push(Arc::clone(&link.connection));
        }

        // An attempt has no link yet, and may be waiting for the name of a dead primary.
        let stale_attempt = links
            .located
            .take_if(|located| !located.is_same_server(primary));
        drop(links);

        if !old.is_empty() || stale_attempt.is_some() {
            old.iter().for_each(|connection| connection.abort());
            self.primary_moved.notify_waiters();
        }
    }

    /// Aborts all connections once one has stalled, except those that have just received data.
    /// Whatever stalled one has most likely stalled the others, and their next request would only
    /// find out after its own deadline.
    ///
    /// Returns when to check again, or `None` if no request is pending.
    fn close_stalled(&self, now: Instant) -> Option<Instant> {
        // Clear the flag before checking, so that a request sent afterwards starts the next check.
        self.watch.is_active.store(false, Ordering::Release);
        let connections = self.links.locked().connections();
        let stalled: Vec<bool> = connections
            .iter()
            .map(|connection| connection.is_stalled(now))
            .collect();

        if stalled.contains(&true) {
            let suspects = connections.iter().zip(stalled);
            suspects
                .filter(|(connection, stalled)| {
                    *stalled || connection.is_idle(now, MAX_CHECK_INTERVAL)
                })
                .for_each(|(connection, _)| connection.abort());
        }

        let next = connections
            .iter()
            .filter_map(|connection| connection.next_deadline())
            .min()?;
        self.watch.is_active.store(true, Ordering::Release);
        Some(next.clamp(now + MIN_CHECK_INTERVAL, now + MAX_CHECK_INTERVAL))
    }

    /// Resolves the server's current address, through the sentinels if there are any.
    async fn locate(&self) -> Result<Target, ConnectFailure> {
        let Address::Sentinel(sentinels) = &self.target.address else {
            return Ok(self.target.clone());
        };

        let located = sentinels.find_primary(&self.watch).await;
        let address = located.map_err(ConnectFailure::Error)?;
        self.links.locked().located = Some(address.clone());
        Ok(Target {
            address,
            ..self.target.clone()
        })
    }

    /// Returns `None` if the primary moves during the handshake, which must then start again.
    async fn open_unless_moved(
        &self,
        kind: ConnKind,
    ) -> Option<Result<(Link, Handshake), ConnectFailure>> {
        match select(pin!(self.open(kind)), pin!(self.primary_moved.notified())).await {
            Either::Left((opened, _)) => Some(opened),
            Either::Right(_) => None,
        }
    }

    async fn open(&self, kind: ConnKind) -> Result<(Link, Handshake), ConnectFailure> {
        let opened = async {
            let target = self.locate().await?;
            let server = target.address.clone();
            let (connection, handshake) = self.run_handshake(kind, target).await?;
            Ok((Link { connection, server }, handshake))
        };

        opened.await.map_err(|failure| match failure {
            // The URL has worked before, so report these two kinds as temporary. Only a permission
            // error stays permanent.
            ConnectFailure::Error(error)
                if self.has_connected.load(Ordering::Relaxed)
                    && matches!(error.kind(), ErrorKind::Config | ErrorKind::Unsupported) =>
            {
                ConnectFailure::Error(
                    Error::unavailable(error.to_string()).with_causes_of([&error]),
                )
            }
            failure => failure,
        })
    }

    async fn run_handshake(
        &self,
        kind: ConnKind,
        target: Target,
    ) -> Result<(Arc<Connection>, Handshake), ConnectFailure> {
        let started = self.runtime.now();
        // This only bounds the handshake as a whole. The timeouts below usually end it much sooner.
        let deadline = started + dial::MAX_CONNECT_DURATION;
        let timed_out = timeout_error(&target);
        let watch = Arc::clone(&self.watch);

        let subscriber = matches!(kind, ConnKind::Caller | ConnKind::Driver).then(|| Subscriber {
            hears_roll_call: kind == ConnKind::Driver,
            ..self.subscriber.clone()
        });
        let tracker = self.recovery.clone();
        let opening = async move {
            handshake::open(
                &target,
                &watch,
                subscriber.as_ref(),
                tracker.as_ref(),
                deadline,
            )
            .await
        };

        // Every connection but the caller's is opened here, on the driver thread.
        let (ConnKind::Caller, Some(caller)) = (kind, &self.caller_runtime) else {
            let opened = dial::with_stall_timeout(&self.runtime, IO_TIMEOUT, opening).await;
            let opened = opened
                .unwrap_or(Err(timed_out))
                .map_err(ConnectFailure::Error)?;
            self.links.locked().handshake_duration = self.runtime.now().since(started);
            return Ok(opened);
        };

        // The caller's connection is opened on the caller's runtime. That may be blocked or have no
        // timers, so the timeout runs here. It cannot see the handshake's progress, so it allows
        // `IO_TIMEOUT` more than the last handshake on the driver thread took.
        let deadline = started + IO_TIMEOUT + self.links.locked().handshake_duration;
        let (opening, handle) = abortable(opening);
        let mut task = caller.spawn_with_output(opening);

        match self.runtime.timeout_at(deadline, &mut task).await {
            Some(Ok(Ok(opened))) => opened.map_err(ConnectFailure::Error),
            Some(_) => Err(ConnectFailure::RuntimeEnded),
            None => {
                handle.abort();
                // Wait until the aborted task has ended. While that runtime is blocked, further
                // attempts would only pile up there.
                select(task, pin!(self.closed.cancelled())).await;
                Err(ConnectFailure::Error(timed_out))
            }
        }
    }

    fn install(&self, kind: ConnKind, link: Link) {
        let connection = Arc::clone(&link.connection);
        let server = link.server.clone();
        let mut links = self.links.locked();
        links.open[kind as usize] = Some(link);
        if kind == ConnKind::Driver {
            links.error = None;
            self.has_connected.store(true, Ordering::Relaxed);
        }
        drop(links);

        if let (ConnKind::Driver, Address::Sentinel(sentinels)) = (kind, &self.target.address) {
            sentinels.failovers.on_connected(server);
        }

        // The engine may have been closed during the handshake.
        if self.is_closed() {
            connection.close();
        }
    }

    /// Publishes an empty message to this client. If the server still has connections that this
    /// client closed during a partition, it writes to them, gets a reset, and drops them.
    fn evict_stale_connections(&self, connection: &Connection) {
        let publish = cmd("PUBLISH").arg(&self.subscriber.channel).arg("").clone();
        drop(connection.request(&[publish], self.runtime.now() + IO_TIMEOUT));
    }

    /// Exponential backoff with jitter, so that clients do not reconnect in lockstep.
    fn reconnect_delay(&self, failures: u32) -> Duration {
        let delay = (MIN_BACKOFF * 2u32.saturating_pow(failures.min(10))).min(MAX_BACKOFF);
        let jitter = u64::try_from(delay.as_micros() / 2).unwrap_or(1).max(1);
        delay / 2 + Duration::from_micros(self.runtime.random() % jitter)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.close();
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node")
            .field("target", &self.target)
            .finish_non_exhaustive()
    }
}

/// Keeps one connection up until the node is closed, and reports the first attempt's result.
async fn maintain_connection(
    weak: Weak<Node>,
    kind: ConnKind,
    retry_forever: bool,
    first_result: oneshot::Sender<Result<(), Error>>,
) {
    let mut report = Some(first_result);
    let mut failures = 0;

    while let Some(node) = weak.upgrade().filter(|node| !node.is_closed()) {
        let runtime = node.runtime.clone();
        let closed = node.closed.clone();
        let primary_moved = Arc::clone(&node.primary_moved);

        let Some(opened) = node.open_unless_moved(kind).await else {
            continue;
        };

        match opened {
            Ok((link, handshake)) => {
                failures = 0;
                let connection = Arc::clone(&link.connection);
                let tracking = (kind == ConnKind::Driver)
                    .then(|| node.track_server(&link, &handshake.eviction));
                node.install(kind, link);

                if kind == ConnKind::Driver {
                    // The first result was already reported, so this is not the first attempt.
                    if report.is_none() && handshake.subscribed {
                        node.evict_stale_connections(&connection);
                    }
                    (node.subscriber.listener)(NodeEvent::Connected(Arc::clone(&node), handshake));
                }

                report.take().map(|tx| tx.send(Ok(())));

                // This wait lasts as long as the connection, and must not keep the node alive.
                let topology_stale = Arc::clone(&node.topology_stale);
                let replicas = Arc::clone(&node.replicas);
                drop(node);
                let tracking = OptionFuture::from(tracking).then(|_| pending::<()>());
                select(
                    select(pin!(connection.closed()), pin!(closed.cancelled())),
                    pin!(tracking),
                )
                .await;

                if kind == ConnKind::Driver {
                    replicas.discard_verdict();
                }
                topology_stale.notify_one();
            }
            Err(ConnectFailure::RuntimeEnded) => return,
            Err(ConnectFailure::Error(error)) => {
                failures += 1;
                if kind == ConnKind::Driver {
                    node.links.locked().error = Some(error.clone());
                }

                let is_first = report.take().map(|tx| tx.send(Err(error))).is_some();
                if is_first && !retry_forever {
                    return;
                }
            }
        }

        let delay = weak
            .upgrade()
            .map(|node| node.reconnect_delay(failures))
            .unwrap_or_default();
        let sleep = pin!(runtime.sleep(delay));
        select(
            select(sleep, pin!(primary_moved.notified())),
            pin!(closed.cancelled()),
        )
        .await;
    }
}

/// Closes stalled connections. Runs on the driver thread, as the caller's runtime may be blocked.
async fn watch_deadlines(weak: Weak<Node>, watch: Arc<DeadlineWatch>) {
    loop {
        watch.wake.notified().await;
        while let Some(next) = weak
            .upgrade()
            .and_then(|node| node.close_stalled(watch.runtime.now()))
        {
            watch.runtime.sleep_until(next).await;
        }

        if weak.upgrade().is_none_or(|node| node.is_closed()) {
            return;
        }
    }
}

pub(crate) fn timeout_error(target: &Target) -> Error {
    // A server without TLS reads the TLS handshake as the beginning of a long command, and waits
    // for the rest.
    let hint = match target.address {
        #[cfg(feature = "tls")]
        super::config::Address::Tls(..) => "; if it does not use TLS, write redis://",
        _ => "",
    };

    Error::unavailable(format!("{:?} did not answer in time{hint}", target.address))
        .with_cause(ErrorCause::ServerTimeout)
}
