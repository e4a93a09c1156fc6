//! Inspects the store. Keeps trying to connect, and waits for each answer for a limited time only.

use super::watcher::SteadyClock;
use crate::monitor::{Snapshot, look};
use crate::output::fault::Fault;
use crate::output::stderr::print_message;
use crate::store::Store;
use crate::store::client::disconnect;
use crate::store::revoke::{Revoked, revoke};
use leasehold::observers::Metrics;
use leasehold::{Client, Error, ErrorKind, Inspection};
use metrics::{Counter, Key, KeyName, Level, Metadata, Recorder};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use std::future::Future;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// How long an inspection may take: longer than the library waits for its store, and shorter than
/// Prometheus waits for us.
const LIMIT: Duration = Duration::from_secs(3);

/// How long the page waits for a long list. The library gives up earlier if the store is silent.
const LIST_LIMIT: Duration = Duration::from_secs(60);

/// How long a forced release may take, with its connection.
const REVOKE_LIMIT: Duration = Duration::from_secs(15);

/// How long the start waits for the store before it continues without it.
const START: Duration = Duration::from_secs(3);

/// The longest pause between two attempts to connect.
const LONGEST_PAUSE: Duration = Duration::from_secs(5);

/// The name that a health check inspects. Users may still use it for a lock.
const PROBE: &str = "leasehold:healthz";

/// Removes that name from an error of a health check.
fn without_probe(why: String) -> String {
    why.replace(&format!(" (resource {PROBE:?})"), "")
}

/// The result of an inspection: all holders and waiters, or the reason why they are unknown; and
/// its duration.
pub struct StoreSnapshot {
    pub seen: Result<Vec<Inspection>, String>,
    pub took: Duration,
}

/// Inspects the store.
pub struct StoreMonitor {
    store: Store,
    state: Arc<Mutex<StoreState>>,
    own: PrometheusHandle,
    scrapes: Counter,
    failures: Counter,
}

/// The connection to the store.
enum StoreState {
    Up(Client),
    /// The reason why there is no connection.
    Down(String),
}

impl StoreMonitor {
    /// Begins to connect. Returns once that is done, or will take a while.
    ///
    /// # Errors
    /// Errors that do not pass with time: a wrong URL, a refused password.
    pub async fn start(store: Store) -> Result<StoreMonitor, Fault> {
        let recorder = Arc::new(
            PrometheusBuilder::new()
                .set_buckets(&Metrics::BUCKETS)
                .map_err(no_buckets)?
                .build_recorder(),
        );
        let adapter =
            Arc::new(Metrics::on(Arc::clone(&recorder) as Arc<dyn Recorder + Send + Sync>));
        adapter.register();
        let own = recorder.handle();
        let scrapes = counter(
            &recorder,
            "leasehold_store_scrapes_total",
            "Looks into the store for /metrics",
        );
        let failures = counter(
            &recorder,
            "leasehold_store_scrape_errors_total",
            "Looks that the store did not answer",
        );
        let state = Arc::new(Mutex::new(StoreState::Down("not connected yet".into())));
        let (sender, first) = tokio::sync::oneshot::channel();
        tokio::spawn(connect(store.clone(), adapter, Arc::clone(&state), sender));
        match timeout(START, first).await {
            Ok(Ok(Some(fault))) => Err(fault),
            _ => Ok(StoreMonitor { store, state, own, scrapes, failures }),
        }
    }

    /// Returns all locks that are held or waited for.
    pub async fn inspect(&self) -> StoreSnapshot {
        let begun = Instant::now();
        let seen = self.request(|client| async move { client.list().await }).await;
        self.scrapes.increment(1);
        if seen.is_err() {
            self.failures.increment(1);
        }
        StoreSnapshot { seen, took: begun.elapsed() }
    }

    /// Returns all locks, for the page.
    ///
    /// # Errors
    /// The reason why the store does not answer.
    pub async fn look(&self, clock: SteadyClock) -> Result<Snapshot, String> {
        let request = |client| async move { look(&client, || clock.now()).await };
        let probe = format!(" (resource {:?})", crate::monitor::PROBE);
        self.request_within(LIST_LIMIT, request).await.map_err(|why| why.replace(&probe, ""))
    }

