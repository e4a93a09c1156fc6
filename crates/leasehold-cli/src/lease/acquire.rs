//! Acquires a lock for a command: connects, waits, reports the holder, and aborts on a signal.
//!
//! `run`, `elect` and `acquire` use it. After a long wait, it publishes a *notice* in the store. That
//! tells monitors a *blocked* waiter, which does nothing else meanwhile, from a *standby* such as a
//! candidate of `elect`, for which a long wait is normal.

use super::lock::{CapacityWarning, build_lock};
use super::pool::PoolRequest;
use crate::args::options::{LockOptions, Wait, WaitOptions};
use crate::os::now;
use crate::os::signals::{self, Signals};
use crate::output::exit::{self, Code};
use crate::output::fault::Fault;
use crate::output::invisible::is_invisible;
use crate::output::stderr::print_message;
use crate::output::view;
use crate::store::Store;
use crate::store::client::{disconnect, timeout_after_pause};
use crate::store::outages::OutageReporter;
use crate::store::unreached::UnreachedWarning;
use leasehold::internal::{
    Caller, CallerFacts, FirstPause, HoldRef, Notice, OuterRuns, PoolMembers, slow_lookup,
};
use leasehold::{
    Client, ClientBuilder, ClientInfo, Durability, Error, ErrorKind, EventKind, Guard, Inspection,
    Instant, Lock, LockEvent, Observer,
};
use std::convert::Infallible;
use std::error::Error as _;
use std::future::pending;
use std::io::{self, ErrorKind as IoKind};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::{sleep, timeout};

const WAIT_MESSAGE_DELAY: Duration = Duration::from_millis(300);

/// How often a wait checks whether to report to monitors that it is blocked. It does if it keeps
/// other locks held: its own, or those of an outer run that waits for it.
const BLOCKED_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// How long any other wait lasts before it does.
const BLOCKED_NOTICE_DELAY: Duration = Duration::from_mins(1);

/// How far a request to an unresponsive store may exceed `--wait`. Client shutdown adds 200 ms.
const MAX_OVERRUN: Duration = Duration::from_millis(600);

/// Replaces [`MAX_OVERRUN`] for a pool, whose last round over the members may itself take 500 ms.
const MAX_POOL_OVERRUN: Duration = Duration::from_millis(1100);

/// Bounds the lookup of the holder after the wait has timed out.
const INSPECT_TIMEOUT: Duration = Duration::from_millis(300);

/// With less time left, a further lock gets one attempt, since a timeout could precede the reply.
const MIN_WAIT_TIME: Duration = Duration::from_millis(100);

/// How a command acquires its locks.
#[derive(Debug)]
pub struct LockRequest {
    /// The kind and the policy of each lock.
    pub lock: LockOptions,
    /// The members, if the name is that of a pool (`--any`).
    pub members: Option<Vec<String>>,
    /// How many of them are acquired (`--count`).
    pub count: usize,
    /// How long to wait.
    pub waiting: WaitOptions,
    /// The program name that others see for the holder.
    pub program: String,
    /// True if a `--min-hold` cooldown is cancelled first (`--reopen`).
    pub skips_cooldown: bool,
    /// True for `elect`, which waits as a standby and campaigns again after a loss.
    pub is_candidate: bool,
    /// True if only errors are printed.
    pub quiet: bool,
}

/// The one client of a command, for all its locks. It connects on first use.
#[derive(Debug)]
pub struct LockClient<'a> {
    request: &'a LockRequest,
    /// The store.
    pub store: &'a Store,
    /// Reports outages of the store to the user.
    pub outages: Arc<OutageReporter>,
    client: Option<Client>,
    /// The start of the wait, which all locks share.
    started: Instant,
    /// The deadline of the latest acquire.
    deadline: Instant,
    /// The pause of the store that connecting waits for.
    pub first_pause: FirstPause,
    observer: Arc<FailureObserver>,
    /// The failed requests that must end the wait, which the library would otherwise retry.
    fatal: UnboundedReceiver<Error>,
    /// The locks that it has acquired so far.
    holds: Vec<HoldRef>,
}

