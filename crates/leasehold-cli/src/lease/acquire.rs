//! Acquires a lock: connects, requests, waits, names the holder, and gives up on a signal.

use crate::args::{PolicyArgs, ShareArgs, Wait, WaitArgs};
use crate::lease::nested;
use crate::lease::permits::{self, CapacityWarning};
use crate::os;
use crate::os::signals::{self, Signals};
use crate::output::exit::{self, Code};
use crate::output::fault::Fault;
use crate::output::stderr::print_message;
use crate::output::view;
use crate::store::Store;
use crate::store::client::disconnect;
use crate::store::outages::Outages;
use leasehold::{
    Client, ClientInfo, Durability, Error, ErrorKind, Guard, HoldPolicy, Inspection, Instant, Lock,
    Observed, Observer, Renewal, What,
};
use std::cell::RefCell;
use std::error::Error as _;
use std::future::{Future, pending};
use std::io::{self, ErrorKind as IoKind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::{sleep, timeout};

/// How long a wait lasts before it is reported.
const WORTH_A_WORD: Duration = Duration::from_millis(300);

/// How much later than `--wait` a request may end if the store is silent. The end of the client adds
/// 200 ms.
const LATE: Duration = Duration::from_millis(600);

/// How long naming the holder may take once the wait is over.
const LAST_LOOK: Duration = Duration::from_millis(300);

/// A request for a lock.
#[derive(Debug)]
pub struct LockRequest<'a> {
    /// The lock's name.
    pub name: &'a str,
    /// How much of the lock is taken.
    pub share: ShareArgs,
    /// The store.
    pub store: &'a Store,
    /// The program name that others see for the holder.
    pub program: String,
    /// The terms of the lease.
    pub policy: &'a PolicyArgs,
    /// How long to wait.
    pub waiting: &'a WaitArgs,
    /// Whether the lease is renewed.
    pub renew: Renewal,
    /// True if a lock that `--min-hold` keeps closed is opened first.
    pub reopens: bool,
    /// True if only errors are printed.
    pub quiet: bool,
}

/// A lock that was granted, and the client that holds it.
#[derive(Debug)]
pub struct Granted {
    /// The client.
    pub client: Client,
    /// Its guard.
    pub guard: Guard,
    /// Tells the user if the store stops answering.
    pub outages: Arc<Outages>,
}

/// Acquires the lock.
///
/// # Errors
/// A [`Fault`] with the exit code for the reason. [`exit::BUSY`] means that others held the lock
/// until the end of the wait. A signal withdraws the claim first.
pub async fn acquire_lock(request: &LockRequest<'_>, signals: &Signals) -> Result<Granted, Fault> {
    let name = request.name.trim_matches(|c: char| c.is_whitespace() || c == '\u{feff}');
    if name != request.name && !request.quiet {
        print_message(format_args!(
            "warning: white space surrounds the name, so this is another lock than {name}"
        ));
    }
    let client = RefCell::new(None);
    let outages = Arc::new(Outages::new(request.store, request.quiet));
    let end = match request.waiting.wait {
        // One attempt may take as long as the store needs: a distant one answers late.
        Wait::Forever | Wait::For(Duration::ZERO) => Instant::FAR,
        Wait::For(wait) => os::now() + wait + LATE,
    };
    let in_time = async {
        let waiting = timeout(end.since(os::now()), connect_and_wait(request, &client, &outages));
        waiting.await.unwrap_or_else(|_| Err(silent(request)))
    };
    let answer = unless_signalled(signals, in_time).await;
    let client = client.into_inner();
    match (answer, client) {
        (Ok(guard), Some(client)) => Ok(Granted { client, guard, outages }),
        (Ok(_), None) => unreachable!("a guard comes from a client"),
        (Err(fault), client) => {
            if let Some(client) = client {
                // The withdrawal has left. Its answer changes nothing.
                let left = end.since(os::now()).max(LATE / 9);
                let _ = timeout(left, disconnect(client)).await;
            }
            Err(fault)
        }
    }
}

/// Awaits `work`, unless a signal ends the wait. A result that is there already is not dropped.
///
/// # Errors
/// Errors of `work`, and the signal.
pub async fn unless_signalled<T>(
    signals: &Signals,
    work: impl Future<Output = Result<T, Fault>>,
) -> Result<T, Fault> {
    tokio::select! {
        biased;
        answer = work => answer,
        signal = signals.end() => {
            let message = format!("the wait was ended by {}", signals::name(signal.signal));
            Err(Fault { code: Code::of_received(signal), message })
        }
    }
}

