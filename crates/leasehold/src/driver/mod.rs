//! The driver: carries requests, events and time between local queues, engine and tasks.
//!
//! [`LocalQueue`](leasehold_core::LocalQueue) makes all decisions. Any thread may call it under the
//! queue's mutex: a task that acquires or releases, the thread that read a reply, the driver thread
//! when a timer fires, or the deadline thread. Requests go to the engine under the same mutex, so
//! the requests of one claim reach the store in order.
//!
//! This file has the state of one client's driver, the routing of engine events to the queue of
//! their claim, and the shutdown. Each change of a queue goes through `Driver::step` in `queue.rs`.

mod acquire;
mod admission;
mod callbacks;
mod deadlines;
mod hold;
mod next_in_line;
mod observers;
mod overload;
mod position;
mod queue;
mod renew;
mod reports;
mod resume;
mod retries;
mod slots;
mod timers;
mod waiting_tasks;
mod waits;
mod wake;
mod watch;

pub(crate) use acquire::{LockSpec, PoolRole, PreparedLock, WaitLimit};
pub(crate) use hold::{ActiveHold, HoldState, reply_to_released};
pub(crate) use observers::Observers;
pub(crate) use position::QueuePosition;
pub(crate) use renew::lease_terms;
pub(crate) use reports::PoolWait;
pub(crate) use resume::ResumedHold;

use crate::engine::labels::Labels;
use crate::engine::{ClientInfo, Engine, Event, EventSender, Monitoring, PendingReplies};
use crate::error::Error;
use crate::observers::observer::{EventKind, LockEvent};
use crate::runtime::{Runtime, Unpoisoned};
use crate::weak_map::WeakMap;
use admission::Windows;
use leasehold_core::{ClaimId, Failed, Input, Instant, RequestError, Timing};
use next_in_line::HotReleases;
use overload::Overloads;
use queue::LockQueue;
use retries::{Retries, Retry};
use rustc_hash::{FxHashMap, FxHashSet};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;
use std::{fmt, io};
use timers::Timers;
use tokio::sync::Notify;

/// Starts the threads that all clients of this process share, unless they are running.
pub(crate) fn start_threads() -> io::Result<()> {
    #[cfg(feature = "_simulation")]
    if crate::runtime::hooks::current().is_some() {
        return Ok(());
    }

    deadlines::start()?;
    callbacks::start()
}

/// Drives every local queue of one client.
pub(crate) struct Driver {
    engine: Arc<dyn Engine>,
    runtime: Runtime,
    client_id: u64,
    client_info: ClientInfo,
    timing: Timing,
    observers: Observers,
    /// The labels of single claims, which the engine adds to the client info that it stores.
    labels: Labels,
    overloads: Overloads,
    /// The counts of holds and the progress of a list, for `top` and the dashboard.
    pub(crate) monitoring: Arc<Monitoring>,
    /// The queue of each unfinished claim.
    live_claims: Mutex<FxHashMap<ClaimId, Arc<LockQueue>>>,
    /// Set and checked under the mutex of `live_claims`, so that no claim starts after a shutdown.
    is_shut_down: AtomicBool,
    on_shutdown: Notify,
    /// Replies to requests that no claim's state machine sent, such as an operator's release.
    replies: PendingReplies,
    /// The queues that tasks share.
    queues: Mutex<WeakMap<LockSpec, LockQueue>>,
    timers: Timers<Weak<LockQueue>>,
    timers_changed: Notify,
    /// Orders the renewals that are repeated after a reconnect, by their deadlines.
    retries: Retries,
    hot_releases: HotReleases,
    /// Limits the unanswered claims and withdrawals.
    windows: Windows,
    #[cfg(feature = "_simulation")]
    deadline_task: Option<Arc<deadlines::DeadlineTask>>,
    /// The number of claims whose release or withdrawal has started, but not finished.
    ending_claims: AtomicUsize,
    /// Notified whenever a claim finishes, for `wait_idle`.
    idle: Notify,
}