impl<'a> LockClient<'a> {
    /// Starts the wait, without connecting.
    pub fn new(request: &'a LockRequest, store: &'a Store) -> LockClient<'a> {
        let outages = Arc::new(OutageReporter::new(store, request.quiet));
        let (sender, fatal) = unbounded_channel();
        let observer = Arc::new(FailureObserver {
            outages: Arc::clone(&outages),
            fatal: sender,
        });

        let started = now();
        let deadline = Instant::FAR;
        LockClient {
            request,
            store,
            outages,
            client: None,
            started,
            deadline,
            first_pause: FirstPause::default(),
            observer,
            fatal,
            holds: Vec::new(),
        }
    }

    /// Acquires the lock `name`, or members of that pool. After an error, [`LockClient::abort`]
    /// completes the withdrawal.
    ///
    /// # Errors
    /// [`exit::BUSY`] if other clients held the lock until the timeout, or another [`Fault`].
    pub async fn acquire(&mut self, name: &str, signals: &Signals) -> Result<Vec<Guard>, Fault> {
        // Invisible characters get their own warning when the arguments are parsed.
        let trimmed = name.trim_matches(|c: char| c.is_whitespace() && !is_invisible(c));
        // `cmd.exe` keeps single quotes, and env files keep both kinds.
        let unquoted = ['\'', '"']
            .iter()
            .find_map(|q| name.strip_prefix(*q)?.strip_suffix(*q));
        let (cause, intended) = unquoted.map_or(("white space surrounds", trimmed), |intended| {
            ("quotes surround", intended)
        });
        if intended != name {
            print_message(format_args!(
                "warning: {cause} the name, so this is a different lock from {intended}"
            ));
        }

        // A single attempt has no timeout here, since a distant store replies late.
        let is_one_attempt = self.request.waiting.wait == Wait::For(Duration::ZERO);
        let time_left = if is_one_attempt {
            None
        } else {
            self.time_left()
        };
        // The library ends the wait at `--wait` itself. This later deadline only stops a request
        // that an unresponsive store never answers.
        let overrun = match self.request.members {
            Some(_) => MAX_POOL_OVERRUN,
            None => MAX_OVERRUN,
        };
        self.deadline = time_left.map_or(Instant::FAR, |left| now() + left + overrun);

        let caller = self.caller();
        let with_timeout = async {
            let limit = self.deadline.since(now());
            let first_pause = self.first_pause.clone();
            timeout_after_pause(limit, &first_pause, self.connect_and_acquire(name, &caller))
                .await
                .unwrap_or_else(|| Err(self.timeout_fault(name)))
        };
        let warn = |warning| print_message(format_args!("warning: {warning}"));
        let guards = unless_signalled(signals, caller.with_warnings(with_timeout, warn)).await?;

        self.holds
            .extend(guards.iter().map(|guard| guard.hold_ref(true)));
        Ok(guards)
    }

    fn caller(&self) -> Caller {
        let caller = Caller::command();
        let latest = self.holds.iter().rev().take(CallerFacts::MAX_HOLDS);
        caller.describe(CallerFacts {
            is_certain: !self.request.is_candidate,
            blocks_main_thread: true,
            // A command says at once what it waits for.
            is_standby: true,
            holds: latest.cloned().collect(),
        });
        caller
    }

    /// Acquires the lock `name`, or members of the pool `name`.
    async fn connect_and_acquire(
        &mut self,
        name: &str,
        caller: &Caller,
    ) -> Result<Vec<Guard>, Fault> {
        let request = self.request;
        // A run may have several locks. The client connects for the first one.
        let is_first = self.client.is_none();
        let client = self.connect(name).await?;
        let lock = build_lock(&client, name, &request.lock)?;
        let lock = lock.full_ttl(true).for_caller(caller);
        self.print_lock_warnings(&client, name, is_first);

        if let Some(members) = &request.members {
            return self.wait_for_members(&client, name, members, caller).await;
        }

        if request.skips_cooldown {
            client.reopen(name).await?;
        }
        match self.wait_for_lock(&client, name, &lock, is_first).await? {
            Some(guard) => Ok(vec![guard]),
            None => Err(busy_fault(&client, name).await),
        }
    }

    /// The warning about cooldowns concerns all locks of a run, so only the first one prints it.
    fn print_lock_warnings(&self, client: &Client, name: &str, is_first: bool) {
        if let Some(warning) = client.lock_warning(name)
            && self.request.members.is_none()
        {
            print_message(format_args!("warning: {warning}"));
        }

        let options = &self.request.lock;
        let cooldown = options.min_hold.unwrap_or_default().max(options.lock_delay);
        if let Some(warning) = client.cooldown_warning(cooldown)
            && is_first
        {
            print_message(format_args!("warning: {warning}"));
        }
    }

    /// Returns `None` if other clients hold the lock until the timeout.
    async fn wait_for_lock(
        &mut self,
        client: &Client,
        name: &str,
        lock: &Lock,
        is_first: bool,
    ) -> Result<Option<Guard>, Fault> {
        let request = self.request;

        // Discard the failures of an earlier lock, which was granted after all.
        while self.fatal.try_recv().is_ok() {}

        let is_too_short = |left| !is_first && left < MIN_WAIT_TIME;
        let time_left = self.time_left();
        let acquiring = async {
            match time_left {
                None => lock.acquire().await.map(Some),
                Some(left) if is_too_short(left) => lock.acquire_timeout(Duration::ZERO).await,
                Some(left) => lock.acquire_timeout(left).await,
            }
        };

        tokio::select! {
            granted = report_wait(request, self.store, name, client, acquiring) => Ok(granted?),
            never = post_blocked(client, !is_first), if !request.is_candidate => match never {},
            Some(error) = self.fatal.recv() => Err(error.into()),
        }
    }

    async fn wait_for_members(
        &mut self,
        client: &Client,
        name: &str,
        members: &[String],
        caller: &Caller,
    ) -> Result<Vec<Guard>, Fault> {
        let request = self.request;
        let pool = PoolRequest {
            name,
            members: PoolMembers::new(name, members)?,
            count: request.count,
            options: &request.lock,
            skips_cooldown: request.skips_cooldown,
            caller,
        };
        let reporting = async {
            sleep(WAIT_MESSAGE_DELAY).await;
            if !request.quiet {
                pool.print_wait(client).await;
            }
            pending::<Infallible>().await
        };

        tokio::select! {
            granted = pool.acquire(client, self.time_left()) => Ok(granted?.into_guards()),
            never = reporting => match never {},
            Some(error) = self.fatal.recv() => Err(error.into()),
        }
    }

    /// Returns the client, to acquire `name`. If the store is down, retries while the wait lasts.
    ///
    /// # Errors
    /// The error of [`Client::connect`] from the last attempt that completed.
    pub async fn connect(&mut self, name: &str) -> Result<Client, Fault> {
        if let Some(client) = &self.client {
            return Ok(client.clone());
        }

        let warning = UnreachedWarning::new(self.store, self.time_left());
        let client = tokio::select! {
            connected = self.connect_with_retries(name, &warning) => connected?,
            never = warning.print_when_due() => match never {},
        };

        warning.on_connected();
        self.print_store_warnings(&client);
        Ok(self.client.insert(client).clone())
    }

    async fn connect_with_retries(
        &self,
        name: &str,
        warning: &UnreachedWarning,
    ) -> Result<Client, Fault> {
        let mut backoff = Duration::from_millis(100);
        let mut attempt_timeout = Duration::MAX;
        let mut last_error = None;

        loop {
            let is_first = last_error.is_none();
            let connecting = self.store.connect_with(self.builder());
            let attempt = timeout_after_pause(attempt_timeout, &self.first_pause, connecting).await;
            let error = match (attempt, last_error) {
                (Some(Ok(client)), _) => return Ok(client),

                // After a timeout, the error of the previous attempt says more about the cause.
                (Some(Err(error)), _) | (None, Some(error)) => error,
                (None, None) => return Err(self.timeout_fault(name)),
            };

            let time_left = self.time_left().unwrap_or(Duration::MAX);
            let is_transient = error.kind() == ErrorKind::Unavailable && !is_fatal(&error);
            if !is_transient || time_left.is_zero() {
                return Err(error.into());
            }

            warning.on_failure(&error);
            if is_first && !self.request.quiet {
                let reason = Fault::from(error.clone()).message;
                print_message(format_args!("waiting for the store: {reason}"));
            }

            sleep(backoff.min(time_left)).await;
            // The next attempt gets the rest of the wait and half of `MAX_OVERRUN`. So even one
            // that starts at the timeout has some time, and ends before the deadline in `acquire`.
            attempt_timeout = time_left
                .saturating_sub(backoff)
                .saturating_add(MAX_OVERRUN / 2);
            last_error = Some(error);
            backoff = (backoff * 2).min(Duration::from_secs(2));
        }
    }

    fn builder(&self) -> ClientBuilder {
        Client::builder()
            .label(self.request.waiting.label.clone())
            .program(self.request.program.clone())
            .first_pause(self.first_pause.clone())
            .observer(self.observer.clone())
            .observer(Arc::new(CapacityWarning::default()))
    }

    /// Prints each warning only once, since `elect` connects again for each term.
    fn print_store_warnings(&self, client: &Client) {
        for warning in client.warnings() {
            self.store.warn_once(&warning);
        }
    }

    /// Returns the time that counts against `--wait` so far.
    pub fn waited(&self) -> Duration {
        now().since(self.started)
    }

    /// Returns the time until `--wait` elapses; `None` if it is unlimited.
    pub fn time_left(&self) -> Option<Duration> {
        match self.request.waiting.wait {
            Wait::Forever => None,
            Wait::For(wait) => Some(wait.saturating_sub(self.waited())),
        }
    }

    /// Returns the fault for a store that did not respond before the timeout.
    pub fn timeout_fault(&self, name: &str) -> Fault {
        let reason = self.store.silence_reason(slow_lookup());
        let message = format!("{name} was not granted: {reason}");
        Fault {
            code: exit::UNAVAILABLE,
            message,
        }
    }

    /// Returns the client if it is connected.
    pub fn connected_client(&self) -> Option<&Client> {
        self.client.as_ref()
    }

    /// Disconnects. That releases all locks that are still held.
    pub async fn disconnect(self) {
        if let Some(client) = self.client {
            disconnect(client).await;
        }
    }

    /// Disconnects after a failed acquire, within its timeout.
    pub async fn abort(self) {
        // The claim's withdrawal from the queue was sent, and its reply changes nothing. So wait
        // for it only until the deadline of the acquire, or for about 70 ms if that has passed.
        let _ = timeout(
            self.deadline.since(now()).max(MAX_OVERRUN / 9),
            self.disconnect(),
        )
        .await;
    }
}