async fn connect_and_wait(
    request: &LockRequest<'_>,
    connected: &RefCell<Option<Client>>,
    outages: &Arc<Outages>,
) -> Result<Guard, Fault> {
    let begun = os::now();
    let time_left = || time_left(request, begun);
    let (observer, failures) = RequestFailures::channel(Arc::clone(outages));
    let client = connect(request, Some(observer)).await?;
    let lock = lock(request, &client)?;
    *connected.borrow_mut() = Some(client.clone());
    if let Some(warning) = client.lock_warning(request.name).filter(|_| !request.quiet) {
        print_message(format_args!("warning: {warning}"));
    }
    if request.reopens {
        client.reopen(request.name).await?;
    }
    let granted = tokio::select! {
        granted = report_wait(request, &client, wait_for_grant(&lock, time_left())) => granted?,
        error = next_of(failures) => return Err(error.into()),
    };
    match granted {
        Some(guard) => Ok(guard),
        None => {
            let inspection = timeout(LAST_LOOK, client.inspect(request.name)).await;
            let why = match inspection {
                Ok(Ok(inspection)) => view::holder_text(&inspection),
                _ => "held by another client".into(),
            };
            Err(Fault {
                code: exit::BUSY,
                message: format!("{} was not granted: {why}", request.name),
            })
        }
    }
}

/// Returns the fault for a store that did not answer until the end of the wait.
pub fn silent(request: &LockRequest<'_>) -> Fault {
    let (name, store) = (request.name, request.store.title());
    let message = format!("{name} was not granted: {store} does not answer");
    Fault { code: exit::UNAVAILABLE, message }
}

/// Returns the rest of the wait; `None` if it has no limit.
fn time_left(request: &LockRequest<'_>, begun: Instant) -> Option<Duration> {
    match request.waiting.wait {
        Wait::Forever => None,
        Wait::For(wait) => Some(wait.saturating_sub(os::now().since(begun))),
    }
}

async fn wait_for_grant(lock: &Lock, time_left: Option<Duration>) -> Result<Option<Guard>, Fault> {
    match time_left {
        None => Ok(Some(lock.acquire().await?)),
        Some(Duration::ZERO) => Ok(lock.try_acquire().await?),
        Some(time_left) => Ok(lock.acquire_timeout(time_left).await?),
    }
}

/// Reports outages of the store, and passes on the failures that no wait can end.
struct RequestFailures {
    outages: Arc<Outages>,
    futile: UnboundedSender<Error>,
}

