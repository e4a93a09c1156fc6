//! Acquires a lock for a command: connects, waits, reports the holder, and aborts on a signal.

use super::lock::{CapacityWarning, lock};
use super::nested;
use crate::args::options::{LockOptions, Wait, WaitOptions};
use crate::os::now;
use crate::os::signals::{self, Signals};
use crate::output::exit::{self, Code};
use crate::output::fault::Fault;
use crate::output::stderr::print_message;
use crate::output::view;
use crate::store::Store;
use crate::store::client::disconnect;
use crate::store::notices::MOST_NOTICES;
use crate::store::outages::Outages;
use leasehold::{
    Client, ClientBuilder, ClientInfo, Durability, Error, ErrorKind, Guard, HoldPolicy, Inspection,
    Instant, Notice, Observed, Observer, What,
};
use std::convert::Infallible;
use std::error::Error as _;
use std::future::pending;
use std::io::{self, ErrorKind as IoKind};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::{sleep, timeout};

const WORTH_A_WORD: Duration = Duration::from_millis(300);

/// When a wait is reported to monitors as blocked: if the process holds other locks, and so may be
/// deadlocked, and if it holds none.
const BLOCKED_AFTER: [Duration; 2] = [Duration::from_secs(5), Duration::from_secs(60)];

/// How often a waiting nested run checks which outer runs it blocks.
const NESTING_INTERVAL: Duration = Duration::from_secs(1);

/// How far a request to an unresponsive store may exceed `--wait`. Client shutdown adds 200 ms.
const LATE: Duration = Duration::from_millis(600);

/// Bounds the lookup of the holder after the wait has timed out.
const LAST_LOOK: Duration = Duration::from_millis(300);

/// With less time left, a further lock gets one attempt, since a timeout could precede the reply.
const SHORTEST_WAIT: Duration = Duration::from_millis(100);

/// How a command acquires its locks.
#[derive(Debug)]
pub struct LockRequest {
    /// The kind and the policy of each lock.
    pub lock: LockOptions,
    /// How long to wait.
    pub waiting: WaitOptions,
    /// The program name that others see for the holder.
    pub program: String,
    /// True if a `--min-hold` cooldown is cancelled first (`--reopen`).
    pub reopens: bool,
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
    pub outages: Arc<Outages>,
    client: Option<Client>,
    /// The start of the wait, which all locks share.
    begun: Instant,
    /// The deadline of the latest acquire.
    limit: Instant,
    observer: Arc<RequestFailures>,
    futile: UnboundedReceiver<Error>,
}