/// Returns the fault for a lock that other clients held until the timeout.
async fn busy_fault(client: &Client, name: &str) -> Fault {
    // The holder only improves the message, so a failed lookup does not change the exit code.
    let reason = match timeout(INSPECT_TIMEOUT, client.inspect(name)).await {
        Ok(Ok(inspection)) => view::holder_text(&inspection),
        _ => "held by another client".into(),
    };
    Fault::new(exit::BUSY, format!("{name} was not granted: {reason}"))
}

/// Awaits `work`, unless a terminating signal arrives. A result that is ready takes precedence.
///
/// # Errors
/// The error of `work`, or a fault that names the signal.
pub async fn unless_signalled<T>(
    signals: &Signals,
    work: impl Future<Output = Result<T, Fault>>,
) -> Result<T, Fault> {
    tokio::select! {
        biased;
        result = work => result,
        signal = signals.next_terminating() => {
            let message = format!("the wait was cancelled by {}", signals::name(signal.signal));
            Err(Fault { code: Code::from_received(signal), message })
        }
    }
}

/// Reports outages of the store, and forwards fatal errors to the waiting acquire.
#[derive(Debug)]
struct FailureObserver {
    outages: Arc<OutageReporter>,
    fatal: UnboundedSender<Error>,
}

impl Observer for FailureObserver {
    fn on_event(&self, event: &LockEvent) {
        match event.kind() {
            EventKind::RequestFailed(error) if is_fatal(error) => {
                // After the wait, the receiver is gone.
                let _ = self.fatal.send(error.clone());
            }
            EventKind::RequestFailed(error) | EventKind::RenewalFailed(error) => {
                self.outages.on_failure(error)
            }
            EventKind::Granted(_) | EventKind::Renewed | EventKind::Waiting { .. } => {
                self.outages.on_reply()
            }
            _ => {}
        }
    }
}

