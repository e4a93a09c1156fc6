//! The tasks of a worker: they acquire, hold and release locks, and report what they see.
//!
//! Each task of a `leasehold verify` worker has a `Role`, and repeats the attempts that `choices`
//! draws for it. It sends each hold to the supervisor, and also each *disturbance*: a slow or
//! failed request, which may excuse a lost lock.

use super::choices::{Attempt, Choices, Patience, Role};
use super::history::{Cause, Disturbance, Hold, HoldEnding, HoldKind};
use super::messages::{AttemptCounts, Stage, WorkerMessage};
use super::plan::Plan;
use crate::os::child_process::ProcessLink;
use crate::os::{self, json_lines};
use futures_util::future::join_all;
use leasehold::internal::ErrorCause;
use leasehold::{Client, Error, ErrorKind, Guard, Instant, Lock, LockSet, LossReason};
use std::cell::{Cell, RefCell};
use std::io::Write;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// All processes start their attempts at multiples of this. Each client then sends many requests as
/// one batch, and the batches of different clients meet in the store.
const BURST_INTERVAL: Duration = Duration::from_millis(25);

/// How often a holder looks at its guard.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Sends a worker's records to the supervisor.
#[derive(Debug)]
pub struct Reporter {
    socket: ProcessLink,
    counts: RefCell<AttemptCounts>,
}

impl Reporter {
    /// Returns a reporter that writes to a blocking socket.
    pub fn new(socket: ProcessLink) -> Reporter {
        Reporter {
            socket,
            counts: RefCell::default(),
        }
    }

    /// Blocks until the message is in the socket, where it survives a kill of this process.
    pub fn send(&self, message: &WorkerMessage) {
        // After an error the supervisor is gone, which ends this worker.
        let _ = (&self.socket).write_all(&json_lines::encode(message));
    }

    /// Reports a disturbance that has lasted until now.
    pub fn send_disturbance(&self, cause: Cause, from: Instant) {
        self.send(&WorkerMessage::Disturbed(Disturbance {
            cause,
            pid: std::process::id(),
            from_ns: from.as_nanos(),
            until_ns: os::now().as_nanos(),
        }));
    }

    /// Reports any error but an outage or a loss. A loss is expected too: a set fails with `Lost`
    /// if its process is paused while it waits for another of its locks.
    pub fn send_error(&self, error: &Error) {
        let message = format!("{error:?}");
        if error
            .all_causes()
            .any(|cause| cause == ErrorCause::ConnectionLimit)
        {
            self.send(&WorkerMessage::OutOfConnections(message));
        } else if !matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Lost) {
            self.send(&WorkerMessage::Failed(message));
        }
    }

    /// Reports the attempts that were counted since the last call.
    pub fn send_counts(&self) {
        self.send(&WorkerMessage::Attempted(self.counts.take()));
    }
}

/// What the tasks of one worker share.
pub struct Tasks {
    plan: Plan,
    client: Client,
    reporter: Rc<Reporter>,
    stage: watch::Receiver<Stage>,
    started: Instant,
    /// When the rate allows the next attempt.
    next_turn: Cell<Instant>,
    /// When the last probe failed, unless one has succeeded since.
    last_failure: Cell<Option<Instant>>,
}

/// The result of an acquire without an error.
enum Acquired {
    Guards(Vec<Guard>),
    Nothing,
    Cancelled,
}

impl Tasks {
    /// Returns the shared state of a load that counts its time from `started`.
    pub fn new(
        plan: Plan,
        client: Client,
        reporter: Rc<Reporter>,
        stage: watch::Receiver<Stage>,
        started: Instant,
    ) -> Tasks {
        Tasks {
            plan,
            client,
            reporter,
            stage,
            started,
            next_turn: Cell::new(started),
            last_failure: Cell::new(None),
        }
    }

    /// Runs one task until the load stops.
    pub async fn run(self: Rc<Tasks>, role: Role, mut choices: Choices) {
        let mut backoff = Duration::ZERO;
        while self.is_running() {
            if matches!(role, Role::Contender | Role::Sprinter) {
                self.sleep_while_running(self.reserve_turn()).await;
            }

            if self.is_running() {
                let pool = self.plan.pool(os::now().since(self.started));
                let attempt = choices.attempt(&self.plan, role, pool);
                backoff = if self.execute(&attempt, role).await {
                    Duration::ZERO
                } else {
                    (backoff * 2).clamp(self.plan.load.ttl / 4, self.plan.load.ttl * 4)
                };
            }

            match role {
                // Hundreds of tasks that retry at once would keep a slow store overloaded.
                Role::Sprinter if !backoff.is_zero() => self.sleep_while_running(backoff).await,
                Role::Contender | Role::Sprinter => {}
                Role::LongHolder => self.sleep_while_running(self.plan.delay_limit()).await,
                Role::Probe => self.sleep_while_running(self.plan.load.ttl / 8).await,
            }
        }
    }