impl<'a> LockClient<'a> {
    /// Starts the wait, without connecting.
    pub fn new(request: &'a LockRequest, store: &'a Store) -> LockClient<'a> {
        let outages = Arc::new(Outages::new(store, request.quiet));
        let (sender, futile) = unbounded_channel();
        let observer = Arc::new(RequestFailures { outages: Arc::clone(&outages), futile: sender });
        let (begun, limit) = (now(), Instant::FAR);
        LockClient { request, store, outages, client: None, begun, limit, observer, futile }
    }

    /// Acquires the lock `name`. After an error, [`LockClient::abort`] completes the withdrawal.
    ///
    /// # Errors
    /// [`exit::BUSY`] if other clients held the lock until the timeout, or another [`Fault`].
    pub async fn acquire(&mut self, name: &str, signals: &Signals) -> Result<Guard, Fault> {
        let trimmed = name.trim_matches(|c: char| c.is_whitespace() || c == '\u{feff}');
        // `cmd.exe` keeps single quotes, and env files keep both kinds.
        let unquoted = ['\'', '"'].iter().find_map(|it| name.strip_prefix(*it)?.strip_suffix(*it));
        let (cause, meant) =
            unquoted.map_or(("white space surrounds", trimmed), |meant| ("quotes surround", meant));
        if meant != name && !self.request.quiet {
            print_message(format_args!(
                "warning: {cause} the name, so this is a different lock from {meant}"
            ));
        }
        // A single attempt has no timeout here, since a distant store replies late.
        let is_one_attempt = self.request.waiting.wait == Wait::For(Duration::ZERO);
        let time_left = self.time_left().filter(|_| !is_one_attempt);
        self.limit = time_left.map_or(Instant::FAR, |left| now() + left + LATE);
        let in_time = async {
            let waiting = timeout(self.limit.since(now()), self.connect_and_wait(name));
            waiting.await.unwrap_or_else(|_| Err(self.silent(name)))
        };
        unless_signalled(signals, in_time).await
    }

    async fn connect_and_wait(&mut self, name: &str) -> Result<Guard, Fault> {
        let (request, is_first) = (self.request, self.client.is_none());
        let client = self.connect(name).await?;
        let lock = lock(&client, name, &request.lock)?.full_ttl(true);
        if let Some(warning) = client.lock_warning(name).filter(|_| !request.quiet) {
            print_message(format_args!("warning: {warning}"));
        }
        if request.reopens {
            client.reopen(name).await?;
        }
        // Discard the failures of an earlier lock, which was granted after all.
        while self.futile.try_recv().is_ok() {}
        let is_too_short = |left| !is_first && left < SHORTEST_WAIT;
        let time_left = self.time_left();
        let granting = async {
            match time_left {
                None => lock.acquire().await.map(Some),
                Some(left) if is_too_short(left) => lock.acquire_timeout(Duration::ZERO).await,
                Some(left) => lock.acquire_timeout(left).await,
            }
        };
        let granted = tokio::select! {
            granted = report_wait(request, name, &client, granting) => granted?,
            never = post_blocked(&client, BLOCKED_AFTER[usize::from(is_first)]), if !request.is_candidate => match never {},
            Some(error) = self.futile.recv() => return Err(error.into()),
        };
        if let Some(guard) = granted {
            return Ok(guard);
        }
        let why = match timeout(LAST_LOOK, client.inspect(name)).await {
            Ok(Ok(inspection)) => view::holder_text(&inspection),
            _ => "held by another client".into(),
        };
        Err(Fault::new(exit::BUSY, format!("{name} was not granted: {why}")))
    }

    /// Returns the client, to acquire `name`. If the store is down, retries while the wait lasts.
    ///
    /// # Errors
    /// The error of [`Client::connect`] from the last attempt that completed.
    pub async fn connect(&mut self, name: &str) -> Result<Client, Fault> {
        if let Some(client) = &self.client {
            return Ok(client.clone());
        }
        let mut pause = Duration::from_millis(100);
        let (mut time_for_attempt, mut last) = (Duration::MAX, None);
        loop {
            let is_first = last.is_none();
            let attempt = timeout(time_for_attempt, self.store.connect_by(self.builder())).await;
            let error = match (attempt, last) {
                (Ok(Ok(client)), _) => {
                    self.warn_of_settings(&client);
                    return Ok(self.client.insert(client).clone());
                }
                (Ok(Err(error)), _) | (Err(_), Some(error)) => error,
                (Err(_), None) => return Err(self.silent(name)),
            };
            let time_left = self.time_left().unwrap_or(Duration::MAX);
            let may_pass = error.kind() == ErrorKind::Unavailable && !is_futile(&error);
            if !may_pass || time_left.is_zero() {
                return Err(error.into());
            }
            if is_first && !self.request.quiet {
                let why = Fault::from(error.clone()).message;
                print_message(format_args!("waiting for the store: {why}"));
            }
            sleep(pause.min(time_left)).await;
            // The last attempt may start at the timeout, and finishes within the margin.
            time_for_attempt = time_left.saturating_sub(pause).saturating_add(LATE / 2);
            last = Some(error);
            pause = (pause * 2).min(Duration::from_secs(2));
        }
    }

    fn builder(&self) -> ClientBuilder {
        let LockRequest { waiting, program, quiet, .. } = self.request;
        let builder = Client::builder().label(waiting.label.clone()).program(program.clone());
        let builder = builder.observer(self.observer.clone());
        if *quiet { builder } else { builder.observer(Arc::new(CapacityWarning::default())) }
    }

    /// Prints each warning only once, since `elect` connects again for each term.
    fn warn_of_settings(&self, client: &Client) {
        if !self.request.quiet {
            client.warnings().iter().for_each(|warning| self.store.warn_once(warning));
        }
    }

    /// Returns the time until `--wait` elapses; `None` if it is unlimited.
    pub fn time_left(&self) -> Option<Duration> {
        match self.request.waiting.wait {
            Wait::Forever => None,
            Wait::For(wait) => Some(wait.saturating_sub(now().since(self.begun))),
        }
    }

    /// Returns the fault for a store that did not respond before the timeout.
    pub fn silent(&self, name: &str) -> Fault {
        let message = format!("{name} was not granted: {} does not answer", self.store.title());
        Fault { code: exit::UNAVAILABLE, message }
    }

    /// Returns the client if it is connected.
    pub fn connected(&self) -> Option<&Client> {
        self.client.as_ref()
    }

    /// Disconnects. That releases all locks that are still held.
    pub async fn disconnect(self) {
        if let Some(client) = self.client {
            disconnect(client).await;
        }
    }

    /// Disconnects after a failed acquire, within its timeout.
    pub async fn give_up(self) {
        // The withdrawal was sent. Its reply changes nothing.
        let _ = timeout(self.limit.since(now()).max(LATE / 9), self.disconnect()).await;
    }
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
        answer = work => answer,
        signal = signals.end() => {
            let message = format!("the wait was cancelled by {}", signals::name(signal.signal));
            Err(Fault { code: Code::of_received(signal), message })
        }
    }
}