/// True if waiting cannot help: this host's disk is full (and the command may be the one that would
/// free space), or this process is out of file descriptors.
fn is_fatal(error: &Error) -> bool {
    std::iter::successors(error.source(), |error| (*error).source())
        .filter_map(|error| error.downcast_ref::<io::Error>())
        .any(|error| {
            matches!(error.kind(), IoKind::StorageFull | IoKind::QuotaExceeded)
                || error.raw_os_error() == Some(crate::os::TOO_MANY_FILES)
        })
}

/// Awaits `work`. Prints the holder of the lock if that takes a while.
async fn report_wait<T>(
    request: &LockRequest,
    store: &Store,
    name: &str,
    client: &Client,
    work: impl Future<Output = T>,
) -> T {
    let reporting = async {
        sleep(WAIT_MESSAGE_DELAY).await;
        if !request.quiet {
            let inspection = client
                .inspect(name)
                .await
                .map(|inspection| wait_reason(request, store, &inspection));
            print_message(format_args!(
                "waiting for {name}: {}",
                inspection.unwrap_or_else(|error| Fault::from(error).message)
            ));
        }
        pending::<Infallible>().await
    };

    tokio::select! {
        output = work => output,
        never = reporting => match never {},
    }
}

/// Notifies monitors after a while, and until dropped, that this waiter is blocked, not a standby.
async fn post_blocked(client: &Client, has_locks: bool) -> Infallible {
    let deadline = now() + BLOCKED_NOTICE_DELAY;
    let blocks_run = || OuterRuns::of_this_process().is_some_and(|runs| runs.await_process());
    loop {
        sleep(BLOCKED_CHECK_INTERVAL).await;
        if has_locks || blocks_run() || now() >= deadline {
            break;
        }
    }

    let _posted = client.publish_notice(Notice::Blocked).await;
    pending().await
}

/// Describes what the claim waits for: the holder, or the confirmation of a durable grant.
fn wait_reason(request: &LockRequest, store: &Store, lock: &Inspection) -> String {
    let this_process = ClientInfo::this_process(None);
    let is_own =
        |client: &ClientInfo| client.pid == this_process.pid && client.host == this_process.host;
    // If no other process holds the lock, the wait can only be for the grant to become durable.
    let is_free = lock
        .holders
        .iter()
        .all(|holder| holder.client_info().is_some_and(is_own));

    // Sentinel and Cluster also wait without the option.
    let is_unconfirmed = store.url().scheme().is_redis() && !lock.holders.is_empty();
    let has_url_replicas = store.url().waits_for_replicas() || is_unconfirmed;
    let too_few_replicas = "too few replicas have confirmed it";

    match request.lock.durability() {
        Durability::Replicas(_) if is_free => too_few_replicas.into(),
        Durability::Server if is_free && has_url_replicas => too_few_replicas.into(),
        Durability::Fsync if is_free => "the server's disk does not have it yet".into(),
        _ => view::holder_text(lock),
    }
}