pub(crate) struct DriverParts {
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) runtime: Runtime,
    pub(crate) client_id: u64,
    pub(crate) client_info: ClientInfo,
    pub(crate) timing: Timing,
    pub(crate) observers: Observers,
}

/// Forwards an engine's events to its driver, which starts later. Events before that are dropped,
/// since no claim exists yet.
#[derive(Clone, Default)]
pub(crate) struct EventRouter {
    driver: Arc<OnceLock<Weak<Driver>>>,
    pub(crate) labels: Labels,
    monitoring: Arc<Monitoring>,
}

impl EventRouter {
    pub(crate) fn event_sender(&self) -> EventSender {
        let router = self.clone();
        let events = EventSender::new(move |event| {
            if let Some(driver) = router.driver() {
                driver.deliver(event);
            }
        });

        events.with_monitoring(Arc::clone(&self.monitoring))
    }

    fn driver(&self) -> Option<Arc<Driver>> {
        self.driver.get().and_then(Weak::upgrade)
    }
}

impl Driver {
    /// Starts the driver, which runs until the runtime's thread stops.
    pub(crate) fn start(parts: DriverParts, router: &EventRouter) -> Arc<Driver> {
        let driver = Arc::new(Driver {
            #[cfg(feature = "_simulation")]
            deadline_task: deadlines::DeadlineTask::start(&parts.runtime),
            engine: parts.engine,
            runtime: parts.runtime,
            client_id: parts.client_id,
            client_info: parts.client_info,
            timing: parts.timing,
            observers: parts.observers,
            labels: router.labels.clone(),
            overloads: Overloads::default(),
            monitoring: Arc::clone(&router.monitoring),
            live_claims: Mutex::default(),
            is_shut_down: AtomicBool::new(false),
            on_shutdown: Notify::new(),
            replies: PendingReplies::default(),
            queues: Mutex::default(),
            timers: Timers::new(),
            timers_changed: Notify::new(),
            retries: Retries::default(),
            hot_releases: HotReleases::default(),
            windows: Windows::default(),
            ending_claims: AtomicUsize::new(0),
            idle: Notify::new(),
        });

        driver.runtime.spawn(Arc::clone(&driver).run_timers());
        driver.runtime.spawn(Arc::clone(&driver).run_retries());
        router.driver.get_or_init(|| Arc::downgrade(&driver));
        driver
    }

    pub(crate) fn engine(&self) -> &Arc<dyn Engine> {
        &self.engine
    }

    pub(crate) fn runtime(&self) -> &Runtime {
        &self.runtime
    }

    pub(crate) fn is_shut_down(&self) -> bool {
        self.is_shut_down.load(Ordering::Relaxed)
    }

    pub(crate) fn timing(&self) -> Timing {
        self.timing
    }

    #[cfg(feature = "tracing")]
    pub(crate) fn spans_enabled(&self) -> bool {
        self.observers.want_spans
    }

    pub(crate) fn replies(&self) -> &PendingReplies {
        &self.replies
    }

    fn handle_input(self: &Arc<Driver>, claim: ClaimId, input: Input<Error>) {
        if let Some(queue) = self.queue_of(claim) {
            self.step(&queue, |step| {
                step.state.machine.handle(step.now, claim, input)
            });
        }
    }

    fn on_next_in_line(self: &Arc<Driver>, claim: ClaimId) {
        if let Some(queue) = self.queue_of(claim) {
            self.step(&queue, |step| step.on_next_in_line(claim));
        }
    }

    /// Applies the current time to a queue.
    pub(crate) fn tick(self: &Arc<Driver>, queue: &Arc<LockQueue>) {
        self.step(queue, |step| {
            step.state.machine.tick(step.now);
            step.fail_if_store_is_silent();
        });
    }

    /// Leaves a hold in the store for other processes.
    pub(crate) fn detach(self: &Arc<Driver>, hold: &ActiveHold) {
        self.handle_input(hold.claim, Input::Detach);
    }