/// Reports outages of the store, and forwards fatal errors to the waiting acquire.
#[derive(Debug)]
struct RequestFailures {
    outages: Arc<Outages>,
    futile: UnboundedSender<Error>,
}

impl Observer for RequestFailures {
    fn saw(&self, event: &Observed) {
        match &event.what {
            What::RequestFailed(error) if is_futile(error) => {
                // After the wait, the receiver is gone.
                let _ = self.futile.send(error.clone());
            }
            What::RequestFailed(error) | What::RenewalFailed(error) => self.outages.failed(error),
            What::Granted(_) | What::Renewed | What::Waiting { .. } => self.outages.answered(),
            _ => {}
        }
    }
}

/// True if waiting cannot help: this host's disk is full (and the command may be the one that would
/// free space), or this process is out of file descriptors.
fn is_futile(error: &Error) -> bool {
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
    name: &str,
    client: &Client,
    work: impl Future<Output = T>,
) -> T {
    let reporting = async {
        sleep(WORTH_A_WORD).await;
        if !request.quiet {
            let inspection =
                client.inspect(name).await.map(|inspection| obstacle(request, &inspection));
            print_message(format_args!(
                "waiting for {name}: {}",
                inspection.unwrap_or_else(|error| Fault::from(error).message)
            ));
        }
        warn_of_deadlock(request, name, client).await;
        post_nesting(client).await
    };
    tokio::select! {
        done = work => done,
        never = reporting => match never {},
    }
}

/// Notifies monitors after `delay`, and until dropped, that this waiter is blocked, not a standby.
async fn post_blocked(client: &Client, delay: Duration) -> Infallible {
    sleep(delay).await;
    let _posted = client.post(Notice::Blocked).await;
    pending().await
}

/// Tells monitors which outer runs this wait blocks, so that they can find deadlocks among them.
async fn post_nesting(client: &Client) -> Infallible {
    let (mut last, mut posted) = (Vec::new(), Vec::new());
    while !nested::outer_locks().is_empty() {
        let runs = nested::blocked_runs();
        // One check is not enough: a script may be between two of its commands.
        if runs != last {
            posted.clear();
        } else if posted.is_empty() && !runs.is_empty() {
            let inside = runs.iter().take(MOST_NOTICES).copied().map(Notice::Inside);
            for notice in inside.chain([Notice::Blocked]) {
                posted.extend(client.post(notice).await.ok().flatten());
            }
        }
        last = runs;
        sleep(NESTING_INTERVAL).await;
    }
    pending().await
}

/// Describes what the claim waits for: the holder, or the confirmation of a durable grant.
fn obstacle(request: &LockRequest, lock: &Inspection) -> String {
    let own = ClientInfo::this_process(None);
    let is_own = |client: &ClientInfo| client.pid == own.pid && client.host == own.host;
    let is_free = lock.holders.iter().all(|holder| holder.about.as_ref().is_some_and(is_own));
    match request.lock.durability() {
        Durability::Replicas(_) if is_free => "too few replicas have confirmed it".into(),
        Durability::Fsync if is_free => "the server's disk does not have it yet".into(),
        _ => view::holder_text(lock),
    }
}

/// Warns after one heartbeat interval if an outer run holds the lock, and so waits for this
/// process. Its URL may name the same store in another way.
async fn warn_of_deadlock(request: &LockRequest, name: &str, client: &Client) {
    let outer_locks = nested::outer_locks();
    if outer_locks.is_empty() {
        return;
    }
    sleep(HoldPolicy::with_ttl(request.lock.ttl()).beat().saturating_sub(WORTH_A_WORD)).await;
    let Ok(inspection) = client.inspect(name).await else { return };
    let mut claims = inspection.holders.iter().filter_map(|holder| Some(holder.claim?.to_string()));
    if claims.any(|claim| outer_locks.iter().any(|held| held.claim == claim)) {
        print_message(format_args!(
            "warning: {name} is held by the `leasehold run` that started this command, so this may wait forever"
        ));
    }
}