impl RequestFailures {
    fn channel(outages: Arc<Outages>) -> (Arc<dyn Observer>, UnboundedReceiver<Error>) {
        let (futile, failures) = unbounded_channel();
        (Arc::new(RequestFailures { outages, futile }), failures)
    }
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

async fn next_of(mut failures: UnboundedReceiver<Error>) -> Error {
    match failures.recv().await {
        Some(error) => error,
        None => pending().await,
    }
}

/// True if no wait ends this: the disk of this host is full, and the command may be the one that
/// would make room; or this process may open no more files.
fn is_futile(error: &Error) -> bool {
    std::iter::successors(error.source(), |error| (*error).source())
        .filter_map(|error| error.downcast_ref::<io::Error>())
        .any(|error| {
            matches!(error.kind(), IoKind::StorageFull | IoKind::QuotaExceeded)
                || error.raw_os_error() == Some(libc::EMFILE)
        })
}

/// Connects. If the store is down, tries again while the wait lasts.
///
/// # Errors
/// Errors of [`Client::connect`]: that of the last attempt that came to an end.
pub async fn connect(
    request: &LockRequest<'_>,
    observer: Option<Arc<dyn Observer>>,
) -> Result<Client, Fault> {
    let begun = os::now();
    let mut pause = Duration::from_millis(100);
    let mut is_reported = request.quiet;
    let (mut time_for_attempt, mut last) = (Duration::MAX, None);
    loop {
        let mut client = Client::builder()
            .label(request.waiting.label.clone())
            .program(request.program.clone())
            .observer(CapacityWarning::new(request.quiet));
        if let Some(observer) = &observer {
            client = client.observer(Arc::clone(observer));
        }
        let error = match (timeout(time_for_attempt, request.store.connect_by(client)).await, last)
        {
            (Ok(Ok(client)), _) => {
                if let Some(warning) = client.warnings().first() {
                    warn_of_settings(request, warning);
                }
                return Ok(client);
            }
            (Ok(Err(error)), _) | (Err(_), Some(error)) => error,
            (Err(_), None) => return Err(silent(request)),
        };
        let time_left = time_left(request, begun).unwrap_or(Duration::MAX);
        let may_pass = error.kind() == ErrorKind::Unavailable && !is_futile(&error);
        if !may_pass || time_left.is_zero() {
            return Err(error.into());
        }
        if !std::mem::replace(&mut is_reported, true) {
            let why = Fault::from(error.clone()).message;
            print_message(format_args!("waiting for the store: {why}"));
        }
        sleep(pause.min(time_left)).await;
        // The last attempt may begin as the wait ends, and ends before `acquire_lock` gives up.
        time_for_attempt = time_left.saturating_sub(pause).saturating_add(LATE / 2);
        last = Some(error);
        pause = (pause * 2).min(Duration::from_secs(2));
    }
}

/// Warns once of what endangers locks in the store. A run may connect several times.
fn warn_of_settings(request: &LockRequest<'_>, warning: &str) {
    static IS_TOLD: AtomicBool = AtomicBool::new(false);
    if !request.quiet && !IS_TOLD.swap(true, Ordering::Relaxed) {
        print_message(format_args!("warning: {}: {warning}", request.store.title()));
    }
}

fn lock(request: &LockRequest<'_>, client: &Client) -> Result<Lock, Fault> {
    let policy = request.policy;
    let lock = permits::lock(client, request.name, request.share)?;
    let mut lock = lock.ttl(policy.ttl()).renew(request.renew).full_ttl(true);
    if let Some(max_hold) = policy.max_hold {
        lock = lock.max_hold(max_hold);
    }
    if let Some(min_hold) = policy.min_hold {
        lock = lock.min_hold(min_hold);
    }
    lock = lock.durable(policy.durability());
    if let Some(lock_delay) = policy.lock_delay {
        lock = lock.lock_delay(lock_delay);
    }
    Ok(lock)
}

/// Awaits `work`. Prints the holder of the lock if that takes a while.
async fn report_wait<T>(
    request: &LockRequest<'_>,
    client: &Client,
    work: impl Future<Output = T>,
) -> T {
    let reporting = async {
        sleep(WORTH_A_WORD).await;
        if !request.quiet {
            let inspection =
                client.inspect(request.name).await.map(|inspection| obstacle(request, &inspection));
            print_message(format_args!(
                "waiting for {}: {}",
                request.name,
                inspection.unwrap_or_else(|error| Fault::from(error).message)
            ));
        }
        warn_of_deadlock(request, client).await;
        pending().await
    };
    tokio::select! {
        done = work => done,
        never = reporting => never,
    }
}

/// Names what the claim waits for: the holder, or what must have a durable lock first.
fn obstacle(request: &LockRequest<'_>, lock: &Inspection) -> String {
    let own = ClientInfo::this_process(None);
    let is_own = |client: &ClientInfo| client.pid == own.pid && client.host == own.host;
    let is_free = lock.holders.iter().all(|holder| holder.about.as_ref().is_some_and(is_own));
    match request.policy.durability() {
        Durability::Replicas(_) if is_free => "the server's replicas do not have it yet".into(),
        Durability::Fsync if is_free => "the server's disk does not have it yet".into(),
        _ => view::holder_text(lock),
    }
}

/// Warns after one beat if a run holds the lock and waits for this very process. The URL may name
/// the same store in another way.
async fn warn_of_deadlock(request: &LockRequest<'_>, client: &Client) {
    let outer_locks: Vec<String> =
        nested::outer_locks().into_iter().map(|held| held.claim).collect();
    if outer_locks.is_empty() {
        return;
    }
    sleep(HoldPolicy::with_ttl(request.policy.ttl()).beat().saturating_sub(WORTH_A_WORD)).await;
    let Ok(inspection) = client.inspect(request.name).await else { return };
    if inspection
        .holders
        .iter()
        .any(|holder| holder.claim.is_some_and(|claim| outer_locks.contains(&claim.to_string())))
    {
        let name = request.name;
        print_message(format_args!(
            "warning: {name} is held by the `leasehold run` that started this command, so this may wait for ever"
        ));
    }
}