    /// Replaces the minimum hold time of a hold, counted from now.
    pub(crate) fn set_min_hold(self: &Arc<Driver>, hold: &ActiveHold, min_hold: Duration) {
        self.step(&hold.queue, |step| {
            step.state
                .machine
                .keep_until(hold.claim, step.now + min_hold)
        });
    }

    /// True if this client has a guard or a waiter for this claim.
    pub(crate) fn has_claim(&self, claim: ClaimId) -> bool {
        self.live_claims.locked().contains_key(&claim)
    }

    /// Returns the hold of the task that now uses one of this client's claims.
    pub(crate) fn hold_of(&self, claim: ClaimId) -> Option<Arc<ActiveHold>> {
        let holds = self.queue_of(claim)?.holds();
        holds.into_iter().find(|hold| hold.claim == claim)
    }

    fn queue_of(&self, claim: ClaimId) -> Option<Arc<LockQueue>> {
        self.live_claims.locked().get(&claim).cloned()
    }

    async fn run_timers(self: Arc<Driver>) {
        let tick = |due: Weak<LockQueue>| due.upgrade().iter().for_each(|queue| self.tick(queue));
        self.timers
            .run(&self.runtime, &self.timers_changed, tick)
            .await;
    }

    fn deliver(self: &Arc<Driver>, event: Event) {
        match event {
            Event::Reply {
                claim,
                number,
                reply,
            } if PendingReplies::owns_number(number) => self.replies.deliver(claim, number, reply),
            Event::Reply {
                claim,
                number,
                reply,
            } => {
                let Some(queue) = self.queue_of(claim) else {
                    return;
                };

                self.step(&queue, |step| step.handle_reply(claim, number, reply));
            }
            Event::Granted(grant) => {
                if let Some(queue) = self.queue_of(grant.claim) {
                    self.step(&queue, |step| step.handle_pushed_grant(grant));
                }
            }
            Event::AskAgain(claim) => self.retry(claim, Retry::Failed),
            Event::MayBeLost(claim) => self.retry(claim, Retry::Renewal),
            Event::Revoked(claim) => self.handle_input(claim, Input::Revoked),
            Event::Lost(claim) => self.handle_input(claim, Input::Lost),
            Event::Restored(claim) => self.handle_input(claim, Input::Restored),
            Event::ServerFailed(claim, server) => {
                self.report(claim, EventKind::ServerFailed(server))
            }
            Event::Unprotected(claim) => self.report(claim, EventKind::Unprotected),
            Event::NextInLine(claim) => self.on_next_in_line(claim),
            Event::Capacity { claim, in_use } => self.report_capacity(claim, in_use),
            Event::Parked(claim, reason) => Arc::clone(self).park(claim, reason),
            Event::Symptom(name, symptom) => {
                self.overloads.on_symptom(&name, symptom, &self.runtime)
            }
        }
    }

    /// Reports an engine's event about a claim to the observers.
    fn report(self: &Arc<Driver>, claim: ClaimId, kind: EventKind) {
        if let Some(queue) = self.queue_of(claim) {
            self.step(&queue, |step| step.report_claim(claim, kind));
        }
    }

    /// Reports to the observers that a claim expects a different number of permits than the
    /// resource has. The caller may hold the mutex of a queue or of the engine.
    fn report_capacity(&self, claim: ClaimId, in_use: u32) {
        if let Some(queue) = self.queue_of(claim) {
            let wanted = queue.spec.permits.capacity();
            let resource = queue.spec.resource.clone();
            let elapsed = Duration::ZERO;
            let release_latency = None;
            let kind = EventKind::Capacity { in_use, wanted };
            let event = LockEvent {
                resource,
                claim,
                elapsed,
                release_latency,
                kind,
            };

            self.observers.report_capacity(event, self.runtime.now());
        }
    }