    /// Returns how long the next attempt must wait to keep to the rate.
    fn reserve_turn(&self) -> Duration {
        let load = self.plan.load;
        let now = os::now();
        let turn = self.next_turn.get().max(now);
        let spacing = Duration::from_secs(load.processes.into()) / load.rate;
        self.next_turn.set(turn + spacing);

        let interval_ns = BURST_INTERVAL.as_nanos() as u64;
        Instant::from_nanos(turn.as_nanos().next_multiple_of(interval_ns)).since(now)
    }

    /// Returns false if the acquire ended in an error.
    async fn execute(&self, attempt: &Attempt, role: Role) -> bool {
        let requested = os::now();
        let result = self.acquire(attempt).await;

        // Only a non-blocking attempt on one lock waits for nothing but the store, so only its
        // delay or error shows a disturbance. A short timeout can end in an error on a healthy
        // store.
        let is_probe = attempt.patience == Patience::TryOnce && attempt.kind != HoldKind::Set;
        let is_slow = os::now().since(requested) > self.plan.delay_limit();
        if is_probe && (is_slow || result.is_err()) {
            self.reporter.send_disturbance(Cause::Store, requested);
        }

        // The local queue can find a lock busy without asking the store.
        if is_probe && !attempt.uses_local_queue {
            self.track_outage(result.is_err());
        }

        match result {
            Ok(Acquired::Guards(guards)) => {
                let holds = guards.into_iter().map(|guard| {
                    let hold = self.describe(attempt, &guard, requested);
                    self.hold(guard, hold, attempt.hold_for, role)
                });
                join_all(holds).await;
            }
            Ok(Acquired::Nothing) if attempt.patience == Patience::TryOnce => {
                self.reporter.counts.borrow_mut().busy += 1;
            }
            Ok(Acquired::Nothing) => self.reporter.counts.borrow_mut().timed_out += 1,
            Ok(Acquired::Cancelled) => self.reporter.counts.borrow_mut().cancelled += 1,
            Err(error) => {
                self.reporter.counts.borrow_mut().failed += 1;
                self.reporter.send_error(&error);
                return false;
            }
        }
        true
    }

    /// An outage lasts until the next success, however fast its requests fail. It is reported in
    /// pieces, since this process may be killed before it ends.
    fn track_outage(&self, has_failed: bool) {
        if let Some(previous) = self.last_failure.replace(has_failed.then(os::now)) {
            self.reporter.send_disturbance(Cause::Store, previous);
        }
    }

    async fn acquire(&self, attempt: &Attempt) -> Result<Acquired, Error> {
        let request = self.request(attempt);
        let guards = match attempt.patience {
            Patience::TryOnce | Patience::TimeOut(_) => request.await?,
            Patience::Cancel(delay) => match timeout(delay, request).await {
                Ok(result) => result?,
                Err(_) => return Ok(Acquired::Cancelled),
            },
            Patience::Wait => tokio::select! {
                result = request => result?,
                () = self.stopped() => return Ok(Acquired::Cancelled),
            },
        };
        Ok(guards.map_or(Acquired::Nothing, Acquired::Guards))
    }

    async fn request(&self, attempt: &Attempt) -> Result<Option<Vec<Guard>>, Error> {
        let lock = self.lock(attempt, attempt.locks[0])?;
        let guard = match (attempt.kind, attempt.patience) {
            (HoldKind::Set, _) => return self.request_set(attempt).await,
            (HoldKind::Election, _) => {
                let election = self.client.election(lock.resource().as_str())?;
                let election = election.with(|mutex| self.configure(mutex, attempt));
                Some(election.campaign().await?)
            }
            (_, Patience::TryOnce) => lock.try_acquire().await?,
            (_, Patience::TimeOut(limit)) => lock.acquire_timeout(limit).await?,
            (_, Patience::Wait | Patience::Cancel(_)) => Some(lock.acquire().await?),
        };
        Ok(guard.map(|guard| vec![guard]))
    }