    /// Force-releases a lock.
    ///
    /// # Errors
    /// The reason why the store does not answer, or refuses.
    pub async fn revoke(&self, name: String, now: bool) -> Result<Revoked, String> {
        // The client that inspects is read-only.
        let revoking = |_| async move {
            let client = self.store.connect(None).await?;
            let revoked = revoke(&client, &name, now).await;
            disconnect(client).await;
            revoked
        };
        self.request_within(REVOKE_LIMIT, revoking).await
    }

    /// Returns the client, unless the store has never been reached.
    pub fn client(&self) -> Option<Client> {
        match &*lock(&self.state) {
            StoreState::Up(client) => Some(client.clone()),
            StoreState::Down(_) => None,
        }
    }

    /// Checks that the store answers; if not, returns the reason.
    pub async fn is_up(&self) -> Result<(), String> {
        self.request(|client| async move { client.inspect(PROBE).await })
            .await
            .map(|_| ())
            .map_err(without_probe)
    }

    /// Returns the metrics of this process: its locks and its inspections.
    pub fn own_metrics(&self) -> String {
        self.own.render()
    }

    /// Disconnects from the store.
    pub async fn disconnect(&self) {
        let link = std::mem::replace(&mut *lock(&self.state), StoreState::Down("it ends".into()));
        if let StoreState::Up(client) = link {
            disconnect(client).await;
        }
    }

    async fn request<T, F>(&self, request: impl FnOnce(Client) -> F) -> Result<T, String>
    where
        F: Future<Output = Result<T, Error>>,
    {
        self.request_within(LIMIT, request).await
    }

    async fn request_within<T, F>(
        &self,
        limit: Duration,
        request: impl FnOnce(Client) -> F,
    ) -> Result<T, String>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let client = match &*lock(&self.state) {
            StoreState::Up(client) => client.clone(),
            StoreState::Down(why) => return Err(why.clone()),
        };
        match timeout(limit, request(client)).await {
            Ok(answer) => answer.map_err(|error| Fault::from(error).message),
            Err(_) => Err("the store did not answer in time".into()),
        }
    }
}

/// Tries to connect until it succeeds. Reports the error of the first attempt if further attempts
/// cannot help.
async fn connect(
    store: Store,
    adapter: Arc<Metrics>,
    state: Arc<Mutex<StoreState>>,
    first: tokio::sync::oneshot::Sender<Option<Fault>>,
) {
    let mut first = Some(first);
    let mut pause = Duration::from_millis(100);
    loop {
        let error = match store
            .connect_by(Client::builder().read_only(true).observer(adapter.clone()))
            .await
        {
            Ok(client) => {
                *lock(&state) = StoreState::Up(client);
                drop(first.map(|first| first.send(None)));
                return;
            }
            Err(error) => error,
        };
        let fatal = error.kind() != ErrorKind::Unavailable;
        let fault = Fault::from(error);
        if let Some(first) = first.take() {
            // The start waits for a limited time. After that, no error ends this.
            if first.send(fatal.then(|| fault.clone())).is_ok() && fatal {
                return;
            }
            print_message(format_args!("waiting for the store: {}", fault.message));
        }
        *lock(&state) = StoreState::Down(fault.message);
        sleep(pause).await;
        pause = (pause * 2).min(LONGEST_PAUSE);
    }
}

fn counter(recorder: &impl Recorder, name: &'static str, meaning: &'static str) -> Counter {
    recorder.describe_counter(KeyName::from_const_str(name), None, meaning.into());
    recorder.register_counter(
        &Key::from_static_name(name),
        &Metadata::new("leasehold", Level::INFO, None),
    )
}

fn no_buckets(error: metrics_exporter_prometheus::BuildError) -> Fault {
    Fault::usage(error.to_string())
}

fn lock(state: &Mutex<StoreState>) -> std::sync::MutexGuard<'_, StoreState> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}