    /// Returns false if the client is shut down.
    fn register_claim(&self, claim: ClaimId, queue: &Arc<LockQueue>) -> bool {
        let mut live_claims = self.live_claims.locked();
        let is_open = !self.is_shut_down.load(Ordering::Relaxed);
        if is_open {
            live_claims.insert(claim, Arc::clone(queue));
        }
        is_open
    }

    /// `was_ending` is true if the claim is counted in `ending_claims`.
    fn remove_claim(&self, claim: ClaimId, was_ending: bool) {
        self.live_claims.locked().remove(&claim);
        self.engine.forget(claim);
        if was_ending {
            self.ending_claims.fetch_sub(1, Ordering::Relaxed);
        }
        self.idle.notify_waiters();
    }

    /// Runs a call that belongs to none of this client's claims, such as an inspection, on the
    /// driver thread. `call` receives the deadline, which is `timeout` from now.
    pub(crate) async fn call<T, F>(
        &self,
        timeout: Duration,
        call: impl FnOnce(Instant) -> F,
    ) -> Result<T, Error>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        let deadline = self.runtime.now() + timeout;
        let reply = call(deadline);
        let runtime = self.runtime.clone();

        let reply = self.runtime.spawn_with_output(async move {
            runtime
                .timeout_at(deadline, reply)
                .await
                .unwrap_or_else(|| Err(Error::unanswered()))
        });
        reply.await.unwrap_or_else(|| Err(shutdown_error()))
    }

    pub(crate) fn client_id(&self) -> u64 {
        self.client_id
    }

    pub(crate) fn client_info(&self) -> &ClientInfo {
        &self.client_info
    }

    /// Rejects all new claims, and returns the queues of the existing ones.
    fn begin_shutdown(&self) -> Vec<Arc<LockQueue>> {
        let live_claims = self.live_claims.locked();
        self.is_shut_down.store(true, Ordering::Relaxed);
        self.on_shutdown.notify_waiters();

        // Several claims may share a queue. Duplicates are removed with a set, because sorting by
        // address would make the order differ between two runs of a simulation.
        let mut seen = FxHashSet::default();
        live_claims
            .values()
            .filter(|queue| seen.insert(Arc::as_ptr(queue)))
            .cloned()
            .collect()
    }

    /// Rejects new claims, releases existing ones even if tasks use them, and awaits the replies.
    pub(crate) async fn release_all(self: &Arc<Driver>) {
        let queues = self.begin_shutdown();
        // Cancel the waits first. Otherwise a release could grant the lock to another waiter of
        // this client, which is shutting down.
        for queue in &queues {
            self.step(queue, |step| {
                step.state
                    .machine
                    .end_waits(step.now, &Failed::Error(shutdown_error()))
            });
        }

        for queue in &queues {
            queue
                .holds()
                .iter()
                .for_each(|hold| hold.announce_release());
            self.step(queue, |step| step.release_all());
        }

        self.wait_idle().await;
    }

    /// How much longer the unfinished releases of a shutdown can still start their `min_hold`
    /// cooldowns. A release can do so only until its lease expires.
    pub(crate) fn cooldown_time_left(self: &Arc<Driver>) -> Duration {
        let due = |queue: &Arc<LockQueue>| self.step(queue, |step| step.cooldown_due());
        // The shutdown has already begun, so this call only returns the queues.
        let latest = self.begin_shutdown().iter().filter_map(due).max();
        latest.map_or(Duration::ZERO, |due| due.since(self.runtime.now()))
    }

    /// Waits until no release is in flight.
    pub(crate) async fn wait_idle(&self) {
        loop {
            // Register before checking, so that the end of the last release is not missed.
            let mut idle = std::pin::pin!(self.idle.notified());
            idle.as_mut().enable();
            if self.ending_claims.load(Ordering::Relaxed) == 0 {
                return;
            }
            idle.await;
        }
    }
}

impl fmt::Debug for Driver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Driver")
            .field("engine", &self.engine)
            .finish_non_exhaustive()
    }
}

fn shutdown_error() -> Error {
    Error::unavailable("the client was shut down")
}