    async fn request_set(&self, attempt: &Attempt) -> Result<Option<Vec<Guard>>, Error> {
        let locks = attempt
            .locks
            .iter()
            .map(|number| self.lock(attempt, *number));
        let set = LockSet::new(locks.collect::<Result<Vec<Lock>, Error>>()?)?;

        let guards = match attempt.patience {
            Patience::TryOnce => set.try_acquire().await?,
            Patience::TimeOut(limit) => set.acquire_timeout(limit).await?,
            Patience::Wait | Patience::Cancel(_) => Some(set.acquire().await?),
        };

        // The clones keep the locks when the set is dropped.
        Ok(guards.map(|set| set.guards().to_vec()))
    }

    fn lock(&self, attempt: &Attempt, number: u64) -> Result<Lock, Error> {
        let name = self.plan.name(number);
        let lock = match attempt.kind {
            HoldKind::Mutex | HoldKind::Set | HoldKind::Election => self.client.mutex(name)?,
            HoldKind::Read => self.client.rw_lock(name)?.read(),
            HoldKind::Write => self.client.rw_lock(name)?.write(),
            HoldKind::Semaphore => {
                let semaphore = self.client.semaphore(name, attempt.capacity)?;
                semaphore.permits(attempt.permits)
            }
        };
        Ok(self.configure(lock, attempt))
    }

    fn configure(&self, lock: Lock, attempt: &Attempt) -> Lock {
        lock.ttl(self.plan.load.ttl)
            .local_queue(attempt.uses_local_queue)
    }

    /// Returns the record of a hold that starts now.
    fn describe(&self, attempt: &Attempt, guard: &Guard, requested: Instant) -> Hold {
        let is_this_lock = |number: &u64| self.plan.name(*number) == guard.resource().as_str();
        let lock = attempt.locks.iter().copied().find(is_this_lock);
        let now_ns = os::now().as_nanos();

        Hold {
            pid: std::process::id(),
            lock: lock.expect("a guard belongs to a lock of its attempt"),
            kind: attempt.kind,
            permits: attempt.permits,
            capacity: attempt.capacity,
            token: guard.token().as_u64(),
            may_be_handed_off: attempt.uses_local_queue,
            requested_ns: requested.as_nanos(),
            from_ns: now_ns,
            until_ns: now_ns,
            is_renewed: false,
            ending: HoldEnding::Released,
        }
    }

    async fn hold(&self, guard: Guard, mut hold: Hold, duration: Duration, role: Role) {
        let end = Instant::from_nanos(hold.from_ns) + duration;
        let first_deadline = guard.deadline();
        let mut reported_deadline = None;

        loop {
            // The clock is read first, so the guard was held at `now` if it still is afterwards.
            let now = os::now();
            if guard.remaining().is_zero() {
                record_loss(&guard, &mut hold).await;
                break;
            }

            let deadline = guard.deadline();
            hold.until_ns = now.as_nanos();
            hold.is_renewed = deadline > first_deadline;
            if now >= end || !self.is_running() {
                break;
            }

            // Report each new deadline: if this process is killed, the hold counts until the last.
            if role == Role::LongHolder && reported_deadline != Some(deadline) {
                reported_deadline = Some(deadline);
                self.reporter.send(&WorkerMessage::Holding(Hold {
                    until_ns: deadline.as_nanos(),
                    ending: HoldEnding::Killed,
                    ..hold
                }));
            }
            sleep(end.since(now).min(CHECK_INTERVAL)).await;
        }

        // If the release came first, a kill in between would look like an overlap.
        self.reporter.send(&WorkerMessage::Ended(hold));

        let released = os::now();
        if let Err(error) = guard.release().await {
            self.reporter.send_error(&error);
            // The release of a lost lock gives up early, even on a healthy store.
            if hold.ending == HoldEnding::Released {
                self.reporter.send_disturbance(Cause::Store, released);
            }
        }
    }

    async fn sleep_while_running(&self, duration: Duration) {
        let _ = timeout(duration, self.stopped()).await;
    }

    async fn stopped(&self) {
        // An error means that the supervisor is gone.
        let mut stage = self.stage.clone();
        let _ = stage.wait_for(|stage| *stage == Stage::Stop).await;
    }

    fn is_running(&self) -> bool {
        *self.stage.borrow() != Stage::Stop && self.stage.has_changed().is_ok()
    }
}

/// Records how a lost hold ended. One that expired counts until its deadline, even if its process
/// was paused at that time.
async fn record_loss(guard: &Guard, hold: &mut Hold) {
    let reason = guard.lost().await;
    let deadline = guard.deadline();

    if os::now() < deadline {
        hold.ending = HoldEnding::Dropped;
        return;
    }

    hold.ending = HoldEnding::Expired;
    if reason == LossReason::Expired {
        hold.until_ns = deadline.as_nanos();
    }
}
